#!/usr/bin/env bash
# Runs a script at an operator's desk, from which `ssh` reaches the hosts a, b, c and d. Needs root.
#
# Usage: tests/deployment/hosts.sh KEYVAL_BINARY SCRIPT
#
# Each host is a network namespace with its own /etc and /var, in which the package's postinst has run. `ssh`, `sudo` and
# `systemctl` are stand-ins. Everything is in namespaces of this script's own, so nothing outlasts it.
set -euo pipefail
[ $$ = 1 ] || exec unshare --net --mount --pid --fork --mount-proc --kill-child "$0" "$@"

hosts=(a b c d)
postinst=$(realpath "$(dirname "$0")/../../packaging/debian/postinst")
mount -t tmpfs -o mode=755 hosts /run
mkdir /run/bin /run/desk
touch /run/bin/keyval
mount --bind "$1" /run/bin/keyval
export PATH=/run/bin:$PATH:/usr/sbin

cat >/run/bin/ssh <<'END'
#!/bin/sh
[ "$1" != -t ] || shift
exec env -i PATH="$PATH" ip netns exec "$1" sh -c 'cd "/run/$0/home" && mount --bind ../etc /etc && mount --bind ../var /var && exec sh -c "$1"' "$@"
END
cat >/run/bin/sudo <<'END'
#!/bin/sh
exec "$@"
END
cat >/run/bin/systemctl <<'END'
#!/bin/sh
[ "$*" = "enable --now keyval" ] || exit 1
cd /var/lib/keyval
setpriv --reuid keyval --regid keyval --clear-groups keyval node --config /etc/keyval/keyval.toml </dev/null >>/var/log 2>&1 &
END
chmod 755 /run/bin/{ssh,sudo,systemctl}

echo "127.0.0.1 localhost" >/run/hosts
for index in "${!hosts[@]}"; do echo "10.78.0.$((index + 1)) ${hosts[index]}" >>/run/hosts; done
mount --bind /run/hosts /etc/hosts

ip link add switch type bridge
ip address add 10.78.0.100/24 dev switch
ip link set switch up
for index in "${!hosts[@]}"; do
    host=${hosts[index]}
    ip netns add "$host"
    ip link add "to-$host" type veth peer name eth0 netns "$host"
    ip link set "to-$host" master switch up
    ip -n "$host" address add "10.78.0.$((index + 1))/24" dev eth0
    ip -n "$host" link set eth0 up
    ip -n "$host" link set lo up
    mkdir -p "/run/$host"/{home,var/lib,var/backups}
    cp -a /etc "/run/$host/etc"
    rm -rf "/run/$host/etc/keyval"
    ssh "$host" "mkdir /etc/keyval && sh -s configure >/dev/null" <"$postinst"
done

cd /run/desk
bash -euxo pipefail -c "$2" || {
    tail -n 30 /run/?/var/log >&2
    exit 1
}
