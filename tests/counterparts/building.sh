# shellcheck shell=bash
# Functions that build a counterpart from a directory of sources. The caller runs in the root of the workspace.

fail() {
  echo "setup: $*" >&2
  exit 1
}

# require_programs PROGRAM...
require_programs() {
  local program
  for program in "$@"; do
    command -v "$program" >/dev/null || fail "$program is not on the PATH; run tests/setup.sh --all"
  done
}

# build_if_changed NAME SOURCES BUILDER: runs `BUILDER SOURCES OUTPUT`, unless real-clients/NAME is up to date.
# The output gets its name only when it is complete, so an interrupted build does not count as installed.
build_if_changed() {
  local sources="$2" builder="$3" place checksums
  place="$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/real-clients/$1")"
  checksums="$(find "$sources" tests/counterparts/building.sh -type f -exec sha256sum {} + | LC_ALL=C sort)"
  if [[ -f "$place/checksums" && "$(<"$place/checksums")" == "$checksums" ]]; then
    return
  fi
  echo "setup: $sources into $place"
  rm -f "$place/checksums"
  rm -rf "$place" "$place.partial"
  mkdir -p "$place.partial"
  "$builder" "$sources" "$place.partial"
  echo "$checksums" >"$place.partial/checksums"
  mv "$place.partial" "$place"
}

# build_java SOURCES OUTPUT: fills OUTPUT/lib with the dependencies in pom.xml, and OUTPUT/classes with the program.
build_java() {
  local sources="$1" output="$2"
  require_programs java javac mvn
  # Maven writes next to its project file.
  cp "$sources/pom.xml" "$output"
  MAVEN_OPTS="-XX:TieredStopAtLevel=1 ${MAVEN_OPTS:-}" mvn --batch-mode --quiet --strict-checksums --file "$output/pom.xml" \
    org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies -DoutputDirectory="$output/lib" ||
    fail "Maven could not download the dependencies in $sources/pom.xml"
  javac -J-XX:TieredStopAtLevel=1 -Xlint:all -Werror --release 25 \
    -classpath "$output/lib/*" -d "$output/classes" "$sources"/*.java ||
    fail "$sources does not compile; it needs JDK 25 or newer"
}

# build_go SOURCES OUTPUT: checks the module and builds it as OUTPUT/driver.
build_go() {
  local sources="$1" output="$2" unformatted
  require_programs go
  go -C "$sources" mod download || fail "Go could not download the modules in $sources/go.mod"
  unformatted="$("$(go -C "$sources" env GOROOT)/bin/gofmt" -l "$sources")" || fail "gofmt could not check $sources"
  [[ -z "$unformatted" ]] || fail "run gofmt -w on $unformatted"
  go -C "$sources" build -buildvcs=false -o "$output/driver" . || fail "$sources does not compile"
  go -C "$sources" vet . || fail "go vet found problems in $sources"
}
