#!/usr/bin/env bash
# Builds release 0.1.0 from the git history, unless it is cached, and prints the path of its binary.
#
# Usage: KEYVAL_RELEASED_BINARY=$(tests/released-binary.sh) cargo test --test cluster upgrade -- --ignored
set -euo pipefail

commit=0bdd7d9
root=$(cd "$(dirname "$0")/.." && pwd)
binary="$root/target/released/keyval-0.1.0"

if [ ! -x "$binary" ]; then
    if ! git -C "$root" cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "release 0.1.0 (commit $commit) is not in this clone; run: git fetch --unshallow" >&2
        exit 1
    fi
    source="$root/target/released/source"
    mkdir -p "$source"
    git -C "$root" archive "$commit" | tar -x -C "$source"
    CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_DEBUG=false CARGO_PROFILE_RELEASE_OPT_LEVEL=1 \
        cargo build --release --locked --bin keyval --manifest-path "$source/Cargo.toml" --target-dir "$source/target" >&2
    mv "$source/target/release/keyval" "$binary"
    rm -rf "$source"
fi
echo "$binary"
