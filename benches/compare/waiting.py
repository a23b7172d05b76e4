"""Polls a condition until it holds or a timeout ends the benchmark."""

import time
from collections.abc import Callable

DEADLINE_SECONDS = 180
POLL_INTERVAL_SECONDS = 0.1


def until(what: str, condition: Callable[[], bool], interval_s: float = POLL_INTERVAL_SECONDS) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"timed out waiting for {what}")
        time.sleep(interval_s)
