#!/usr/bin/env bash
# Plays the compose file as a user runs it: up, HELLO from outside, clients, scale up, kill, pause and cut off one, scale down,
# all started again with other addresses; 600 MB through `make down`, a new image and a kill; an upgrade from 0.7.0; and nodes with
# ports on the host. `make test-docker`.
#
# Installs and starts a docker engine where that is possible (root, Debian's packages), and makes the base images where
# none can be pulled. Where there is no engine and none can be had, it says so and is skipped.
set -euo pipefail
cd "$(dirname "$0")/.."

project=keyval-test
port=${KEYVAL_PORT:-6234}
compose_file=docker/docker-compose.yml
unset KEYVAL__CLIENT__PASSWORD KEYVAL_DRONES
started_engine=
scratch=$(mktemp -d)
touch "$scratch/env"

say() { printf '%6ds  %s\n' "$SECONDS" "$*"; }
skip() { echo "test-docker: skipped: $*"; exit 0; }

engine() {
    docker info >/dev/null 2>&1 && return
    say "starting a docker engine"
    started_engine=$(mktemp -d)
    local why
    why=$(docker/engine.sh start "$started_engine" 2>&1) || skip "$why"
}

compose() {
    if docker compose version >/dev/null 2>&1; then
        docker compose -p "$project" -f "$compose_file" "$@"
    else
        docker-compose -p "$project" -f "$compose_file" "$@"
    fi
}

finish() {
    code=$?
    [ -z "${writer:-}" ] || kill "$writer" 2>/dev/null || true
    if [ $code != 0 ] && docker info >/dev/null 2>&1; then
        echo "--- the last words of the nodes" >&2
        compose logs --tail 15 2>&1 | tail -60 >&2 || true
    fi
    compose down -v --remove-orphans >/dev/null 2>&1 || true
    rm -rf "$scratch"
    [ -z "$started_engine" ] || docker/engine.sh stop "$started_engine"
    exit $code
}

# until SECONDS COMMAND...: looks again and again until the command succeeds.
until_true() {
    local deadline=$((SECONDS + $1))
    shift
    while ! "$@" >/dev/null 2>&1; do
        if [ $SECONDS -ge $deadline ]; then
            echo "FAILED: not true in time: $*" >&2
            "$@" >&2 || true
            return 1
        fi
        sleep 0.2
    done
}

# Not through Compose, which takes so much CPU for each call that polling would slow the moves down.
ctl() {
    local label=label=com.docker.compose
    docker exec "$(docker ps -q -f "$label.project=$project" -f "$label.service=founder")" keyval ctl "$@"
}

# One inline command to the published plain door, from outside the containers; prints the reply's lines.
ask() {
    exec 3<>"/dev/tcp/127.0.0.1/$port"
    printf '%s\r\nQUIT\r\n' "$*" >&3
    timeout 5 cat <&3 | tr -d '\r'
    exec 3>&-
}

all_well() { ctl status; }
# The mesh is well, and N of its nodes head ranges.
outside_nodes() {
    compose exec -T node-1 keyval ctl --json nodes |
        python3 -c 'import json,sys; sys.exit(sum(n["heads"] > 0 for n in json.load(sys.stdin)["nodes"]) != '"$1"')' &&
        compose exec -T node-1 keyval ctl status
}
write_from_outside() {
    docker/clients.py 127.0.0.1:6235 --cluster >"$clients" &
    writer=$!
    sleep 3 # so long they write
    kill -TERM $writer
    wait $writer || { cat "$clients" >&2; exit 1; }
}
nodes_are() { [ "$(ctl --json nodes | python3 -c 'import json,sys; print(len(json.load(sys.stdin)["nodes"]))')" = "$1" ]; }
# The commander's address comes after the field's name and its own length.
names_commander() { ask HELLO | grep -A2 -x commander | grep -qE ':6234$'; }
# Each of N nodes heads its share of the 1,024 ranges, within 5 % or one range.
spread() {
    ctl --json nodes | python3 -c '
import json, sys
nodes = json.load(sys.stdin)["nodes"]
share = 1024 / len(nodes)
off = [(n["name"], n["heads"]) for n in nodes if abs(n["heads"] - share) > max(1.0, 0.05 * share)]
print(sorted((n["name"], n["heads"]) for n in nodes))
sys.exit(1 if off else 0)'
}
keys_answer() {
    for key in $(seq 1 60); do
        ask GET "key:$key" | head -1 | grep -qE '^\$' || return 1
    done
}
keys_are_there() {
    for key in $(seq 1 60); do
        local said
        said=$(ask GET "key:$key" | paste -sd" ")
        [[ "$said" == *" value-$key +OK" ]] || { echo "key:$key is answered by: $said" >&2; return 1; }
    done
}

# The Makefile's targets, on this test's project and with the image that is there.
run_make() {
    make -s "$@" COMPOSE_FLAGS="-p $project --env-file $scratch/env" ENV_FILE="$scratch/env" UP_FLAGS=--no-build
}
is_settled() { nodes_are "$1" && all_well && ctl rolling --check; }
has_dataset() {
    until_true 180 is_settled "$1"
    tests/deployment/dataset.py check "127.0.0.1:$port"
    [ "$(ask GET last | sed -n 2p)" = "$last" ] || { echo "FAILED: the last write is lost" >&2; exit 1; }
}
write_last() {
    last=$RANDOM
    ask SET last "$last" | sed -n 1p | grep -qx '+OK'
}
# survives_restarts NODES
survives_restarts() {
    write_last
    run_make down
    run_make up
    has_dataset "$1"
    say "$1 nodes: every key is there after make down and make up"

    local before
    before=$(compose ps -q)
    printf 'FROM keyval\nLABEL nodes=%s\n' "$1" | docker build -q -t keyval - >/dev/null
    write_last
    run_make up
    if compose ps -q | grep -qxF "$before"; then
        echo "FAILED: a container has the old image" >&2
        exit 1
    fi
    has_dataset "$1"
    say "$1 nodes: every key is there with a new image"

    docker kill $(compose ps -q) >/dev/null
    run_make up
    has_dataset "$1"
    say "$1 nodes: every key is there after a kill of all containers"
}

command -v python3 >/dev/null || skip "python3 reads the replies, and is not here"
engine
trap finish EXIT
if ! docker image inspect debian:bookworm-slim rust:1.95-bookworm >/dev/null 2>&1; then
    { timeout 120 docker pull -q debian:bookworm-slim && { [ -n "${KEYVAL_BUILT:-}" ] || timeout 300 docker pull -q rust:1.95-bookworm; }; } >/dev/null 2>&1 ||
        say "no image can be pulled here: making base images of the same names"
fi
docker/base-images.sh ${KEYVAL_BUILT:+slim} # does nothing for what is there

# What was built here a moment ago need not be built again.
say "building the image"
if [ -n "${KEYVAL_BUILT:-}" ]; then
    docker build -q --target bare -t keyval-bare -f docker/Dockerfile . >/dev/null
    docker build -q -t keyval -f docker/built.Dockerfile . >/dev/null
else
    docker build -q -t keyval -f docker/Dockerfile . >/dev/null
fi
say "up: a founder and two drones"
KEYVAL_PORT=$port compose up -d --no-build
until_true 60 nodes_are 3
until_true 60 all_well
until_true 10 names_commander
say "three nodes on the roster, every range served; HELLO from outside names the commander"

for key in $(seq 1 60); do ask SET "key:$key" "value-$key" | grep -q '+OK'; done
until_true 5 keys_are_there
say "60 keys written and read through the published port"

clients=$(mktemp)
docker/clients.py "127.0.0.1:$port" >"$clients" &
writer=$!

scale() { compose up -d --no-build --no-recreate --scale "drone=$1"; }
scale 5
until_true 60 nodes_are 6
until_true 120 spread
until_true 30 all_well
say "scaled to five drones under load: six nodes, ranges spread: $(spread)"

victim=$(compose ps -q drone | sed -n 1p)
docker kill "$victim" >/dev/null
killed=$SECONDS
until_true 20 keys_are_there
say "one drone killed: every key answers as before after at most $((SECONDS - killed)) s"
scale 5
until_true 60 all_well
until_true 60 nodes_are 6
say "it is started again: all is well"

paused=$(compose ps -q drone | sed -n 2p)
docker pause "$paused" >/dev/null
until_true 20 keys_are_there
docker unpause "$paused" >/dev/null
until_true 60 all_well
say "one drone paused and resumed: every key answers, all is well"

cut=$(compose ps -q drone | sed -n 3p)
network=$(docker inspect -f '{{range $name, $_ := .NetworkSettings.Networks}}{{$name}}{{end}}' "$cut")
docker network disconnect "$network" "$cut"
until_true 20 keys_are_there
docker network connect --alias drone "$network" "$cut"
until_true 60 all_well
until_true 60 nodes_are 6
say "one drone cut off and connected again: every key answers, all is well"

scale 2
until_true 60 nodes_are 3
until_true 60 all_well
keys_are_there
say "scaled down to two drones: three nodes on the roster; every key is still there"

kill -TERM $writer
if ! wait $writer; then
    cat "$clients" >&2
    echo "FAILED: an acknowledged write was lost" >&2
    exit 1
fi
say "clients that wrote all the while: nothing acknowledged is lost: $(cut -c1-200 "$clients")"

# Others take the addresses that the containers had.
all=$(compose ps -q)
addresses() { docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$@"; }
before=$(addresses $all)
docker kill $all >/dev/null
taken=$(for _ in $all; do docker run -d --rm --network "$network" --entrypoint sleep keyval 600; done)
docker start $all >/dev/null
after=$(addresses $all)
if grep -qxF "$before" <<<"$after"; then
    echo "FAILED: a container has the address it had" >&2
    exit 1
fi
until_true 60 nodes_are 3
until_true 60 all_well
keys_are_there
docker/clients.py "127.0.0.1:$port" --again "$clients"
ask SET again yes | grep -q '+OK'
docker kill $taken >/dev/null
say "all killed, and started again with other addresses: the mesh is well, every key is still there, and it takes writes"

[ $SECONDS -lt 600 ] || { echo "FAILED: it took longer than ten minutes" >&2; exit 1; }

compose down -v --remove-orphans >/dev/null 2>&1
run_make up
until_true 60 is_settled 3
tests/deployment/dataset.py write "127.0.0.1:$port"
say "a new mesh of three has 600 MB"
survives_restarts 3
run_make scale N=5
until_true 300 spread
until_true 180 is_settled 6
say "scaled to five drones: $(spread)"
survives_restarts 6
run_make scale N=2
has_dataset 3
run_make down
run_make up
has_dataset 3
say "scaled down to two drones at once: every key is there, also after make down and make up"
run_make scale N=3
has_dataset 4
say "a further drone takes the folder of one that has left, and joins as a new node"

compose down -v --remove-orphans >/dev/null 2>&1
: >"$scratch/env"
new_image=$(docker image inspect -f '{{.Id}}' keyval)
cp "$(tests/released-binary.sh 0.7.0)" "$scratch/keyval"
printf 'FROM keyval\nENV KEYVAL__CLIENT__PROTECTED=false\nCOPY keyval /usr/local/bin/\n' >"$scratch/Dockerfile"
docker build -q -t keyval "$scratch" >/dev/null
compose_file=tests/fixtures/compose-0.7.0.yml compose up -d --no-build --scale drone=3
docker tag "$new_image" keyval
until_true 60 nodes_are 4
until_true 120 spread
until_true 60 all_well
tests/deployment/dataset.py write "127.0.0.1:$port"
write_last
run_make up
run_make down
run_make up
has_dataset 4
say "four nodes of 0.7.0, whose drones had no volume: every key is there after make up, make down and make up"

compose down -v --remove-orphans >/dev/null 2>&1
compose_file=docker/outside.yml
if compose up -d --no-build 2>/dev/null; then
    echo "FAILED: outside.yml starts without a password" >&2
    exit 1
fi
export KEYVAL__CLIENT__PASSWORD=test-$RANDOM$RANDOM
compose up -d --no-build
until_true 60 compose exec -T node-1 keyval ctl rolling --check
until_true 60 outside_nodes 1
write_from_outside
say "nodes with ports on the host: a cluster client outside reaches the head of the packed mesh"

compose exec -T node-1 keyval ctl config set placement.spread always >/dev/null
until_true 60 outside_nodes 3
write_from_outside
grep -q '"doors": 3' "$clients"
say "spread: it reaches all three"

compose down -v --remove-orphans >/dev/null 2>&1
say "down"
echo "test-docker: passed"
