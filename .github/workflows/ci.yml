name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      long:
        description: Add the long tests, more seeds and a check without the simulator's cfg
        type: boolean
        default: false

permissions:
  contents: read

concurrency:
  group: ci-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.long && 240 || 90 }}
    # The tests use Debian's packages, and create network namespaces and mounts as root. --init reaps the children of
    # the brokers that they kill.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --shm-size 1g
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Trust the checkout, which belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: bash .ci/toolchains.sh python gcc maven >>"$GITHUB_PATH"
      - run: rustup component add clippy rustfmt
      - run: bash tests/setup.sh --system-packages
      - if: ${{ !inputs.long }}
        run: bash .ci/run
      - if: ${{ inputs.long }}
        run: |
          MAST_SEEDS=200 MAST_FUZZ_SECONDS=30 bash .ci/run --long
          RUSTFLAGS="" cargo clippy --workspace --all-targets --locked -- -D warnings
