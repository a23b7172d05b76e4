# Publishes a release for a tag such as v1.2.3, which must match the version in Cargo.toml. The repository variable
# DEB_MAINTAINER ("Name <address>") names the deb's maintainer; the default is the author of the tagged commit.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  ci:
    uses: ./.github/workflows/ci.yml
    with:
      long: true

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.95-bookworm
      # buildah creates mounts.
      options: --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Trust the checkout, which belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Compare the tag with the version
        run: |
          version="$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)"
          if [[ "$GITHUB_REF_NAME" != "v$version" ]]; then
            echo "::error::the tag is $GITHUB_REF_NAME, but Cargo.toml has version $version"
            exit 1
          fi
      - name: Install the tools
        env:
          DEBIAN_FRONTEND: noninteractive
        run: |
          apt-get -qq update
          apt-get -qq install --no-install-recommends binutils buildah ca-certificates curl python3-venv rpm
          rustup target add x86_64-unknown-linux-musl aarch64-unknown-linux-musl
          python3 -m venv /opt/zig
          /opt/zig/bin/pip install --quiet ziglang==0.14.1 'cargo-zigbuild==0.*'
          echo /opt/zig/bin >>"$GITHUB_PATH"
      - name: Build the release files
        env:
          MAINTAINER: ${{ vars.DEB_MAINTAINER }}
        run: bash shell/deploy/release.sh --maintainer "${MAINTAINER:-$(git log -1 --format='%an <%ae>')}"
      - uses: actions/upload-artifact@v4
        with:
          name: release-files
          path: target/release-files
          if-no-files-found: error
          retention-days: 7

  # Only this job can write, and it runs no code of the repository or its dependencies.
  publish:
    needs: [ci, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: release-files
      - run: sha256sum --check SHA256SUMS
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          changelog="$GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md"
          options=(--verify-tag --title "mast ${GITHUB_REF_NAME#v}" --notes "See the [changelog]($changelog).")
          if [[ "$GITHUB_REF_NAME" == *-* ]]; then
            options+=(--prerelease)
          fi
          gh release create "$GITHUB_REF_NAME" "${options[@]}" ./*
