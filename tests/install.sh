#!/usr/bin/env bash
# Installs the committed source outside the checkout, from a git URL and from the packaged crates, and tests each
# binary with real clients. Arguments go to `cargo install`; --debug is faster.
set -euo pipefail
cd "$(dirname "$0")/.."
repo=$PWD work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT

bash tests/setup.sh --all
git clone -q . "$work/clone"
(
  export CARGO_TARGET_DIR="$work/target" RUSTFLAGS="-C force-frame-pointers=yes"
  cd "$work"
  cargo install --locked --git "file://$repo" --root git "$@" mast
  cargo package --locked --no-verify --manifest-path clone/Cargo.toml
  # The packaged crates name each other by version, as they would on a registry.
  patches=()
  for crate in target/package/*.crate; do
    tar -xf "$crate"
    directory="$(basename "$crate" .crate)"
    name="${directory%-*}"
    [[ $name == mast ]] || patches+=(--config "patch.crates-io.$name.path='$work/$directory'")
  done
  cargo install --path mast-[0-9]* --root crates "$@" "${patches[@]}"
)
for origin in git crates; do
  MAST_BIN="$work/$origin/bin/mast" bash tests/run.sh paho readme
done
