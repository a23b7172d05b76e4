"""Argument types and process setup shared by compare.py and memory.py."""

import argparse
import signal
import sys
from collections.abc import Callable, Sequence


def names_from(known: Sequence[str]) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        names = text.split(",")
        for name in names:
            if name not in known:
                raise argparse.ArgumentTypeError(f"unknown name `{name}`: expected {', '.join(known)}")
        return names

    return parse


def positive_integer(text: str) -> int:
    if int(text) <= 0:
        raise ValueError(text)
    return int(text)


def positive_number(text: str) -> float:
    if not 0 < float(text) < 1e6:
        raise ValueError(text)
    return float(text)


def port(text: str) -> int:
    if not 0 < int(text) < 65_000:
        raise ValueError(text)
    return int(text)


def new_parser(command: str, description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=command, description=description, allow_abbrev=False)
    parser.add_argument("--port", type=port, default=28000, help="first loopback port to try (default: 28000)")
    return parser


def run(main: Callable[[], int]) -> None:
    """Exits with the result of `main`. Signals unwind the stack, which stops the running broker."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    sys.exit(main())
