#!/usr/bin/env bash
# Makes a release from a prebuilt binary, then installs and runs each of its files. Needs root on Debian.
#
#   MAST_BIN=target/debug/mast [MAST_AARCH64_BIN=FILE] bash tests/deploy/packages.sh [--quick]
#
# --quick checks only the archive, the SBOM, the deb without lintian, and the unit. The checks run in private network,
# mount and PID namespaces, and packages are installed into temporary overlays of the root file system.
set -euo pipefail
shopt -s inherit_errexit

TIMEOUT_SECONDS=60
MIRROR=http://127.0.0.1:8099
NATS_PINS=shell/deploy/nats-server

fail() {
  echo "package check: $*" >&2
  exit 1
}

step() {
  echo "== $* (${SECONDS} s so far)"
}

install_tools() {
  local tools=(curl:curl ip:iproute2 readelf:binutils) missing=() tool
  $quick || tools+=(lintian:lintian rpmbuild:rpm buildah:buildah jq:jq systemd-analyze:systemd)
  [[ -z "$aarch64_bin" ]] || tools+=(qemu-aarch64:qemu-user llvm-strip:llvm)
  for tool in "${tools[@]}"; do
    command -v "${tool%:*}" >/dev/null || missing+=("${tool#*:}")
  done
  if ((${#missing[@]})); then
    echo "installing ${missing[*]}"
    apt-get -qq update
    DEBIAN_FRONTEND=noninteractive apt-get -qq install --no-install-recommends "${missing[@]}" >/dev/null
  fi
  if ! $quick && [[ ! -x "$compose" ]]; then
    command -v micromamba >/dev/null || fail "micromamba is missing; it is needed to install docker-compose"
    micromamba create --quiet --yes --prefix "${compose%/bin/*}" --override-channels -c conda-forge docker-compose
  fi
  $quick || bash tests/deploy/registry.sh --install
  # The checks run offline.
  go -C "$NATS_PINS" mod download || fail "Go cannot download the modules of nats-server"
}

# expect WHAT EXPECTED ACTUAL
expect() {
  [[ "$3" == "$2" ]] || fail "$1: expected '$2', got '$3'"
}

# expect_text WHAT PATTERN TEXT
expect_text() {
  grep -Eq -- "$2" <<<"$3" || fail "$1: no '$2' in: ${3:0:2000}"
}

# expect_failure PATTERN COMMAND...
expect_failure() {
  local output
  ! output="$("${@:2}" 2>&1)" || fail "should have failed: ${*:2}"
  expect_text "${*:2}" "$1" "$output"
}

wait_for() {
  local deadline=$((SECONDS + TIMEOUT_SECONDS))
  until "$@" >"$work/wait.out" 2>&1; do
    ((SECONDS < deadline)) || fail "timed out waiting for $*: $(<"$work/wait.out")"
    sleep 0.1
  done
}

ready() {
  wait_for curl --fail --silent --show-error --max-time 5 "http://$1/readyz"
}

# start NAME COMMAND...: runs a server until stop_servers.
start() {
  "${@:2}" >"$work/logs/$1" 2>&1 </dev/null &
  servers=("$!" "${servers[@]}")
}

# Stops the newest server first. Each must exit successfully.
stop_servers() {
  local pid
  for pid in "${servers[@]}"; do
    kill "$pid"
    wait "$pid" || fail "a server exited with $? after SIGTERM"
  done
  servers=()
  rm -f "$work"/logs/*
}

show_logs() {
  local log
  for log in "$work"/logs/*; do
    [[ ! -f "$log" ]] || tail --verbose -n 15 "$log" >&2
  done
}

client() {
  timeout "$TIMEOUT_SECONDS" "$MAST_BIN" "$@"
}

# delivers [CLIENT_FLAG...]: a message published for an offline session reaches it.
# Reads QOS, HOST and PUBLISH_HOST.
delivers() {
  local id="check$RANDOM$RANDOM" qos="${QOS:-1}" host="${HOST:-127.0.0.1}"
  client sub -h "$host" -c -i "$id" -q "$qos" -t "$id" -E "$@"
  client pub -h "${PUBLISH_HOST:-$host}" -q "$qos" -t "$id" -m "for $id" "$@"
  expect "delivery" "for $id" "$(client sub -h "$host" -c -i "$id" -q "$qos" -t "$id" -C 1 "$@")"
}

# refuses [CLIENT_FLAG...]: the broker answers with CONNACK 4 or 5, which is the client's exit code.
# shellcheck disable=SC2120  # wait_for passes the flags.
refuses() {
  local status=0
  client pub -h "${HOST:-127.0.0.1}" -t check -m check "$@" 2>/dev/null || status=$?
  ((status == 4 || status == 5))
}

# Passes no option for nats-server, like the release workflow. Go reuses what it compiled for tests/setup.sh.
release() {
  bash shell/deploy/release.sh --compression 1 --registry registry.example/iot \
    --maintainer "mast package check <check@mast.invalid>" "$@"
}

# Serves the pinned nats-server in the layout of the NATS project's releases: intact and altered.
serve_nats_releases() {
  local good="$work/mirror/good/v$nats_version" name
  mkdir -p "$good"
  name="nats-server-v$nats_version-linux-$(dpkg --print-architecture)"
  install -D -t "$work/$name" "$nats_server" LICENSE
  tar -C "$work" -c "$name" | gzip -1 >"$good/$name.tar.gz"
  (cd "$good" && sha256sum -- *.tar.gz >SHA256SUMS)
  cp -r "$work/mirror/good" "$work/mirror/altered"
  truncate -s +512 "$work/mirror/altered"/*/*.tar.gz
  python3 -m http.server --bind 127.0.0.1 --directory "$work/mirror" "${MIRROR##*:}" >/dev/null 2>&1 &
  wait_for curl --fail --silent "$MIRROR/"
}

check_refusals() {
  local attempt=(release --format archive --out "$work/refused" --nats-url "$MIRROR/good"
    --nats-sums "$work/mirror/good/v$nats_version/SHA256SUMS")
  expect_failure "checksum mismatch" "${attempt[@]}" --binary "$arch=$MAST_BIN" --nats-url "$MIRROR/altered"
  expect_failure "does not list" "${attempt[@]}" --binary "$arch=$MAST_BIN" --nats-sums LICENSE
  expect_failure "cannot download" "${attempt[@]}" --binary "$arch=$MAST_BIN" --nats-url "$MIRROR/absent"
  expect_failure "not an $arch executable" "${attempt[@]}" --binary "$arch=LICENSE"
  expect_failure "unknown format" "${attempt[@]}" --format zip
  expect_failure "in lower case" "${attempt[@]}" --registry https://registry.example
  [[ ! -e "$work/refused" ]] || fail "a refused release left files behind"
  expect_failure "is not empty" "${attempt[@]}" --out "$work/mirror"
}

# A release contains no nats-server without a matching checksum.
check_pins() {
  local attempt=(release --format archive --out "$work/refused" --binary "$arch=$MAST_BIN")
  cp "$NATS_PINS/go.mod" "$work/altered.mod"
  sed -E '/nats-server\S+ [^/ ]+ /s/h1:.{8}/h1:AAAAAAAA/' "$NATS_PINS/go.sum" >"$work/altered.sum"
  GOFLAGS="-modfile=$work/altered.mod" expect_failure "checksum mismatch" "${attempt[@]}"
  expect_failure "pass --nats-sums" "${attempt[@]}" --nats-url "$MIRROR/good"
  expect_failure "pass --nats-sums" "${attempt[@]}" --nats-version 2.0.0
}

check_sbom() {
  local name
  for name in cargo/tokio npm/react npm/%40mantine/core golang/stdlib golang/github.com/nats-io/{nkeys,nats-server/v2}; do
    expect_text "SBOM" "\"pkg:$name@v?[0-9]" "$(<"$dist/mast-$version.cdx.json")"
  done
}

check_archive() {
  local name notices
  (cd "$dist" && sha256sum --check --quiet SHA256SUMS)
  expect "files in SHA256SUMS" "$(cd "$dist" && printf '%s\n' mast* | sort)" "$(cut -c 67- "$dist/SHA256SUMS" | sort)"
  tar -C "$work" -xzf "$dist/mast-$version-linux-$arch.tar.gz"
  for name in LICENSE mast.1 mast.service completions/{mast.bash,_mast,mast.fish}; do
    [[ -s "$unpacked/$name" ]] || fail "the archive lacks $name"
  done
  [[ "$(readelf -SW "$mast")" != *.symtab* ]] || fail "the binary is not stripped"
  notices="$(<"$unpacked/THIRD-PARTY-NOTICES")"
  for name in "^nats-server $nats_version" "The Go Authors" "^tokio [0-9]" "^react [0-9]"; do
    expect_text "licence notices" "$name" "$notices"
  done
  # The examples in the default configuration are valid too.
  mkdir "$work/etc"
  "$mast" passwd -c -b "$work/etc/passwd" ann secret >/dev/null
  echo 0123456789abcdef0123456789abcdef >"$work/etc/cluster-secret"
  sed -E "/^#\[tls/,/^$/d; s/^#([^ ])/\1/; s|/etc/mast|$work/etc|" "$unpacked/mast.toml" >"$work/etc/mast.toml"
  "$mast" config check -c "$work/etc/mast.toml" >/dev/null
}

check_roles() {
  local bare=(env -i PATH= "STATE_DIRECTORY=$work/cluster")
  start standalone env -i PATH= "STATE_DIRECTORY=$work/standalone" "$mast"
  ready 127.0.0.1:18083
  delivers
  stop_servers
  start core "${bare[@]}" "$mast" --role=core
  ready 127.0.0.1:18083
  start edge "${bare[@]}" "$mast" --role=edge
  ready 127.0.0.1:18084
  delivers
  stop_servers
}

# Mounts a writable view of this machine's root, whose changes end with the namespace.
mount_overlay() {
  mkdir "$1.layers" "$1"
  mount -t tmpfs tmpfs "$1.layers"
  mkdir "$1.layers"/{upper,work}
  mount -t overlay overlay -o "lowerdir=/,upperdir=$1.layers/upper,workdir=$1.layers/work" "$1"
  # The view must not inherit this machine's own mast.
  chroot "$1" rm -rf /var/lib/mast /etc/mast
  mount -t proc proc "$1/proc"
  mount --rbind /dev "$1/dev"
  # Without /run/systemd, the maintainer scripts leave the service manager alone.
  mount -t tmpfs tmpfs "$1/run"
  mkdir "$1/run/dist"
  mount --bind "$dist" "$1/run/dist"
}

# Runs the installed unit's commands as its user.
check_installation() {
  local unit="$1/usr/lib/systemd/system/mast.service" user command reload
  cmp "$mast" "$1/usr/bin/mast" || fail "packaging changed the binary"
  expect_text "man page" '^\.TH' "$(zcat "$1/usr/share/man/man1/mast.1.gz")"
  expect "data directory" "mast:mast 700" "$(chroot "$1" stat -c '%U:%G %a' /var/lib/mast)"
  user="$(sed -n 's/^User=//p' "$unit"):$(sed -n 's/^Group=//p' "$unit")"
  read -ra command < <(sed -n 's/^ExecStart=//p' "$unit")
  start installed chroot --userspec="$user" "$1" env -i STATE_DIRECTORY=/var/lib/mast "${command[@]}"
  ready 127.0.0.1:18083
  delivers
  "$mast" passwd -c -b "$1/etc/mast/passwd" ann secret >/dev/null
  chroot "$1" chown mast /etc/mast/passwd
  printf '[auth]\npassword_file = "/etc/mast/passwd"\n' >>"$1/etc/mast/mast.toml"
  while read -r reload; do
    chroot --userspec="$user" "$1" env -i STATE_DIRECTORY=/var/lib/mast "MAINPID=${servers[0]}" sh -c "$reload" >/dev/null
  done < <(sed -n 's/^ExecReload=//p' "$unit")
  wait_for refuses -u ann -P wrong
  delivers -u ann -P secret
  stop_servers
}

check_deb() {
  local root="$work/deb-root" deb=("$dist"/*_"$(dpkg --print-architecture)".deb)
  if $dynamic; then
    expect_text "deb dependencies" 'libc6 \(>= 2\.[0-9]+' "$(dpkg-deb --field "${deb[0]}" Depends)"
  fi
  mount_overlay "$root"
  # Container images of Debian often exclude man pages.
  local install=(chroot "$root" dpkg --path-include='/usr/share/*' --install "/run/dist/${deb[0]##*/}")
  "${install[@]}" >/dev/null
  check_installation "$root"
  if command -v systemd-analyze >/dev/null; then
    expect "systemd-analyze verify" "" "$(chroot "$root" systemd-analyze verify --man=no mast.service 2>&1)"
    # The threshold is an exposure of 2.0 out of 10.
    chroot "$root" systemd-analyze security --offline=yes --threshold=20 mast.service | tail -n 1
  else
    echo "skipped: systemd-analyze is not installed"
  fi
  "${install[@]}" >/dev/null
  grep -q ^password_file "$root/etc/mast/mast.toml" || fail "reinstalling the deb replaced the configuration"
  chroot "$root" dpkg --purge mast >/dev/null 2>&1
  [[ ! -e "$root/usr/bin/mast" && ! -e "$root/etc/mast/mast.toml" ]] || fail "purging the deb left files behind"
  [[ -n "$(ls -A "$root/var/lib/mast")" ]] || fail "purging the deb deleted the data"
}

check_rpm() {
  local root="$work/rpm-root" package=("$dist"/*."$arch".rpm)
  mount_overlay "$root"
  local rpm=(chroot "$root" rpm --dbpath /run/rpm) file="/run/dist/${package[0]##*/}"
  if $dynamic; then
    expect_text "rpm dependencies" 'libc\.so\.6\(GLIBC_2' "$("${rpm[@]}" --query --requires --package "$file")"
  fi
  # Debian's rpm database is empty, so no dependency can be satisfied.
  "${rpm[@]}" --force-debian --install --nodeps "$file"
  "${rpm[@]}" --verify --nodeps mast
  check_installation "$root"
  "${rpm[@]}" --force-debian --erase mast 2>/dev/null
  [[ ! -e "$root/usr/bin/mast" ]] || fail "erasing the rpm left the binary behind"
  [[ -n "$(ls -A "$root/var/lib/mast")" ]] || fail "erasing the rpm deleted the data"
}

# Sets container, image_root and image_config.
load_image() {
  container="$("${buildah[@]}" from --quiet "docker-archive:$dist/mast-$version-image-$arch.tar")"
  image_root="$("${buildah[@]}" mount "$container")"
  image_config="$("${buildah[@]}" inspect "$container" | jq .Docker.config)"
}

check_image() {
  # buildah would give each command its own copy of the image's volume.
  install -d -o 65532 -g 65532 "$work/volume"
  local run=("${buildah[@]}" run --isolation chroot --volume "$work/volume:/var/lib/mast") entrypoint health token
  mapfile -t entrypoint < <(jq -r '.Entrypoint[]' <<<"$image_config")
  mapfile -t health < <(jq -r '.Healthcheck.Test[1:][]' <<<"$image_config")
  expect "health check" "/usr/bin/mast health" "${health[*]}"
  cmp "$mast" "$image_root/usr/bin/mast" || fail "the image has a different binary"
  grep -q "BEGIN CERTIFICATE" "$image_root/etc/ssl/certs/ca-certificates.crt" || fail "the image has no CA certificates"
  expect "owner of the data directory" 65532:65532 "$(stat -c %u:%g "$image_root/var/lib/mast")"
  ! "${run[@]}" "$container" -- "${health[@]}" >/dev/null 2>&1 || fail "the health check passes without a broker"

  start image "${run[@]}" "$container" -- "${entrypoint[@]}"
  wait_for "${run[@]}" "$container" -- "${health[@]}"
  delivers
  expect_text "first start in a container" MAST__ "$(<"$work/logs/image")"
  stop_container

  # The steps in docs/install.md. Like a published port, 127.0.0.2 does not reach a listener on 127.0.0.1.
  start image "${run[@]}" -e MAST__AUTH__ALLOW_ANONYMOUS=false -e MAST__ADMIN__BIND=0.0.0.0:18083 "$container" -- \
    "${entrypoint[@]}"
  ready 127.0.0.2:18083
  token="$("${run[@]}" "$container" -- mast token reset --json | jq -r .token)"
  echo secret | "${run[@]}" -e "MAST_TOKEN=$token" "$container" -- mast user create ann >/dev/null
  HOST=127.0.0.2 refuses || fail "the container accepts anonymous clients"
  HOST=127.0.0.2 delivers -u ann -P secret
  stop_container
}

# Signals the broker rather than buildah, after checking its user.
stop_container() {
  local pid
  pid="$(ss -Hltnp 'sport = 18083' | sed 's/.*pid=\([0-9]*\).*/\1/')"
  expect "user of the broker" 65532 "$(awk '$1 == "Uid:" { print $2 }' "/proc/$pid/status")"
  kill "$pid"
  wait "${servers[0]}"
  servers=()
}

# Sets `exec_in` to a command prefix that acts like `docker compose exec SERVICE`.
select_service() {
  local variables
  mapfile -t variables < <(
    jq -r '.Env[]' <<<"$image_config"
    jq -r --arg name "$1" '.services[$name].environment | to_entries[] | "\(.key)=\(.value)"' "$work/compose.json"
  )
  exec_in=(nsenter "--net=/run/netns/$1" "--uts=$work/services/$1.uts" env -i "${variables[@]}"
    "$(command -v chroot)" --userspec=65532:65532 "$work/services/$1")
}

# Gives a service its own host name, address and volume, and a read-only copy of the image.
create_service() {
  local root="$work/services/$1"
  echo "$2 $1" >>"$image_root/etc/hosts"
  ip netns add "$1"
  ip link add name "$1" up master compose type veth peer name eth0 netns "$1"
  ip -n "$1" address add "$2/24" dev eth0
  ip -n "$1" link set eth0 up
  ip -n "$1" link set lo up
  mkdir -p "$root"
  touch "$root.uts"
  unshare "--uts=$root.uts" hostname "$(jq -r --arg name "$1" '.services[$name].hostname' "$work/compose.json")"
  install -d -o 65532 -g 65532 "$root.volume"
  mount --bind -o ro "$image_root" "$root"
  mount --bind "$root.volume" "$root/var/lib/mast"
  mount -t proc proc "$root/proc"
  mount --rbind /dev "$root/dev"
}

# Validates the Compose file, then runs its services from the image's files, without a container engine.
check_compose() {
  local config=("$compose" -f shell/deploy/compose/compose.yaml config) service group token number=10
  local -A address
  expect_failure MAST_CLUSTER_SECRET "${config[@]}"
  token="$(chroot --userspec=65532:65532 "$image_root" /usr/bin/mast cluster init --print core1 core2 core3)"
  MAST_CLUSTER_SECRET="$token" "${config[@]}" --format json >"$work/compose.json"
  expect "images" "mast:$version" "$(jq -r '[.services[].image] | unique[]' "$work/compose.json")"

  ip link add name compose up type bridge
  ip address add 192.0.2.1/24 dev compose
  mkdir -p "$image_root"/{proc,dev}
  echo "127.0.0.1 localhost" >"$image_root/etc/hosts"
  for service in $(jq -r '.services | keys[]' "$work/compose.json"); do
    address[$service]="192.0.2.$((++number))"
    create_service "$service" "${address[$service]}"
  done
  for group in "core1 core2 core3" "edge1 edge2"; do
    for service in $group; do
      select_service "$service"
      start "$service" "${exec_in[@]}" mast
    done
    for service in $group; do
      select_service "$service"
      wait_for "${exec_in[@]}" mast health
    done
  done

  HOST="${address[edge1]}" refuses || fail "the edges accept anonymous clients"
  ready "${address[edge2]}:18083"
  select_service edge1
  token="$("${exec_in[@]}" mast token reset --json | jq -r .token)"
  echo secret | MAST_TOKEN="$token" client user create ann --address "${address[edge1]}:18083" >/dev/null
  wait_for client pub -h "${address[edge2]}" -u ann -P secret -t check -m check
  HOST="${address[edge1]}" PUBLISH_HOST="${address[edge2]}" delivers -u ann -P secret
  stop_servers
}

check_aarch64() {
  local broker=(qemu-aarch64 "$work/mast-$version-linux-aarch64/mast" --data-dir "$work/aarch64") protocol qos
  tar -C "$work" -xzf "$dist/mast-$version-linux-aarch64.tar.gz"
  "$mast" passwd -c -b "$work/aarch64.passwd" ann secret >/dev/null
  start aarch64 env "MAST__AUTH__PASSWORD_FILE=$work/aarch64.passwd" "${broker[@]}"
  ready 127.0.0.1:18083
  refuses || fail "the aarch64 build accepts anonymous clients"
  for protocol in mqttv31 mqttv311 mqttv5; do
    for qos in 1 2; do
      QOS="$qos" delivers -V "$protocol" -u ann -P secret
    done
  done
  delivers --ws -u ann -P secret
  client pub -u ann -P secret -t state -m running -q 1 -r
  stop_servers
  start aarch64 "${broker[@]}"
  ready 127.0.0.1:18083
  expect "retained message after a restart" running "$(client sub -t state -C 1)"
  stop_servers
}

run_checks() {
  local options=(--binary "$arch=$MAST_BIN")
  trap show_logs EXIT
  unset "${!MAST__@}" MAST_ADMIN MAST_TOKEN MAST_CLUSTER_SECRET MAST_IMAGE {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
  export CARGO_NET_OFFLINE=true GOPROXY=off
  ip link set lo up
  mount -t tmpfs tmpfs /run
  # Hides the configuration of a mast that is installed on this machine.
  [[ ! -d /etc/mast ]] || mount -t tmpfs tmpfs /etc/mast
  mkdir "$work/logs"

  dist="$work/dist" servers=()
  version="$("$MAST_BIN" --version | cut -d ' ' -f 2)"
  nats_version="$(release --help | sed -n 's/.*--nats-version.*Default: //p')"
  unpacked="$work/mast-$version-linux-$arch"
  mast="$unpacked/mast"
  buildah=(buildah --root "$work/images" --runroot /run/images --storage-driver vfs)
  dynamic=false
  [[ "$(readelf -d "$MAST_BIN")" != *NEEDED* ]] || dynamic=true

  step "bad downloads and arguments are refused"
  serve_nats_releases
  check_refusals
  check_pins
  step "release"
  ! $quick || options+=(--format "archive,deb,sbom")
  [[ -z "$aarch64_bin" ]] || options+=(--binary "aarch64=$aarch64_bin")
  release --out "$dist" "${options[@]}" >/dev/null
  step "archive"
  check_archive
  check_sbom
  step "three roles with an empty PATH"
  check_roles
  step "deb and systemd unit"
  check_deb
  if ! $quick; then
    step "lintian"
    lintian --allow-root --fail-on error "$dist"/*.deb
    step "rpm"
    check_rpm
    step "image"
    load_image
    check_image
    step "Compose file"
    check_compose
    step "publishing to a registry"
    bash tests/deploy/registry.sh "$dist" registry.example/iot
  fi
  if [[ -n "$aarch64_bin" ]]; then
    step "aarch64 under qemu-user"
    check_aarch64
  else
    echo "skipped: aarch64, because MAST_AARCH64_BIN is not set"
  fi
  step "passed"
}

case "$*" in
  "") quick=false ;;
  --quick) quick=true ;;
  *) fail "usage: packages.sh [--quick]" ;;
esac
[[ -f "${MAST_BIN:-}" && -x "$MAST_BIN" ]] || fail "set MAST_BIN to a mast binary, such as target/debug/mast"
[[ -z "${MAST_AARCH64_BIN:-}" || -f "$MAST_AARCH64_BIN" ]] || fail "MAST_AARCH64_BIN is not a file"
((EUID == 0)) || fail "namespaces and package installation need root"
MAST_BIN="$(realpath "$MAST_BIN")"
aarch64_bin="${MAST_AARCH64_BIN:+$(realpath "$MAST_AARCH64_BIN")}"
cd "$(dirname "$0")/../.."
arch="$(uname -m)"
target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
compose="$target/deploy-tools/compose/bin/docker-compose"
nats_server="$target/real-clients/nats/bin/nats-server"
[[ -x "$nats_server" ]] || fail "$nats_server is missing; run tests/setup.sh"

# The script runs itself again as the first process of the namespaces. When it exits, the kernel ends all their processes.
if (($$ == 1)) && [[ -n "${PACKAGE_CHECK_DIR:-}" ]]; then
  work="$PACKAGE_CHECK_DIR"
  run_checks
else
  install_tools
  work="$(mktemp -d)"
  trap 'rm -rf --one-file-system "$work"' EXIT
  PACKAGE_CHECK_DIR="$work" MAST_BIN="$MAST_BIN" MAST_AARCH64_BIN="$aarch64_bin" \
    unshare --net --mount --pid --fork --kill-child --mount-proc bash tests/deploy/packages.sh "$@"
fi
