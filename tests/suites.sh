# shellcheck shell=bash
# The functions of `make test-weekly`. Source this file in the repository's root, after setting `all_parts`.
#
# The reason in a test's `#[ignore]` begins with a word that says when it runs:
#
#   slow     make test-long, beside other tests
#   alone    make test-long, with the machine to itself: the test measures latency, or keeps every core busy
#   upgrade  make test-long; needs the binary of the last release
#   model    make test-long; an exhaustive search
#   weekly   make test-weekly
#   manual   never: a measurement or a tool

# shellcheck source=tests/stages.sh
. tests/stages.sh

# A test or a stage that lacks a program fails, instead of being skipped.
export CI=true KEYVAL_SKIPS_FAIL=1
export TMPDIR=${TEST_TMPDIR:-${TMPDIR:-/tmp}}

# Every call selects the same packages and features, so that one build serves all of them.
packages=(--package keyval --package keyval-lab --package keyval-routing --package keyval-store)

cargo_test() {
  "${CARGO:-cargo}" test --locked --no-fail-fast --profile long --features planted "${packages[@]}" "$@"
}

keyval-lab() {
  "${CARGO_TARGET_DIR:-target}/long/keyval-lab" "$@"
}

# run_ignored WORD THREADS TARGET...: runs those tests of the Cargo targets whose reason begins with WORD. Fails if there is none.
run_ignored() {
  local word=$1 threads=$2 listing names
  shift 2
  # With --bench, a test binary runs no test, and prints each with its reason.
  listing=$(cargo_test --quiet "$@" -- --bench --format pretty) || return
  mapfile -t names < <(sed -n "s/^test \([^ ]*\) .*\.\.\. ignored, $word: .*/\1/p" <<<"$listing")
  if [ ${#names[@]} = 0 ]; then
    echo "no test is marked as $word in: $*" >&2
    return 1
  fi
  cargo_test "$@" -- --ignored --exact --test-threads "$threads" "${names[@]}"
}

# choose_parts [PART...]: sets `parts` to the given ones, or to all.
# shellcheck disable=SC2154 # The calling script sets all_parts.
choose_parts() {
  local part
  [ $# -gt 0 ] || set -- "${all_parts[@]}"
  for part in "$@"; do
    if [[ " ${all_parts[*]} " != *" $part "* ]]; then
      echo "unknown part: $part; the parts are: ${all_parts[*]}" >&2
      exit 2
    fi
  done
  parts=("$@")
}

is_chosen() {
  [[ " ${parts[*]} " == *" $1 "* ]]
}

# part NAME COMMAND...: runs the command as a stage, if that part was chosen.
part() {
  ! is_chosen "$1" || stage "$@"
}
