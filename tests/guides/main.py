"""Runs the guides under "Start" and "Deploy" in the README, and the cluster pages, as they are written.

Needs root and `tests/setup.sh --all`. MAST_BIN names the binary; the default is the debug build.
"""

import argparse
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import machine
from guide import NOT_RUN, Guide
from markdown import BEGINNINGS, VARIANTS, guide_names
from pages import TESTS


def follow(name: str) -> None:
    assert name in TESTS, f"docs/{name}.md has no test; add one to tests/guides/pages"
    machine.prepare()
    guide = Guide((VARIANTS | BEGINNINGS).get(name, name))
    try:
        TESTS[name](guide)
        guide.finish()
    except Exception:
        for log in sorted([*machine.SCRATCH.glob("*.log"), *machine.SCRATCH.glob("home/*.log")]):
            print(f"-- the end of {log.name}", *log.read_text().splitlines()[-15:], sep="\n")
        raise


def follow_in_namespaces(name: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*machine.UNSHARE, sys.executable, "-BEu", __file__, "--inside", name],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="a page of docs/, without .md; default: all guides")
    parser.add_argument("-v", "--verbose", action="store_true", help="print the transcripts of passing guides too")
    parser.add_argument("--inside", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.inside:
        follow(arguments.inside)
        return 0

    known = [*guide_names(), *BEGINNINGS]
    names = arguments.names or guide_names()
    for name in names:
        if name not in known:
            parser.error(f"unknown guide {name}: expected one of {', '.join(known)}")
    if os.geteuid() != 0:
        parser.error("run this as root, because the guides switch users")
    if not machine.BINARY.is_file():
        parser.error(f"{machine.BINARY} is missing; build it or set MAST_BIN")

    failures = 0
    with ThreadPoolExecutor() as pool:
        for name, result in zip(names, pool.map(follow_in_namespaces, names), strict=True):
            failed = result.returncode != 0
            failures += failed
            print(f"{'FAILED' if failed else 'ok'} {name}", flush=True)
            for line in result.stdout.splitlines():
                if failed or arguments.verbose or line.startswith(NOT_RUN):
                    print(f"    {line}")
    print(f"{failures} of {len(names)} guides failed")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
