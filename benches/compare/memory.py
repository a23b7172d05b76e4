"""Checks that mast stays within its memory budget, loses nothing and still serves clients afterwards."""

import argparse
import re
import tempfile
from dataclasses import dataclass
from pathlib import Path

import cli
import programs
from brokers import Launcher, Mast, StartError
from programs import Result
from scenarios import Scenario

MIB = 1024**2
UNITS = {"B": 1, "KB": 1000, "MB": 1000**2, "GB": 1000**3, "KiB": 1024, "MiB": MIB, "GiB": 1024**3}
OFFLINE_SESSIONS = 100
# The time allowed for filling the offline queues, and again for draining them.
PHASE_LIMIT_S = 900
PROBE = "p2p --pairs 1 --qos 1 --rate 100 --warmup 0 --secs 0.1 --prefix probe"
PROBE_TIMEOUT_S = 30


@dataclass(frozen=True)
class Check:
    scenario: Scenario
    # The number of messages that must arrive, if it is known in advance.
    messages: int | None = None
    settings: tuple[str, ...] = ()


def checks(seconds: float, scale: float) -> list[Check]:
    retained, queued, clients = (max(1, round(count * scale)) for count in (200_000, 50_000, 10_000))
    return [
        Check(
            Scenario(
                "persistent",
                f"50 pairs, QoS 1, persistent sessions, {seconds * scale:g} s",
                f"p2p --pairs 50 --qos 1 --window 40 --sub-expiry 600 --secs {seconds * scale}",
            )
        ),
        Check(
            Scenario(
                "retained",
                f"{retained:,} retained messages of 512 bytes, replayed",
                f"retained --count {retained} --size 512 --subs 1",
            ),
            retained,
        ),
        Check(
            Scenario(
                "offline",
                f"{OFFLINE_SESSIONS * queued:,} queued QoS 1 messages, drained",
                f"offline --sessions {OFFLINE_SESSIONS} --msgs {queued} --qos 1"
                f" --fill-limit {PHASE_LIMIT_S} --drain-limit {PHASE_LIMIT_S} --quiet 10",
            ),
            OFFLINE_SESSIONS * queued,
            (f"offline.max_messages = {queued}",),
        ),
        Check(Scenario("idle", f"{clients:,} idle clients", f"conn --conns {clients} --sources 4 --after 0")),
    ]


def size(text: str) -> int:
    match = re.fullmatch(r"([1-9]\d*)(\w+)", text)
    if not match or match[2] not in UNITS:
        raise argparse.ArgumentTypeError(f"invalid size `{text}`: expected a number and a unit, such as 64MiB")
    return int(match[1]) * UNITS[match[2]]


def parse_options() -> argparse.Namespace:
    parser = cli.new_parser("run.sh memory", __doc__)
    names = [check.scenario.name for check in checks(1, 1)]
    add = parser.add_argument
    add("--budget", type=size, default="64MiB", help="limits.memory_budget (default: 64MiB)")
    add("--shards", type=cli.positive_integer, help="default: one per CPU core")
    add("--set", type=cli.names_from(names), default=names, help=f"scenarios: {', '.join(names)}")
    add("--secs", type=cli.positive_number, default=300, help="duration of `persistent` (default: 300)")
    add("--scale", type=cli.positive_number, default=1, help="factor for all counts and for --secs (default: 1)")
    return parser.parse_args()


def peak_resident_bytes(pid: int) -> int | None:
    """VmHWM, or None if the process has exited but has not been waited for."""
    match = re.search(r"^VmHWM:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
    return int(match[1]) * 1024 if match else None


def lost_messages(check: Check, result: Result) -> int | None:
    """Messages that should have arrived and did not, including any that the broker refused."""
    if "delivered" not in result:
        return None
    expected = result["expected"] if check.messages is None else check.messages
    return int(expected - (result["delivered"] - result["dups"]))


def run_check(launcher: Launcher, mqload: Path, mast: Path, check: Check, options: argparse.Namespace) -> bool:
    """Prints the table row and returns whether the check passed."""
    broker = Mast("mast", mast, options.shards, (f'limits.memory_budget = "{options.budget}B"', *check.settings))
    timeout_s = options.secs * options.scale + 3 * PHASE_LIMIT_S
    try:
        with launcher.start(broker, check.scenario) as running:
            result = programs.run_load(mqload, check.scenario.arguments.split() + running.load_arguments, timeout_s)
            probe = programs.run_load(mqload, PROBE.split() + running.load_arguments, PROBE_TIMEOUT_S)
            peak = peak_resident_bytes(running.process.pid)
    except StartError as error:
        result, probe, peak = {"error": str(error)}, {}, None

    lost = lost_messages(check, result)
    serves = bool(probe.get("delivered")) and not programs.faults(probe)
    # Pausing publishers is a legitimate way to hold the budget.
    problems = programs.faults(result | {"stalls": 0})
    if peak is None:
        problems.append("broker is not running")
    elif peak > options.budget:
        problems.append("over budget")
    if lost:
        problems.append("messages lost")
    if not serves:
        problems.append(f"new client: {', '.join(programs.faults(probe)) or 'no delivery'}")
    cells = [
        check.scenario.title,
        "–" if peak is None else f"{peak / MIB:.1f} MiB",
        f"{result['delivered']:,}" if "delivered" in result else "–",
        "–" if lost is None else f"{lost:,}",
        "yes" if serves else "no",
        f"FAIL: {' '.join('; '.join(problems).split())}" if problems else "pass",
    ]
    print(f"| {' | '.join(cells)} |", flush=True)
    return not problems


def main() -> int:
    options = parse_options()
    (mqload, _), mast = programs.load_tools(), programs.mast()
    selected = [check for check in checks(options.secs, options.scale) if check.scenario.name in options.set]
    budget = f"budget {options.budget / MIB:g} MiB"
    print(f"| Scenario | Peak resident memory ({budget}) | Delivered | Lost | New client served | Result |")
    print("| --- | ---: | ---: | ---: | --- | --- |", flush=True)
    with tempfile.TemporaryDirectory(prefix="mast-memory-") as directory:
        launcher = Launcher(Path(directory), options.port)
        passed = [run_check(launcher, mqload, mast, check, options) for check in selected]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    cli.run(main)
