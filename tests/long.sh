#!/usr/bin/env bash
# The slow tests, for `make test-long`. Runs every part even if one fails, and ends with a table.
#
# Usage: tests/long.sh [PART...]
#
# Most tests with real processes wait for timeouts, so the parts that only compute run beside them, at the lowest priority.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
all_parts=(cluster spread upgrade differential compressed alone model simulation planted costs)
# shellcheck source=tests/suites.sh
. tests/suites.sh
choose_parts "$@"

build() {
  cargo_test --no-run --lib --test cluster --test differential || return
  if is_chosen upgrade; then for version in 0.5.0 0.6.0 0.7.0; do tests/released-binary.sh $version || return; done; fi
  if is_chosen cluster || is_chosen spread || is_chosen alone; then tests/programs/install.sh; fi
}

# CI runs these on the default layout, which is packed.
quick_tests_on_a_spread_mesh() {
  KEYVAL_SPREAD=always cargo_test --test cluster -- --test-threads $((3 * $(nproc) / 2))
}

# A release build ignores the variable.
with_every_value_compressed() (
  export KEYVAL_TEST_COMPRESS_ALL=1
  tests/programs/install.sh || exit
  status=0
  cargo_test --test offline -- commands:: || status=1
  cargo_test --test differential || status=1
  cargo_test --test cluster -- programs:: || status=1
  run_ignored slow "$(nproc)" --test cluster programs:: || status=1
  exit $status
)

count_costs() {
  make --no-print-directory build && python3 -B tests/costs --keyval "${CARGO_TARGET_DIR:-target}/release/keyval"
}

computing_parts() {
  lower_priority
  part model run_ignored model "$(nproc)" --lib
  part simulation run_fresh_seeds 100 2
  part planted keyval sim teeth
  part costs count_costs
}

if [ "${parts[*]}" = costs ] || stage build build; then
  start_in_background computing_parts
  part cluster run_ignored slow $((3 * $(nproc) / 2)) --test cluster
  part spread quick_tests_on_a_spread_mesh
  part upgrade run_ignored upgrade 1 --test cluster
  part differential run_ignored slow 1 --test differential
  part compressed with_every_value_compressed
  join_background
  part alone run_ignored alone 1 --test cluster
fi
finish "${parts[@]}"
