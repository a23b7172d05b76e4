"""Gives a guide several machines with mast's package, which it reaches with `ssh`.

Each has its own network namespace, address, host name, configuration and data directory. The guide's own terminal is
on a further machine.
"""

import os
import subprocess
import sys
from pathlib import Path

import broker
from machine import SCRATCH, TARGET
from network import Network
from terminal import run, until

DELAY_SECONDS = 0.005
HOSTS = SCRATCH / "machines"
NATS_SERVER = Path(os.environ.get("MAST_NATS_SERVER", TARGET / "real-clients/nats/bin/nats-server"))

SSH = f"""#!/bin/sh
host=$1
shift
exec nsenter --target "$(cat {HOSTS}/$host/pid)" --net --uts --mount env -i PATH="$PATH" HOME=/root sh -c "$*"
"""
SYSTEMCTL = f"""#!/bin/sh
exec {sys.executable} -B {Path(__file__).with_name("systemctl.py")} "$@"
"""
# Keeps the host's mounts alive.
HOLD = """
mount --bind etc /etc/mast
mount --bind data /var/lib/mast
mount --bind hosts /etc/hosts
echo $$ >pid.new
mv pid.new pid
exec sleep infinity
"""


def create(names: list[str]) -> None:
    """Creates the machines, on which mast is installed but stopped."""
    broker.install_package()
    programs = SCRATCH / "bin"
    for name, script in {"ssh": SSH, "systemctl": SYSTEMCTL}.items():
        (programs / name).write_text(script)
        (programs / name).chmod(0o755)
    # A release contains nats-server, but a debug build looks for it beside itself.
    (programs / "nats-server").touch()
    run(f"mount --bind -o ro '{NATS_SERVER}' {programs}/nats-server")

    network = Network(names, DELAY_SECONDS, SCRATCH)
    for name in names:
        directory = HOSTS / name
        directory.mkdir(parents=True)
        run(f"cp -a /etc/mast {directory}/etc; cp -a /var/lib/mast {directory}/data")
        # As on Debian, a host's own name resolves to a loopback address.
        (directory / "hosts").write_text(Path("/etc/hosts").read_text().replace(network.address(name), "127.0.1.1"))
        with network.inside(name):
            subprocess.Popen(["unshare", "--mount", "sh", "-ec", HOLD], cwd=directory)
        until(f"the machine {name}", (directory / "pid").exists)


def config(name: str) -> Path:
    return HOSTS / name / "etc/mast.toml"


def log(name: str) -> str:
    return (SCRATCH / f"{name}.log").read_text()
