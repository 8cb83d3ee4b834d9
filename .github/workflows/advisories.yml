# Advisories appear without a change of ours, so this also runs each day. `.ci/run` leaves it out,
# because its result must depend only on the commit.
name: Advisories

on:
  schedule:
    - cron: "43 3 * * *"
  pull_request:
    paths: ["**/Cargo.lock", deny.toml]
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    strategy:
      fail-fast: false
      matrix:
        # Each of these has a lock file of its own, and is part of a release.
        manifest: [Cargo.toml, client/web/Cargo.toml, engine/tower-sessions/Cargo.toml]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories
          manifest-path: ${{ matrix.manifest }}
          rust-version: 1.100.1
