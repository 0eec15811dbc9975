#!/usr/bin/env bash
# Times `keyval ctl import` of a dump of small keys into three nodes that keep two copies, and prints a Markdown table of the medians.
#
#   benches/rdb-import.sh [KEYS...]    (default: 1000000 10000000)
#
# Valkey writes the dump. Each round has a new mesh, with the default archive. DB=1 imports into a pinned database.
# KEYVAL_BINARY names a release build. valkey-server and valkey-cli must be on the PATH.
set -euo pipefail
shopt -s inherit_errexit

rounds=${ROUNDS:-3}
database=${DB:-0}
port=${PORT:-26430}
# shellcheck source=benches/servers.sh
. "$(dirname "$0")/servers.sh"
# Unlike the other files in the folder, hidden ones outlast stop_all.
dump=$folder/.dump.rdb
figures=$folder/.figures

# write_dump KEYS
write_dump() {
  start_valkey "$port" --enable-debug-command local
  valkey-cli -e -p "$port" DEBUG POPULATE "$1" key 32 >/dev/null
  valkey-cli -e -p "$port" SAVE >/dev/null
  mv "$folder/$port/dump.rdb" "$dump"
  stop_all
}

# time_import KEYS: prints the seconds that the import takes, and checks its result.
time_import() {
  local start=$EPOCHREALTIME
  "$keyval" ctl --at "127.0.0.1:$port" --json import "$dump" --db "0:$database" >/dev/null
  awk -v start="$start" -v end="$EPOCHREALTIME" 'BEGIN { print end - start }'
  [ "$(valkey-cli -p "$port" -n "$database" DBSIZE)" = "$1" ] || { echo "the mesh does not have $1 keys" >&2 && exit 1; }
}

[ $# -gt 0 ] || set -- 1000000 10000000
printf '| Keys | Seconds |\n|--:|--:|\n'
for keys in "$@"; do
  write_dump "$keys"
  for _ in $(seq "$rounds"); do
    start_mesh
    time_import "$keys"
    stop_all
  done >"$figures"
  echo "| $keys | $(median <"$figures") |"
done
