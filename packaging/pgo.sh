#!/usr/bin/env bash
# Builds keyval with profile-guided optimisation: an instrumented binary runs a mixed load, and its profile guides a second build.
# `make dist` calls it.
#
# Usage: [LLVM_PROFDATA=FILE] packaging/pgo.sh [DIRECTORY]    (the result is DIRECTORY/release/keyval; default: target/dist)
set -euo pipefail

output=$(realpath -m "${1:-$(dirname "$0")/../target/dist}")
cd "$(dirname "$0")/.."
instrumented=$output/instrumented
profiles=$output/profiles

fail() {
    echo "packaging/pgo.sh: $*" >&2
    exit 1
}

llvm_major() { sed -n 's/.*LLVM version:\? \([0-9]*\).*/\1/p'; }

# Prints an llvm-profdata of the compiler's LLVM. Other major versions may use other formats of profiles.
find_profdata() {
    local major candidate
    major=$(rustc -vV | llvm_major)
    for candidate in "${LLVM_PROFDATA:-}" "$(rustc --print target-libdir)/../bin/llvm-profdata" "llvm-profdata-$major" llvm-profdata; do
        if [ "$("$candidate" --version 2>/dev/null | llvm_major)" = "$major" ]; then
            echo "$candidate"
            return
        fi
    done
    fail "found no llvm-profdata of LLVM $major. Run 'rustup component add llvm-tools', or set LLVM_PROFDATA to one."
}

# build TARGET_DIRECTORY RUSTFLAGS
build() {
    CARGO_PROFILE_RELEASE_DEBUG=false RUSTFLAGS="${RUSTFLAGS:-} $2" "${CARGO:-cargo}" build --release --locked --package keyval --target-dir "$1"
}

# train FILTER PART...: runs benchmarks on the instrumented binary. Without a PATH they find no other server to measure.
train() {
    env PATH= KEYVAL_VALKEY= KEYVAL_REDIS= "LLVM_PROFILE_FILE=$profiles/%p.profraw" "$output/lab/release/keyval-lab" \
        bench run "${@:2}" --keyval "$instrumented/release/keyval" --quick --seconds 0.3 --filter "$1" --out "$output/training.json" \
        >>"$output/training.log" || fail "the training failed; its output is in $output/training.log"
}

profdata=$(find_profdata)
# Build scripts are instrumented too, and write their profiles to the directory that is named here.
build "$instrumented" "-Cprofile-generate=$instrumented/build-profiles"
"${CARGO:-cargo}" build --release --locked --package keyval-lab --target-dir "$output/lab"

rm -rf "$profiles" "$output/training.log"
mkdir -p "$profiles"
echo "training for about a minute"
# The cases with small values, on both ports of three nodes and on one node.
train value=5,value=64,value=100 cluster headline types compare
train 'three keys pipeline,hot queue pipeline=1 connections=10' cross-range
compgen -G "$profiles/*.profraw" >/dev/null || fail "no node has written a profile to $profiles"
"$profdata" merge -o "$output/keyval.profdata" "$profiles"/*.profraw

# The warning about functions without a matching profile is harmless.
KEYVAL_BUILT_BY="make dist" build "$output" "-Cprofile-use=$output/keyval.profdata -Cllvm-args=-no-pgo-warn-mismatch"
echo "$output/release/keyval"
