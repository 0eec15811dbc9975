# shellcheck shell=bash disable=SC2034 # The scripts that source this file use its variables.
# What tests/quick.sh and tests/rest.sh share, above all how they divide the tests. Source this file in the repository's root.
#
# The tests with real processes mostly wait, but fail if their nodes get no CPU in time. So both scripts run everything else beside them,
# at the lowest priority.

# shellcheck source=tests/stages.sh
. tests/stages.sh

cargo=${CARGO:-cargo}
export TMPDIR=${TEST_TMPDIR:-${TMPDIR:-/tmp}}
process_threads=$((3 * $(nproc) / 2))

# The part of tests/quick.sh: these process tests, the seeds below this one, and all offline tests but those that need OpenSSL.
mapfile -t feature_tests < <(grep '^[a-z]' tests/features.txt)
first_seeds_end=5
offline_left_out=(command_line::init::)

keyval-lab() {
  "${CARGO_TARGET_DIR:-target}/debug/keyval-lab" "$@"
}

# timed_test CARGO_OPTION... -- TEST_OPTION...: `cargo test`, with each test's time. That option of the test harness is unstable, so the
# test binaries, but not the compiler, get the variable that allows it.
timed_test() {
  "$cargo" test --locked --no-fail-fast --config "target.'cfg(all())'.runner = 'env RUSTC_BOOTSTRAP=1'" "$@" -Zunstable-options --report-time
}

# The harness prints a failure where its test binary ends, which is far from the end of the output.
print_failures() {
  grep -h -A 12 "^thread .* panicked at" "$KEYVAL_STAGES"/*.log | cut -c 1-300 | head -n 60
}

print_slowest_tests() {
  printf '\nThe slowest tests:\n'
  sed -n 's/^test \([^ ]*\) .*<\([0-9]*\)\.[0-9]*s>$/\2 \1/p' "$KEYVAL_STAGES"/*.log | sort -rn | awk 'NR <= 10 { printf "%5d s  %s\n", $1, $2 }'
}
