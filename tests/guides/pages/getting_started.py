"""docs/getting-started.md"""

import signal
from pathlib import Path

import broker
from guide import Guide
from machine import TARGET
from terminal import Process, run

CLIENTS = TARGET / "real-clients"


def follow(guide: Guide) -> None:
    guide.skip("cargo install", reason="needs a compiler")
    command = guide.take("mast --data-dir")
    mast = broker.start(command)

    guide.run("mast pub")
    _prints_its_comment(guide.take("mast sub"))
    guide.run("mast sub -c")
    guide.run("mast pub")
    mast.stop(signal.SIGKILL)
    broker.start(command)
    _prints_its_comment(guide.take("mast sub -c"))

    guide.run("export MAST_TOKEN")
    guide.run("tenant create")
    guide.run("user create")

    Path("client.py").write_text(guide.take("import paho"))
    _receives_online_and_offline(f"'{CLIENTS}/venv/bin/python' -Bu client.py")

    script = guide.take("import mqtt")
    Path("node_modules").symlink_to(CLIENTS / "node/node_modules")
    Path("client.mjs").write_text(script)
    _receives_online_and_offline("node client.mjs")
    Path("client.mjs").write_text(script.replace("mqtt://localhost:1883", guide.inline("ws://")))
    Process("node client.mjs").expect("plant/line1/state running")


def _prints_its_comment(command: str) -> None:
    assert run(command) == command.rpartition(" # ")[2]


def _receives_online_and_offline(command: str) -> None:
    client = Process(command)
    client.expect("plant/line1/state running")
    client.stop()
    run("mast pub -u ann -P secret -t plant/line2/alarm -m queued -q 1")
    client = Process(command)
    client.expect("plant/line2/alarm queued")
    client.stop()
