#!/usr/bin/env bash
# Makes a debug build of a release from the git history into target/released, unless it is there already, and prints the path of its binary.
#
# Usage: tests/released-binary.sh [VERSION]    (default: 0.7.0)
set -euo pipefail

version=${1:-0.7.0}
case $version in
    0.6.0) commit=f287f500 ;;
    0.7.0) commit=26b9e0bc ;;
    *) echo "unknown release: $version" >&2 && exit 2 ;;
esac
root=$(cd "$(dirname "$0")/.." && pwd)
binary="$root/target/released/keyval-$version"

if [ ! -x "$binary" ]; then
    if ! git -C "$root" cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "release $version (commit $commit) is not in this clone; run: git fetch --unshallow" >&2
        exit 1
    fi
    source="$root/target/released/source"
    rm -rf "$source"
    mkdir -p "$source"
    # The releases share their compiled dependencies. With -m, Cargo sees that the sources are new.
    build="$root/target/released/build"
    git -C "$root" archive "$commit" | tar -x -m -C "$source"
    CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 \
        cargo build --locked --bin keyval --manifest-path "$source/Cargo.toml" --target-dir "$build" >&2
    mv "$build/debug/keyval" "$binary"
    rm -rf "$source"
fi
echo "$binary"
