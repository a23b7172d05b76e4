"""Runs docs/home-assistant.md against mast (MAST_BIN) and the real Home Assistant. It needs root."""

import ctypes
import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

import guide
from hub import Hub
from terminal import Terminal
from waiting import Failure, wait_for

CLONE_NEWNET = 0x40000000


def isolate() -> None:
    """Leaves only a private loopback, so the guide's ports are free and Home Assistant reaches no online service."""
    if ctypes.CDLL(None).unshare(CLONE_NEWNET):
        sys.exit("cannot create a network namespace; run as root")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def follow_guide(terminal: Terminal, hub: Hub) -> None:
    start, announce, report_off, subscribe, obey, restart = guide.blocks()

    def check_command() -> None:
        hub.wait_for_state("off")
        hub.turn_on()
        terminal.run(obey)
        hub.wait_for_state("on")

    terminal.run(start)
    hub.start()
    if hub.add_integration(guide.form() | {"Password": "wrong"}):
        raise Failure("a wrong password was accepted")
    wait_for("the refused login", lambda: guide.form()["Username"] in terminal.run(guide.inline_command("mast logins")))
    if not hub.add_integration(guide.form()):
        raise Failure("Home Assistant cannot log in")
    print("ok: login", flush=True)

    terminal.run(announce)
    hub.wait_for_state("unknown")
    print("ok: discovery", flush=True)

    terminal.run(report_off)
    terminal.run(subscribe)
    check_command()
    print("ok: state and command", flush=True)

    last_changed = hub.switch()["last_changed"]
    terminal.run(restart)
    wait_for("Home Assistant to notice the restart", lambda: hub.switch()["last_changed"] != last_changed)
    hub.wait_for_state("on")
    terminal.run(report_off)
    check_command()
    print("ok: restart of mast", flush=True)

    # The state changes while Home Assistant is down, so it can only come from the retained message.
    hub.stop()
    terminal.run(report_off)
    hub.start()
    check_command()
    print("ok: restart of Home Assistant", flush=True)


def main() -> None:
    target = Path(os.environ.get("CARGO_TARGET_DIR", "target")).resolve()
    mast = Path(os.environ.get("MAST_BIN", target / "debug/mast")).resolve()
    installation = target / "real-clients/home-assistant"
    if not mast.is_file():
        sys.exit(f"{mast} does not exist; build it or set MAST_BIN")
    if not (installation / "installed").exists():
        sys.exit("Home Assistant is not installed; run tests/counterparts/home-assistant.sh")

    isolate()
    directory = Path(tempfile.mkdtemp(prefix="mast-home-assistant-"))
    try:
        with (
            closing(Terminal(directory, mast)) as terminal,
            closing(Hub(directory / "hub", installation / "venv/bin/python")) as hub,
        ):
            follow_guide(terminal, hub)
    except (Failure, OSError, subprocess.SubprocessError) as failure:
        sys.exit(f"FAILED: {failure}\n  logs and data: {directory}")
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
