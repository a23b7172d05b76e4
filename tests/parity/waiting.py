"""Failures, and waiting for conditions."""

import os
import time
from collections.abc import Callable

# Only a failing scenario waits this long.
TIMEOUT = float(os.environ.get("MAST_PARITY_TIMEOUT", "60"))


class Failure(Exception):
    """The brokers differ, or a step could not be played."""


def wait_for(description: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"timed out waiting for {description}")
        time.sleep(0.02)
