#!/usr/bin/env bash
# Installs rclone from conda-forge into <target directory>/real-clients/rclone. The tests use `rclone serve s3` as their S3 server.
set -euo pipefail
cd "$(dirname "$0")/../.."

VERSION=1.73
home="$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/real-clients/rclone")"

fail() {
  echo "setup: cannot install rclone $VERSION: $*" >&2
  exit 1
}

if "$home/bin/rclone" serve s3 --help 2>/dev/null | grep -- --auth-key >/dev/null; then
  exit 0
fi
command -v micromamba >/dev/null || fail "put micromamba on the PATH, or copy rclone to $home/bin"
echo "setup: rclone $VERSION into $home"
micromamba create --quiet --yes --prefix "$home" --override-channels --channel conda-forge "rclone=$VERSION" ||
  fail "micromamba failed"
