# Builds the files of a release for x86-64 and Arm. On a tag such as v0.3.0, it pushes the image and creates the release.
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
    timeout-minutes: 90
    permissions:
      contents: read
    env:
      # Debian 11 has glibc 2.31. It gets no more updates: install nothing in it with apt, and ship none of its libraries.
      BUILD_IMAGE: rust:1.95-bullseye
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false

      - name: Check that the tag matches Cargo.toml
        if: github.ref_type == 'tag'
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but Cargo.toml has version $version. Change the version, or use the tag v$version."
            exit 1
          fi

      - name: Build the package and the archive with glibc 2.31
        # The next step collects the license texts again, from the same toolchain and crates.
        run: |
          docker run --rm --user "$(id -u):$(id -g)" --volume "$PWD:/evenkeel" --workdir /evenkeel \
            --volume "$RUNNER_TEMP:/build" --env CARGO_HOME=/build/cargo "$BUILD_IMAGE" \
            bash -ec 'deploy/package --release deb archive; cp -r "$(rustc --print sysroot)" /build/rust'

      - name: Build the image with the runner's C libraries and CA certificates
        run: |
          export PATH="$RUNNER_TEMP/rust/bin:$PATH" CARGO_HOME="$RUNNER_TEMP/cargo"
          tar --extract --file target/package/evenkeel-*-linux.tar.gz --directory "$RUNNER_TEMP"
          deploy/package --release --binary "$RUNNER_TEMP"/evenkeel-*-linux/evenkeel image

      - name: Check the files
        run: deploy/check-release target/package

      - name: Install the package and send a request
        run: |
          sudo dpkg --install target/package/evenkeel_*.deb
          sudo systemctl start evenkeel
          # The API of the peer stands in for a node.
          sudo sed -i s/:3000/:8080/ /etc/evenkeel/catalog.toml
          request() { curl --silent --show-error --fail --max-time 5 --retry 20 --retry-delay 1 --retry-all-errors --output /dev/null "$1"; }
          { request http://127.0.0.1:8080/health && sudo evenkeel apply --yes /etc/evenkeel/catalog.toml && request http://127.0.0.1/health; } ||
            { sudo journalctl --unit evenkeel --no-pager; exit 1; }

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
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          path: artifacts

      - name: Collect the files and their checksums
        run: |
          mkdir release
          mv artifacts/*/evenkeel* release
          sort --key 2 artifacts/*/SHA256SUMS >release/SHA256SUMS
          cd release
          sha256sum --check SHA256SUMS

      - name: Push the image
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          version=${GITHUB_REF_NAME#v}
          # Names of images are lowercase.
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          echo "$GH_TOKEN" | docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          sources=()
          for machine in x86_64 aarch64; do
            docker load --input "release/evenkeel-$version-$machine-image.tar.gz"
            docker tag "evenkeel:$version" "$image:$version-$machine"
            docker push "$image:$version-$machine"
            sources+=("$image:$version-$machine")
          done
          tags=(--tag "$image:$version")
          # A version such as 0.3.0-rc.1 is a prerelease.
          if [[ $version != *-* ]]; then tags+=(--tag "$image:latest"); fi
          docker buildx imagetools create "${tags[@]}" "${sources[@]}"
          docker buildx imagetools inspect "$image:$version"

      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          version=${GITHUB_REF_NAME#v}
          options=(--verify-tag --title "Evenkeel $version" --generate-notes --notes "Image: \`ghcr.io/${GITHUB_REPOSITORY,,}:$version\`")
          if [[ $version == *-* ]]; then options+=(--prerelease); fi
          gh release create "$GITHUB_REF_NAME" "${options[@]}" release/*
