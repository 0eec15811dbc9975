#!/usr/bin/env bash
# Runs docker-compose.yml for `make up`, `make scale` and `make down`, so that no drone's data is left behind.
#
# Usage: docker/compose.sh up | scale N | down
#
# COMPOSE is the Compose command, and COMPOSE_FLAGS its further flags, such as `-f docker/mesh-secret.yml`. ENV_FILE is the file from
# which Compose reads variables, and UP_FLAGS replaces --build.
set -euo pipefail
cd "$(dirname "$0")/.."

read -ra command <<<"${COMPOSE:-docker compose} -f docker/docker-compose.yml ${COMPOSE_FLAGS:-}"
env_file=${ENV_FILE:-docker/.env}
up_flags=${UP_FLAGS:---build}

compose() { "${command[@]}" "$@"; }

# Compose forgets the number of drones with their containers, and each has a part of the data.
remember_drones() {
    local others
    others=$(grep -sv '^KEYVAL_DRONES=' "$env_file" || true)
    printf '%sKEYVAL_DRONES=%s\n' "${others:+$others$'\n'}" "$1" >"$env_file"
}

has_volume() {
    [[ $(docker inspect -f '{{range .Mounts}}{{.Destination}} {{end}}' "$1") == */var/lib/keyval/drones\ * ]]
}

wait_for() {
    local what=$1
    shift
    echo "waiting until $what" >&2
    until "$@" >/dev/null 2>&1; do sleep 1; done
}

# A drone of release 0.7.0 or earlier has its data inside its container. New drones take that over before the container goes.
replace_drones_without_volume() {
    local drone old=()
    for drone in "${drones[@]}"; do
        has_volume "$drone" || old+=("$drone")
    done
    [ ${#old[@]} -gt 0 ] || return 0
    compose up -d "$up_flags" --no-recreate --scale "drone=$((${#drones[@]} + ${#old[@]}))"
    for drone in $(compose ps -q drone); do
        if has_volume "$drone"; then wait_for "the drone ${drone:0:12} is ready" docker exec "$drone" keyval ctl ready; fi
    done
    for drone in "${old[@]}"; do
        # shellcheck disable=SC2016 # The container's shell expands it.
        wait_for "the drone ${drone:0:12} has handed over its data" \
            docker exec "$drone" sh -c 'test -e "$KEYVAL__NODE__DRAINED_FILE" || { keyval ctl drain "$(cat /etc/hostname)"; false; }'
        docker rm -f "$drone" >/dev/null
    done
}

[[ "$*" =~ ^(up|down|scale\ [0-9]+)$ ]] || { echo "usage: $0 up | scale N | down" >&2 && exit 2; }
listed=$(compose ps -aq drone)
mapfile -t drones < <(printf '%s' "$listed")
remembered=$(grep -sPo '^KEYVAL_DRONES=\K[0-9]+' "$env_file" || echo 0)
[ ${#drones[@]} -le "$remembered" ] || remember_drones ${#drones[@]}
replace_drones_without_volume
case $1 in
up) compose up -d "$up_flags" ;;
scale) remember_drones "$2" && compose up -d --no-recreate --scale "drone=$2" ;;
down) compose down ;;
esac
