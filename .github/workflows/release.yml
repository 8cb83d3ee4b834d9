# Makes a release of a tag such as v0.8.0. It uploads to no registry: the image is one of its files.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  advisories:
    uses: ./.github/workflows/advisories.yml

  # This job uses no cache, so that no other run can have changed what it ships.
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The binary runs wherever glibc is at least as new as in Debian 12.
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Let git use a checkout that root does not own
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check that the tag names this version
        run: packaging/release-notes "$GITHUB_REF_NAME"
      - uses: actions/setup-node@v5
        with:
          node-version: 26
          package-manager-cache: false
      - run: rustup component add llvm-tools
      - run: apt-get update && apt-get install --yes --no-install-recommends python3-wheel
      - run: packaging/build
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/packages
          if-no-files-found: error

  release:
    needs: [advisories, packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: packages
          path: target/packages
      - name: Build the image
        working-directory: target/packages
        run: |
          version=${GITHUB_REF_NAME#v}
          docker build --tag "switchboard:$version" --file ../../packaging/Containerfile .
          docker run --rm "switchboard:$version" --version
          archive=switchboard-$version-image-amd64.tar
          docker save --output "$archive" "switchboard:$version"
          gzip "$archive"
          sha256sum "$archive.gz" >>SHA256SUMS
          sha256sum --check SHA256SUMS
      - name: Attach all files to the release
        env:
          GH_TOKEN: ${{ github.token }}
          # A tag such as v0.8.0-rc.1 must not become the latest release.
          IS_PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: |
          packaging/release-notes "$GITHUB_REF_NAME" >target/notes.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --title "Switchboard ${GITHUB_REF_NAME#v}" \
            --prerelease="$IS_PRERELEASE" --notes-file target/notes.md target/packages/*
