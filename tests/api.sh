#!/usr/bin/env bash
# Checks that the public Rust API of mast and mast-core has no breaking change since a release: api.sh [COMMIT].
# Needs the git history, and `cargo install --locked cargo-semver-checks`.
set -euo pipefail
cd "$(dirname "$0")/.."

release="${1:-97677fd}"
work="$(realpath -m "${CARGO_TARGET_DIR:-target}/api")"
if ! cargo semver-checks --version >/dev/null 2>&1; then
  echo "api: cargo-semver-checks is missing; run: cargo install --locked cargo-semver-checks" >&2
  exit 1
fi

# Describes both crates of a source tree in a directory. One target directory serves all trees, so dependencies build once.
# Hidden and private items are included because the checker follows re-exports through them.
# The checker ignores what is hidden from the documentation, so a tree that hides its internals has to show them.
describe() {
  local features=()
  if grep -q '^document-internals' "$1/shell/Cargo.toml"; then features=(--features mast/document-internals); fi
  (cd "$1" && RUSTC_BOOTSTRAP=1 RUSTFLAGS="" \
    RUSTDOCFLAGS="-Zunstable-options --output-format=json --document-private-items --document-hidden-items --cap-lints=allow" \
    cargo doc --quiet --locked --lib --no-deps --package mast --package mast-core "${features[@]}" --target-dir "$work/target" \
    --config profile.dev.package.aws-lc-sys.opt-level=0)
  mkdir -p "$2"
  mv "$work"/target/doc/mast{,_core}.json "$2"
}

if [[ ! -f "$work/$release/mast.json" ]]; then
  mkdir -p "$work/$release/source"
  # Fresh modification times, so that cargo does not take another tree's results for this one's.
  git archive "$release" | tar -xm -C "$work/$release/source"
  describe "$work/$release/source" "$work/$release"
fi
cargo clean --quiet --package mast --package mast-core --target-dir "$work/target"
describe . "$work/current"

status=0
for crate in mast_core mast; do
  # A minor release may add to the API, but not break it.
  cargo semver-checks --release-type minor \
    --baseline-rustdoc "$work/$release/$crate.json" --current-rustdoc "$work/current/$crate.json" || status=1
done
exit "$status"
