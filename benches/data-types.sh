#!/usr/bin/env bash
# Measures large collections and TLS on one node of keyval and of Valkey, and prints Markdown tables for docs/internals/benchmarks.md.
#
#   benches/data-types.sh [memory] [stalls] [tls]
#
# KEYVAL_BINARY names a release build. valkey-server, valkey-cli and valkey-benchmark must be on the PATH, and openssl for tls.
set -euo pipefail

rounds=${ROUNDS:-5}
requests=${REQUESTS:-300000}
port=${PORT:-26230}
# shellcheck source=benches/servers.sh
. "$(dirname "$0")/servers.sh"
launcher=(taskset -c 1)
# The TLS and login options of valkey-cli and valkey-benchmark.
access=()

# wait_for PORT
wait_for() {
  for _ in $(seq 300); do
    [ "$(valkey-cli -p "$1" "${access[@]}" DEL ready 2>/dev/null)" != 0 ] || return 0
    sleep 0.1
  done
  echo "the server on port $1 did not start" >&2
  exit 1
}

# Starts keyval on the first port and Valkey on the next.
start_both() {
  start_keyval "$port" mesh.found=true replication.factor=1
  taskset -c 1 valkey-server --bind 127.0.0.1 --port $((port + 1)) --save '' --dir "$folder" >/dev/null &
  pids+=($!)
  wait_for "$port"
  wait_for $((port + 1))
}

# load PORT COUNT FORMAT: sends the inline command FORMAT for the numbers 1 to COUNT.
load() {
  seq "$2" | awk -v format="$3\r\n" '{ printf format, $1, $1, $1, $1 }' | valkey-cli -p "$1" --pipe | grep -q 'errors: 0'
}

cpu_ns() { cat /proc/"$1"/task/*/schedstat | awk '{ sum += $1 } END { printf "%.0f", sum }'; }
resident_bytes() { awk '/VmRSS/ { print $2 * 1024 }' /proc/"$1"/status; }

# cost SERVER COMMAND...: the server's CPU nanoseconds per command. Server 0 is keyval, and server 1 is Valkey.
cost() {
  local server=$1 before
  shift
  before=$(cpu_ns "${pids[$server]}")
  taskset -c 0 valkey-benchmark -p $((port + server)) "${access[@]}" -c 50 -P 16 -n "$requests" -r 100000 -q "$@" >/dev/null 2>&1 ||
    echo "the benchmark failed: $*" >&2
  echo $((($(cpu_ns "${pids[$server]}") - before) / requests))
}

# Prints the CPU table for the commands on the standard input.
compare_costs() {
  printf '| Command | keyval, µs | Valkey, µs | Ratio |\n|---|--:|--:|--:|\n'
  local command arguments
  while read -r command; do
    read -ra arguments <<<"${command//N/__rand_int__}"
    for _ in $(seq "$rounds"); do
      echo "$(cost 0 "${arguments[@]}") $(cost 1 "${arguments[@]}")"
    done >"$folder/costs"
    printf "| \`%s\` | %s | %s | %s |\n" "$command" "$(awk '{ print $1 / 1000 }' "$folder/costs" | median)" \
      "$(awk '{ print $2 / 1000 }' "$folder/costs" | median)" "$(awk '{ print $1 / $2 }' "$folder/costs" | median)"
  done
}

# GET over TLS, as a user who may only read and write the keys of the benchmark.
tls() {
  local cert=$folder/node.crt key=$folder/node.key server
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$key" -out "$cert" -subj /CN=localhost 2>/dev/null
  start_keyval "$port" mesh.found=true replication.factor=1 "tls.cert=$cert" "tls.key=$key"
  taskset -c 1 valkey-server --bind 127.0.0.1 --port 0 --tls-port $((port + 1)) --tls-cert-file "$cert" --tls-key-file "$key" \
    --tls-auth-clients no --save '' --dir "$folder" >/dev/null &
  pids+=($!)
  access=(--tls --cacert "$cert")
  for server in 0 1; do
    wait_for $((port + server))
    valkey-cli -e -p $((port + server)) "${access[@]}" ACL SETUSER bench on '>bench' '~key:*' +get +set >/dev/null
  done
  access+=(--user bench -a bench)
  for server in 0 1; do
    cost "$server" set key:__rand_int__ value >/dev/null
  done
  compare_costs <<<'get key:N'
  access=()
  stop_all
}

memory() {
  printf '| Data | keyval, MB | Valkey, MB | Ratio |\n|---|--:|--:|--:|\n'
  local name count format server before grown
  while IFS='|' read -r name count format; do
    start_both
    grown=()
    for server in 0 1; do
      before=$(resident_bytes "${pids[$server]}")
      load $((port + server)) "$count" "$format"
      grown+=($(($(resident_bytes "${pids[$server]}") - before)))
    done
    awk -v name="$name" -v ours="${grown[0]}" -v theirs="${grown[1]}" \
      'BEGIN { printf "| %s | %.1f | %.1f | %.2f |\n", name, ours / 1e6, theirs / 1e6, ours / theirs }'
    stop_all
  done <<'CASES'
300,000 hashes of three fields|300000|HSET user:%d name name-%d email %d@example.com visits %d
One hash of a million fields|1000000|HSET hash field:%d value:%d
One list of a million elements|1000000|RPUSH list element:%d
One sorted set of a million members|1000000|ZADD zset %d member:%d
CASES
}

# The longest wait of another client in milliseconds, over so many seconds.
longest_wait() { taskset -c 0 valkey-cli -p "$port" --latency --raw -i "$1" | awk '{ print $2 }'; }

stalls() {
  printf '| While a sorted set of a million members is | Longest wait, ms |\n|---|--:|\n'
  start_keyval "$port" mesh.found=true mesh.ranges=16
  wait_for "$port"
  load "$port" 1000000 'ZADD zset %d member:%d'
  echo "| left alone | $(longest_wait 5) |"
  start_keyval $((port + 1)) "mesh.join=127.0.0.1:$((port + 30))"
  echo "| copied to a new drone | $(longest_wait 25) |"
  "$keyval" ctl --at "127.0.0.1:$port" status >/dev/null
  (sleep 1 && valkey-cli -p "$port" DEL zset >/dev/null) &
  echo "| deleted | $(longest_wait 10) |"
  stop_all
}

[ $# -gt 0 ] || set -- memory stalls tls
for part in "$@"; do
  case $part in
    memory) memory ;;
    stalls) stalls ;;
    tls) tls ;;
    *) echo "unknown part: $part" >&2 && exit 2 ;;
  esac
  echo
done
