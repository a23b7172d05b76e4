"""Runs `mast soak` against three core nodes and two edges in network namespaces, and reports resource growth.

Nodes restart in turn during the first half. They stay up in the second, because a restart would hide a leak.
"""

import argparse
import itertools
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from growth import PERIODS, Growth
from network import Network
from nodes import CORES, EDGES, LISTENER, TIMEOUT_SECONDS, Node, SoakError


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def program(text: str) -> str:
    found = shutil.which(text)
    if not found:
        raise argparse.ArgumentTypeError(f"{text} is not a program")
    return str(Path(found).absolute())


def common_options(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--mast", type=program, default="mast", help="the binary to test")
    parser.add_argument("--nats-server", type=program, help="needed unless mast finds one")
    parser.add_argument("--delay", type=positive, default=2, help="milliseconds between any two hosts, each way")
    parser.add_argument("--rate", type=positive, default=200, help="messages per second")
    return parser


def parse_arguments() -> argparse.Namespace:
    parser = common_options(__doc__)
    parser.add_argument("--duration", type=positive, default=3600, help="seconds")
    parser.add_argument("--restart-every", type=positive, default=60, help="seconds between restarts")
    parser.add_argument("--upgrade-from", type=program, help="the binary that each node runs until its first restart")
    parser.add_argument("--cores-first", action="store_true", help="restart the core nodes before the edges")
    return parser.parse_args()


def churn(mast: str, stop: threading.Event, outcomes: Counter[str]) -> None:
    """Creates sessions that never return, and expire after ten seconds."""
    while not stop.wait(0.5):
        number = outcomes.total()
        command = [mast, "sub", "-h", EDGES[number % len(EDGES)], "-V5", "-q1", "-c", "-x10", "-E"]
        command += ["-i", f"visitor{number}", "-t", f"visitors/{number}"]
        try:
            subprocess.run(command, capture_output=True, timeout=10, check=True)
            outcomes["created"] += 1
        except subprocess.SubprocessError:
            outcomes["failed"] += 1


def exercise(options: argparse.Namespace, nodes: list[Node], checker: subprocess.Popen[str]) -> Growth:
    growth = Growth()
    turns = itertools.cycle(nodes if options.cores_first else reversed(nodes))
    started = time.monotonic()
    next_restart = started + options.restart_every
    while (elapsed := time.monotonic() - started) < options.duration and checker.poll() is None:
        share = elapsed / options.duration
        for node in nodes:
            node.check_running()
            growth.record(share, node.usage())
        try:
            growth.record(share, nodes[0].keys())
        except OSError as error:
            print(f"{elapsed:5.0f} s  cannot count keys: {error}", file=sys.stderr)
        if share < 0.5 and time.monotonic() >= next_restart:
            node = next(turns)
            print(f"{elapsed:5.0f} s  restarting {node.name} at a new address", file=sys.stderr)
            node.program = options.mast
            node.replace()
            next_restart = time.monotonic() + options.restart_every
        time.sleep(min(10, options.duration / PERIODS / 10))
    return growth


def soak(options: argparse.Namespace, directory: Path, stack: ExitStack) -> None:
    network = Network(CORES + EDGES, options.delay / 1000, directory)
    token = directory / "token"
    token.touch(mode=0o600)
    first = options.upgrade_from or options.mast
    token.write_bytes(subprocess.check_output([first, "cluster", "init", "--print", *CORES]))
    command = [first, *(["--nats-server", options.nats_server] if options.nats_server else [])]
    nodes = []
    for name in CORES + EDGES:
        role = 'role = "core"\n' if name in CORES else f'role = "edge"\n{LISTENER}'
        nodes.append(Node(name, command, network, directory, f'secret_file = "{token}"\n{role}'))
        stack.callback(nodes[-1].kill)
        nodes[-1].start()
    for node in nodes:
        node.wait_ready()

    command = [options.mast, "soak", "-h", EDGES[0], "--also", EDGES[1], "--pairs=20", "--churn=15"]
    command += [f"--rate={options.rate}", f"--duration={options.duration}", "--progress"]
    log = directory / "checker.log"
    checker = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=stack.enter_context(log.open("w")), text=True)
    stack.callback(checker.kill)
    # The first line of progress follows the first connections, which need both edges.
    while checker.poll() is None and not log.stat().st_size:
        time.sleep(0.1)
    stop = threading.Event()
    stack.callback(stop.set)
    outcomes: Counter[str] = Counter()
    threading.Thread(target=churn, args=(options.mast, stop, outcomes)).start()

    print(exercise(options, nodes, checker).table())
    print(f"\nshort-lived sessions: {outcomes['created']} created, {outcomes['failed']} failed\n")
    print(checker.communicate(timeout=TIMEOUT_SECONDS)[0], end="")
    if checker.returncode:
        reason = log.read_text().strip().rpartition("\n")[2]
        raise SoakError(f"mast soak exited with {checker.returncode}: {reason}")
    if left := [node.name for node in nodes if node.program != options.mast]:
        raise SoakError(f"not upgraded: {', '.join(left)}; raise --duration or lower --restart-every")


def run(scenario: Callable[[argparse.Namespace, Path, ExitStack], None], options: argparse.Namespace) -> int:
    # Unwind on these signals too, so that the nodes are stopped.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    directory = Path(tempfile.mkdtemp(prefix="mast-soak-"))
    try:
        with ExitStack() as stack:
            scenario(options, directory, stack)
    except (SoakError, OSError, subprocess.SubprocessError, KeyboardInterrupt) as error:
        print(f"soak failed: {str(error) or 'interrupted'}\nLogs and data are in {directory}", file=sys.stderr)
        return 1
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(run(soak, parse_arguments()))
