#!/usr/bin/env bash
# Runs a script at an operator's desk, from which `ssh` reaches the hosts a, b, c and d. Needs root.
#
# Usage: tests/deployment/hosts.sh KEYVAL_BINARY SCRIPT
#
# Each host is a network namespace with its own /etc and /var, in which the package's postinst has run. `ssh`, `sudo` and
# `systemctl` are stand-ins, and `destroy HOST...` loses hosts. Everything is in namespaces of this script's own, so nothing outlasts it.
set -euo pipefail
[ $$ = 1 ] || exec unshare --net --mount --pid --fork --mount-proc --kill-child "$0" "$@"

hosts=(a b c d)
postinst=$(realpath "$(dirname "$0")/../../packaging/debian/postinst")
mount -t tmpfs -o mode=755 hosts /run
mkdir /run/bin /run/desk
touch /run/keyval
mount --bind "$1" /run/keyval
mount -t tmpfs -o mode=755 programs /usr/local/bin
ln -s /run/keyval /usr/local/bin/keyval
export PATH=/run/bin:/usr/local/bin:$PATH:/usr/sbin

cat >/run/bin/ssh <<'END'
#!/bin/sh
[ "$1" != -t ] || shift
# Like the real one, it reads all its input.
cat >/run/input-$$
exec </run/input-$$ env -i PATH="$PATH" ip netns exec "$1" sh -c 'cd "/run/$0/home" && mount --bind ../etc /etc && mount --bind ../var /var && exec sh -c "$1"' "$@"
END
cat >/run/bin/sudo <<'END'
#!/bin/sh
# Like that of RHEL, it has no /usr/local/bin in its path.
PATH=/run/bin:/usr/sbin:/usr/bin:/sbin:/bin exec "$@"
END
cat >/run/bin/systemctl <<'END'
#!/bin/sh
[ "$*" != daemon-reload ] || exit 0
[ "$*" = "enable --now keyval" ] || exit 1
[ ! -e /var/pid ] || ! kill -0 "$(cat /var/pid)" 2>/dev/null || exit 0
cd /var/lib/keyval
setpriv --reuid keyval --regid keyval --clear-groups /usr/local/bin/keyval node --config /etc/keyval/keyval.toml </dev/null >>/var/log 2>&1 &
echo $! >/var/pid
END
cat >/run/bin/destroy <<'END'
#!/bin/sh
# Kills the nodes of these hosts, and deletes their data and settings.
for host; do
    pid=$(cat "/run/$host/var/pid")
    kill -9 "$pid" 2>/dev/null
    while ss -N "$host" -Htln | grep -q .; do sleep 0.1; done
    rm "/run/$host/var/pid"
    find "/run/$host/var/lib/keyval" -mindepth 1 -delete
    find "/run/$host/etc/keyval" -type f -delete
done
END
chmod 755 /run/bin/{ssh,sudo,systemctl,destroy}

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
bash -euxo pipefail -c "$2" </dev/null || {
    tail -n 30 /run/?/var/log >&2
    exit 1
}
