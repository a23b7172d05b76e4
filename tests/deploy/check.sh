#!/usr/bin/env bash
# Checks the Helm chart, the dashboard, the alert rules and docs/metrics.md. All servers listen on 127.77.0.0/16.
#
#   MAST_BIN=target/debug/mast bash tests/deploy/check.sh [--quick | --write-metrics]
#
# --quick skips the Kubernetes API server and Prometheus. Tools are installed into <target directory>/deploy-tools.
# --write-metrics is --quick, but regenerates docs/metrics.md.
set -euo pipefail

fail() {
  echo "deploy check: $*" >&2
  exit 1
}

case "$*" in
  "" | --quick | --write-metrics) ;;
  *) fail "usage: check.sh [--quick | --write-metrics]" ;;
esac

[[ -f "${MAST_BIN:-}" && -x "$MAST_BIN" ]] || fail "set MAST_BIN to a mast binary, such as target/debug/mast"
MAST_BIN="$(realpath "$MAST_BIN")"
export MAST_BIN
cd "$(dirname "$0")/../.."
target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
tools="$target/deploy-tools"
mkdir -p "$tools"

command -v openssl >/dev/null || fail "openssl is missing; install it"
python3 -c 'import sys; sys.exit(sys.version_info < (3, 15))' || fail "Python 3.15 or newer is missing; install it"

# from_conda DIRECTORY PACKAGE...
from_conda() {
  local prefix="$tools/$1"
  shift
  PATH="$prefix/bin:$PATH"
  [[ -f "$prefix/installed" && "$(<"$prefix/installed")" == "$*" ]] && return
  command -v micromamba >/dev/null || fail "micromamba is missing; it is needed to install $* from conda-forge"
  echo "installing $* into $prefix"
  rm -rf "$prefix"
  micromamba create --quiet --yes --prefix "$prefix" --override-channels -c conda-forge "$@" ||
    fail "cannot install $* from conda-forge"
  echo "$*" >"$prefix/installed"
}

# conda-forge has no promtool. Debian's package is unpacked, because installing it would start a service.
unpack_prometheus() {
  local prefix="$tools/prometheus" packages=(prometheus) package
  local advice="run apt-get update, or put prometheus and promtool on PATH"
  PATH="$prefix/usr/bin:$PATH"
  command -v promtool >/dev/null && command -v prometheus >/dev/null && return
  command -v apt-get >/dev/null || fail "apt-get is missing; put prometheus and promtool on PATH"
  # A separate package since Debian 13.
  [[ -z "$(apt-cache show promtool 2>/dev/null)" ]] || packages+=(promtool)
  echo "unpacking ${packages[*]} into $prefix"
  rm -rf "$prefix"
  mkdir "$prefix"
  (cd "$prefix" && apt-get -qq download "${packages[@]}") || fail "cannot download ${packages[*]}; $advice"
  for package in "$prefix"/*.deb; do
    dpkg -x "$package" "$prefix"
    rm "$package"
  done
}

from_conda helm kubernetes-helm=4.2 go-yq=4
unpack_prometheus
[[ -n "$*" ]] || from_conda kubernetes kubernetes-server=1.34 kubernetes-client=1.34 etcd

# For a binary without an embedded nats-server; tests/setup.sh installs this one.
PATH="$PATH:$target/real-clients/nats/bin"
exec python3 -B tests/deploy/main.py "$@"
