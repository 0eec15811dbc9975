#!/usr/bin/env bash
# Runs a program with the libraries of install.sh, against the server that REDIS_URL names. The database should be empty.
#
#   REDIS_URL=redis://127.0.0.1:6234/1 tests/programs/run.sh tests/programs/python/celery_tasks.py [ARGUMENT...]
#
# With --check before the program, only checks that its libraries are installed.
set -euo pipefail

installed=$(realpath -m "${KEYVAL_PROGRAMS:-$(dirname "$0")/../../target/programs}")
launch='exec'
if [ "$1" = --check ]; then
  launch=true
  shift
fi
program=$(realpath "$1")
shift

missing() { echo "$1" >&2 && exit 1; }
require_set() { [ -f "$installed/$1/pins" ] || missing "run tests/programs/install.sh $1"; }

case $program in
  *.py)
    module=$(basename "$program" .py)
    case $module in
      arq_*) libraries=arq ;;
      search_*) libraries=search ;;
      valkey_*) libraries=valkey ;;
      *) libraries=python ;;
    esac
    require_set $libraries
    export PATH=$installed/$libraries/bin:$PATH PYTHONPATH=${program%/*} PYTHONPYCACHEPREFIX=$installed/pycache PYTHONUNBUFFERED=1
    # Without cached bytecode, RQ compiles some of its modules for every job.
    unset PYTHONDONTWRITEBYTECODE
    # Imported, because a worker finds a job's function by its module's name, which must not be __main__.
    $launch python -c "import $module; $module.main()" "$@"
    ;;
  */browser/*.js)
    require_set browser
    CHROMIUM=$(command -v chromium || command -v chromium-browser) || missing "install Chromium (apt-get install chromium)"
    export CHROMIUM NODE_PATH=$installed/browser/node_modules
    $launch node "$program" "$@"
    ;;
  */redis-om/*.js)
    require_set redis-om
    export NODE_PATH=$installed/redis-om/node_modules
    $launch node "$program" "$@"
    ;;
  *.js)
    require_set javascript
    export NODE_PATH=$installed/javascript/node_modules
    $launch node "$program" "$@"
    ;;
  *.rb)
    command -v sidekiq >/dev/null || missing "install Sidekiq (apt-get install ruby-sidekiq)"
    $launch ruby "$program" "$@"
    ;;
  */phpredis_*.php)
    php --ri redis >/dev/null 2>&1 || missing "install phpredis (apt-get install php-cli php-redis)"
    $launch php "$program" "$@"
    ;;
  *.php)
    php -r 'require "Predis/autoload.php";' >/dev/null 2>&1 || missing "install Predis (apt-get install php-cli php-predis)"
    $launch php "$program" "$@"
    ;;
  *) echo "not a program: $program" >&2 && exit 2 ;;
esac
