#!/usr/bin/env bash
# Measures the lag of `keyval migrate` from a Valkey under steady writes into three nodes that keep two copies, and prints a Markdown
# table. Each row ends with a cut-over and --verify.
#
#   benches/migrate.sh [WRITES_PER_SECOND...]    (default: 20000)
#
# The writes are SET, INCR, HSET, RPUSH, SADD and ZADD on random keys, beside a snapshot of KEYS strings. DURATION is in seconds, and
# DB=1 migrates into a pinned database. KEYVAL_BINARY names a release build. valkey-server and valkey-cli must be on the PATH.
set -euo pipefail
shopt -s inherit_errexit

duration=${DURATION:-30}
keys=${KEYS:-100000}
port=${PORT:-26530}
source_port=$((port + 5))
# shellcheck source=benches/servers.sh
. "$(dirname "$0")/servers.sh"
migrate=("$keyval" migrate --json --from "127.0.0.1:$source_port" --at "127.0.0.1:$port" --db "0:${DB:-0}")

# write RATE: sends a hundredth of the rate every 10 ms, and prints the rate that it reached.
write() {
  local start=$EPOCHREALTIME
  python3 - "$1" "$duration" <<'PYTHON' | valkey-cli -p "$source_port" --pipe >/dev/null
import random, sys, time

rate, ticks, start = int(sys.argv[1]), int(sys.argv[2]) * 100, time.monotonic()
commands = ["SET s:{0} {1:032} EX 3600", "INCR n:{0}", "HSET h:{0} f {1}", "RPUSH l:{0} {1}", "SADD t:{0} {1}", "ZADD z:{0} {1} m"]
for tick in range(ticks):
    lines = (random.choice(commands).format(random.randrange(20000), tick) + "\r\n" for _ in range(rate // 100))
    print("".join(lines), end="", flush=True)
    time.sleep(max(0, start + (tick + 1) / 100 - time.monotonic()))
PYTHON
  awk -v writes=$(($1 * duration)) -v start="$start" -v end="$EPOCHREALTIME" 'BEGIN { printf "%d", writes / (end - start) }'
}

lags() { grep '"following"' "$folder/progress" | grep -v '"commands":0,' | sed 's/.*"lag_ms":\([0-9]*\).*/\1/'; }

measure() {
  local tool reached start seconds
  start_mesh
  start_valkey "$source_port" --enable-debug-command local
  valkey-cli -e -p "$source_port" DEBUG POPULATE "$keys" key 32 >/dev/null
  "${migrate[@]}" >"$folder/progress" &
  tool=$!
  pids+=("$tool")
  wait_until grep -q '"following"' "$folder/progress"
  reached=$(write "$1")
  start=$EPOCHREALTIME
  kill -USR1 "$tool"
  wait "$tool"
  unset 'pids[-1]'
  seconds=$(awk -v start="$start" -v end="$EPOCHREALTIME" 'BEGIN { printf "%.1f", end - start }')
  "${migrate[@]}" --verify >&2
  echo "| $reached | $(lags | median) | $(lags | sort -n | tail -n 1) | $seconds |"
  stop_all
}

[ $# -gt 0 ] || set -- 20000
printf '| Writes per second | Median lag, ms | Highest lag, ms | Cut-over, s |\n|--:|--:|--:|--:|\n'
for rate in "$@"; do
  measure "$rate"
done
