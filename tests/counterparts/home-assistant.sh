#!/usr/bin/env bash
# Installs Home Assistant into <target directory>/real-clients/home-assistant, for tests/home_assistant. It takes about 900 MB.
# It needs micromamba, which provides its Python, and does nothing if this version is already installed.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/counterparts/building.sh
source tests/counterparts/building.sh

# Home Assistant pins versions of orjson, PyYAML and others that have no wheels for Python 3.15.
PYTHON=3.14
# tests/home_assistant/launcher.py uses internals of this version. Its integrations require the other two exactly.
PACKAGES=(homeassistant==2027.1.0 paho-mqtt==2.1.0 aiohasupervisor==0.12.0)

home="$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/real-clients/home-assistant")"
wanted="$PYTHON ${PACKAGES[*]}"

if [[ -f "$home/installed" && "$(<"$home/installed")" == "$wanted" ]]; then
  exit 0
fi
command -v micromamba >/dev/null || fail "micromamba is not on the PATH; Home Assistant needs it for Python $PYTHON"

echo "setup: ${PACKAGES[0]} into $home"
# The marker is removed first and written last, so an interrupted installation starts again.
rm -rf "$home/installed" "$home"
mkdir -p "$home"
micromamba create --quiet --yes --prefix "$home/python" --override-channels --channel conda-forge "python=$PYTHON" ||
  fail "micromamba cannot install Python $PYTHON"
"$home/python/bin/python" -m venv "$home/venv"
# The test imports few of the modules, so compiling all would waste time.
"$home/venv/bin/pip" install --quiet --disable-pip-version-check --no-compile "${PACKAGES[@]}" ||
  fail "pip cannot install ${PACKAGES[*]}"
echo "$wanted" >"$home/installed"
