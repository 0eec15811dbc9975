#!/usr/bin/env bash
# Runs the chart on a real Kubernetes node, for `make test-kubernetes`. Needs root, Debian, micromamba and cgroup v1.
#
# Usage: tests/kubernetes/run.sh [SCENARIO...]    (scenarios.py lists them)
#
# KEYVAL_BINARY names the binary under test, and KEYVAL_KUBERNETES the folder for the downloaded programs and the logs.
set -euo pipefail
cd "$(dirname "$0")/../.."

skip() {
  echo "test-kubernetes: skipped: $1"
  exit 0
}
[ "$(id -u)" = 0 ] || skip "it needs root"
[ -e /sys/fs/cgroup/memory/memory.limit_in_bytes ] || skip "it needs cgroup v1"

binary=$(realpath "${KEYVAL_BINARY:-${CARGO_TARGET_DIR:-target}/release/keyval}")
released=$(tests/released-binary.sh 0.7.0)
KEYVAL_KUBERNETES=$(realpath -m "${KEYVAL_KUBERNETES:-target/kubernetes}")
export KEYVAL_KUBERNETES
tests/kubernetes/install.sh

# A version manager's wrapper would not work in the node's empty environment.
python=$(python3 -c 'import sys; print(sys.executable)')
exec tests/kubernetes/isolate.sh tests/kubernetes/node.sh \
  "$python" -Bu tests/kubernetes/scenarios.py --binary "$binary" --released-binary "$released" "$@"
