#!/usr/bin/env bash
# Compares keyval and Valkey on what job queues depend on, in alternating rounds, and prints Markdown tables of the medians.
#
#   benches/programs.sh [wake] [bullmq] [queues]
#
#   wake     the time from RPUSH until a client that is blocked in BLPOP has the element
#   bullmq   the jobs per second of one BullMQ worker
#   queues   the jobs per second of a producer and a worker of each library in QUEUES, on the default URL
#
# `queues` compares database 0 of three nodes that keep two copies and an archive, once they have learned their key groups, with a Valkey
# that has one replica and AOF. It takes about a minute for each library.
# The other two compare database 1 of three nodes that keep two copies with a Valkey that has one replica. Neither persists.
# KEYVAL_BINARY names a release build. valkey-server and valkey-cli must be on the PATH.
set -euo pipefail
shopt -s inherit_errexit

root=$(realpath "$(dirname "$0")/..")
rounds=${ROUNDS:-5}
jobs=${JOBS:-10000}
port=${PORT:-36330}
valkey_port=$((port + 5))
# shellcheck source=benches/servers.sh
. "$root/benches/servers.sh"
# The process groups of the queues' workers.
workers=()
trap 'stop_workers; stop_all; rm -rf "$folder"' EXIT

# Starts both replicated setups. Sets head_port to the head of database 1, and other_port to the node without a replica of it.
start_replicated() {
  local replica_port
  start_keyval "$port" mesh.found=true replication.factor=2 mesh.ranges=16
  start_keyval $((port + 1)) "mesh.join=127.0.0.1:$((port + 30))"
  start_keyval $((port + 2)) "mesh.join=127.0.0.1:$((port + 30))"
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

stop_workers() {
  local worker
  for worker in "${workers[@]}"; do
    { kill -KILL -- "-$worker" && wait "$worker"; } 2>/dev/null || true
  done
  workers=()
}

# start_worker FILE PORT. The worker appends its finished jobs to the file `done` in its folder.
start_worker() {
  mkdir "$folder/worker-$2"
  : >"$folder/worker-$2/done"
  env -C "$folder/worker-$2" "REDIS_URL=redis://127.0.0.1:$2" setsid "$root/tests/programs/run.sh" "$root/tests/programs/$1" work \
    >"$folder/worker-$2/log" 2>&1 &
  workers+=($!)
}

# enqueue FILE PORT: adds a job for each number of the input.
enqueue() { REDIS_URL=redis://127.0.0.1:$2 "$root/tests/programs/run.sh" "$root/tests/programs/$1" enqueue >/dev/null; }

finished() { wc -l <"$folder/worker-$1/done"; }
# has_finished PORT COUNT
has_finished() { [ "$(finished "$1")" -ge "$2" ]; }

groups_are_settled() {
  valkey-cli -p "$port" MESH GROUP LIST |
    python3 -c 'import json, sys; sys.exit({group["state"] for group in json.load(sys.stdin)["groups"]} != {"settled"})'
}

# warm_up FILE: 20 jobs a second for 20 seconds, from which the mesh learns its groups.
warm_up() {
  local job
  for job in $(seq 400); do
    echo "$job"
    sleep 0.05
  done | enqueue "$1" "$port"
  seq 50 | enqueue "$1" "$valkey_port"
  wait_until has_finished "$port" 400
  wait_until has_finished "$valkey_port" 50
  wait_until groups_are_settled
  wait_until mesh_is_settled
  "$keyval" ctl --at "127.0.0.1:$port" group list >&2
}

# job_rate FILE JOBS PORT: the jobs per second from the first finished job on, which leaves out the producer's start.
job_rate() {
  local before producer
  before=$(finished "$3")
  seq "$2" | enqueue "$1" "$3" &
  producer=$!
  python3 "$root/benches/programs/job_rate.py" "$folder/worker-$3/done" "$before" "$2"
  wait $producer
}

queues() {
  local library file count
  printf '| Library | keyval, jobs/s | Valkey, jobs/s | Ratio |\n|---|--:|--:|--:|\n'
  for library in ${QUEUES:-BullMQ Sidekiq Celery RQ}; do
    case $library in
      BullMQ) file=javascript/bullmq_failover.js count=3000 ;;
      Sidekiq) file=ruby/sidekiq_roles.rb count=5000 ;;
      Celery) file=python/celery_failover.py count=800 ;;
      RQ) file=python/rq_failover.py count=100 ;;
      *) echo "unknown library: $library" >&2 && exit 2 ;;
    esac
    "$root/tests/programs/run.sh" --check "$root/tests/programs/$file"
    start_mesh
    start_valkey "$valkey_port" --appendonly yes
    start_valkey $((valkey_port + 1)) --appendonly yes --replicaof 127.0.0.1 "$valkey_port"
    wait_until replies "$valkey_port" state=online INFO replication
    start_worker "$file" "$port"
    start_worker "$file" "$valkey_port"
    warm_up "$file"
    compare "$library" "$port" job_rate "$file" "$count"
    stop_workers
    stop_all
  done
}

[ $# -gt 0 ] || set -- wake bullmq queues
for part in "$@"; do
  case $part in
    wake) wake ;;
    bullmq) bullmq ;;
    queues) queues ;;
    *) echo "unknown part: $part" >&2 && exit 2 ;;
  esac
  echo
done
