#!/usr/bin/env bash
# The quick tests, for `make test`. Ends with a table of the stages.
#
# Usage: tests/quick.sh [MAKE_TARGET...]
#
# The tests with real processes mostly wait, but fail if their nodes get no CPU in time. So all other tests, and the given targets,
# run beside them at the lowest priority.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
# shellcheck source=tests/stages.sh
. tests/stages.sh

process_tests=(cluster deployment differential)
cargo=${CARGO:-cargo}
export TMPDIR=${TEST_TMPDIR:-${TMPDIR:-/tmp}}

install_libraries() {
  tests/programs/install.sh python || echo "Celery and RQ are not installed; their tests need python3 with venv, and PyPI"
  tests/programs/install.sh browser || echo "Playwright is not installed; the console's browser test needs Node.js 20 and npm"
}

# The options that select the integration tests besides the process tests, one per line.
other_tests() {
  local path name
  for path in tests/*.rs tests/*/main.rs crates/*/tests/*.rs crates/*/tests/*/main.rs; do
    name=$(basename "${path%/main.rs}" .rs)
    [[ " ${process_tests[*]} " == *" $name "* ]] || echo "--test=$name"
  done
}

background_stages() {
  local others target
  lower_priority
  mapfile -t others < <(other_tests)
  stage "unit tests and scenarios" "$cargo" test --locked --no-fail-fast --lib --bins "${others[@]}" -- --quiet
  for target in "$@"; do
    stage "make $target" make --no-print-directory "$target"
  done
  # Last, because its seeds keep every core busy after the process tests have ended, which the linters do not.
  stage simulation "${CARGO_TARGET_DIR:-target}/debug/keyval" sim run --seeds 1..37 --minutes 2
}

status=0
start_in_background stage libraries install_libraries
stage build "$cargo" test --locked --tests --no-run || status=1
join_background || status=1
if [ $status = 0 ]; then
  start_in_background background_stages "$@"
  stage "process tests" "$cargo" test --locked --no-fail-fast "${process_tests[@]/#/--test=}" -- --test-threads $((3 * $(nproc) / 2))
  join_background || status=1
fi
finish build && [ $status = 0 ]
