#!/usr/bin/env bash
# Builds the release files: archives, deb and rpm packages, container images, the Helm chart, an SBOM and their
# checksums. See docs/development.md.
set -euo pipefail
shopt -s inherit_errexit
export LC_ALL=C
umask 022

source_dir="$(realpath "$(dirname "$0")/../..")"
# A release embeds the version that `mast install-nats-server` installs.
PINNED_VERSION="$(sed -n 's/^const VERSION: &str = "v\(.*\)";$/\1/p' "$source_dir/shell/app/src/cli/download.rs")"
NATS_MODULE=github.com/nats-io/nats-server/v2
NATS_PINS="$source_dir/shell/deploy/nats-server"
NATS_VERSION="$PINNED_VERSION"
NATS_URL=https://github.com/nats-io/nats-server/releases/download
# Debian, Go and container tools share these names.
declare -A SHORT_ARCH=([x86_64]=amd64 [aarch64]=arm64)
declare -A ELF_MACHINE=([x86_64]=X86-64 [aarch64]=AArch64)

usage() {
  cat <<END
Usage: release.sh [OPTIONS]

  --out DIR             Output directory; must be new or empty. Default: target/release-files
  --arch LIST           x86_64, aarch64. Default: those given with --binary, or both
  --format LIST         archive, deb, rpm, image, chart, sbom. Default: all
  --binary ARCH=FILE    Package this mast binary instead of building one. Repeatable
  --nats-sums FILE      Embed the nats-server archives that this SHA256SUMS file lists, instead of
                        building the pinned Go module
  --nats-version X.Y.Z  With --nats-sums: the archives' version. Default: $NATS_VERSION
  --nats-url URL        With --nats-sums: the location of the directory vX.Y.Z with the archives.
                        Default: $NATS_URL
  --registry HOST/PATH  Make HOST/PATH/mast the chart's default image. Pushes nothing; see publish.sh
  --maintainer TEXT     "Name <address>" for the deb. Default: git's user.name and user.email
  --compression 1-9     Default: 9

Lists are separated by commas.
END
}

fail() {
  echo "release: $*" >&2
  exit 1
}

need() {
  command -v "$1" >/dev/null || fail "$1 is missing; install ${2:-it}"
}

wanted() {
  [[ " ${formats[*]} " == *" $1 "* ]]
}

parse_arguments() {
  local arch file format
  while (($#)); do
    case "$1" in
      -h | --help) usage && exit ;;
      --out | --arch | --format | --binary | --nats-version | --nats-url | --nats-sums | --registry | \
        --maintainer | --compression)
        [[ -n "${2:-}" ]] || fail "$1 needs a value"
        ;;
      *) fail "unknown option $1; see --help" ;;
    esac
    case "$1" in
      --out) out="$2" ;;
      --arch) IFS=, read -ra arches <<<"$2" ;;
      --format) IFS=, read -ra formats <<<"$2" ;;
      --nats-version) NATS_VERSION="${2#v}" ;;
      --nats-url) nats_mirror="${2%/}" ;;
      --nats-sums)
        [[ -f "$2" ]] || fail "--nats-sums $2: no such file"
        nats_sums="$(realpath "$2")"
        ;;
      --registry)
        [[ "$2" =~ ^[a-z0-9.-]+(:[0-9]+)?(/[a-z0-9._-]+)*$ ]] || fail "--registry $2: expected HOST/PATH in lower case"
        registry="$2"
        ;;
      --maintainer) maintainer="$2" ;;
      --compression) level="$2" ;;
      --binary)
        arch="${2%%=*}" file="${2#*=}"
        [[ "$2" == x86_64=* || "$2" == aarch64=* ]] || fail "--binary $2: expected x86_64=FILE or aarch64=FILE"
        [[ -f "$file" ]] || fail "--binary $2: no such file"
        prebuilt[$arch]="$(realpath "$file")"
        ;;
    esac
    shift 2
  done
  ((${#arches[@]})) || arches=("${!prebuilt[@]}")
  ((${#arches[@]})) || arches=(x86_64 aarch64)
  for arch in "${arches[@]}"; do
    [[ "$arch" =~ ^(x86_64|aarch64)$ ]] || fail "unknown architecture '$arch': expected x86_64 or aarch64"
  done
  mapfile -t arches < <(printf '%s\n' "${arches[@]}" | sort -u)
  for format in "${formats[@]}"; do
    [[ "$format" =~ ^(archive|deb|rpm|image|chart|sbom)$ ]] ||
      fail "unknown format '$format': expected archive, deb, rpm, image, chart or sbom"
  done
  [[ -n "$PINNED_VERSION" ]] || fail "download.rs names no version of nats-server"
  [[ -z "$nats_mirror" || -n "$nats_sums" ]] || fail "pass --nats-sums with --nats-url, or set GOPROXY for a mirror of Go modules"
  [[ "$NATS_VERSION" == "$PINNED_VERSION" || -n "$nats_sums" ]] ||
    fail "only nats-server $PINNED_VERSION has pinned checksums; pass --nats-sums for $NATS_VERSION"
  [[ "$level" == [1-9] ]] || fail "--compression $level: expected 1 to 9"
  out="$(realpath -m "$out")"
  [[ ! -e "$out" || (-d "$out" && -z "$(ls -A "$out")") ]] || fail "$out is not empty; remove it or pass --out"
}

# Fails on a missing tool before the first build starts.
check_tools() {
  local arch
  if [[ -n "$nats_sums" ]]; then
    need curl
  else
    need go "Go, which builds nats-server"
  fi
  need cargo "Rust, which lists the dependencies for the licence notices"
  need python3
  need readelf binutils
  for arch in "${arches[@]}"; do
    [[ -n "${prebuilt[$arch]:-}" ]] || need cargo-zigbuild "it with: pip install cargo-zigbuild ziglang"
  done
  [[ " ${arches[*]} " == *" $host "* ]] || need "qemu-${arches[0]}" "qemu-user, to generate the man page"
  if wanted deb; then
    need dpkg-deb dpkg
    [[ -n "$maintainer" ]] || maintainer="$(git config user.name || :) <$(git config user.email || :)>"
    [[ "$maintainer" =~ ^[^\<]*[^\<\ ]\ \<.+@.+\>$ ]] || fail 'the deb needs --maintainer "Name <address>"'
  fi
  ! wanted rpm || need rpmbuild rpm
  if wanted image; then
    need buildah
    [[ -s "$ca_bundle" ]] || fail "$ca_bundle is missing; install ca-certificates"
  fi
}

# Puts nats-server and its LICENSE into the architecture's directory. Go checks each module against go.sum.
build_nats_server() {
  local directory="$work/$1/nats" module module_version module_dir
  local go=(env GOWORK=off CGO_ENABLED=0 GOOS=linux "GOARCH=${SHORT_ARCH[$1]}" go -C "$NATS_PINS")
  module="$("${go[@]}" list -mod=readonly -f '{{.Module.Version}} {{.Dir}}' "$NATS_MODULE")" ||
    fail "cannot download and verify $NATS_MODULE"
  read -r module_version module_dir <<<"$module"
  [[ "$module_version" == "v$NATS_VERSION" ]] ||
    fail "$NATS_PINS/go.mod pins nats-server $module_version, but download.rs names v$NATS_VERSION"
  install -D -m 644 -t "$directory" "$module_dir/LICENSE"
  # Like the NATS project's releases, it has no debug information.
  "${go[@]}" build -mod=readonly -ldflags=-w -o "$directory/nats-server" "$NATS_MODULE" ||
    fail "cannot build nats-server for $1"
}

download() {
  local url="${nats_mirror:-$NATS_URL}/v$NATS_VERSION/$1"
  curl --fail --silent --show-error --location --proto-redir =https --retry 3 --output "$work/$1" "$url" ||
    fail "cannot download $url"
}

# Like build_nats_server, but from an archive that --nats-sums lists.
fetch_nats_server() {
  local arch="$1" name="nats-server-v$NATS_VERSION-linux-${SHORT_ARCH[$1]}" expected actual
  expected="$(awk -v file="$name.tar.gz" '$2 == file || $2 == "*" file { print $1 }' "$nats_sums")"
  [[ -n "$expected" ]] || fail "$nats_sums does not list $name.tar.gz"
  download "$name.tar.gz"
  read -r actual _ < <(sha256sum <"$work/$name.tar.gz")
  [[ "$actual" == "$expected" ]] || fail "checksum mismatch for $name.tar.gz: expected $expected, got $actual"
  mkdir -p "$work/$arch/nats"
  tar -xzf "$work/$name.tar.gz" -C "$work/$arch/nats" --no-same-owner --strip-components=1 \
    "$name/nats-server" "$name/LICENSE"
}

# Writes the stripped mast binary, without nats-server, into the architecture's directory.
build_binary() {
  local arch="$1" target="$1-unknown-linux-musl" source="${prebuilt[$1]:-}" strip
  if [[ -z "$source" ]]; then
    # An empty RUSTFLAGS drops the simulator's cfg in .cargo/config.toml.
    RUSTFLAGS="" CARGO_PROFILE_DIST_STRIP=symbols \
      cargo zigbuild --locked --profile dist --package mast --bin mast --target "$target" --target-dir "$target_dir"
    install -m 755 "$target_dir/$target/dist/mast" "$work/$arch/mast"
    return
  fi
  [[ "$(readelf -h "$source" 2>/dev/null)" == *"${ELF_MACHINE[$arch]}"* ]] || fail "$source is not an $arch executable"
  if [[ "$arch" == "$host" ]]; then
    strip="strip"
  else
    strip="$(command -v "$arch-linux-gnu-strip" || command -v llvm-strip)" ||
      fail "cannot strip $source; install llvm or binutils for $arch"
  fi
  # This also removes a nats-server that is already embedded.
  "$strip" --strip-all --remove-section=.comment -o "$work/$arch/mast" "$source"
  chmod 755 "$work/$arch/mast"
}

# Appends the gzip data, its length as 16 hexadecimal digits, and a marker. Stripping the result would remove them.
embed_nats_server() {
  local directory="$work/$1"
  gzip "-$level" --no-name <"$directory/nats/nats-server" >"$directory/nats.gz"
  cat "$directory/nats.gz" >>"$directory/mast"
  printf '%016xMASTNATS' "$(stat -c %s "$directory/nats.gz")" >>"$directory/mast"
}

generate_manuals() {
  local mast=("$work/$host/mast") shell reported
  [[ -f "${mast[0]}" ]] || mast=("qemu-${arches[0]}" "$work/${arches[0]}/mast")
  # The licence notices and package versions come from this source tree.
  reported="$("${mast[@]}" --version)"
  [[ "$reported" == "mast $version" ]] || fail "the binary is '$reported', but this source tree is version $version"
  "${mast[@]}" man >"$work/mast.1"
  for shell in bash zsh fish; do
    "${mast[@]}" completion "$shell" >"$work/mast.$shell"
  done
}

shared_libraries() {
  readelf -d "$1" | sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p'
}

# install_files ARCH ROOT: the files that all packages and the image contain.
install_files() {
  install -D -m 755 "$work/$1/mast" "$2/usr/bin/mast"
  install -D -m 644 "$package/mast.toml" "$2/etc/mast/mast.toml"
  install -D -m 644 -t "$2/usr/share/doc/mast" "$work/$1/THIRD-PARTY-NOTICES"
}

# install_host_files ROOT ZSH_DIRECTORY: the additional files of the deb and the rpm.
install_host_files() {
  install -D -m 644 "$package/mast.service" "$1/usr/lib/systemd/system/mast.service"
  install -D -m 644 "$work/mast.1" "$1/usr/share/man/man1/mast.1"
  gzip -9 --no-name "$1/usr/share/man/man1/mast.1"
  install -D -m 644 "$work/mast.bash" "$1/usr/share/bash-completion/completions/mast"
  install -D -m 644 "$work/mast.zsh" "$1/usr/share/zsh/$2/_mast"
  install -D -m 644 "$work/mast.fish" "$1/usr/share/fish/vendor_completions.d/mast.fish"
}

# pack DIRECTORY: prints a reproducible tar.gz.
pack() {
  tar -C "${1%/*}" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -c "${1##*/}" |
    gzip "-$level" --no-name
}

make_archive() {
  local name="mast-$version-linux-$1"
  local root="$work/$1/$name"
  install -D -m 755 -t "$root" "$work/$1/mast"
  install -m 644 -t "$root" LICENSE "$work/$1/THIRD-PARTY-NOTICES" "$work/mast.1" "$package"/mast.{toml,service}
  install -D -m 644 -t "$root/completions" "$work"/mast.{bash,fish}
  install -m 644 "$work/mast.zsh" "$root/completions/_mast"
  pack "$root" >"$dist/$name.tar.gz"
}

make_chart() {
  local root="$work/chart/mast"
  mkdir "$work/chart"
  cp -r shell/deploy/helm/mast "$root"
  sed -i "s/^version: .*/version: $version/; s/^appVersion: .*/appVersion: \"${version/+/_}\"/" "$root/Chart.yaml"
  if [[ -n "$registry" ]]; then
    grep -qx '  repository: ""' "$root/values.yaml" || fail "the chart's values.yaml has no empty image.repository"
    sed -i "s|^  repository: \"\"$|  repository: \"$registry/mast\"|" "$root/values.yaml"
  fi
  pack "$root" >"$dist/mast-$version.tgz"
}

make_sbom() {
  python3 -B "$package/sbom.py" "$version" "$NATS_VERSION" "$work" "${arches[@]}" >"$dist/mast-$version.cdx.json"
}

# dpkg-shlibdeps would work only for the build machine's architecture.
deb_dependencies() {
  local library glibc
  printf adduser
  for library in $(shared_libraries "$1"); do
    case "$library" in
      libc.so.6)
        glibc="$(readelf -V "$1" | grep -o 'GLIBC_[0-9][0-9.]*' | sort -V | tail -n 1)"
        printf ', libc6 (>= %s)' "${glibc#GLIBC_}"
        ;;
      libgcc_s.so.1) printf ', libgcc-s1' ;;
      libm.so.6 | libdl.so.2 | libpthread.so.0 | librt.so.1 | ld-linux-*) ;;
      *) fail "the binary needs $library, whose Debian package is unknown; link it statically" ;;
    esac
  done
}

make_deb() {
  local root="$work/$1/deb" depends
  depends="$(deb_dependencies "$work/$1/mast")"
  install_files "$1" "$root"
  install_host_files "$root" vendor-completions
  install -m 644 "$package/deb/copyright" "$root/usr/share/doc/mast/copyright"
  install -D -m 644 "$package/deb/lintian-overrides" "$root/usr/share/lintian/overrides/mast"
  gzip -9 --no-name <CHANGELOG.md >"$root/usr/share/doc/mast/changelog.gz"
  gzip -9 --no-name >"$root/usr/share/doc/mast/changelog.Debian.gz" <<END
mast ($package_version-1) unstable; urgency=medium

  * Release $version. See changelog.gz.

 -- $maintainer  $(date -uR -d "@$SOURCE_DATE_EPOCH")
END
  install -D -m 755 -t "$root/DEBIAN" "$package"/deb/{postinst,prerm,postrm}
  echo /etc/mast/mast.toml >"$root/DEBIAN/conffiles"
  (cd "$root" && find usr -type f | sort | xargs md5sum >DEBIAN/md5sums)
  cat >"$root/DEBIAN/control" <<END
Package: mast
Version: $package_version-1
Architecture: ${SHORT_ARCH[$1]}
Maintainer: $maintainer
Installed-Size: $(du -sk --apparent-size --exclude=DEBIAN "$root" | cut -f 1)
Depends: $depends
Recommends: ca-certificates
Section: net
Priority: optional
Description: multi-tenant MQTT broker
 mast is an MQTT 3.1, 3.1.1 and 5 broker with a web console. It runs as a
 single node or as a cluster, for which it includes nats-server.
END
  dpkg-deb --root-owner-group -Zxz "-z$level" --build "$root" "$dist/mast_$package_version-1_${SHORT_ARCH[$1]}.deb" >/dev/null
}

make_rpm() {
  local root="$work/$1/rpm-files" top="$work/$1/rpm"
  install_files "$1" "$root"
  install_host_files "$root" site-functions
  install -D -m 644 LICENSE "$root/usr/share/licenses/mast/LICENSE"
  mv "$root/usr/share/doc/mast/THIRD-PARTY-NOTICES" "$root/usr/share/licenses/mast"
  rm -r "$root/usr/share/doc"
  rpmbuild -bb --quiet --target "$1-linux" --define "_topdir $top" --define "_dbpath $top/db" --define "_tmppath $top/tmp" \
    --define "mast_version $package_version" --define "mast_files $root" --define "_binary_payload w$level.gzdio" \
    "$package/mast.spec" >/dev/null
  mv "$top/RPMS/$1"/*.rpm "$dist"
}

# copy_libraries ARCH ROOT: adds the loader and libraries of a dynamically linked binary, and their licences.
copy_libraries() {
  local listing library owner
  [[ "$1" == "$host" ]] || fail "the $1 binary is dynamically linked, so its image must be built on an $1 machine"
  listing="$(ldd "$work/$1/mast")"
  [[ "$listing" != *"not found"* ]] || fail "libraries of the $1 binary are missing: $listing"
  while read -r library; do
    install -D -m 755 "$library" "$2$library"
    owner="$(dpkg-query -S "*/$1-linux-gnu/${library##*/}" 2>/dev/null | sed -n '1s/:.*//p' || :)"
    if [[ -f "/usr/share/doc/$owner/copyright" ]]; then
      install -D -m 644 -t "$2/usr/share/doc/$owner" "/usr/share/doc/$owner/copyright"
    else
      echo "release: warning: the image lacks the licence of $library" >&2
    fi
  done < <(grep -o '/[^ ]*' <<<"$listing")
}

# Uses a temporary store, so that the user's images stay untouched.
private_buildah() {
  buildah --root "$work/images" --runroot "$work/images-run" --storage-driver vfs "$@"
}

make_image() {
  local context="$work/$1/image"
  local root="$context/root"
  install_files "$1" "$root"
  install -m 644 LICENSE "$root/usr/share/doc/mast/LICENSE"
  install -D -m 644 "$ca_bundle" "$root/etc/ssl/certs/ca-certificates.crt"
  echo 'mast:x:65532:65532::/var/lib/mast:/sbin/nologin' >"$root/etc/passwd"
  echo 'mast:x:65532:' >"$root/etc/group"
  mkdir -p "$root/var/lib" "$context/state/mast"
  [[ -z "$(shared_libraries "$work/$1/mast")" ]] || copy_libraries "$1" "$root"
  # The OCI manifest format has no health check. OCI runtimes and registries accept Docker's format too.
  private_buildah build --quiet --format docker --isolation chroot --platform "linux/${SHORT_ARCH[$1]}" \
    --timestamp "$SOURCE_DATE_EPOCH" --label "org.opencontainers.image.version=$version" \
    --file "$package/Containerfile" --iidfile "$context.id" "$context" >/dev/null
  # Uncompressed, because buildah 1.28 cannot load a gzipped archive.
  private_buildah push --quiet "$(<"$context.id")" "docker-archive:$dist/mast-$version-image-$1.tar:mast:${version/+/_}"
}

clean_up() {
  # Without root, only buildah can delete the files of the image's user.
  [[ ! -d "$work/images" ]] || private_buildah rmi --all --force >/dev/null || :
  rm -rf "$work"
}

package="$source_dir/shell/deploy/package"
target_dir="$(realpath -m "${CARGO_TARGET_DIR:-$source_dir/target}")"
ca_bundle=/etc/ssl/certs/ca-certificates.crt
host="$(uname -m)"
out="$target_dir/release-files" maintainer="" nats_mirror="" nats_sums="" registry="" level=9
arches=() formats=(archive deb rpm image chart sbom)
declare -A prebuilt=()

parse_arguments "$@"
cd "$source_dir"
check_tools

version="$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)"
# In deb and rpm versions, a tilde sorts a pre-release before its release.
package_version="${version//-/\~}"
SOURCE_DATE_EPOCH="${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}"
export SOURCE_DATE_EPOCH

work="$(mktemp -d)"
trap clean_up EXIT
dist="$work/dist"
mkdir "$dist"

for arch in "${arches[@]}"; do
  if [[ -n "$nats_sums" ]]; then
    fetch_nats_server "$arch"
  else
    build_nats_server "$arch"
  fi
done
for arch in "${arches[@]}"; do
  build_binary "$arch"
  embed_nats_server "$arch"
  python3 -B "$package/notices.py" "$arch-unknown-linux-musl" "$work/$arch/nats" "$NATS_VERSION" \
    >"$work/$arch/THIRD-PARTY-NOTICES"
done
generate_manuals
for arch in "${arches[@]}"; do
  for format in archive deb rpm image; do
    wanted "$format" || continue
    echo "release: $format for $arch" >&2
    "make_$format" "$arch"
  done
done
! wanted chart || make_chart
! wanted sbom || make_sbom

# The output directory is written last, so that a failure leaves no partial release.
(cd "$dist" && sha256sum -- mast* >SHA256SUMS)
mkdir -p "$out"
mv "$dist"/* "$out"
printf '%s\n' "$out"/*
