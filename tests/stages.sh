# shellcheck shell=bash
# Runs the stages of a test run, goes on after a failure, and ends with a table of their results and times. Source this file.
#
# Scripts that run inside a script that sourced it add their stages to the outermost table.

if [ -z "${KEYVAL_STAGES:-}" ]; then
  KEYVAL_STAGES=$(mktemp -d)
  export KEYVAL_STAGES
  stages_owner=$$
fi
touch "$KEYVAL_STAGES/table"

# stage NAME COMMAND...: runs the command and records its result. Returns the command's status. With KEYVAL_SKIPS_FAIL, a
# command that says that it was skipped has failed.
stage() {
  local name=$1 status=0 result=passed TIMEFORMAT='%0R %0U %0S' wall user system
  local log=$KEYVAL_STAGES/$name.log times=$KEYVAL_STAGES/$name.times
  shift
  echo "==== $name"
  # In a subshell, so that the CPU time of a background job that ends meanwhile is not counted.
  (time "$@" 2>&1 | tee "$log") 2>"$times" || status=$?
  if [ "$status" != 0 ]; then
    result=FAILED
  elif tail -n 1 "$log" | grep -q '^[a-z-]*: skipped: '; then
    result=skipped
    if [ -n "${KEYVAL_SKIPS_FAIL:-}" ]; then result=FAILED status=1; fi
  fi
  read -r wall user system <"$times"
  printf '%-28s %-8s %8s %8s\n' "$name" "$result" "$(minutes "$wall")" "$(minutes $((user + system)))" >>"$KEYVAL_STAGES/table"
  return "$status"
}

minutes() {
  printf '%d:%02d' $(($1 / 60)) $(($1 % 60))
}

# start_in_background COMMAND...: runs one job beside the following stages, and keeps its output for join_background. A shell ignores
# Ctrl-C in its background jobs, so the job gets a process group that the trap can end.
start_in_background() {
  set -m
  "$@" </dev/null >"$KEYVAL_STAGES/background" 2>&1 &
  set +m
  trap 'kill -- -$! 2>/dev/null; exit 130' INT TERM
}

# join_background: waits for the job, prints its output, and returns its status.
join_background() {
  local status=0
  wait $! || status=$?
  cat "$KEYVAL_STAGES/background"
  return "$status"
}

# lower_priority: gives the calling job only the CPU time that the tests with real processes leave.
lower_priority() {
  renice -n 19 -p "$BASHPID" >/dev/null
}

# finish [NAME...]: the last command of a script. Returns 1 if a stage has failed, or if a named one has no result. The outermost script
# prints the table.
finish() {
  local status=0 name
  for name in "$@"; do
    grep -q "^$name " "$KEYVAL_STAGES/table" || printf '%-28s %-8s %s\n' "$name" FAILED "it did not run" >>"$KEYVAL_STAGES/table"
  done
  if [ ! -s "$KEYVAL_STAGES/table" ] || grep -q ' FAILED ' "$KEYVAL_STAGES/table"; then status=1; fi
  if [ "${stages_owner:-}" = $$ ]; then
    printf '\n%-28s %-8s %8s %8s\n' stage result time CPU
    cat "$KEYVAL_STAGES/table"
    printf '%-37s %8s\n' total "$(minutes $SECONDS)"
    rm -rf "$KEYVAL_STAGES"
  fi
  return "$status"
}
