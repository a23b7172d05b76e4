#!/usr/bin/env bash
# Compares mast with other brokers: run.sh [OPTION]...
# Checks mast's memory budget:      run.sh memory [OPTION]...
# See README.md, or --help.
set -euo pipefail
here="$(cd "$(dirname "$0")" && pwd)"

script=compare.py
if [[ "${1:-}" == memory ]]; then
  script=memory.py
  shift
fi
# The scripts build what they need after checking their options.
exec python3 -B "$here/$script" "$@"
