# Publishes a release for a tag such as v1.2.3, which must match the version in Cargo.toml. The repository variable
# DEB_MAINTAINER ("Name <address>") names the deb's maintainer; the default is the author of the tagged commit.
# Starting the workflow by hand is a dry run, even on a tag: it runs every job except `publish`.
name: Release

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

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
      image: rust:1.100-bookworm
      # buildah creates mounts.
      options: --privileged
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Trust the checkout, which belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: |
          version="$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)"
          if [[ "$GITHUB_REF_NAME" != "v$version" ]]; then
            echo "::error::the tag is $GITHUB_REF_NAME, but Cargo.toml has version $version"
            exit 1
          fi
      # Builds nats-server, which therefore contains this version's standard library.
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          check-latest: true
          cache: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: bash .ci/toolchains.sh python >>"$GITHUB_PATH"
      - name: Install the tools
        env:
          DEBIAN_FRONTEND: noninteractive
        run: |
          apt-get -qq update
          apt-get -qq install --no-install-recommends binutils buildah ca-certificates curl rpm
          rustup target add x86_64-unknown-linux-musl aarch64-unknown-linux-musl
          python3 -m venv /opt/zig
          /opt/zig/bin/pip install --quiet ziglang==0.17.1 'cargo-zigbuild==0.25.*'
          echo /opt/zig/bin >>"$GITHUB_PATH"
      - name: Build the release files
        env:
          MAINTAINER: ${{ vars.DEB_MAINTAINER }}
        run: |
          bash shell/deploy/release.sh --registry "ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" \
            --maintainer "${MAINTAINER:-$(git log -1 --format='%an <%ae>')}"
      - uses: actions/upload-artifact@v7
        with:
          name: release-files
          path: target/release-files
          if-no-files-found: error
          retention-days: 7

  # Uses the same runner image as `publish`, and so the same buildah and Helm.
  rehearse:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: release-files
          path: release-files
      - name: Publish to a registry on loopback, and read everything back
        run: |
          sudo apt-get -qq update
          bash tests/deploy/registry.sh release-files "ghcr.io/${GITHUB_REPOSITORY_OWNER,,}"

  # Only this job can write. Of the repository and its dependencies, it runs only publish.sh.
  publish:
    if: github.event_name == 'push'
    needs: [ci, rehearse]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      packages: write
      attestations: write
      id-token: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: release-files
          path: release-files
      - name: Refuse to replace the image and the chart of an existing release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          released="$(gh api --paginate "repos/$GITHUB_REPOSITORY/releases" --jq '.[].tag_name')"
          if grep -qxF "$GITHUB_REF_NAME" <<<"$released"; then
            echo "::error::$GITHUB_REF_NAME is already released"
            exit 1
          fi
      # buildah and the attestation actions read Docker's credentials.
      - name: Log in to the registry
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
      - name: Push the image and the chart
        id: push
        run: bash shell/deploy/publish.sh release-files "ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" | tee -a "$GITHUB_OUTPUT"
      - name: Attest the provenance of the files
        uses: actions/attest-build-provenance@v4
        with:
          subject-checksums: release-files/SHA256SUMS
      - name: Attest the provenance of the image
        uses: actions/attest-build-provenance@v4
        with:
          subject-name: ${{ steps.push.outputs.image }}
          subject-digest: ${{ steps.push.outputs.image_digest }}
          push-to-registry: true
      - name: Attest the provenance of the chart
        uses: actions/attest-build-provenance@v4
        with:
          subject-name: ${{ steps.push.outputs.chart }}
          subject-digest: ${{ steps.push.outputs.chart_digest }}
          push-to-registry: true
      - name: Attest the SBOM of the image
        uses: actions/attest-sbom@v4
        with:
          subject-name: ${{ steps.push.outputs.image }}
          subject-digest: ${{ steps.push.outputs.image_digest }}
          sbom-path: ${{ steps.push.outputs.sbom }}
          push-to-registry: true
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
          gh release create "$GITHUB_REF_NAME" "${options[@]}" release-files/*
