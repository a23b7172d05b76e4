"""Runs commands as in one terminal: an exported variable applies to all later commands."""

import itertools
import signal
import subprocess
import time
from collections.abc import Callable

from machine import SCRATCH

TIMEOUT_SECONDS = 120
POLL_SECONDS = 0.05
EXPORTS = SCRATCH / "exports"

_numbers = itertools.count()


def _bash(script: str) -> list[str]:
    return ["bash", "-eo", "pipefail", "-c", f"[[ ! -e {EXPORTS} ]] || source {EXPORTS}\n{script}"]


def run(command: str, status: int = 0) -> str:
    """Checks the exit code, and returns the standard output. Standard error goes only to the transcript."""
    print(f"$ {command}")
    script = f"{command}\nexport -p >{EXPORTS}"
    result = subprocess.run(_bash(script), stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_SECONDS, check=False)
    print(result.stdout, end="")
    assert result.returncode == status, f"exit code {result.returncode} instead of {status}: {command}"
    return result.stdout.strip("\n")


def until(event: str, happened: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    pause = POLL_SECONDS
    while not happened():
        assert time.monotonic() < deadline, f"timed out waiting for {event}"
        time.sleep(pause)
        pause = min(pause * 1.5, 1)


class Process:
    """A command that keeps running, as in a second terminal."""

    def __init__(self, command: str) -> None:
        self._log = SCRATCH / f"{next(_numbers)}.log"
        print(f"$ {command}   # output in {self._log.name}")
        with self._log.open("w") as log:
            self._child = subprocess.Popen(_bash(f"exec {command}"), stdout=log, stderr=log)

    def until(self, event: str, happened: Callable[[], object]) -> None:
        until(event, lambda: self._child.poll() is not None or happened())
        assert happened(), f"exit code {self._child.returncode} before {event}"

    def expect(self, text: str) -> None:
        self.until(f"the output {text!r}", lambda: text in self._log.read_text())

    def send(self, number: signal.Signals) -> None:
        self._child.send_signal(number)

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        self.send(number)
        return self._child.wait(TIMEOUT_SECONDS)
