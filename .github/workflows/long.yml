name: Slow tests

on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tests:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.95-bookworm
      # Some tests mount small file systems and create network namespaces.
      options: --init --shm-size=6g --privileged
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        include:
          - target: test-long
          - target: hunt
          - target: test-weekly
            parts: cluster costs
          - target: test-weekly
            parts: lints release differential deployment units
          - target: test-weekly
            parts: simulation fuzz
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade test builds the releases from the history.
          fetch-depth: 0
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: rustup component add clippy
      - run: git config --global --add safe.directory "$PWD"
      - run: .ci/install ruby-sidekiq php-cli php-predis php-redis lintian valgrind
      - run: . .ci/environment && make "$TARGET_NAME" ONLY="$PARTS"
        shell: bash
        env:
          TARGET_NAME: ${{ matrix.target }}
          PARTS: ${{ matrix.parts }}

  containers:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: sudo apt-get update -qq && sudo apt-get install -y -qq redis-tools
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - run: make test-weekly ONLY=containers
