#!/usr/bin/env bash
# Installs the toolchains that are too old in the hosted workflows' Debian container and that no setup action provides
# there. Prints the directory to put first on the PATH, <target directory>/ci-toolchains/bin.
#
#   bash .ci/toolchains.sh [python] [gcc] [maven] >>"$GITHUB_PATH"
set -euo pipefail
cd "$(dirname "$0")/.."

PYTHON="$(<.python-version)"
GCC=16
MAVEN=3.10.3
MAVEN_SHA512=7d3df2acfb4fd2a6e0e2bd19509e336484cc7c205e6c26bdba4cf5656a6513ee64d97e8de0350eb484b8e905c9b4b0058b9a14086293fed788599b593a3c16ff

tools="$(realpath -m "${CARGO_TARGET_DIR:-target}")/ci-toolchains"

fail() {
  echo "toolchains: $*" >&2
  exit 1
}

# from_conda DIRECTORY PACKAGE...: the directory stays off the PATH, where its openssl would hide Debian's.
from_conda() {
  micromamba create --quiet --yes --prefix "$tools/$1" --override-channels -c conda-forge "${@:2}" >&2 ||
    fail "micromamba cannot install ${*:2} from conda-forge"
}

install_python() {
  from_conda python "python=$PYTHON" pip
  ln -s "$tools/python/bin/python3" "$tools/bin/python3"
}

install_gcc() {
  local program
  from_conda gcc "gcc=$GCC"
  for program in cc gcc; do
    # Uses Debian's C library instead of conda-forge's older one.
    printf '#!/bin/sh\nexec "%s" --sysroot=/ "$@"\n' "$tools/gcc/bin/gcc" >"$tools/bin/$program"
    chmod +x "$tools/bin/$program"
  done
}

install_maven() {
  local archive="apache-maven-$MAVEN-bin.tar.gz"
  curl --fail --silent --show-error --location --output "$tools/$archive" \
    "https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/$MAVEN/$archive" || fail "cannot download $archive"
  sha512sum --check --quiet <<<"$MAVEN_SHA512  $tools/$archive" >&2 || fail "$archive has the wrong checksum"
  tar --extract --gzip --no-same-owner --directory "$tools" --file "$tools/$archive"
  ln -s "$tools/apache-maven-$MAVEN/bin/mvn" "$tools/bin/mvn"
}

rm -rf "$tools"
mkdir -p "$tools/bin"
for toolchain in "$@"; do
  case "$toolchain" in
    python | gcc | maven) "install_$toolchain" ;;
    *) fail "unknown toolchain $toolchain: expected python, gcc or maven" ;;
  esac
done
echo "$tools/bin"
