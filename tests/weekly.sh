#!/usr/bin/env bash
# The tests that take hours, for `make test-weekly`. Runs every part even if one fails, and ends with a table.
#
# Usage: tests/weekly.sh [PART...]
set -uo pipefail
cd "$(dirname "$0")/.." || exit
all_parts=(lints cluster release differential deployment units simulation costs fuzz containers kubernetes)
# shellcheck source=tests/suites.sh
. tests/suites.sh
choose_parts "$@"

# Runs a command against the binary that is shipped. It is faster than the tests' own build, and aborts on a panic.
with_release() {
  make --no-print-directory build && KEYVAL_BINARY=$(realpath "${CARGO_TARGET_DIR:-target}/release/keyval") "$@"
}

# `make verify` checks neither the doc comments nor the production build, which has none of the tests' features.
further_lints() {
  "${CARGO:-cargo}" clippy --locked --lib --bins -- -D warnings &&
    RUSTDOCFLAGS="-D warnings" "${CARGO:-cargo}" doc --locked --lib --no-deps --document-private-items --quiet
}

slow_process_tests() {
  tests/released-binary.sh 0.7.0 || return
  with_release run_ignored weekly 1 --test cluster
}

# Optimising a crate's unit tests takes minutes, so only those are built that tests/repository/tidy.rs allows to be weekly.
large_unit_tests() {
  run_ignored weekly "$(nproc)" --package keyval-engine --package keyval-messages --lib
}

long_seeds() {
  cargo_test --no-run --test cluster && keyval-lab sim run --seeds 1000..1400 --minutes 10 --no-shrink
}

part lints further_lints
part cluster slow_process_tests
part release with_release cargo_test --test cluster
part differential run_ignored weekly 1 --test differential
part deployment run_ignored weekly 1 --test deployment
part units large_unit_tests
part simulation long_seeds
part costs make --no-print-directory test-costs
part fuzz make --no-print-directory fuzz
part containers with_release env KEYVAL_BUILT=1 docker/test.sh
part kubernetes with_release tests/kubernetes/run.sh
finish "${parts[@]}"
