#!/usr/bin/env bash
# Installs the real clients, builds the tests and runs them. Root is needed only to install missing system packages.
# Sets no RUSTFLAGS: .cargo/config.toml has a cfg that would be lost.
set -euo pipefail
cd "$(dirname "$0")/.."

usage="usage: tests/run.sh [--repeats] [FILTER...]

Runs every test once, in parallel.

  FILTER     run only the tests whose name contains one of the filters, such as connectors::
  --repeats  instead, run the protocol tests as two tenants and on two edges"

for argument in "$@"; do
  case "$argument" in
    --repeats) ;;
    -h | --help)
      echo "$usage"
      exit 0
      ;;
    -*)
      echo "$usage" >&2
      exit 2
      ;;
  esac
done

export CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-0}"
target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"

# Installing mostly waits for the network, so it runs beside the build.
(
  bash tests/setup.sh
  echo "setup: $SECONDS s"
) &
setup=$!
built="$(cargo test --workspace --locked --no-run --message-format json-render-diagnostics)" || {
  wait "$setup"
  exit 1
}
echo "build: $SECONDS s"
wait "$setup"

export MAST_BIN="${MAST_BIN:-$target/debug/mast}"
# Brokers get more shards than this machine may have CPUs, unless a test sets node.shards.
export MAST_SHARDS="${MAST_SHARDS:-8}"
export INSTA_UPDATE="${INSTA_UPDATE:-no}"
# Without this, each snapshot test runs `cargo metadata`.
export INSTA_WORKSPACE_ROOT="$PWD"
export PATH="$PATH:/usr/sbin"
# Some tests hold over a thousand sockets on either side.
ulimit -n "$(ulimit -Hn)" || true

exec python3 -B -u tests/runner/main.py --target-dir "$target" "$@" <<<"$built"
