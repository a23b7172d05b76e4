#!/usr/bin/env bash
# Builds the drivers of the Java and Go MQTT client libraries into <target directory>/real-clients.
# Their pom.xml and go.mod pin the versions. The script can run repeatedly.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/counterparts/building.sh
source tests/counterparts/building.sh

build_if_changed java-clients tests/clients/java build_java
build_if_changed go-clients tests/clients/go build_go
