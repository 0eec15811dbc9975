#!/usr/bin/env bash
# Builds a tarball, a .deb and their SHA256SUMS from a keyval binary for this machine. `make package` calls it.
#
# Usage: [KEYVAL_BINARY=FILE] [KEYVAL_MAINTAINER='Name <address>'] packaging/build.sh [OUTPUT_DIRECTORY]
set -euo pipefail
umask 022

root=$(cd "$(dirname "$0")/.." && pwd)
target=${CARGO_TARGET_DIR:-$root/target}
binary=${KEYVAL_BINARY:-$target/release/keyval}
output=${1:-$target/package}
# A placeholder, because a package must name an address.
maintainer=${KEYVAL_MAINTAINER:-keyval maintainers <keyval@example.org>}

fail() {
    echo "packaging/build.sh: $*" >&2
    exit 1
}

# Installs the binary, its completions and its documents under a prefix.
install_program() {
    local prefix=$1 share=$1/share
    mkdir -p "$prefix/bin" "$share"/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d,man/man1,doc/keyval}
    strip -o "$prefix/bin/keyval" "$binary"
    chmod 755 "$prefix/bin/keyval"
    "$binary" completions bash >"$share/bash-completion/completions/keyval"
    "$binary" completions zsh >"$share/zsh/site-functions/_keyval"
    "$binary" completions fish >"$share/fish/vendor_completions.d/keyval.fish"
    "$binary" man "$share/man/man1" >/dev/null
    gzip -9n "$share"/man/man1/*.1
    "$root/packaging/manual.sh" "$share/doc/keyval"
}

# The tarball's folders belong under /usr/local, except for etc.
build_tarball() {
    local tree=$work/$tarball_name
    cp -a "$work/program" "$tree"
    install -D -m 640 "$root/packaging/keyval.toml" "$tree/etc/keyval/keyval.toml"
    mkdir -p "$tree/lib/systemd/system"
    sed 's|=/usr/bin/keyval|=/usr/local/bin/keyval|; s|:/usr/share/|:/usr/local/share/|' "$root/packaging/keyval.service" >"$tree/lib/systemd/system/keyval.service"
    sed 's|=/usr/bin/keyval|=/usr/local/bin/keyval|; s|:/usr/share/|:/usr/local/share/|' "$root/packaging/keyval-mirror.service" >"$tree/lib/systemd/system/keyval-mirror.service"
    tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -c "$tarball_name" |
        gzip -n >"$output/$tarball_name.tar.gz"
}

# Prints the packages of the shared libraries that the binary needs. dpkg-shlibdeps insists on a debian/control.
library_dependencies() {
    local tree=$1
    mkdir -p "$work/shlibdeps/debian"
    touch "$work/shlibdeps/debian/control"
    (cd "$work/shlibdeps" && dpkg-shlibdeps -O "$tree/usr/bin/keyval") | sed -n 's/^shlibs:Depends=//p'
}

write_deb_metadata() {
    local tree=$1 control libraries
    mkdir "$tree/DEBIAN"
    libraries=$(library_dependencies "$tree")
    control=$(<"$root/packaging/debian/control")
    control=${control/@VERSION@/"$deb_version"}
    control=${control/@ARCHITECTURE@/"$architecture"}
    control=${control/@MAINTAINER@/"$maintainer"}
    control=${control/@SIZE@/"$(du -sk --apparent-size "$tree" | cut -f1)"}
    control=${control/@LIBRARIES@, /"${libraries:+$libraries, }"}
    echo "$control" >"$tree/DEBIAN/control"
    echo /etc/keyval/keyval.toml >"$tree/DEBIAN/conffiles"
    install -m 755 "$root"/packaging/debian/{postinst,prerm,postrm} "$tree/DEBIAN"
    (cd "$tree" && find lib usr -type f -print0 | sort -z | xargs -0 md5sum) >"$tree/DEBIAN/md5sums"
}

debian_changelog() {
    cat <<CHANGELOG
keyval ($deb_version) stable; urgency=medium

  * Release $version. CHANGELOG.md in this directory lists the changes.

 -- $maintainer  $(date -u -R -d "@$SOURCE_DATE_EPOCH")
CHANGELOG
}

build_deb() {
    local tree=$work/deb
    local documents=$tree/usr/share/doc/keyval
    mkdir "$tree"
    cp -a "$work/program" "$tree/usr"
    mv "$tree"/usr/share/zsh/{site-functions,vendor-completions}
    rm "$documents/LICENSE"
    install -m 644 "$root/packaging/debian/copyright" "$documents"
    debian_changelog | gzip -9n >"$documents/changelog.gz"
    install -D -m 644 "$root/packaging/debian/lintian-overrides" "$tree/usr/share/lintian/overrides/keyval"
    install -D -m 640 "$root/packaging/keyval.toml" "$tree/etc/keyval/keyval.toml"
    install -D -m 644 "$root/packaging/keyval.service" "$tree/lib/systemd/system/keyval.service"
    install -D -m 644 "$root/packaging/keyval-mirror.service" "$tree/lib/systemd/system/keyval-mirror.service"
    write_deb_metadata "$tree"
    dpkg-deb --root-owner-group -Zgzip -z6 --build "$tree" "$output/$deb_name" >/dev/null
}

[ -f "$binary" ] || fail "$binary does not exist; run make build, or set KEYVAL_BINARY"
binary=$(realpath "$binary")
command -v strip >/dev/null || fail "strip is missing; install binutils"
read -r name version _ < <("$binary" --version) || true
[ "${name:-}" = keyval ] || fail "$binary is not a keyval binary for this machine"

SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$root" log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$output"

install_program "$work/program"
tarball_name=keyval-$version-linux-$(uname -m)
build_tarball
packages=("$tarball_name.tar.gz")
if command -v dpkg-shlibdeps >/dev/null; then
    architecture=$(dpkg --print-architecture)
    # Debian sorts a pre-release first only if it has a tilde.
    deb_version=${version/-/\~}
    deb_name=keyval_${version}_$architecture.deb
    build_deb
    packages+=("$deb_name")
else
    echo "packaging/build.sh: no .deb was built, because dpkg-dev is not installed" >&2
fi
(cd "$output" && sha256sum "${packages[@]}" >SHA256SUMS)
for file in "${packages[@]}" SHA256SUMS; do
    echo "$output/$file"
done
