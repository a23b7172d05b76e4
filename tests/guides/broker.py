"""Sets up the broker that a guide assumes."""

import urllib.request
from pathlib import Path

from markdown import ROOT
from terminal import TIMEOUT_SECONDS, Process, run

CONFIG = Path("/etc/mast/mast.toml")
PACKAGE = ROOT / "shell/deploy/package"
# Unlike runuser, setpriv leaves no parent process that would take the signals.
AS_MAST = "setpriv --reuid mast --regid mast --clear-groups env HOME=/var/lib/mast"
NOT_AUTHORIZED = 5


def is_ready() -> bool:
    try:
        with urllib.request.urlopen("http://127.0.0.1:18083/readyz", timeout=TIMEOUT_SECONDS):
            return True
    except OSError:
        return False


def start(command: str) -> Process:
    assert not is_ready(), "another broker is still running"
    process = Process(command)
    process.until("readiness", is_ready)
    return process


def install_package() -> None:
    """Creates the deb's configuration, user and data directory."""
    run(f"install -D -m 644 '{PACKAGE}/mast.toml' {CONFIG}")
    run(f"sh '{PACKAGE}/deb/postinst' configure")


def start_service() -> Process:
    """Starts the broker with the user, arguments and state directory of the packaged unit."""
    return start(f"{AS_MAST} STATE_DIRECTORY=/var/lib/mast mast -c {CONFIG}")


def use_token(data_dir: str) -> None:
    run(f"export MAST_TOKEN=$(cat {data_dir}/bootstrap-token)")


def configure(settings: str) -> None:
    CONFIG.write_text(f"{CONFIG.read_text()}\n{settings}\n")


def store_messages(flags: str = "") -> None:
    """Retains one message, and queues one for an offline session."""
    run(f"mosquitto_pub {flags} -t plant/state -m running -q 1 -r")
    run(f"mosquitto_sub {flags} -c -i panel -t plant/alarm -q 1 -E")
    run(f"mosquitto_pub {flags} -t plant/alarm -m overheat -q 1")


def expect_messages(flags: str = "") -> None:
    assert run(f"mosquitto_sub {flags} -t plant/state -C 1") == "running"
    assert run(f"mosquitto_sub {flags} -c -i panel -t plant/alarm -q 1 -C 1") == "overheat"
