#!/usr/bin/env bash
# Runs .ci/run with the long tests, and with more rounds of the checks that it otherwise runs briefly. Takes hours on two CPU cores.
# It also tests against Home Assistant, whose installation needs micromamba.
# A variable that is already set keeps its value.
set -euo pipefail
cd "$(dirname "$0")/.."

: "${MAST_SEEDS:=10000}" "${MAST_NATS_SEEDS:=0..100}" "${MAST_FUZZ_SECONDS:=600}" "${MAST_FUZZ_SEED:=0}"
: "${MAST_KILL_ROUNDS:=50}" "${MAST_CLUSTER_ROUNDS:=3}" "${MAST_EVERY_BYTE:=1}" "${MAST_FRESH_EDGES:=10}"
: "${MAST_RETAINED_ROUNDS:=5000}" "${MAST_IMPORT_SEEDS:=30}" "${MAST_ROWS:=200000}"
: "${MAST_DAMAGE_ROUNDS:=50}" "${MAST_CUT_ROUNDS:=10}" "${MAST_TWO_NODE_DAMAGE_ROUNDS:=50}" "${MAST_START_ROUNDS:=100}"
: "${MAST_PARITY_START:=1000}" "${MAST_PARITY_SEEDS:=200}"
: "${MAST_TEST_HANG_SECONDS:=14400}"
export "${!MAST_@}"
bash .ci/run --long
mast="${CARGO_TARGET_DIR:-target}/debug/mast"
MAST_BIN="$mast" python3 -B tests/parity/main.py --start "$MAST_PARITY_START" --seeds "$MAST_PARITY_SEEDS"
bash tests/counterparts/home-assistant.sh
MAST_BIN="$mast" python3 -B tests/home_assistant/main.py
# Without the simulator's cfg, as `cargo install` builds.
RUSTFLAGS="" CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-target}/lint" cargo clippy --workspace --all-targets --locked -- -D warnings
cargo test --workspace --locked --test simulation -- --ignored every_injected_bug_is_found
cargo run --locked --release -p mast-sim --features planted --bin planted
