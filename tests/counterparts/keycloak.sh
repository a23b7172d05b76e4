#!/usr/bin/env bash
# Installs Keycloak into <target directory>/real-clients/keycloak, for `npm run test:keycloak` in shell/console.
# It needs Java 25 or newer and Maven, and does nothing if this version is already installed.
set -euo pipefail
cd "$(dirname "$0")/../.."

VERSION=26.7.3
# Keycloak compiles these options into the server. Doing that here saves the work at every start.
BUILD_OPTIONS=(--db=dev-mem)

home="${CARGO_TARGET_DIR:-target}/real-clients/keycloak"
wanted="$VERSION ${BUILD_OPTIONS[*]}"

fail() {
  echo "setup: cannot install Keycloak $VERSION: $*" >&2
  exit 1
}

# step FAILURE COMMAND...: runs the command, and shows its output only if it fails.
step() {
  local output
  if ! output="$("${@:2}" 2>&1)"; then
    tail -n 30 <<<"$output" >&2
    fail "$1"
  fi
}

command -v java >/dev/null || fail "java is not on the PATH; install Java 25 or newer"
if [[ -f "$home/installed" && "$(<"$home/installed")" == "$wanted" ]]; then
  exit 0
fi
command -v mvn >/dev/null || fail "mvn is not on the PATH; install Maven"

echo "setup: Keycloak $VERSION into $home"
# The marker is removed first and written last, so an interrupted installation starts again.
step "$home is not writable" rm -rf "$home/installed" "$home"
step "$home is not writable" mkdir -p "$home"
cd "$home"

# These processes end before Java's optimizing compiler would pay off.
java_options="-XX:TieredStopAtLevel=1"
archive="keycloak-quarkus-dist-$VERSION.tar.gz"
step "Maven could not download it; check the network and Maven's settings" \
  env MAVEN_OPTS="$java_options ${MAVEN_OPTS:-}" mvn --batch-mode --quiet --strict-checksums \
  org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy \
  -Dartifact="org.keycloak:keycloak-quarkus-dist:$VERSION:tar.gz" -DoutputDirectory="$PWD"
step "$archive could not be unpacked" tar --extract --gzip --no-same-owner --strip-components=1 --file "$archive"
rm "$archive"
step "kc.sh build failed; it needs Java 25 or newer" \
  env JAVA_OPTS_APPEND="$java_options" bin/kc.sh build "${BUILD_OPTIONS[@]}"
echo "$wanted" >installed
