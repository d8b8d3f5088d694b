name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  plan:
    runs-on: ubuntu-26.04
    timeout-minutes: 5
    outputs:
      scripts: ${{ steps.list.outputs.scripts }}
    steps:
      - uses: actions/checkout@v7
      - name: List .ci/run and the jobs of .ci/full
        id: list
        shell: bash
        run: |
          scripts=$(.ci/full --list | jq --raw-input --null-input --compact-output '["run", "full " + inputs]')
          echo "scripts=$scripts" >> "$GITHUB_OUTPUT"

  ci:
    needs: plan
    strategy:
      fail-fast: false
      matrix:
        # The jobs of .ci/full run each night, and on request.
        script: ${{ fromJSON((github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && needs.plan.outputs.scripts || '["run"]') }}
    runs-on: ubuntu-26.04
    # With empty caches, a job also builds the workspace and its tools.
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
        with:
          # The tests of upgrades build the previous version.
          fetch-depth: 0
      - uses: ./.github/actions/toolchains
      - run: rustup target add x86_64-unknown-linux-musl
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.script }}
          save-if: ${{ github.ref == 'refs/heads/main' }}
      # .ci/install takes SeaweedFS, Valkey and MySQL from conda-forge.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      # The package tests build a Debian root directory, and Ubuntu lacks Debian's keys.
      - name: Install Debian's keys
        run: sudo apt-get update -qq && sudo apt-get install -y -qq debian-archive-keyring
      # The tests with mounts, network namespaces and packages need root.
      - name: Run all checks
        run: |
          sudo git config --system --add safe.directory '*'
          sudo env "PATH=$PATH:${MAMBA_EXE%/*}" "JAVA_HOME=$JAVA_HOME" "RUSTUP_HOME=$HOME/.rustup" "CARGO_HOME=$HOME/.cargo" \
            .ci/${{ matrix.script }}
      - name: Keep the logs and the evidence of failed rounds
        if: failure()
        run: |
          mkdir "$RUNNER_TEMP/logs"
          sudo tar czf "$RUNNER_TEMP/logs/logs.tar.gz" --ignore-failed-read -C target test-logs campaign-failures tmp/campaign-failures
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: logs-${{ matrix.script }}
          path: ${{ runner.temp }}/logs
      # The cache is pruned and saved without root.
      - name: Return the build to the runner's user
        run: sudo chown -R "$(id -u):$(id -g)" target "$HOME/.cargo"

  advisories:
    runs-on: ubuntu-26.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/toolchains
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      # .ci/lint has the other checks of cargo-deny. This one can fail without a change of the code.
      - name: Check the crates for security advisories
        run: |
          "$MAMBA_EXE" create -q -y -p "$RUNNER_TEMP/deny" -c conda-forge cargo-deny=0.19.0
          PATH=$RUNNER_TEMP/deny/bin:$PATH cargo deny check advisories

  macos:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/toolchains
      - uses: Swatinem/rust-cache@v2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - name: Take locks with the programs and the five libraries
        run: tests/platforms/smoke
