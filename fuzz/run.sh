#!/usr/bin/env bash
# Looks for bytes that break a claim of fuzz/oracles.rs: so many seconds for each target, all targets at the same time.
#   fuzz/run.sh SECONDS         (0: the targets are built, and that is all)
# What is found stands in fuzz/artifacts; it belongs into tests/regress/TARGET, where every later test plays it.
set -euo pipefail
cd "$(dirname "$0")/.."
seconds=${1:-60}
mapfile -t targets < <(sed -n '/^\[\[example\]\]/,/^name/s/^name = "\(.*\)"$/\1/p' fuzz/Cargo.toml)

RUSTC_WORKSPACE_WRAPPER=$PWD/fuzz/watched.sh ${CARGO:-cargo} build --package keyval-fuzz --examples --locked --quiet
folder=${CARGO_TARGET_DIR:-target}/debug/examples
[ "$seconds" != 0 ] || exit 0

# An input that never ends is found after ten minutes, for processors that have other work as well are not to be taken for one.
hunt() {
  local target=$1
  mkdir -p "fuzz/corpus/$target" "fuzz/artifacts/$target" "tests/regress/$target"
  if "$folder/$target" -max_total_time="$seconds" -timeout=600 -artifact_prefix="fuzz/artifacts/$target/" \
    "fuzz/corpus/$target" "tests/regress/$target" >"fuzz/artifacts/$target.log" 2>&1; then
    echo "$target: nothing found in $(sed -n 's/^Done \([0-9]*\) runs.*/\1/p' "fuzz/artifacts/$target.log") runs"
  else
    tail -n 30 "fuzz/artifacts/$target.log"
    echo "$target: FOUND something; the bytes are in fuzz/artifacts/$target"
    return 1
  fi
}
export -f hunt
export folder seconds
printf '%s\n' "${targets[@]}" | xargs -P 0 -I{} bash -euo pipefail -c 'hunt {}'
