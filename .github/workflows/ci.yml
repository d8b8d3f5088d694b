name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    strategy:
      fail-fast: false
      matrix:
        script: [run, full]
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
        with:
          # The tests of upgrades build earlier versions.
          fetch-depth: 0
      - name: Install Rust
        run: |
          rustup toolchain install 1.95.0 --profile minimal --component clippy,rustfmt --target x86_64-unknown-linux-musl
          rustup default 1.95.0
      # .ci/install takes SeaweedFS, Valkey and MySQL from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # The package tests build a Debian root directory, and Ubuntu lacks Debian's keys.
      - name: Install Debian's keys
        run: sudo apt-get update -qq && sudo apt-get install -y -qq debian-archive-keyring
      # The tests with mounts, network namespaces and packages need root.
      - name: Run all checks
        run: |
          sudo git config --system --add safe.directory '*'
          sudo env "PATH=$PATH:${MAMBA_EXE%/*}" "RUSTUP_HOME=$HOME/.rustup" "CARGO_HOME=$HOME/.cargo" .ci/${{ matrix.script }}

  macos:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - name: Install Rust
        run: |
          rustup toolchain install 1.95.0 --profile minimal
          rustup default 1.95.0
      - name: Take locks with the programs and the five libraries
        run: tests/platforms/smoke
