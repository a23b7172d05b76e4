"""Compares the CPU time of a message that a local connector copies with that of a stored delivery, in paired runs.

Both runs store each message and deliver it to a persistent session. One also copies it into a history stream.
"""

import json
import os
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

import cli
import programs
import report
from brokers import Launcher, Mast
from scenarios import SCENARIOS

SCENARIO = next(scenario for scenario in SCENARIOS if scenario.name == "p2p.q1.persistent")
RUN_TIMEOUT_S = 120
POLL_INTERVAL_S = 0.5
MAX_RATIO = 3


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def cpu_us(launcher: Launcher, binary: Path, mqload: Path, seconds: float, *, copies: bool) -> float:
    """A fresh broker's CPU time per published message, until the last copy is stored."""
    address = f"127.0.0.1:{launcher.free_port()}"
    with launcher.start(Mast("mast", binary, admin_address=address), SCENARIO) as running:
        token = next(launcher.directory.glob("*/data/bootstrap-token"))

        def mast(*words: str) -> bytes:
            return subprocess.check_output([str(binary), *words, "--address", address, "--token-file", str(token)])

        if copies:
            mast("stream", "create", "copies", "c/#", "--keep", "1h")
            mast("connector", "create", "copy", "url=local:", "topics=# out 1 p/ c/", "to=c/#")
        started = cpu_seconds(running.process.pid)
        arguments = [*SCENARIO.arguments.split(), "--warmup", "0", "--secs", str(seconds), *running.load_arguments]
        result = programs.run_load(mqload, arguments, seconds + RUN_TIMEOUT_S)
        if problem := report.invalid_because(result):
            raise SystemExit(problem)
        count = int(result["sent"])
        deadline = time.monotonic() + RUN_TIMEOUT_S
        while copies and (stored := json.loads(mast("stream", "show", "copies", "--json"))["messages"]) != count:
            if time.monotonic() > deadline:
                raise SystemExit(f"{stored} copies of {count} messages are stored")
            time.sleep(POLL_INTERVAL_S)
        return (cpu_seconds(running.process.pid) - started) / count * 1e6


def main() -> int:
    parser = cli.new_parser("local_connector.py", __doc__)
    parser.add_argument("--passes", type=cli.positive_integer, default=7, help="default: 7")
    parser.add_argument("--secs", type=cli.positive_number, default=2, help="seconds of load per run (default: 2)")
    parser.add_argument("--mqload", type=programs.executable, help="the load generator (default: build it)")
    options = parser.parse_args()
    binary = programs.mast()
    mqload = options.mqload or programs.load_tools()[0]
    ratios = []
    with tempfile.TemporaryDirectory() as directory:
        launcher = Launcher(Path(directory), options.port)
        for _ in range(options.passes):
            delivered = cpu_us(launcher, binary, mqload, options.secs, copies=False)
            copied = cpu_us(launcher, binary, mqload, options.secs, copies=True)
            print(f"stored delivery: {delivered:.2f} µs, with a copy: {copied:.2f} µs", flush=True)
            ratios.append(copied / delivered)
    ratio = statistics.median(ratios)
    print(f"with a copy: {ratio:.2f} x ({min(ratios):.2f} to {max(ratios):.2f}); the copy alone: {ratio - 1:.2f} x")
    return int(ratio > MAX_RATIO)


if __name__ == "__main__":
    cli.run(main)
