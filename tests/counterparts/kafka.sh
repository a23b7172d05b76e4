#!/usr/bin/env bash
# Installs Apache Kafka, and the program through which tests control it, into <target directory>/real-clients/kafka.
# kafka/pom.xml pins the version. The script can run repeatedly.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/counterparts/building.sh
source tests/counterparts/building.sh

build_if_changed kafka tests/counterparts/kafka build_java
