#!/bin/sh
# Installs this folder's files in /etc/keyval, and starts the node. Run it as root, on a host with the keyval package.
# With --certificate, it installs only the certificate, which a running node loads by itself.
set -eu
cd "$(dirname "$0")"
target=/etc/keyval

fail() {
    echo "install.sh: $1" >&2
    exit 1
}

case "$*" in
    '' | --certificate) ;;
    *) fail "the only option is --certificate" ;;
esac
getent passwd keyval >/dev/null || fail "install the keyval package first"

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

cd /
runuser -u keyval -- "$(command -v keyval)" node --config $target/keyval.toml --check >/dev/null
# A node that runs already is not restarted, because nodes must restart one at a time.
systemctl enable --now keyval
