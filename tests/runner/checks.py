"""The jobs that `tests/run.sh --ci` adds to the tests and their repeated passes."""

import os
import subprocess
import sys
from pathlib import Path

from plan import ROOT
from pool import NICENESS, Job

PYTHON = [sys.executable]
MOSQUITTO_SEEDS = 30


def jobs(target: Path, seeds: int, long: bool) -> list[Job]:
    return [
        *compilations(),
        *scripts(),
        *product_seeds(seeds, long),
        *guides(),
        cluster_lifecycle(target),
        *mosquitto_comparison(),
        *simulation_seeds(target, seeds),
    ]


def compilations() -> list[Job]:
    """These take no slot, because they yield to the tests, and cargo's lock lets only one of them compile at a time."""
    nice = ["nice", "-n", str(NICENESS)]
    clippy = ["cargo", "clippy", "--quiet", "--workspace", "--all-targets", "--locked", "--", "-D", "warnings"]
    # .ci/run fuzzes afterwards: under load, the fuzzers would try fewer inputs in their fixed time.
    fuzz = ["bash", "-c", 'MAST_FUZZ_BUILD_ONLY=1 exec bash fuzz/run.sh "${MAST_FUZZ_SECONDS:-6}"']
    return [
        Job("compile::clippy", [*nice, *clippy], ROOT, slots=0),
        Job("compile::fuzz_targets", [*nice, *fuzz], ROOT, slots=0),
    ]


def scripts() -> list[Job]:
    # The check runs offline, and the licence notices need more crates than the build.
    packages = ["bash", "-c", "cargo fetch --quiet --locked && exec bash tests/deploy/packages.sh --quick"]
    return [
        Job("scripts::packages", packages, ROOT, slots=2, shows_output=True),
        Job("scripts::chart_and_metrics", ["bash", "tests/deploy/check.sh", "--quick"], ROOT, slots=2),
        Job("scripts::console_api_types", ["node", "scripts/api-types.js", "--check"], ROOT / "shell/console"),
    ]


def product_seeds(seeds: int, long: bool) -> list[Job]:
    """Each process of a run has a random loopback address, so runs do not compete for ports."""

    def job(name: str, slots: int, *arguments: str) -> Job:
        return Job(f"product_seeds::{name}", [*PYTHON, "tests/product/main.py", *arguments], ROOT, slots=slots)

    # These three runs are one job, because they must reach every step between them.
    found = [job("every_step", 3, "--every-step", "--seeds=3", "--jobs=3")]
    if long:
        found.append(job("core_failure", 4, "--on=c3", "--jobs=1", "tests/product/core_failure.txt"))
    for topology, count, slots in (("p1", seeds // 20, 2), ("p4", seeds // 20, 2), ("node", seeds // 2, 1)):
        for seed in range(count):
            found.append(job(f"{topology}::{seed}", slots, f"--on={topology}", f"--start={seed}", "--jobs=1"))
    return found


def guides() -> list[Job]:
    """Each guide has its own network, mounts and processes. Its output lists the steps that it skipped."""
    listing = [*PYTHON, "-c", "import markdown; print(*markdown.guide_names())"]
    names = subprocess.check_output(listing, cwd=ROOT / "tests/guides", text=True).split()
    return [Job(f"guides::{name}", [*PYTHON, "tests/guides/main.py", name], ROOT, shows_output=True) for name in names]


def cluster_lifecycle(target: Path) -> Job:
    """Up to five nodes, each in its own network."""
    mast = os.environ.get("MAST_BIN", target / "debug/mast")
    programs = [f"--mast={mast}", f"--nats-server={target}/real-clients/nats/bin/nats-server"]
    return Job("cluster_soak::as_root_lifecycle", [*PYTHON, "tests/cluster_soak/lifecycle.py", *programs], ROOT, slots=4)


def mosquitto_comparison() -> list[Job]:
    """Each scenario has its own network, and runs one broker at a time."""
    command = [*PYTHON, "tests/parity/main.py"]
    found = [Job("mosquitto_comparison::named", [*command, "--seeds=0", "--jobs=2"], ROOT, slots=2)]
    for seed in range(MOSQUITTO_SEEDS):
        only_this_seed = [f"--start={seed}", "--seeds=1", "--jobs=1", "--named"]
        found.append(Job(f"mosquitto_comparison::{seed}", [*command, *only_this_seed], ROOT))
    return found


def simulation_seeds(target: Path, seeds: int) -> list[Job]:
    """The tests run the first 100 seeds of a single node, 40 of a cluster and, with --long, 20 joint ones."""
    found = []
    for name, first, count, options in (
        ("joint", 20, seeds // 20, ["--joint"]),
        ("cluster", 40, seeds * 3 // 10, ["--nodes=3"]),
        ("node", 100, seeds, []),
    ):
        for seed in range(first, first + count):
            # Unlike --seed, a range also runs the quiet scenario of every tenth seed.
            command = [str(target / "debug/mast-sim"), f"--start={seed}", "--seeds=1", "--jobs=1", *options]
            found.append(Job(f"simulation_seeds::{name}::{seed}", command, ROOT, cpu_bound=True))
    return found
