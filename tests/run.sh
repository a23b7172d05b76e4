#!/usr/bin/env bash
# Installs what the tests need, builds them and runs them. Only --all, --repeats and --ci need root, for system packages.
# Sets no RUSTFLAGS: .cargo/config.toml has a cfg that would be lost.
set -euo pipefail
cd "$(dirname "$0")/.."

usage="usage: tests/run.sh [--all [--skip-quick] | --repeats | --ci [--only=CHECKS]] [--long] [FILTER...]

Runs the quick tests, which need only Rust, a C compiler and Python.

  --all         also run the other tests, and install the programs that they need
  --skip-quick  with --all, leave out the quick tests
  --repeats     instead, run the protocol tests as two tenants and on two edges; installs what --all does
  --ci          run --all, --repeats and the other jobs of .ci/run together; needs root and micromamba
  --only=CHECKS with --ci, run only these comma-separated checks of tests/runner/changes.py
  --long        with --all, --repeats or --ci, add the long tests, as tests/soak.sh does
  FILTER        run the tests of any kind whose name contains one of the filters, such as connectors::;
                builds only the test binaries that can match"

setup_options=()
for argument in "$@"; do
  case "$argument" in
    --all | --repeats | --ci) setup_options=(--all) ;;
    --skip-quick | --long | --only=?*) ;;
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

if ((${#setup_options[@]})); then
  # Before the build, because sudo may ask for a password.
  bash tests/setup.sh --system-packages
elif [[ " $* " == *" --"* ]]; then
  echo "$usage" >&2
  exit 2
fi

# Incremental state speeds up only a later build, and CI has none.
[[ -z "${CI:-}" ]] || export CARGO_INCREMENTAL=0
target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"

echo "building the tests, and installing what they need"
# Installing mostly waits for the network, so it runs beside the build.
(
  bash tests/setup.sh "${setup_options[@]}"
  echo "setup: $SECONDS s"
) &
setup=$!
built="$(python3 -B tests/runner/build.py --target-dir "$target" "$@")" || {
  wait "$setup"
  exit 1
}
echo "build: $SECONDS s"
wait "$setup" || {
  echo "no test ran, because the setup failed; \`bash tests/setup.sh ${setup_options[*]}\` shows the cause" >&2
  exit 1
}

export MAST_BIN="${MAST_BIN:-$target/debug/mast}"
# Brokers get more shards than this machine may have CPUs, unless a test sets node.shards.
export MAST_SHARDS="${MAST_SHARDS:-8}"
export INSTA_UPDATE="${INSTA_UPDATE:-no}"
# Without this, each snapshot test runs `cargo metadata`.
export INSTA_WORKSPACE_ROOT="$PWD"
# Hundreds of jobs import the same modules.
export PYTHONPYCACHEPREFIX="$target/pycache"
unset PYTHONDONTWRITEBYTECODE
export PATH="$PATH:/usr/sbin"
# Some tests hold over a thousand sockets on either side.
ulimit -n "$(ulimit -Hn)" || true

exec python3 -B -u tests/runner/main.py --target-dir "$target" "$@" <<<"$built"
