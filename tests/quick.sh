#!/usr/bin/env bash
# A first test run, for `make test`: the offline tests, a process test for each feature, and a few simulations. Ends with the slowest
# tests and a table of the stages. It needs only what the README's quick start lists. tests/rest.sh runs the other tests of CI.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
# shellcheck source=tests/selection.sh
. tests/selection.sh

offline_stages() {
  lower_priority
  stage "offline tests" timed_test --test offline -- "${offline_left_out[@]/#/--skip=}"
  stage "first simulations" keyval-lab sim run --seeds "1..$first_seeds_end" --minutes 2
}

# Fails if a listed test no longer exists.
features() {
  local existing missing
  existing=$("$cargo" test --locked --quiet --test cluster -- --list | sed -n 's/: test$//p') || return
  if missing=$(printf '%s\n' "${feature_tests[@]}" | grep -vxF "$existing"); then
    echo "tests/features.txt lists tests that do not exist: $missing"
    return 1
  fi
  timed_test --test cluster -- --test-threads "$process_threads" --exact "${feature_tests[@]}"
}

status=0
stage "first build" "$cargo" test --locked --no-run --test offline --test cluster || status=1
if [ $status = 0 ]; then
  start_in_background offline_stages
  stage features features
  join_background || status=1
  print_slowest_tests
  print_failures
fi
finish "first build" && [ $status = 0 ]
