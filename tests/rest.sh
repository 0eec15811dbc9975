#!/usr/bin/env bash
# The tests of CI that tests/quick.sh leaves out, for `make test-rest`. Ends with the slowest tests and a table of the stages.
#
# Usage: tests/rest.sh [MAKE_TARGET...]
#
# The given targets run beside the process tests.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
# shellcheck source=tests/selection.sh
. tests/selection.sh

process_tests=(cluster deployment differential)

install_libraries() {
  tests/programs/install.sh python || echo "Celery and RQ are not installed; their tests need python3 with venv, and PyPI"
  tests/programs/install.sh browser || echo "Playwright is not installed; the console's browser test needs Node.js 20 and npm"
}

# The options that select the integration tests besides the process tests and the offline tests, one per line.
other_tests() {
  local path name
  for path in tests/*.rs tests/*/main.rs crates/*/tests/*.rs crates/*/tests/*/main.rs; do
    name=$(basename "${path%/main.rs}" .rs)
    [[ " ${process_tests[*]} offline " == *" $name "* ]] || echo "--test=$name"
  done
}

background_stages() {
  local others target
  lower_priority
  mapfile -t others < <(other_tests)
  stage "unit tests" "$cargo" test --locked --no-fail-fast --lib --bins "${others[@]}" -- --quiet
  stage "other offline tests" timed_test --test offline -- "${offline_left_out[@]}"
  for target in "$@"; do
    stage "make $target" make --no-print-directory "$target"
  done
  # Last, because its seeds keep every core busy after the process tests have ended, which the linters do not.
  stage simulation keyval-lab sim run --seeds "$first_seeds_end..37" --minutes 2
}

status=0
start_in_background stage libraries install_libraries
stage build "$cargo" test --locked --tests --no-run || status=1
join_background || status=1
if [ $status = 0 ]; then
  start_in_background background_stages "$@"
  stage "process tests" timed_test "${process_tests[@]/#/--test=}" -- --test-threads "$process_threads" --exact "${feature_tests[@]/#/--skip=}"
  join_background || status=1
  print_slowest_tests
  print_failures
fi
finish build && [ $status = 0 ]
