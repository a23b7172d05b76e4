"""Failures, and waiting for conditions."""

import os
import time

TIMEOUT = float(os.environ.get("MAST_PRODUCT_TIMEOUT", "90"))


class Violation(Exception):
    """A promise of the manual does not hold. A shrunk script must fail with the same `kind`."""

    def __init__(self, kind, details):
        super().__init__(f"{kind}: {details}")
        self.kind = kind


def require(condition, kind, details):
    if not condition:
        raise Violation(kind, details)


def wait_while(kind, problem):
    """Polls `problem`, which describes what is still wrong, until it returns nothing."""
    started = time.monotonic()
    while details := problem():
        waited = time.monotonic() - started
        require(waited < TIMEOUT, kind, details)
        time.sleep(min(0.01 + waited / 3, 1))


def instant():
    """Epoch milliseconds, later than everything so far and earlier than everything that follows."""
    time.sleep(0.002)
    now = int(time.time() * 1000)
    time.sleep(0.002)
    return now
