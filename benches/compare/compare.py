"""Measures the CPU time of mast and other brokers in paired runs."""

import argparse
import json
import os
import sys
import tempfile
import time
from pathlib import Path

import cli
import programs
import report
from brokers import PEERS, Broker, Launcher, Mast, Roofline, StartError
from programs import Result
from scenarios import SCENARIOS, Scenario

WARMUP_S = 0.5
# Allowance for connecting and draining, beyond the measured time.
RUN_TIMEOUT_S = 200


def parse_options() -> argparse.Namespace:
    parser = cli.new_parser("run.sh", __doc__)
    scenarios = [scenario.name for scenario in SCENARIOS]
    add = parser.add_argument
    add("--set", type=cli.names_from(scenarios), default=scenarios, help=f"scenarios: {', '.join(scenarios)}")
    add("--only", type=cli.names_from(list(report.BROKERS)), help=f"brokers: {', '.join(report.BROKERS)}")
    add("--passes", type=cli.positive_integer, default=5, help="default: 5")
    add("--secs", type=cli.positive_number, default=2, help="measured seconds per run (default: 2)")
    add("--baseline", type=programs.executable, metavar="FILE", help="another mast binary to compare with")
    add("--baseline-label", default="0.1.0", metavar="TEXT", help="the baseline's name (default: 0.1.0)")
    add("--out", type=Path, default=programs.TARGET / "compare", metavar="DIR", help="default: target/compare")
    add("--report", action="store_true", help="only rebuild table.md and chart.svg from runs.jsonl")
    options = parser.parse_args()
    if "baseline" in (options.only or []) and not options.baseline:
        parser.error("--only baseline needs --baseline FILE")
    return options


def select_brokers(options: argparse.Namespace, nullfwd: Path) -> list[Broker]:
    names = options.only or ["roofline", "mast", "mast-8", "baseline", "mosquitto"]
    brokers: list[Broker] = [Roofline("roofline", nullfwd)]
    if "mast" in names or "mast-8" in names:
        mast = programs.mast()
        brokers += [Mast("mast", mast), Mast("mast-8", mast, shards=8)]
    if options.baseline:
        brokers.append(Mast("baseline", options.baseline))
    for name, kind in PEERS.items():
        if name not in names:
            continue
        if binary := programs.find_peer(name):
            brokers.append(kind(name, binary))
        else:
            print(f"{name} is not installed; leaving it out", file=sys.stderr)
    return [broker for broker in brokers if broker.name in names]


def measure(launcher: Launcher, mqload: Path, broker: Broker, scenario: Scenario, seconds: float) -> Result:
    arguments = scenario.arguments.split()
    if not scenario.per_connection:
        arguments += ["--warmup", str(WARMUP_S), "--secs", str(seconds)]
    try:
        with launcher.start(broker, scenario) as running:
            result = programs.run_load(mqload, arguments + running.load_arguments, seconds + RUN_TIMEOUT_S)
            if running.process.poll() is not None:
                result["error"] = f"broker exited with {running.process.returncode}"
            return result
    except StartError as error:
        return {"error": str(error)}


def run_passes(options: argparse.Namespace, runs_path: Path) -> None:
    mqload, nullfwd = programs.load_tools()
    brokers = select_brokers(options, nullfwd)
    scenarios = [scenario for scenario in SCENARIOS if scenario.name in options.set]
    if not any(broker.supports(scenario) for broker in brokers for scenario in scenarios):
        sys.exit("none of the selected brokers can run the selected scenarios")
    options.out.mkdir(parents=True, exist_ok=True)
    if runs_path.exists():
        runs_path.replace(runs_path.with_suffix(".previous.jsonl"))
    with tempfile.TemporaryDirectory(prefix="mast-compare-") as directory, runs_path.open("a") as runs:
        launcher = Launcher(Path(directory), options.port)
        for number in range(options.passes):
            for scenario in scenarios:
                order = [broker for broker in brokers if broker.supports(scenario)]
                shift = number % max(len(order), 1)
                for broker in order[shift:] + order[:shift]:
                    start = time.time()
                    run = measure(launcher, mqload, broker, scenario, options.secs)
                    label = options.baseline_label if broker.name == "baseline" else report.BROKERS[broker.name]
                    run |= {"key": scenario.name, "broker": broker.name, "label": label, "pass": number + 1}
                    run |= {"t": round(start), "load1": os.getloadavg()[0]}
                    print(json.dumps(run), file=runs, flush=True)
                    problem = report.invalid_because(run)
                    outcome = f"INVALID: {problem}" if problem else f"{report.figure(report.cpu_us(run))} µs of CPU each"
                    progress = f"pass {number + 1}/{options.passes} {scenario.name:<20} {label:<15}"
                    print(f"{progress} {time.time() - start:4.1f} s  {outcome}", file=sys.stderr)


def main() -> int:
    options = parse_options()
    runs_path = options.out / "runs.jsonl"
    if not options.report:
        run_passes(options, runs_path)
    elif not runs_path.is_file():
        sys.exit(f"{runs_path} does not exist; run the comparison first, or set --out")
    print(report.write(runs_path))
    print(f"wrote table.md and chart.svg to {options.out}", file=sys.stderr)
    return 0


if __name__ == "__main__":
    cli.run(main)
