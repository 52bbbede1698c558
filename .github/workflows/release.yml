# Builds the files of a release for x86-64 and Arm. On a tag such as v0.4.0, it pushes the image and creates the release.
# Started by hand on a branch, it publishes nothing: the files are artifacts of the run.
name: Release

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions: {}

concurrency:
  group: release-${{ github.ref }}

defaults:
  run:
    # Named explicitly, it runs with pipefail.
    shell: bash

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false

      - name: Check that the tag matches Cargo.toml
        if: github.ref_type == 'tag'
        run: deploy/release check-tag "$GITHUB_REF_NAME"

      - name: Build the package and the archive with glibc 2.31
        run: deploy/release build "$RUNNER_TEMP"

      - name: Build the image with the runner's C libraries and CA certificates
        run: deploy/release image "$RUNNER_TEMP" target/package

      - name: Check the files
        run: deploy/check-release target/package

      - name: Install the package and send a request
        run: sudo deploy/check-installation target/package/evenkeel_*.deb

      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: ${{ matrix.runner }}
          path: |
            target/package/evenkeel*
            target/package/SHA256SUMS
          if-no-files-found: error
          compression-level: 0
          overwrite: true

  publish:
    if: github.ref_type == 'tag'
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false

      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          path: artifacts

      - name: Collect the files and their checksums
        run: deploy/release collect artifacts release

      - name: Push the image
        env:
          GH_TOKEN: ${{ github.token }}
        run: deploy/release push release

      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: deploy/release create release
