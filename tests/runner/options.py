"""The command line of tests/run.sh, which both the build and the run read."""

import argparse
import signal
import sys
from pathlib import Path

import changes


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/run.sh")
    parser.add_argument("--target-dir", type=Path, required=True)
    suites = parser.add_mutually_exclusive_group()
    suites.add_argument("--all", action="store_true")
    suites.add_argument("--repeats", action="store_true")
    suites.add_argument("--ci", action="store_true")
    parser.add_argument("--long", action="store_true")
    parser.add_argument("--skip-quick", action="store_true")
    parser.add_argument("--only", type=lambda text: set(text.split(",")))
    parser.add_argument("filters", nargs="*")
    arguments = parser.parse_intermixed_args()
    if arguments.skip_quick and not arguments.all:
        parser.error("--skip-quick needs --all")
    if arguments.long and not (arguments.all or arguments.repeats or arguments.ci):
        parser.error("--long needs --all, --repeats or --ci")
    if arguments.only and not arguments.ci:
        parser.error("--only needs --ci")
    if arguments.only and not arguments.only <= set(changes.POOL_CHECKS):
        parser.error(f"invalid --only: expected some of {','.join(changes.POOL_CHECKS)}")
    return arguments


def exit_on_signals() -> None:
    """Children have their own process groups, so these signals do not reach them. `finally` clauses kill them."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda received, _: sys.exit(128 + received))
