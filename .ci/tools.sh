#!/usr/bin/env bash
# Installs prebuilt cargo-deny and actionlint from conda-forge, unless they are on the PATH already. Prints the directory
# to append to the PATH, <target directory>/ci-tools/bin.
set -euo pipefail
cd "$(dirname "$0")/.."

tools="$(realpath -m "${CARGO_TARGET_DIR:-target}")/ci-tools"

fail() {
  echo "tools: $*" >&2
  exit 1
}

# provide PROGRAM VERSION
provide() {
  local program="$1" version="$2"
  local prefix="$tools/$program-$version"
  if command -v "$program" >/dev/null; then
    return
  fi
  if [[ ! -f "$prefix/installed" ]]; then
    command -v micromamba >/dev/null ||
      fail "$program is missing; put $program $version on the PATH, or micromamba, which installs it from conda-forge"
    echo "tools: $program $version into $prefix" >&2
    rm -rf "$prefix"
    micromamba create --quiet --yes --prefix "$prefix" --override-channels -c conda-forge "$program==$version" >&2 ||
      fail "cannot install $program $version from conda-forge; put it on the PATH instead"
    touch "$prefix/installed"
  fi
  ln -sfr "$prefix/bin/$program" "$tools/bin/$program"
}

mkdir -p "$tools/bin"
provide cargo-deny 0.19.0
provide actionlint 1.7.12
echo "$tools/bin"
