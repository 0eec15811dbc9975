name: CI

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    # The tests use Debian's servers, such as its Redis 7.0.
    container:
      image: rust:1.95-bookworm
      # Some tests create network namespaces.
      options: --init --shm-size=6g --privileged
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: rustup component add clippy rustfmt
      - uses: actions/cache@v4
        with:
          path: ~/.cache/keyval-ci
          key: dependencies-${{ hashFiles('Cargo.lock') }}
      - run: .ci/run
