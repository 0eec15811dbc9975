# shellcheck shell=bash
# Starts and stops the servers of a benchmark, on loopback. Set `port` to the first node's client port, then source this file.

: "${port:?}"
keyval=${KEYVAL_BINARY:-$(dirname "${BASH_SOURCE[0]}")/../target/release/keyval}
folder=$(mktemp -d)
pids=()
# A command that start_keyval runs each node under, such as taskset.
launcher=()
trap 'stop_all; rm -rf "$folder"' EXIT

stop_all() {
  [ ${#pids[@]} -eq 0 ] || { kill -KILL "${pids[@]}" && wait "${pids[@]}"; } 2>/dev/null || true
  pids=()
  rm -rf "${folder:?}"/*
}

# wait_until COMMAND...
wait_until() {
  for _ in $(seq 600); do
    ! "$@" >/dev/null 2>&1 || return 0
    sleep 0.1
  done
  echo "timed out: $*" >&2
  exit 1
}

# replies PORT PATTERN COMMAND...: whether the reply in database 1 matches.
replies() { [[ $(valkey-cli -p "$1" -n 1 "${@:3}") =~ $2 ]]; }

# start_keyval PORT [SETTING...]
start_keyval() {
  local client=$1 setting options=()
  shift
  for setting in "node.data_dir=$folder/$client" "node.name=n$client" node.workers=1 archive.mode=off \
    "client.listen=127.0.0.1:$client" "cluster.listen=127.0.0.1:$((client + 10))" "console.listen=127.0.0.1:$((client + 20))" \
    "peer.listen=127.0.0.1:$((client + 30))" "$@"; do
    options+=(--set "$setting")
  done
  "${launcher[@]}" "$keyval" node "${options[@]}" >"$folder/$client.log" 2>&1 &
  pids+=($!)
}

# start_valkey PORT [OPTION...]
start_valkey() {
  mkdir "$folder/$1"
  valkey-server --bind 127.0.0.1 --port "$1" --save '' --dir "$folder/$1" --repl-diskless-sync-delay 0 "${@:2}" >/dev/null &
  pids+=($!)
  wait_until replies "$1" PONG PING
}

mesh_view() { valkey-cli -p "$port" MESH "$1" | python3 -c "import json, sys; view = json.load(sys.stdin); print($2)"; }
mesh_is_settled() {
  [ "$(mesh_view status 'view["nodes"]["up"], view["ranges"]["loading"], view["ranges"]["leaving"]')" = '3 0 0' ] &&
    "$keyval" ctl --at "127.0.0.1:$port" rolling --check
}

# Starts three nodes that keep two copies, with the archive mode in ARCHIVE.
start_mesh() {
  local node
  start_keyval "$port" mesh.found=true replication.factor=2 "archive.mode=${ARCHIVE:-behind}"
  for node in 1 2; do
    start_keyval $((port + node)) "mesh.join=127.0.0.1:$((port + 30))" "archive.mode=${ARCHIVE:-behind}"
  done
  wait_until mesh_is_settled
}

median() { sort -g | awk '{ all[NR] = $1 } END { printf "%.2f", all[int((NR + 1) / 2)] }'; }
