"""Failures, and waiting for conditions."""

import time
from collections.abc import Callable

TIMEOUT = 180


class Failure(Exception):
    """The guide does not work as written."""


def wait_for(description: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"timed out waiting for {description}")
        time.sleep(0.2)
