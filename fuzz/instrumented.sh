#!/bin/sh
# Compiles for fuzz/run.sh, as cargo's RUSTC_WORKSPACE_WRAPPER: the compiler and its arguments, and what libFuzzer needs to see
# which paths an input takes. Only mast's own crates come here: most dependencies stay as the tests have them.
set -eu
exec "$@" -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares -Cllvm-args=-simplifycfg-branch-fold-threshold=0
