name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long-tests:
    uses: ./.github/workflows/ci.yml
    with:
      long: true

  simulation:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: sh sim/nightly

  whole-product:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.100-bookworm
      options: --init
    strategy:
      fail-fast: false
      matrix:
        include:
          - { topology: node, seeds: 600 }
          - { topology: p1, seeds: 100 }
          - { topology: p4, seeds: 100 }
          - { topology: c3, seeds: 100 }
    env:
      TOPOLOGY: ${{ matrix.topology }}
      SEEDS: ${{ matrix.seeds }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: bash .ci/toolchains.sh python >>"$GITHUB_PATH"
      - run: apt-get -qq update && apt-get -qq install -y libfaketime postgresql
      - run: cargo build --locked --bin mast
      - run: bash tests/counterparts/nats-server.sh
      - name: Run seeds that no earlier night has run
        run: python3 -B tests/product/main.py --on "$TOPOLOGY" --start "$((GITHUB_RUN_NUMBER * 1000))" --seeds "$SEEDS"
      - if: ${{ !cancelled() }}
        run: python3 -B tests/product/main.py --on "$TOPOLOGY" --every-step --seeds 3

  newest-nats-server:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
      options: --init
    env:
      MAST_NATS_NEWEST: latest
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: bash .ci/toolchains.sh python >>"$GITHUB_PATH"
      - run: bash tests/counterparts/nats-server.sh --upgrade
      - run: bash tests/run.sh newest_nats

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: bash .ci/safeguards.sh --advisories
