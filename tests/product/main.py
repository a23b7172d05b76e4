"""The whole-product test. See docs/whole-product-test.md."""

import argparse
import itertools
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor, as_completed
from pathlib import Path

from deployment import PARTITIONS, Deployment
from generator import FEATURES, INSERTED_FEATURES, SLOW_FEATURES, STEPLESS_FEATURES, deal, generate, generated_steps
from scripts import Result, run, shrink
from steps import STEPS

RUNS_PER_PROGRESS_LINE = 25


def read_lines(path):
    return [line for line in path.read_text().splitlines() if line.strip() and not line.startswith("#")]


def check_routes():
    """Each API operation that changes state must be generated, or be listed with a reason."""
    with tempfile.TemporaryDirectory() as root:
        node = Deployment(root, "node", [])
        try:
            node.start()
            _, api = node.call("GET", "/openapi.json")
        finally:
            node.close()
    served = {
        f"{method.upper()} {path.removeprefix('/api/v1').removeprefix('/tenants/{tenant}/')}"
        for path, methods in api["paths"].items()
        for method in methods
        if method != "get"
    }
    generated = {route for step in STEPS.values() for route in step.routes}
    reasons = dict(line.split("\t") for line in read_lines(Path(__file__).with_name("not-generated.tsv")))
    problems = [f"neither generated nor listed: {route}" for route in served - generated - set(reasons)]
    problems += [f"not in the API: {route}" for route in (generated | set(reasons)) - served]
    problems += [f"both generated and listed: {route}" for route in generated & set(reasons)]
    return "\n".join(sorted(problems)) or None


def report_pairs(pairs, path):
    """Writes how often each step applied in a run with each feature."""
    names = [name for name, step in STEPS.items() if step.weight]
    features = [*FEATURES, *SLOW_FEATURES, *INSERTED_FEATURES, *STEPLESS_FEATURES]
    rows = [["step", *features], *([name, *(str(pairs[feature, name]) for feature in features)] for name in names)]
    path.write_text("".join("\t".join(row) + "\n" for row in rows))
    missed = [pair for pair in itertools.product(features, names) if not pairs[pair]]
    print(f"{len(missed)} of {len(features) * len(names)} pairs of feature and step were not reached; see {path}")


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scripts", nargs="*", type=Path, help="script files to run instead of seeds")
    parser.add_argument(
        "--on", action="append", choices=list(PARTITIONS), help="a topology; repeatable (default: node)"
    )
    parser.add_argument("--start", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="the number of seeds")
    parser.add_argument(
        "--every-step", action="store_true", help="divide all steps among the seeds, and fail unless each applies"
    )
    parser.add_argument(
        "--with",
        dest="required",
        action="append",
        default=[],
        choices=list(INSERTED_FEATURES),
        help="a feature that every seed gets; repeatable",
    )
    parser.add_argument("--jobs", type=int, default=4, help="the number of parallel runs")
    parser.add_argument("--shrink", action="store_true", help="minimize the script of each failure")
    parser.add_argument("--keep", action="store_true", help="keep the data and logs of each failure")
    parser.add_argument("--report", type=Path, help="a file for the table of the pairs of feature and step")
    parser.add_argument("--routes", action="store_true", help="only check that the steps cover the admin API")
    return parser.parse_args()


def scripts_for(options, topology):
    if options.scripts:
        return {path.name: read_lines(path) for path in options.scripts}
    seeds = range(options.start, options.start + options.seeds)
    scripts = deal(seeds, topology) if options.every_step else [generate(seed, options.required) for seed in seeds]
    return {f"seed {seed}": script for seed, script in zip(seeds, scripts, strict=True)}


def report_failure(title: str, result: Result) -> None:
    print(f"{title}: {result.details}", *result.script, sep="\n    ", flush=True)


def main():
    options = parse_arguments()
    if options.routes:
        return check_routes()
    topologies = options.on or ["node"]
    unreached = {(name, topology) for topology in topologies for name in generated_steps(topology)}
    pairs = Counter()
    failures = {}
    started = time.monotonic()
    # A worker process would import everything again.
    executor = ThreadPoolExecutor if options.jobs == 1 else ProcessPoolExecutor
    with executor(options.jobs) as pool:
        runs = {
            pool.submit(run, script, topology, options.keep): (name, topology)
            for topology in topologies
            for name, script in scripts_for(options, topology).items()
        }
        for done, future in enumerate(as_completed(runs), 1):
            name, topology = runs[future]
            result = future.result()
            features, *steps = (line.split() for line in result.script)
            pairs.update((feature, step[0]) for feature in features[1:] for step in steps)
            unreached -= {(step[0], topology) for step in steps}
            if result.kind:
                failures[name, topology] = result
                report_failure(f"FAILED {name} on {topology}", result)
            if done % RUNS_PER_PROGRESS_LINE == 0:
                seconds = time.monotonic() - started
                print(f"{done} of {len(runs)} runs done in {seconds:.0f} s, {len(failures)} failed", flush=True)
        if options.shrink:
            for (name, topology), failure in failures.items():
                result = shrink(failure, lambda smaller, on=topology: pool.map(run, smaller, itertools.repeat(on)))
                report_failure(f"SHRUNK {name} on {topology}", result)
    if options.report:
        report_pairs(pairs, options.report)
    print(f"{len(runs) - len(failures)} of {len(runs)} runs passed")
    if options.every_step and unreached and not failures:
        return f"these steps did not apply; add them to PREPARATIONS in generator.py: {sorted(unreached)}"
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
