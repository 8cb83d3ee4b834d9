# The checks are all in .ci/run and .ci/full. This file only prepares a machine for each.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    strategy:
      fail-fast: false
      matrix:
        script: [run, full]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # Both scripts install packages of Debian 12, as root.
    container:
      image: rust:1.100-bookworm
      # Without --privileged, the steps that need namespaces or mounts are skipped. --init collects
      # the servers whose parents the tests kill.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          # Compatibility is checked against the commits of earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - name: Let git use a checkout that root does not own
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: rustup component add clippy rustfmt
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.script }}
          # Pull requests read the cache of `main`, and would only evict it.
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: .ci/${{ matrix.script }}
