#!/usr/bin/env bash
# The slow tests, for `make test-long`. Runs every part even if one fails, and ends with a table.
#
# Usage: tests/long.sh [PART...]
#
# Slow tests are the ignored ones in tests/cluster, tests/deployment and tests/differential, and the unit tests in a module named
# `exhaustive`. Other ignored tests are manual measurements and tools.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
# shellcheck source=tests/stages.sh
. tests/stages.sh

all_parts=(cluster upgrade differential deployment model simulation planted fuzz containers)
release=$(realpath -m "${CARGO_TARGET_DIR:-target}/release/keyval")

cargo_test() {
  TMPDIR=${TEST_TMPDIR:-/tmp} "${CARGO:-cargo}" test --locked --no-fail-fast "$@"
}

submake() {
  make --no-print-directory "$@"
}

# Runs a command against the release build, which is built on first use.
with_release() {
  submake build && KEYVAL_BINARY=$release "$@"
}

run_part() {
  case $1 in
    cluster)
      tests/programs/install.sh || echo "some libraries are not installed; their tests will say which"
      with_release cargo_test --test cluster -- --include-ignored --skip upgrade
      ;;
    upgrade)
      tests/released-binary.sh 0.1.0 && tests/released-binary.sh 0.2.0 && tests/released-binary.sh 0.3.0 &&
        with_release cargo_test --test cluster -- --include-ignored upgrade
      ;;
    differential) with_release cargo_test --test differential -- --ignored ;;
    deployment) cargo_test --test deployment -- --ignored ;;
    model) cargo_test --lib -- --ignored ::exhaustive:: ;;
    simulation) submake sim SEEDS="${LONG_SEEDS:-1..201}" ;;
    planted) submake teeth ;;
    fuzz) submake fuzz ;;
    containers) submake build && KEYVAL_BUILT=1 docker/test.sh ;;
  esac
}

[ $# -gt 0 ] || set -- "${all_parts[@]}"
for part in "$@"; do
  if [[ " ${all_parts[*]} " != *" $part "* ]]; then
    echo "unknown part: $part; the parts are: ${all_parts[*]}" >&2
    exit 2
  fi
done
for part in "$@"; do
  stage "$part" run_part "$part"
done
finish
