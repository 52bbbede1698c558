# Runs the stages of `.ci/run` for each change, and the soak tests once a week.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * 0"

permissions:
  contents: read

concurrency:
  group: ci-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.95-bookworm
      # A restarted peer outlives its parent, so the first process has to collect it when it ends.
      options: --init
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - run: rustup component add clippy rustfmt
      - run: .ci/run lint test

  system:
    runs-on: ubuntu-24.04
    # The tests use Debian's servers, create namespaces, and need a Docker engine that shares their network.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --shm-size 2g --volume /var/lib/docker --volume /tmp
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
          # The soak tests build earlier releases.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@add3a49764cedee8ee24e82dfde87f5bc2914462 # v2.0.7
      - run: rustup component add clippy
      - run: git config --global --add safe.directory "$PWD"
      - run: .ci/install
      - run: setsid --fork dockerd >/var/log/docker.log 2>&1
      - run: .ci/run ${{ github.event_name == 'schedule' && 'soak' || 'system' }}

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - name: Check licenses and advisories
        run: cargo install --locked cargo-deny@0.19.0 && cargo deny check
      - name: Check that the fuzz targets build
        if: ${{ !cancelled() }}
        run: cargo check --locked
        working-directory: fuzz
      - name: Check the oldest supported Rust
        if: ${{ !cancelled() }}
        run: rustup toolchain install 1.88 --profile minimal && cargo +1.88 check --workspace --lib --bins --examples --benches --test '*' --locked
