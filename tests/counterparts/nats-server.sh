#!/usr/bin/env bash
# Provides the NATS project's nats-server in <target directory>/real-clients/nats/bin: the one on the PATH, else a build
# of its Go module, else the release that `mast install-nats-server` downloads.
# With --upgrade, it builds the oldest and the newest supported version into nats-oldest and nats-newest instead.
set -euo pipefail
cd "$(dirname "$0")/../.."

MODULE=github.com/nats-io/nats-server/v2
OLDEST=v2.15.1
# The version that releases contain.
PINNED="$(sed -n 's/^const VERSION: &str = "\(.*\)";$/\1/p' shell/app/src/cli/download.rs)"
# The nightly workflow sets this to `latest`.
NEWEST="${MAST_NATS_NEWEST:-$PINNED}"

target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
place="$target/real-clients"

fail() {
  echo "setup: $*" >&2
  exit 1
}

version_of() {
  { "$1" --version 2>/dev/null || true; } | sed -n 's/^nats-server: //p'
}

is_current() {
  printf '%s\n' "$PINNED" "$(version_of "$1")" | sort --version-sort --check=quiet
}

# build VERSION DIRECTORY
build() {
  if [[ "$(version_of "$2/nats-server")" != "$1" ]]; then
    echo "setup: nats-server $1 from its Go module into $2"
    # Go fetches a newer toolchain if the module needs one.
    GOTOOLCHAIN=auto CGO_ENABLED=0 GOBIN="$2" go install "$MODULE@$1"
  fi
}

if [[ "${1:-}" == --upgrade ]]; then
  build "$OLDEST" "$place/nats-oldest/bin" || fail "Go cannot build nats-server $OLDEST"
  build "$NEWEST" "$place/nats-newest/bin" || fail "Go cannot build nats-server $NEWEST"
  exit
fi

directory="$place/nats/bin"
# Earlier versions of the tests installed a third party's build into a Python environment here.
if [[ -e "$place/nats/pyvenv.cfg" ]]; then
  rm -r "$place/nats"
fi
mkdir -p "$directory"

if on_path="$(command -v nats-server)"; then
  if is_current "$on_path"; then
    echo "setup: using $on_path"
    [[ "$on_path" -ef "$directory/nats-server" ]] || ln -sf "$(realpath "$on_path")" "$directory/nats-server"
    exit
  fi
  echo "setup: not using $on_path, which is older than $PINNED"
fi
if [[ ! -L "$directory/nats-server" ]] && is_current "$directory/nats-server"; then
  exit
fi
rm -f "$directory/nats-server"
if command -v go >/dev/null && build "$PINNED" "$directory"; then
  exit
fi

echo "setup: the NATS project's release into $directory, once mast is built"
if [[ -z "${MAST_BIN:-}" ]]; then
  # The same build as in tests/run.sh, so nothing is compiled twice.
  cargo build --quiet --workspace --locked --bin mast --test shell
fi
"${MAST_BIN:-$target/debug/mast}" install-nats-server --to "$directory" ${MAST_NATS_MIRROR:+--from "$MAST_NATS_MIRROR"} ||
  fail "cannot download nats-server; put version $PINNED or newer on the PATH, or install Go"
