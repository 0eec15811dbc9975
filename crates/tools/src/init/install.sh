#!/bin/sh
# Installs this folder's files in /etc/keyval, and starts the node. Run it as root, on a host with the keyval package.
# With --certificate, it installs only the certificate, which a running node loads by itself.
set -eu
cd "$(dirname "$0")"
target=/etc/keyval
# The sudo of RHEL leaves this folder out.
PATH=$PATH:/usr/local/bin

fail() {
    echo "install.sh: $1" >&2
    exit 1
}

case "$*" in
    '' | --certificate) ;;
    *) fail "the only option is --certificate" ;;
esac
getent passwd keyval >/dev/null || fail "install the keyval package first"
keyval=$(command -v keyval) || fail "there is no keyval in $PATH"

if [ "$*" = --certificate ]; then
    cmp -s node.key $target/node.key || fail "$target/node.key is not this folder's key; nothing was changed"
    install -m 640 -g keyval node.crt $target
    exit
fi

for file in password secret node.key; do
    [ ! -e $target/$file ] || cmp -s $file $target/$file || fail "$target/$file has other contents; nothing was changed"
done
install -m 640 -g keyval password secret ca.crt node.crt node.key $target
install -m 640 -g keyval --compare --backup=numbered keyval.toml $target
if [ -e acl/users.acl ]; then
    install -m 600 -o keyval -g keyval --compare --backup=numbered acl/users.acl $target/acl
fi

if [ -e writable-paths ]; then
    rules='[Service]'
    while IFS= read -r path; do
        [ -d "$path" ] || install -d -m 700 -o keyval -g keyval "$path"
        runuser -u keyval -- test -w "$path" || fail "the user keyval cannot write to $path"
        rules=$(printf '%s\nReadWritePaths="-%s"' "$rules" "$path")
    done <writable-paths
    mkdir -p /etc/systemd/system/keyval.service.d
    printf '%s\n' "$rules" >/etc/systemd/system/keyval.service.d/writable-paths.conf
    systemctl daemon-reload
fi

cd /
runuser -u keyval -- "$keyval" node --config $target/keyval.toml --check >/dev/null
# A node that runs already is not restarted, because nodes must restart one at a time.
systemctl enable --now keyval
