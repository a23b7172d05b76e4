#!/usr/bin/env bash
# Installs the counterparts that tests use. By default, these are only nats-server and paho-mqtt, which need no root.
# --all adds Mosquitto, HAProxy, PostgreSQL, PgBouncer, InfluxDB and Chromium from the distribution, Kafka, Keycloak,
# the ClickHouse engine, rclone as an S3 server, and clients for Python, Node.js, Java and Go.
# --system-packages installs only those of the distribution, and --console only the console's npm packages.
# Whatever is not a system package goes into <target directory>/real-clients, or into
# shell/console/node_modules. It can run repeatedly, and uses sudo only for apt and only if a package is missing.
# Python, Go, Node.js, a JDK and Maven must be on the PATH, because the distribution's versions are too old.
set -euo pipefail
cd "$(dirname "$0")/.."

target="${CARGO_TARGET_DIR:-target}"
place="$target/real-clients"
mkdir -p "$place"

PAHO='paho-mqtt==2.2.0'
MQTTJS='mqtt@5.18'
PYTHON_MINIMUM="$(<.python-version)"
GO_MINIMUM=1.27
NODE_MINIMUM=26
JAVA_MINIMUM=25
MAVEN_MINIMUM=3.10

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

# check_version NAME MINIMUM DOWNLOAD_PAGE COMMAND...: returns 1, with a message, unless the first number that the
# command prints is at least the minimum.
check_version() {
  local name="$1" minimum="$2" page="$3" problem="$4 is missing or does not run" output
  shift 3
  # Older versions of Maven print colour codes, which contain numbers.
  if output="$("$@" 2>/dev/null | sed 's/\x1b\[[0-9;]*m//g')" && [[ "$output" =~ [0-9]+(\.[0-9]+)* ]]; then
    if printf '%s\n' "$minimum" "${BASH_REMATCH[0]}" | sort --version-sort --check=quiet; then
      return
    fi
    problem="$1 is version ${BASH_REMATCH[0]}"
  fi
  echo "setup: $problem; put $name $minimum or newer on the PATH, from $page" >&2
  return 1
}

check_python() {
  check_version Python "$PYTHON_MINIMUM" https://www.python.org/downloads/ python3 --version
}

check_node() {
  check_version Node.js "$NODE_MINIMUM" https://nodejs.org/en/download node --version || return
  command -v npm >/dev/null || fail "npm is missing; put the one that comes with Node.js on the PATH"
}

# Reports every toolchain that is missing or too old, not only the first.
check_toolchains() {
  local status=0 program
  check_python || status=1
  check_version Go "$GO_MINIMUM" https://go.dev/doc/install go env GOVERSION || status=1
  for program in java javac; do
    check_version JDK "$JAVA_MINIMUM" https://adoptium.net/ "$program" --version || status=1
  done
  check_version Maven "$MAVEN_MINIMUM" https://maven.apache.org/download.cgi mvn --batch-mode --version || status=1
  check_node || status=1
  return "$status"
}

# pip_install ENVIRONMENT ARGUMENT...: runs pip in a new virtual environment, unless the existing one was created by the
# same Python with at least these arguments.
pip_install() {
  local environment="$place/$1" wanted
  shift
  wanted="$(python3 --version && printf '%s\n' "$@")"
  if [[ -x "$environment/bin/python" && -f "$environment/installed" ]] &&
    ! grep -qvxFf "$environment/installed" <<<"$wanted"; then
    return
  fi
  echo "setup: $* into $environment"
  local pip=("$environment/bin/python" -m pip)
  # Distributions package pip and the venv module's copy of it separately. Either is enough.
  if python3 -c 'import pip' 2>/dev/null; then
    python3 -m venv --clear --without-pip "$environment"
    pip=(python3 -m pip --python "$environment/bin/python")
  else
    python3 -m venv --clear "$environment" || fail "$(command -v python3) has neither pip nor ensurepip; install one of them"
  fi
  "${pip[@]}" install --quiet --disable-pip-version-check "$@" || fail "pip cannot install $*"
  echo "$wanted" >"$environment/installed"
}

install_for_quick_tests() {
  pip_install venv "$PAHO"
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
    check_python
    install_for_quick_tests
    exit
    ;;
  --console)
    check_node
    install_console
    exit
    ;;
  --all | --system-packages) ;;
  *) fail "usage: tests/setup.sh [--all | --system-packages | --console]" ;;
esac

check_toolchains

missing=()
# Debian installs the broker outside an ordinary user's PATH.
PATH="$PATH:/usr/sbin"
command -v mosquitto >/dev/null || missing+=(mosquitto)
command -v pgbouncer >/dev/null || missing+=(pgbouncer)
command -v haproxy >/dev/null || missing+=(haproxy)
command -v git >/dev/null || missing+=(git)
command -v jq >/dev/null || missing+=(jq)
command -v shellcheck >/dev/null || missing+=(shellcheck)
command -v curl >/dev/null || missing+=(curl)
command -v openssl >/dev/null || missing+=(openssl)
command -v mosquitto_sub >/dev/null || missing+=(mosquitto-clients)
command -v chromium-headless-shell >/dev/null || missing+=(chromium-headless-shell)
command -v prlimit >/dev/null || missing+=(util-linux)
command -v ip >/dev/null || missing+=(iproute2)
compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' >/dev/null || missing+=(libfaketime)
command -v nft >/dev/null || missing+=(nftables)
command -v strace >/dev/null || missing+=(strace)
compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || command -v initdb >/dev/null || missing+=(postgresql)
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
pip_install venv "$PAHO" 'scramp==1.5.*' 'psycopg[binary]==3.3.*'
pip_install schemathesis 'schemathesis==4.32.*'
# It needs an older paho-mqtt.
pip_install sparkplug 'pysparkplug==0.6.*'
pip_install chdb --no-deps 'chdb-core==26.12.*'

bash tests/counterparts/nats-server.sh --upgrade
bash tests/counterparts/kafka.sh
bash tests/counterparts/keycloak.sh
bash tests/counterparts/rclone.sh
bash tests/counterparts/clients.sh

if [[ ! -f "$place/node/installed" || "$(<"$place/node/installed")" != "$MQTTJS" ]]; then
  echo "setup: MQTT.js into $place/node"
  mkdir -p "$place/node"
  # Without --prefix, npm would install into a parent directory that has a package.json.
  npm install --prefix "$place/node" --loglevel=error --no-fund --no-audit --no-package-lock "$MQTTJS" >/dev/null
  echo "$MQTTJS" >"$place/node/installed"
fi

install_console
