#!/usr/bin/env bash
# Installs the counterparts that tests use. By default, these are only nats-server and paho-mqtt, which need no root.
# --all adds Mosquitto, HAProxy, PostgreSQL, PgBouncer, InfluxDB, Chromium, Java and Maven from the distribution, Kafka, Keycloak,
# the ClickHouse engine, rclone as an S3 server, and clients for Python, Node.js, Java and Go.
# --system-packages installs only those of the distribution, and --console only the console's npm packages.
# Whatever is not a system package goes into <target directory>/real-clients, or into
# shell/console/node_modules. It can run repeatedly, and uses sudo only for apt and only if a package is missing.
set -euo pipefail
cd "$(dirname "$0")/.."

target="${CARGO_TARGET_DIR:-target}"
place="$target/real-clients"
mkdir -p "$place"

PAHO='paho-mqtt==2.1.0'
GO_MINIMUM=1.26
NODE_MINIMUM=20.19
NODE_ADVICE="put Node.js $NODE_MINIMUM or newer and its npm on the PATH; see https://nodejs.org/en/download"

fail() {
  echo "setup: $*" >&2
  exit 1
}

as_root() {
  if ((EUID == 0)); then
    "$@"
  else
    sudo "$@"
  fi
}

# need_root COMMAND: fails unless as_root works, and names the command that an administrator can run instead.
need_root() {
  as_root true 2>/dev/null || fail "sudo is missing or was refused; run this as root first: $1"
}

# check_node WHICH VERSION
check_node() {
  printf '%s\n' "$NODE_MINIMUM" "$2" | sort --version-sort --check=quiet || fail "$1 is version $2; $NODE_ADVICE"
}

# Prints the version of a package that apt would install, without its epoch, or nothing.
candidate() {
  LC_ALL=C apt-cache policy "$1" | sed -nE 's/^ *Candidate: ([0-9]+:)?([0-9].*)/\2/p'
}

# pip_install ENVIRONMENT MODULES ARGUMENT...: runs pip in a new virtual environment, unless the modules are there already.
pip_install() {
  local environment="$place/$1" modules="$2"
  shift 2
  if "$environment/bin/python" -c "import $modules" 2>/dev/null; then
    return
  fi
  echo "setup: $* into $environment"
  local pip=("$environment/bin/python" -m pip)
  # Debian packages pip and the venv module's copy of it separately. Either is enough.
  if python3 -c 'import pip, sys; sys.exit(int(pip.__version__.split(".")[0]) < 23)' 2>/dev/null; then
    python3 -m venv --clear --without-pip "$environment"
    pip=(python3 -m pip --python "$environment/bin/python")
  else
    python3 -m venv --clear "$environment" || fail "Python lacks pip; on Debian, install python3-venv"
  fi
  "${pip[@]}" install --quiet --disable-pip-version-check "$@" || fail "pip cannot install $*"
}

install_for_quick_tests() {
  python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' || fail "the tests need Python 3.11 or newer"
  pip_install venv paho.mqtt.client "$PAHO"
  bash tests/counterparts/nats-server.sh
}

# .ci/run starts --console beside --all, so one waits for the other.
install_console() (
  cd shell/console
  exec 9<package-lock.json
  flock 9
  if ! cmp -s package-lock.json node_modules/.installed-lock.json; then
    echo "setup: the console's packages into shell/console/node_modules"
    npm ci --loglevel=error --no-fund --no-audit >/dev/null 9<&-
    cp package-lock.json node_modules/.installed-lock.json
  fi
)

case "$*" in
  "")
    install_for_quick_tests
    exit
    ;;
  --console)
    install_console
    exit
    ;;
  --all | --system-packages) ;;
  *) fail "usage: tests/setup.sh [--all | --system-packages | --console]" ;;
esac

go_version="$(go env GOVERSION 2>/dev/null || true)"
printf '%s\n' "go$GO_MINIMUM" "$go_version" | sort --version-sort --check=quiet ||
  fail "put Go $GO_MINIMUM or newer on the PATH; see https://go.dev/doc/install"

if command -v node >/dev/null; then
  check_node "$(command -v node)" "$(node --print process.versions.node)"
fi

missing=()
# Debian installs the broker outside an ordinary user's PATH.
PATH="$PATH:/usr/sbin"
command -v mosquitto >/dev/null || missing+=(mosquitto)
command -v pgbouncer >/dev/null || missing+=(pgbouncer)
command -v haproxy >/dev/null || missing+=(haproxy)
command -v javac >/dev/null || missing+=(default-jdk-headless)
command -v mvn >/dev/null || missing+=(maven)
command -v git >/dev/null || missing+=(git)
command -v jq >/dev/null || missing+=(jq)
command -v shellcheck >/dev/null || missing+=(shellcheck)
command -v curl >/dev/null || missing+=(curl)
command -v openssl >/dev/null || missing+=(openssl)
command -v mosquitto_sub >/dev/null || missing+=(mosquitto-clients)
command -v node >/dev/null || missing+=(nodejs)
command -v npm >/dev/null || missing+=(npm)
command -v chromium-headless-shell >/dev/null || missing+=(chromium-headless-shell)
command -v prlimit >/dev/null || missing+=(util-linux)
command -v ip >/dev/null || missing+=(iproute2)
compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' >/dev/null || missing+=(libfaketime)
command -v nft >/dev/null || missing+=(nftables)
command -v strace >/dev/null || missing+=(strace)
compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || command -v initdb >/dev/null || missing+=(postgresql)
python3 -c 'import venv, ensurepip' >/dev/null 2>&1 || missing+=(python3 python3-venv)
if ((${#missing[@]})); then
  command -v apt-get >/dev/null ||
    fail "apt-get is missing; use Debian or Ubuntu, or install the equivalents of these packages: ${missing[*]}"
  echo "setup: apt-get install ${missing[*]}"
  need_root "apt-get update && apt-get install ${missing[*]}"
  new_services=()
  for service in haproxy mosquitto pgbouncer postgresql; do
    if [[ " ${missing[*]} " == *" $service "* ]] && ! systemctl cat "$service" >/dev/null 2>&1; then
      new_services+=("$service")
    fi
  done
  as_root apt-get -qq update
  if ! command -v node >/dev/null; then
    node_version="$(candidate nodejs)"
    [[ -n "$node_version" ]] || fail "Node.js is missing; $NODE_ADVICE"
    check_node "Node.js is missing, and the distribution's package" "$node_version"
  fi
  as_root env DEBIAN_FRONTEND=noninteractive apt-get -qq install -y --no-install-recommends "${missing[@]}" >/dev/null ||
    fail "apt-get could not install ${missing[*]}"
  # Installing these packages starts servers that the tests do not use. A service that was already there stays.
  for service in "${new_services[@]}"; do
    as_root systemctl disable --now "$service" >/dev/null 2>&1 || true
  done
fi

if [[ "$1" == --system-packages ]]; then
  exit
fi

# The package is only unpacked, because it would replace another InfluxDB.
if [[ ! -x "$place/influxdb/usr/bin/influxd" ]]; then
  influx_advice="copy influxd of InfluxDB 1.x to $place/influxdb/usr/bin"
  command -v apt-get >/dev/null || fail "apt-get is missing; use Debian or Ubuntu, or $influx_advice"
  echo "setup: the distribution's InfluxDB into $place/influxdb"
  mkdir -p "$place/influxdb"
  (
    cd "$place/influxdb"
    rm -f influxdb_*.deb
    if ! apt-get -qq download influxdb 2>/dev/null; then
      need_root "apt-get update"
      as_root apt-get -qq update
      apt-get -qq download influxdb || fail "cannot download the package influxdb; $influx_advice"
    fi
    dpkg-deb --extract influxdb_*.deb .
    rm influxdb_*.deb
  )
fi

install_for_quick_tests
pip_install venv 'paho.mqtt.client, scramp, psycopg' "$PAHO" 'scramp==1.*' 'psycopg[binary]==3.*'
pip_install schemathesis schemathesis 'schemathesis==4.*'
# It needs an older paho-mqtt.
pip_install sparkplug pysparkplug 'pysparkplug==0.6.*'
pip_install chdb chdb.session --no-deps 'chdb-core==26.11.*'

bash tests/counterparts/nats-server.sh --upgrade
bash tests/counterparts/kafka.sh
bash tests/counterparts/keycloak.sh
bash tests/counterparts/rclone.sh
bash tests/counterparts/clients.sh

if [[ ! -d "$place/node/node_modules/mqtt" ]]; then
  echo "setup: MQTT.js into $place/node"
  mkdir -p "$place/node"
  # Without --prefix, npm would install into a parent directory that has a package.json.
  npm install --prefix "$place/node" --loglevel=error --no-fund --no-audit --no-package-lock 'mqtt@5' >/dev/null
fi

install_console
