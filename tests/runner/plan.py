"""Finds the tests in the built binaries, and turns them into jobs.

A test's full name is its binary and its path, such as `broker::store::crash::...`.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import sources
from pool import Job

ROOT = Path(__file__).resolve().parents[2]

CPU_BOUND_PACKAGES = (ROOT / "core", ROOT / "sim", ROOT / "sim/tests/turmoil")
CPU_BOUND_MODULES = (
    "broker::cluster_store::simulation::",
    "broker::store::contract_model::",
    "broker::store::crash::",
    "broker::structure::fuzz_replay::",
)
# These start several servers, and take two slots.
CLUSTER_MODULES = ("broker::cluster::", "broker::cluster_store::", "broker::connectors::kafka::")
# The name prefix of each pass with another nats-server, and that server's directory in real-clients.
NATS_PASSES = {"oldest_nats": "nats-oldest", "newest_nats": "nats-newest"}
# These passes run the tests that read the server's files, its errors or its monitoring data.
NATS_VERSION_TESTS = (
    "broker::cluster::damage::a_truncated_replica",
    "broker::cluster::damage::damage_to_any_one_file",
    "broker::cluster::roles::the_example_cores",
    "broker::cluster::smoke::",
    "broker::cluster_store::contract::one_server::",
    "broker::cluster_store::leaf_protocol::",
)
# The tests of each of these modules share NATS servers, which needs one process.
SHARED_MODULES = (
    "broker::cluster_store::contract::one_server::",
    "broker::cluster_store::contract::three_servers::",
    *(f"{prefix}::broker::cluster_store::contract::one_server::" for prefix in NATS_PASSES),
)
SHARED_THREADS = 3
# Parts of names, from the longest kind of job to the shortest.
LONGEST_FIRST = (
    "a_killed_core_node_revives_nothing",
    "compile::",
    "erased_data_leaves_the_files_of_three_core_nodes",
    "cluster_soak::",
    "guides::cluster",
    "browser_tests",
    "keycloak_tests",
    "connectors::kafka::",
    "connectors::shared_crashes::",
    "reach_all_coverage_points",
    "nodes_cause_no_loss_duplication_or_reordering",
    "simulation::joint::",
    "simulation::",
    "simulation_seeds::",
    "broker::cluster",
    "scripts::",
    "product_seeds::",
    "product::",
    "guides::",
    "mosquitto_comparison::",
    "doc_tests",
    "broker::admin::schema::",
    "broker::mqtt::bug_cases",
    "broker::",
)


@dataclass(frozen=True)
class Test:
    name: str
    path: str
    executable: str
    package: Path
    # The root source file of its binary.
    root: Path

    def job(self) -> Job:
        return Job(
            self.name,
            [self.executable, "--exact", self.path, "--nocapture"],
            self.package,
            {"CARGO_MANIFEST_DIR": str(self.package)},
            cpu_bound=self.package.resolve() in CPU_BOUND_PACKAGES or self.name.startswith(CPU_BOUND_MODULES),
            slots=self.slots(),
        )

    def slots(self) -> int:
        if "::thirty_accounts_created_at_once" in self.name:
            # Its broker computes many password hashes in parallel, within the timeout of one request.
            return 6
        if "::a_large_user_csv_is_imported" in self.name or "::as_root_no_way_of_storing" in self.name:
            # These load a broker fully, and requests must still finish within their timeouts.
            return 6
        if "::lost_logins::" in self.name:
            # These measure how long a connection outlives its login.
            return 6
        return 2 if self.name.startswith(CLUSTER_MODULES) or "::cluster_" in self.name else 1


def listed(executable: str, *options: str) -> set[str]:
    output = subprocess.check_output([executable, "--list", "--format", "terse", *options], text=True)
    return {line.removesuffix(": test") for line in output.splitlines() if line.endswith(": test")}


def is_test_binary(message: dict[str, Any]) -> bool:
    return bool(message.get("executable") and message["profile"]["test"])


def discover(cargo_messages: Iterable[str]) -> list[Test]:
    tests = []
    for message in [json.loads(line) for line in cargo_messages if line.startswith("{")]:
        if is_test_binary(message):
            executable = message["executable"]
            package = Path(message["manifest_path"]).parent
            root = Path(message["target"]["src_path"])
            for path in listed(executable) - listed(executable, "--ignored"):
                tests.append(Test(f"{message['target']['name']}::{path}", path, executable, package, root))
    return sorted(tests, key=lambda test: test.name)


def missed_by_filters(tests: list[Test]) -> list[str]:
    """Takes all tests, and returns those whose binary a filter would fail to build."""
    outlines = sources.outlines({test.name.split("::")[0]: test.root for test in tests})
    return [test.name for test in tests if not outlines[test.name.split("::")[0]].can_match(test.name)]


def unavailable_privileges() -> list[str]:
    """Returns the name prefixes of the tests that this user cannot run."""
    prefixes = []
    if os.geteuid() != 0:
        prefixes.append("::as_root_")
    probe = ["unshare", "-rnpf", "true"]
    if not shutil.which("unshare") or subprocess.call(probe, stderr=subprocess.DEVNULL) != 0:
        prefixes.append("::in_namespace_")
    return prefixes


def single_pass(tests: list[Test], target: Path) -> list[Job]:
    return [*script_tests(), *(test.job() for test in tests), *nats_version_tests(tests, target)]


def script_tests() -> list[Job]:
    # Always the whole workspace: a single package would be rebuilt with other features.
    doc_tests = ["cargo", "test", "--workspace", "--locked", "--no-fail-fast", "--doc"]
    return [
        *browser_tests(),
        Job("keycloak_tests", ["npm", "run", "test:keycloak"], ROOT / "shell/console", slots=2),
        # It may have to wait for cargo's lock.
        Job("doc_tests", doc_tests, ROOT, slots=0),
        *product_tests(),
    ]


def browser_tests() -> list[Job]:
    jobs = []
    for name, option in (("main_pages", "--grep"), ("other_pages", "--grep-invert")):
        command = ["npm", "test", "--", option, r"(clients|console|login)\.spec", f"--output=test-results/{name}"]
        jobs.append(Job(f"browser_tests::{name}", command, ROOT / "shell/console", slots=2))
    return jobs


def nats_version_tests(tests: list[Test], target: Path) -> list[Job]:
    if not any(test.name.startswith("broker::") for test in tests):
        return []
    originals = select([test.job() for test in tests], list(NATS_VERSION_TESTS))
    jobs = []
    for prefix, directory in NATS_PASSES.items():
        if prefix == "newest_nats" and not os.environ.get("MAST_NATS_NEWEST"):
            continue
        server = {"MAST_NATS_SERVER": str(target / "real-clients" / directory / "bin/nats-server")}
        jobs += [replace(job, name=f"{prefix}::{job.name}", environment=job.environment | server) for job in originals]
    return jobs


def product_tests() -> list[Job]:
    """The scripts of the whole-product test. checks.py adds generated ones."""
    command = [sys.executable, "tests/product/main.py"]
    jobs = [Job("product::every_operation_is_generated_or_listed", [*command, "--routes"], ROOT)]
    for script in sorted((ROOT / "tests/product/regressions").iterdir()):
        is_about_clusters = re.search("edge|trim|partition|leader|cluster", script.stem)
        cluster_suffix = "in_a_cluster" if is_about_clusters else "also_in_a_cluster"
        for topology, suffix in (("node", "on_a_node"), ("p4", cluster_suffix)):
            jobs.append(
                Job(f"product::{script.stem}::{suffix}", [*command, f"--on={topology}", "--jobs=1", str(script)], ROOT)
            )
    return jobs


def repeated_passes(tests: list[Test]) -> list[Job]:
    """The protocol tests as two tenants (tests/src/two_tenants.rs) and on two edges (tests/src/two_edges.rs)."""
    jobs = [test.job() for test in tests if test.name.startswith("broker::mqtt::")]
    single_node = {job.name for job in jobs if "::real_clients::" in job.name}
    for line in (ROOT / "tests/one-box.tsv").read_text().splitlines()[1:]:
        name = line.split("\t")[0]
        matches = [job.name for job in jobs if f"::{name}" in job.name]
        if len(matches) != 1:
            sys.exit(f"tests/one-box.tsv: {name} must match exactly one test")
        single_node.update(matches)

    repeats = []
    for job in jobs:
        environment = job.environment | {"MAST_TWO_TENANTS": "1"}
        repeats.append(replace(job, name=f"two_tenants::{job.name}", environment=environment))
        if job.name not in single_node:
            environment = job.environment | {"MAST_TWO_EDGES": "1", "MAST_HASTY_CLIENTS": "1"}
            repeats.append(replace(job, name=f"two_edges::{job.name}", environment=environment, slots=2))
    return repeats


def select(jobs: list[Job], filters: list[str]) -> list[Job]:
    for text in filters:
        if not any(text in job.name for job in jobs):
            sys.exit(f"no test name contains `{text}`")
    return [job for job in jobs if not filters or any(text in job.name for text in filters)]


def schedule(jobs: list[Job]) -> list[Job]:
    """Merges the jobs that share servers, and puts the longest kinds first."""
    merged = [job for job in jobs if not job.name.startswith(SHARED_MODULES)]
    for module in SHARED_MODULES:
        if members := [job for job in jobs if job.name.startswith(module)]:
            first = members[0]
            paths = [job.name.split("broker::", 1)[1] for job in members]
            command = [first.command[0], "--exact", *paths, f"--test-threads={SHARED_THREADS}"]
            merged.append(replace(first, name=module, command=command, slots=SHARED_THREADS, tests=len(members)))

    def rank(job: Job) -> int:
        return next((rank for rank, text in enumerate(LONGEST_FIRST) if text in job.name), len(LONGEST_FIRST))

    return sorted(merged, key=rank)
