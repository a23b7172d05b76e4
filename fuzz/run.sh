#!/bin/sh
# Runs one fuzz target: fuzz/run.sh TARGET [SECONDS]; or all, one per CPU: fuzz/run.sh SECONDS. New inputs go to
# target/fuzz/TARGET, so that the committed corpus stays small. No target reaches unsafe code of mast, so no sanitizer is needed.
# MAST_FUZZ_SEED fixes libFuzzer's seed. With MAST_FUZZ_BUILD_ONLY, the targets are built but not run.
# A target is built with most dependencies as the tests built them; fuzz/instrumented.sh compiles mast's own crates.
set -eu
cd "$(dirname "$0")/.."
case $1 in
*[!0-9]*) targets=$1 seconds=${2:-60} ;;
*) targets=$(basename -s .rs fuzz/fuzz_targets/*.rs) seconds=$1 ;;
esac
target_dir=${CARGO_TARGET_DIR:-target}
# Full optimisation takes minutes to compile, which only a long run repays.
level=$((seconds < 10 ? 0 : seconds < 60 ? 1 : 3))
# --workspace and --example select the same features as the tests: else dependencies are built again.
# shellcheck disable=SC2046,SC2086
RUSTC_WORKSPACE_WRAPPER=$PWD/fuzz/instrumented.sh \
    cargo build --workspace --locked --example test_features $(printf -- '--bin %s ' $targets) \
    --config "profile.dev.package.mast-core.opt-level=$level" --config "profile.dev.package.mast-sim.opt-level=$((level > 0 ? level - 1 : 0))"
[ -z "${MAST_FUZZ_BUILD_ONLY:-}" ] || exit 0
export target_dir seconds
# shellcheck disable=SC2016
echo "$targets" | xargs -n 1 -P "$(nproc)" sh -c '
    found=$target_dir/fuzz/$1
    mkdir -p "$found" "fuzz/artifacts/$1"
    echo "-- $1"
    "$target_dir/debug/$1" "$found" "fuzz/corpus/$1" -artifact_prefix="fuzz/artifacts/$1/" \
        -max_total_time="$seconds" -seed="${MAST_FUZZ_SEED:-0}" -max_len=1024 -timeout=60 -print_funcs=0 || {
        echo "ended in a crash: $1" >&2
        exit 1
    }' fuzz
