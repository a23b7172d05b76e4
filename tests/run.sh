#!/usr/bin/env bash
# Passes all tests, on a fresh Linux machine with Rust: fetches the real clients first (as root: apt, pip, npm).
# Sets no RUSTFLAGS: .cargo/config.toml has a cfg that would be lost.
set -euo pipefail
cd "$(dirname "$0")/.."

export INSTA_UPDATE="${INSTA_UPDATE:-no}"
target="${CARGO_TARGET_DIR:-$PWD/target}"

bash tests/setup.sh
# Built with its tests.
export MAST_BIN="$target/debug/mast"
# Brokers get more shards than this machine may have CPUs, unless a test sets node.shards.
export MAST_SHARDS="${MAST_SHARDS:-8}"
# Most tests wait for a broker rather than for a processor.
export NEXTEST_TEST_THREADS="${NEXTEST_TEST_THREADS:-$((2 * $(nproc)))}"
# Some tests hold over a thousand sockets on either side.
ulimit -n "$(ulimit -Hn)" || true
if cargo nextest --version >/dev/null 2>&1; then
  cargo nextest run --workspace --locked --no-fail-fast
else
  cargo test --workspace --locked --no-fail-fast --lib --bins --tests
fi
suites=(bug_cases_access bug_cases_delivery bug_cases_protocol bug_cases_transport conformance_connect
  conformance_limits conformance_malformed conformance_publish conformance_session conformance_subscribe
  conformance_ws hardening_doors hardening_traffic real_clients transcripts)

# From here on the suites alone, but built with the whole workspace: else all is built again with other features.

# The names of the tests of the suites, each with its suite.
names() {
  for suite in "${suites[@]}"; do
    cargo test --workspace --locked --test "$suite" -- --list --format terse 2>/dev/null | sed -n "s/: test\$/ $suite/p"
  done
}

# The suites, as nextest selects them.
binaries() { printf 'binary(=%s)\n' "${suites[@]}" | paste -sd '|'; }

# One test, in a process of its own.
one() { cargo test --workspace --locked --test "$2" -- --exact "$1" </dev/null; }

# The black-box tests once more, each as two tenants of one broker at the same time (tests/src/twin.rs).
export MAST_TWO_TENANTS=1
if cargo nextest --version >/dev/null 2>&1; then
  cargo nextest run --workspace --locked --no-fail-fast -E "$(binaries)"
else
  # One process for each test: both halves of a test are found by its name.
  names | while read -r name suite; do one "$name" "$suite"; done
fi
unset MAST_TWO_TENANTS

# And once more, each at two edges of a cluster (tests/src/edges.rs), but for those that tests/one-box.tsv explains.
# Their clients pipeline a packet after CONNECT and close right after DISCONNECT.
export MAST_TWO_EDGES=1 MAST_HASTY_CLIENTS=1
suites=("${suites[@]/real_clients/}")
suites=(${suites[@]})
listed="$(tail -n +2 tests/one-box.tsv | cut -f 1)"
all="$(names)"
for name in $listed; do
  if ! grep -q "^$name " <<<"$all"; then
    echo "tests/one-box.tsv: $name is no test" >&2
    exit 1
  fi
done
if cargo nextest --version >/dev/null 2>&1; then
  cargo nextest run --workspace --locked --no-fail-fast \
    -E "($(binaries)) - ($(sed 's/.*/test(=&)/' <<<"$listed" | paste -sd '|'))"
else
  while read -r name suite; do
    grep -qx "$name" <<<"$listed" || one "$name" "$suite"
  done <<<"$all"
fi
unset MAST_TWO_EDGES MAST_HASTY_CLIENTS
cargo test --workspace --locked --doc
