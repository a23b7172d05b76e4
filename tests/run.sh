#!/usr/bin/env bash
# Installs the real clients and runs all tests. Root is needed only to install missing system packages.
# Sets no RUSTFLAGS: .cargo/config.toml has a cfg that would be lost.
set -euo pipefail
cd "$(dirname "$0")/.."

export INSTA_UPDATE="${INSTA_UPDATE:-no}"
target="${CARGO_TARGET_DIR:-$PWD/target}"

# Installing mostly waits for the network, so it runs beside the build.
bash tests/setup.sh &
setup=$!
built="$(cargo test --workspace --locked --no-run --message-format json-render-diagnostics)" || {
  wait "$setup"
  exit 1
}
wait "$setup"

export MAST_BIN="$target/debug/mast"
# Brokers get more shards than this machine may have CPUs, unless a test sets node.shards.
export MAST_SHARDS="${MAST_SHARDS:-8}"
# Most tests wait for a broker rather than for a processor.
export NEXTEST_TEST_THREADS="${NEXTEST_TEST_THREADS:-$((3 * $(nproc)))}"
# Some tests hold over a thousand sockets on either side.
ulimit -n "$(ulimit -Hn)" || true
export PATH="$PATH:/usr/sbin"

# Tests that need privileges have a name prefix that says so.
skipped=()
((EUID == 0)) || skipped+=(::as_root_)
unshare -rnpf true 2>/dev/null || skipped+=(::in_namespace_)

# Always the whole workspace: a single package would be rebuilt with other features.
cargo_test() { cargo test --workspace --locked --no-fail-fast "$@"; }
# Runs one binary of tests/tests. `cargo test --test` would compile some dependencies again.
suite() {
  local file
  file="$(jq -r --arg name "$1" 'select(.target.name == $name and .target.kind == ["test"]).executable' <<<"$built")"
  (cd tests && "$file" "${@:2}")
}
names() { suite "$@" --list --format terse | sed -n 's/: test$//p'; }
has_nextest() { cargo nextest --version >/dev/null 2>&1; }

# Runs the tests of a nextest filter, except for those that match a further argument.
nextest() {
  local filter=$1 name
  for name in "${@:2}"; do filter+=" - test(~$name)"; done
  cargo nextest run --workspace --locked --no-fail-fast -E "$filter"
}

# Runs the protocol suite except for the tests that match an argument, each in a process of its own.
mqtt_suite() {
  if has_nextest; then
    nextest 'binary(=mqtt)' "$@"
  else
    names mqtt "${@/#/--skip=}" | while read -r name; do
      suite mqtt --exact "$name" </dev/null
    done
  fi
}

if has_nextest; then
  # The contract rules share their NATS servers, which needs one process.
  nextest 'all()' store_contract_nats:: "${skipped[@]}"
  suite cluster --test-threads "$NEXTEST_TEST_THREADS" store_contract_nats::
else
  cargo_test --lib --bins --tests -- "${skipped[@]/#/--skip=}"
fi

# Again, each test as two tenants of one broker at the same time (tests/src/two_tenants.rs).
MAST_TWO_TENANTS=1 mqtt_suite

# Again on two edges of a cluster (tests/src/two_edges.rs), with clients that pipeline a packet after CONNECT and close
# right after DISCONNECT. tests/one-box.tsv lists the exceptions.
mapfile -t single_node < <(tail -n +2 tests/one-box.tsv | cut -f 1)
all="$(names mqtt)"
for name in "${single_node[@]}"; do
  if [[ $(grep -c "::$name" <<<"$all") != 1 ]]; then
    echo "tests/one-box.tsv: $name must match exactly one test" >&2
    exit 1
  fi
done
MAST_TWO_EDGES=1 MAST_HASTY_CLIENTS=1 mqtt_suite real_clients:: "${single_node[@]/#/::}"

cargo_test --doc

npm --prefix shell/console test

if ((${#skipped[@]})); then
  echo "Skipped, because they need root or user namespaces:"
  for binary in mqtt broker cluster store guarantees; do names "$binary" "${skipped[@]}"; done
fi
