#!/usr/bin/env bash
# Installs the pinned libraries that the programs in this folder need, into KEYVAL_PROGRAMS (default: target/programs).
#
#   tests/programs/install.sh [python] [arq] [search] [valkey] [javascript] [redis-om] [browser] [linters]
#
# A set that is up to date is left alone. Sidekiq, Predis and Chromium come from the system:
#
#   apt-get install ruby-sidekiq php-cli php-predis php-redis chromium
set -euo pipefail

sources=$(cd "$(dirname "$0")" && pwd)
installed=${KEYVAL_PROGRAMS:-$sources/../../target/programs}

# with_pip FOLDER REQUIREMENTS
with_pip() {
  python3 -m venv "$1"
  "$1/bin/pip" install --quiet --disable-pip-version-check --no-compile --requirement "$2"
}

# with_npm FOLDER LOCKFILE
with_npm() {
  cp "$2" "$(dirname "$2")/package.json" "$1"
  (cd "$1" && npm ci --ignore-scripts --no-audit --no-fund --loglevel error)
}

# install_set NAME INSTALLER PINS: the copy of the pins is written last, and marks the set as complete.
install_set() {
  local folder=$installed/$1
  cmp -s "$sources/$3" "$folder/pins" && return
  rm -rf "$folder"
  mkdir -p "$folder"
  "$2" "$folder" "$sources/$3"
  cp "$sources/$3" "$folder/pins"
}

[ $# -gt 0 ] || set -- python arq search valkey javascript redis-om browser
for name in "$@"; do
  case $name in
    python) install_set python with_pip python/requirements.txt ;;
    arq) install_set arq with_pip python/requirements-arq.txt ;;
    search) install_set search with_pip python/requirements-search.txt ;;
    valkey) install_set valkey with_pip python/requirements-valkey.txt ;;
    redis-om) install_set redis-om with_npm redis-om/package-lock.json ;;
    javascript) install_set javascript with_npm javascript/package-lock.json ;;
    browser) install_set browser with_npm browser/package-lock.json ;;
    linters)
      install_set ruff with_pip linters/requirements.txt
      install_set biome with_npm linters/package-lock.json
      ;;
    *) echo "unknown set: $name" >&2 && exit 2 ;;
  esac
done
