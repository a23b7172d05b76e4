"""Measures a broker under a large fleet of MQTT 3.1.1 devices with persistent sessions."""

import argparse
import gc
import random
import resource
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import cli
import programs
from brokers import Broker, Launcher, Mast, StartError
from fleet_client import Failure, Session, Timings
from fleet_load import Fleet
from fleet_targets import (
    RESTARTED_NODES,
    FleetMosquitto,
    Target,
    Usage,
    single_node,
    whole_cluster,
)
from report import figure, markdown

# Figures by column heading.
Row = dict[str, float]
# The rows of one pass, by job.
Run = dict[str, Row]

CPU = "CPU µs"
SPARE_DESCRIPTORS = 200


def spent(target: Target, before: dict[str, Usage], count: int) -> Row:
    """CPU time and written bytes are divided by `count`."""
    row = {}
    for role, after in target.usage().items():
        row[f"{role} {CPU}"] = (after.cpu_s - before[role].cpu_s) / count * 1e6
        row[f"{role} bytes written"] = (after.written_bytes - before[role].written_bytes) / count
        row[f"{role} MiB"] = after.resident_kib / 1024
        row[f"{role} peak MiB"] = after.peak_kib / 1024
    return row


def measure(target: Target, job: Callable[[], Timings]) -> Row:
    before = target.usage()
    started = time.monotonic()
    timings = job()
    count = len(timings.seconds)
    row = {"Seconds": time.monotonic() - started} | spent(target, before, count)
    timings.seconds.sort()
    for heading, percent in (("p50 ms", 50), ("p99 ms", 99), ("Max ms", 100)):
        row[heading] = timings.seconds[(count - 1) * percent // 100] * 1000
    row["Refusals"] = timings.refusals
    return row


def measure_readings(
    target: Target, numbers: Sequence[int], session: Session, options: argparse.Namespace, *, retain: bool = False
) -> Row:
    count = max(1, round(options.rate * options.secs))
    with Fleet(target.ports).connected(numbers, session) as readings:
        row = measure(target, partial(readings.send, options.rate, count, retain=retain))
    del row["Refusals"]
    return row | {"Lag ms": readings.lag_s * 1000}


def measure_stop(target: Target) -> Row:
    started = time.monotonic()
    target.stop()
    return {"Seconds": time.monotonic() - started, "Disk MiB": target.disk_bytes() / 2**20}


def measure_start(target: Target, devices: int) -> Row:
    before = target.usage()
    started = time.monotonic()
    abandoned = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        connack = pool.submit(target.first_connack, abandoned)
        try:
            target.start()
            row = {"Seconds": time.monotonic() - started, "First CONNACK s": connack.result() - started}
        finally:
            abandoned.set()
    return row | spent(target, before, devices)


def grow(target: Target, label: str, options: argparse.Namespace) -> Run:
    fleet = Fleet(target.ports)
    everyone = range(options.devices)
    active = random.Random(0).sample(everyone, min(options.active, options.devices))
    jobs: dict[str, Callable[[], Row]] = {
        "Enrol": partial(measure, target, partial(fleet.enrol, everyone)),
        "Queue a command": partial(measure, target, partial(fleet.queue_commands, active)),
        "Stop": partial(measure_stop, target),
        "Start": partial(measure_start, target, options.devices),
        "Wake": partial(measure, target, partial(fleet.wake, active)),
        "Readings": partial(measure_readings, target, active, "resumed", options),
        "Retained readings": partial(measure_readings, target, active, "resumed", options, retain=True),
    }
    run = {}
    for name, job in jobs.items():
        run[name] = job()
        print_progress(f"{label}, {name}", run[name])
    fleet.check_states(active)
    return run


def cell(value: float) -> str:
    return figure(value) if value > 0 else "0"


def print_progress(label: str, row: Row) -> None:
    print(f"{label}:", ", ".join(f"{heading} {cell(value)}" for heading, value in row.items()), file=sys.stderr)


def medians(rows: list[Row]) -> Row:
    return {heading: statistics.median(row[heading] for row in rows) for heading in rows[0]}


def cpu_ratio(rows: list[Row], references: list[Row]) -> float:
    """The median of the ratios within each pass, which cancels a drift in the machine's speed."""

    def cpu(row: Row) -> float:
        return sum(value for heading, value in row.items() if heading.endswith(CPU))

    return statistics.median(cpu(row) / cpu(reference) for row, reference in zip(rows, references, strict=True))


def print_table(first_heading: str, rows: dict[str, Row]) -> None:
    headings = list(dict.fromkeys(heading for row in rows.values() for heading in row))
    cells = [[first_heading, *headings], ["---", *["---:"] * len(headings)]]
    for label, row in rows.items():
        cells.append([label, *(cell(row[heading]) if heading in row else "-" for heading in headings)])
    print("\n".join(markdown(cells)))


def schedule(brokers: list[Broker], passes: int) -> list[Broker]:
    """Rotates the order between passes."""
    return [brokers[(turn + offset) % len(brokers)] for turn in range(passes) for offset in range(len(brokers))]


def builds(options: argparse.Namespace) -> list[Mast]:
    """Numbers the builds, so that a binary can also be compared with itself."""
    if len(options.mast) == 1:
        return [Mast("mast", options.mast[0], options.shards)]
    for number, binary in enumerate(options.mast, 1):
        print(f"mast {number}: {binary}", file=sys.stderr)
    return [Mast(f"mast {number}", binary, options.shards) for number, binary in enumerate(options.mast, 1)]


def mosquitto(*, persists: bool) -> Broker:
    binary = programs.find_peer("mosquitto")
    if binary is None:
        sys.exit("Mosquitto not found: install it, or set MOSQUITTO to its binary")
    return FleetMosquitto("Mosquitto", binary, persists)


def run_readings(launcher: Launcher, options: argparse.Namespace) -> None:
    brokers: list[Broker] = []
    for build in builds(options):
        stored = Mast(f"{build.name}, stored", build.binary, build.shards, ('store.durability = "stored"',))
        brokers += [build, stored]
    reference = mosquitto(persists=False)
    brokers.append(reference)
    results: dict[Broker, list[Row]] = {broker: [] for broker in brokers}
    for broker in schedule(brokers, options.passes):
        with single_node(launcher, broker) as target:
            row = measure_readings(target, range(options.devices), "new", options)
        print_progress(broker.name, row)
        results[broker].append(row)
    table = {}
    for broker, rows in results.items():
        middle = medians(rows)
        table[broker.name] = {
            f"{CPU} per message": middle[f"Broker {CPU}"],
            "Ratio to Mosquitto": cpu_ratio(rows, results[reference]),
            **{heading: middle[heading] for heading in ("p50 ms", "p99 ms", "Max ms")},
            "Resident MiB": middle["Broker MiB"],
            "Lag ms": middle["Lag ms"],
        }
    print_table(f"{options.devices:,} devices, {options.rate:,g} readings/s", table)


def run_growth(launcher: Launcher, options: argparse.Namespace) -> None:
    brokers: list[Broker] = [*builds(options)]
    if options.mosquitto:
        brokers.append(mosquitto(persists=True))
    results: dict[Broker, list[Run]] = {broker: [] for broker in brokers}
    for broker in schedule(brokers, options.passes):
        if options.on == "cluster":
            running = whole_cluster(broker.binary, options.port, options.shards, RESTARTED_NODES[options.restart])
        else:
            running = single_node(launcher, broker)
        with running as target:
            results[broker].append(grow(target, broker.name, options))
    first = brokers[0]
    table = {}
    for job in results[first][0]:
        for broker, runs in results.items():
            rows = [run[job] for run in runs]
            middle = medians(rows)
            if broker != first and any(heading.endswith(CPU) for heading in middle):
                middle[f"CPU ratio to {first.name}"] = cpu_ratio(rows, [run[job] for run in results[first]])
            table[f"{job}, {broker.name}" if len(brokers) > 1 else job] = middle
    print_table(f"{options.devices:,} devices", table)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    commands = parser.add_subparsers(dest="command", required=True)
    readings = commands.add_parser("readings", help="connected devices send readings to one application")
    growth = commands.add_parser("growth", help="enrol devices, restart the broker and wake some of them")
    count = cli.positive_integer
    number = cli.positive_number
    for command, passes, seconds in ((readings, 3, 6), (growth, 1, 20)):
        command.add_argument("mast", type=programs.executable, nargs="+", help="one binary, or several to compare")
        command.add_argument("--devices", type=count, default=10_000, help="size of the fleet (default: %(default)s)")
        command.add_argument("--shards", type=count, help="shards of the node or of each edge (default: mast's own)")
        command.add_argument("--passes", type=count, default=passes, help="runs per broker (default: %(default)s)")
        command.add_argument("--rate", type=number, default=2000, help="readings per second (default: %(default)s)")
        command.add_argument("--secs", type=number, default=seconds, help="seconds of readings (default: %(default)s)")
        command.add_argument("--port", type=cli.port, default=28000, help="first of 200 ports (default: %(default)s)")
    growth.add_argument("--active", type=count, default=10_000, help="devices that wake (default: %(default)s)")
    growth.add_argument("--on", choices=["node", "cluster"], default="node", help="(default: %(default)s)")
    growth.add_argument("--restart", choices=list(RESTARTED_NODES), help="on a cluster (default: one-edge)")
    growth.add_argument("--mosquitto", action="store_true", help="also run Mosquitto, with persistence")
    options = parser.parse_args()
    connected = options.devices
    if options.command == "growth":
        if options.on == "cluster" and options.mosquitto:
            growth.error("--mosquitto needs --on node")
        if options.on == "node" and options.restart:
            growth.error("--restart needs --on cluster")
        options.restart = options.restart or "one-edge"
        connected = min(options.active, options.devices)
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    if connected + SPARE_DESCRIPTORS > open_files:
        parser.error(f"{connected} connected devices need more than the hard limit of {open_files} open files")
    return options


def main() -> int:
    options = parse_options()
    # A collection would pause the load and show up as latency. The clients form no reference cycles.
    gc.disable()
    with tempfile.TemporaryDirectory() as directory:
        run = run_readings if options.command == "readings" else run_growth
        try:
            run(Launcher(Path(directory), options.port), options)
        except (Failure, StartError) as failure:
            sys.exit(f"FAILED: {failure}")
    return 0


if __name__ == "__main__":
    cli.run(main)
