#!/usr/bin/env bash
# Builds a static mast for aarch64 and prints its path. The compiler's own aarch64 standard library is not needed: it is
# built from the toolchain's rust-src, or else conda-forge's. Tools are installed into <target directory>/deploy-tools.
#
#   bash tests/deploy/cross.sh
#   bash tests/deploy/cross.sh --check    only checks the types for armv7 and macOS
set -euo pipefail
shopt -s inherit_errexit

TARGET=aarch64-unknown-linux-musl

cd "$(dirname "$0")/../.."
target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
tools="$target/deploy-tools/cross"
version="$(rustc --version | cut -d ' ' -f 2)"

if [[ ! -f "$tools/installed-$version" ]]; then
  rm -rf "$tools"
  source="$(rustc --print sysroot)"
  if [[ ! -d "$source/lib/rustlib/src/rust/library" ]]; then
    source="$tools/source"
    micromamba create --quiet --yes --no-deps --prefix "$source" --override-channels -c conda-forge "rust-src=$version" >&2 || {
      echo "cross build: micromamba cannot install rust-src $version from conda-forge; run: rustup component add rust-src" >&2
      exit 1
    }
  fi
  python3 -m venv "$tools/zig"
  "$tools/zig/bin/pip" install --quiet --disable-pip-version-check ziglang==0.17.1 'cargo-zigbuild==0.25.*' >&2
  # Cargo looks for the source inside the toolchain, and the installed toolchain must stay as it is.
  cp -a "$(rustc --print sysroot)" "$tools/toolchain"
  rm -rf "$tools/toolchain/lib/rustlib/src"
  ln -s "$source/lib/rustlib/src" "$tools/toolchain/lib/rustlib/src"
  touch "$tools/installed-$version"
fi

export PATH="$tools/toolchain/bin:$tools/zig/bin:$PATH" RUSTC_BOOTSTRAP=1 CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0

if [[ "${1:-}" == --check ]]; then
  # The dependencies' C code needs Apple's SDK. Nothing is linked, so an empty object takes the place of each file.
  cat >"$tools/empty-cc" <<'END'
#!/bin/sh
while [ $# -gt 1 ] && [ "$1" != -o ]; do shift; done
[ "$1" != -o ] || exec cc -c -x c /dev/null -o "$2"
END
  chmod +x "$tools/empty-cc"
  exec env RUSTFLAGS= "CC_aarch64-apple-darwin=$tools/empty-cc" \
    cargo-zigbuild check -Zbuild-std --locked --keep-going --package mast --bin mast \
    --config profile.dev.package.aws-lc-sys.opt-level=0 --target-dir "$target/cross" \
    --target armv7-unknown-linux-musleabihf --target aarch64-apple-darwin
fi

RUSTFLAGS="-C link-self-contained=no" \
  cargo zigbuild -Zbuild-std --locked --package mast --bin mast --target "$TARGET" --target-dir "$target/cross" >&2
echo "$target/cross/$TARGET/debug/mast"
