#!/usr/bin/env bash
# Checks the dependencies against deny.toml, and lints the hosted workflows. Compiles nothing.
#
#   bash .ci/safeguards.sh [--advisories]
#
# --advisories also checks for known vulnerabilities and yanked crates, which needs the internet.
set -euo pipefail
cd "$(dirname "$0")/.."

checks=(licenses bans sources)
case "$*" in
  "") ;;
  --advisories) checks+=(advisories) ;;
  *)
    echo "usage: safeguards.sh [--advisories]" >&2
    exit 2
    ;;
esac

PATH="$PATH:$(bash .ci/tools.sh)"

status=0
# Duplicate versions are only warnings, and would bury an error. `cargo deny check bans` lists them.
cargo deny --workspace --locked check --allow duplicate "${checks[@]}" || status=1
actionlint .github/workflows/*.yml || status=1
exit "$status"
