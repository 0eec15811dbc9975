#!/usr/bin/env bash
# Checks the format and lints of the Python and JavaScript in tests/programs, tests/costs, tests/long, tests/deployment, tests/kubernetes and benches/programs, and of the web console. With --fix, corrects them.
set -euo pipefail
cd "$(dirname "$0")/../.."

installed=${KEYVAL_PROGRAMS:-target/programs}
folders=(tests/programs tests/costs tests/long tests/deployment tests/kubernetes benches/programs)
console=src/actors/console/ui
ruff=("$installed/ruff/bin/ruff" --config tests/programs/linters/ruff.toml)
biome=("$installed/biome/node_modules/.bin/biome" check --error-on-warnings --indent-style=space --line-width=120)

tests/programs/install.sh linters
if [ "${1:-}" = --fix ]; then
  "${ruff[@]}" format --no-cache "${folders[@]}"
  "${ruff[@]}" check --no-cache --fix "${folders[@]}"
  "${biome[@]}" --write "${folders[@]}" "$console"
else
  "${ruff[@]}" format --no-cache --check "${folders[@]}"
  "${ruff[@]}" check --no-cache "${folders[@]}"
  "${biome[@]}" "${folders[@]}" "$console"
fi
