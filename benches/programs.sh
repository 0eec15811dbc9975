#!/usr/bin/env bash
# Compares keyval and Valkey on what job queues depend on, in alternating rounds, and prints Markdown tables of the medians.
#
#   benches/programs.sh [wake] [bullmq]
#
#   wake     the time from RPUSH until a client that is blocked in BLPOP has the element
#   bullmq   the jobs per second of one BullMQ worker
#
# Both compare database 1 of three nodes that keep two copies with a Valkey that has one replica. Neither persists.
# KEYVAL_BINARY names a release build. valkey-server and valkey-cli must be on the PATH.
set -euo pipefail
shopt -s inherit_errexit

root=$(realpath "$(dirname "$0")/..")
rounds=${ROUNDS:-5}
jobs=${JOBS:-10000}
port=${PORT:-26330}
valkey_port=$((port + 5))
# shellcheck source=benches/servers.sh
. "$root/benches/servers.sh"

# Starts both replicated setups. Sets head_port to the head of database 1, and other_port to the node without a replica of it.
start_replicated() {
  # The head must stay where it is, so that one case goes through a node without a replica.
  local replica_port fixed=placement.follow_clients=false
  start_keyval "$port" mesh.found=true replication.factor=2 mesh.ranges=16 "$fixed"
  start_keyval $((port + 1)) "mesh.join=127.0.0.1:$((port + 30))" "$fixed"
  start_keyval $((port + 2)) "mesh.join=127.0.0.1:$((port + 30))" "$fixed"
  start_valkey "$valkey_port"
  start_valkey $((valkey_port + 1)) --replicaof 127.0.0.1 "$valkey_port"
  wait_until replies "$valkey_port" state=online INFO replication
  wait_until mesh_is_settled
  wait_until replies "$port" '^0$' DEL ready
  wait_until mesh_is_settled
  read -r head_port replica_port < <(mesh_view map '*(holder["name"][1:] for holder in view["databases"][0]["holders"])')
  other_port=$((3 * port + 3 - head_port - replica_port))
}

# compare LABEL KEYVAL_PORT MEASURE...: prints a table row. MEASURE takes a port as its last argument and prints a number.
compare() {
  local label=$1 keyval_port=$2 ours theirs
  shift 2
  for _ in $(seq "$rounds"); do
    ours=$("$@" "$keyval_port")
    theirs=$("$@" "$valkey_port")
    echo "$ours $theirs"
  done >"$folder/figures"
  printf '| %s | %g | %g | %s |\n' "$label" "$(awk '{ print $1 }' "$folder/figures" | median)" \
    "$(awk '{ print $2 }' "$folder/figures" | median)" "$(awk '{ print $1 / $2 }' "$folder/figures" | median)"
}

# run_program FILE [ARGUMENT...] PORT
run_program() {
  replies "${*: -1}" OK FLUSHDB
  REDIS_URL=redis://127.0.0.1:${*: -1}/1 "$root/tests/programs/run.sh" "$root/benches/programs/$1" "${@:2:$#-2}"
}

wake() {
  "$root/tests/programs/install.sh" python >&2
  start_replicated
  printf '| Both clients are connected to | keyval, µs | Valkey, µs | Ratio |\n|---|--:|--:|--:|\n'
  compare 'the head' "$head_port" run_program wake_up.py
  compare 'a node without a replica' "$other_port" run_program wake_up.py
  stop_all
}

bullmq() {
  local concurrency
  "$root/tests/programs/install.sh" javascript >&2
  start_replicated
  printf '| Worker | keyval, jobs/s | Valkey, jobs/s | Ratio |\n|---|--:|--:|--:|\n'
  for concurrency in 1 50; do
    compare "Concurrency $concurrency, at the head" "$head_port" run_program bullmq_rate.js "$jobs" $concurrency
    compare "Concurrency $concurrency, at a node without a replica" "$other_port" run_program bullmq_rate.js "$jobs" $concurrency
  done
  stop_all
}

[ $# -gt 0 ] || set -- wake bullmq
for part in "$@"; do
  case $part in
    wake) wake ;;
    bullmq) bullmq ;;
    *) echo "unknown part: $part" >&2 && exit 2 ;;
  esac
  echo
done
