# CI runs the same seeds for every change. This workflow searches with new ones, each night.
name: Fresh seeds

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  seeds:
    strategy:
      fail-fast: false
      matrix:
        simulation: [system, clusters, crashes, accounts]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.simulation }}
      - run: scripts/fresh-seeds 60 ${{ matrix.simulation }}
      # Another build gives a seed another run, so only this program is sure to repeat the failure.
      - if: failure() && matrix.simulation == 'system'
        uses: actions/upload-artifact@v4
        with:
          name: switchboard-simulation
          path: target/release/switchboard-simulation
