#!/usr/bin/env bash
# Checks that programs written for any release of mast and mast-core still compile. See tests/api/README.md.
set -euo pipefail
cd "$(dirname "$0")/.."

record() {
  local commit work
  commit="$(git rev-parse --verify "$1^{commit}")"
  work="$(realpath -m "${CARGO_TARGET_DIR:-target}/api")"
  rm -rf "$work/source"
  mkdir -p "$work/source"
  # Fresh modification times, so that cargo does not reuse the results of another release.
  git archive "$commit" | tar -xm -C "$work/source"
  PYTHONPATH=tests/api python3 -B -m generator "${commit:0:7}" "$work/source" "$work/target"
}

case "$#:${1:-}" in
  0:) cargo check --quiet --locked --package mast-released-api ;;
  2:--record) record "$2" ;;
  1:--self-test) python3 -B tests/api/self_test.py ;;
  *)
    echo "usage: api.sh [--record COMMIT | --self-test]" >&2
    exit 2
    ;;
esac
