#!/usr/bin/env bash
# Installs rumqttd into <target directory>/peers, and the nats-server of the tests. Mosquitto comes with
# tests/setup.sh --all. Idempotent.
set -euo pipefail
cd "$(dirname "$0")/../.."

place="${CARGO_TARGET_DIR:-$PWD/target}/peers"
mkdir -p "$place"
if [[ ! -x "$place/bin/rumqttd" ]]; then
  echo "setup: rumqttd into $place/bin"
  # Without this tree's flags and profile: it is built as its authors ship it.
  (cd / && CARGO_TARGET_DIR="$place/build" cargo install --quiet rumqttd --version 0.20.0 --root "$place")
fi
bash tests/counterparts/nats-server.sh
command -v mosquitto >/dev/null || echo "setup: no mosquitto on the PATH; bash tests/setup.sh --all installs it"
