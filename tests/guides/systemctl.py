"""Stands in for `systemctl start|stop|restart|kill [--no-block] mast` and `enable --now` on a machine of hosts.py.

As with the packaged unit, a start waits for mast's notification, unless it has --no-block.
"""

import os
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from broker import AS_MAST, CONFIG
from hosts import HOSTS
from machine import SCRATCH
from terminal import POLL_SECONDS, until

HOST = HOSTS / socket.gethostname()
PID = HOST / "mast.pid"
STATUS = HOST / "mast.status"
NOTIFY = HOST / "notify"


def start() -> None:
    if PID.exists():
        return
    NOTIFY.unlink(missing_ok=True)
    notifications = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    notifications.bind(str(NOTIFY))
    notifications.settimeout(POLL_SECONDS)
    NOTIFY.chmod(0o666)
    mast = f"{AS_MAST} STATE_DIRECTORY=/var/lib/mast NOTIFY_SOCKET={NOTIFY} MAST__NODE__SHARDS=2 mast -c {CONFIG}"
    script = f"{mast} & echo $! >{PID}; wait $!; echo $? >{STATUS}; rm {PID}"
    with (SCRATCH / f"{HOST.name}.log").open("a") as log:
        service = subprocess.Popen(
            ["sh", "-c", script], stdin=subprocess.DEVNULL, stdout=log, stderr=log, umask=0o077, start_new_session=True
        )

    def has_notified() -> bool:
        assert service.poll() is None, f"mast exited with {STATUS.read_text()}"
        with suppress(TimeoutError):
            while b"READY=1" not in notifications.recv(4096):
                pass
            return True
        return False

    until("the start", PID.exists if "--no-block" in sys.argv else has_notified)


def stop() -> None:
    if PID.exists():
        os.kill(int(PID.read_text()), signal.SIGTERM)
        until("mast to exit", lambda: not PID.exists())
        assert int(STATUS.read_text()) == 0, f"mast exited with {STATUS.read_text()}"


def kill() -> None:
    """Ends mast and its nats-server at once, as a crash of the machine would."""
    mast = int(PID.read_text())
    children = [int(pid) for file in Path(f"/proc/{mast}/task").glob("*/children") for pid in file.read_text().split()]
    for pid in [mast, *children]:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    until("mast to exit", lambda: not PID.exists())


if __name__ == "__main__":
    verb, *_, unit = sys.argv[1:]
    assert unit == "mast", f"unknown unit {unit}"
    actions = {"start": [start], "stop": [stop], "restart": [stop, start], "kill": [kill]}
    actions["enable"] = [start] if "--now" in sys.argv else []
    for action in actions[verb]:
        action()
