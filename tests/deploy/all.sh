#!/usr/bin/env bash
# Runs every check of packaging and operation: packages, the aarch64 build, the Helm chart, backups and upgrades.
# Needs root on Debian and micromamba.
#
#   bash tests/deploy/all.sh
set -euo pipefail

cd "$(dirname "$0")/../.."
bash tests/setup.sh --all
MAST_BIN="$(realpath -m "${CARGO_TARGET_DIR:-target}/debug/mast")"
export MAST_BIN

# This also builds the binary.
cargo test --workspace --locked --tests -- backups:: format_levels:: one_binary::
bash tests/deploy/cross.sh --check
MAST_AARCH64_BIN="$(bash tests/deploy/cross.sh)"
export MAST_AARCH64_BIN
bash tests/deploy/packages.sh
bash tests/deploy/check.sh
