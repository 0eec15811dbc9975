#!/usr/bin/env bash
# The tests that take hours, for `make test-weekly`. Runs every part even if one fails, and ends with a table.
#
# Usage: tests/weekly.sh [PART...]
set -uo pipefail
cd "$(dirname "$0")/.." || exit
all_parts=(cluster release differential deployment units simulation fuzz containers)
# shellcheck source=tests/suites.sh
. tests/suites.sh
choose_parts "$@"

# Any crate may have unit tests to run.
packages=()

process_tests() {
  tests/released-binary.sh 0.1.0 && tests/released-binary.sh 0.2.0 && run_ignored weekly 1 --test cluster
}

long_seeds() {
  cargo_test --no-run --test cluster && run_fresh_seeds 400 10
}

# The quick process tests, against the binary that is shipped: it is optimised at link time, and aborts on a panic.
release_binary() {
  make --no-print-directory build &&
    KEYVAL_BINARY=$(realpath "${CARGO_TARGET_DIR:-target}/release/keyval") cargo_test --test cluster
}

containers() {
  make --no-print-directory build && KEYVAL_BUILT=1 docker/test.sh
}

part cluster process_tests
part release release_binary
part differential run_ignored weekly 1 --test differential
part deployment run_ignored weekly 1 --test deployment
part units run_ignored weekly "$(nproc)" --lib
part simulation long_seeds
part fuzz make --no-print-directory fuzz
part containers containers
finish "${parts[@]}"
