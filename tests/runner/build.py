"""Builds the test binaries that the filters can match, and prints cargo's JSON message for each.

Every command selects the whole workspace and at least one test. Cargo then enables the same features as in the
full build, including those of dev-dependencies, and reuses its artifacts.
"""

import json
import os
import signal
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import options
import plan
import sources

COMMON_OPTIONS = ["--workspace", "--locked", "--message-format", "json-render-diagnostics"]
# The only library whose unit tests may start the broker.
HARNESS = "mast_tests"


@dataclass(frozen=True)
class Target:
    name: str
    kind: str
    root: Path


@dataclass(frozen=True)
class Step:
    arguments: list[str]
    # The test binaries to report. None stands for all that cargo builds.
    binaries: frozenset[str] | None
    # Cargo can select the unit tests of all libraries, but not of one. It is stopped once the binaries are built.
    stops_early: bool = False


EVERYTHING = [Step(["test", "--no-run"], None)]


def test_targets() -> list[Target]:
    command = ["cargo", "metadata", "--no-deps", "--format-version", "1"]
    metadata = subprocess.run(command, stdout=subprocess.PIPE, check=False)
    if metadata.returncode != 0:
        sys.exit(metadata.returncode)
    return [
        Target(target["name"], target["kind"][0], Path(target["src_path"]))
        for package in json.loads(metadata.stdout)["packages"]
        for target in package["targets"]
        if target["test"]
    ]


def steps_for(filters: list[str], targets: list[Target], scripts: list[str]) -> list[Step]:
    """`scripts` names the tests that are not in a binary. They need only `mast`."""
    roots = {target.name: target.root for target in targets}
    if len(roots) < len(targets):
        return EVERYTHING
    outlines = sources.outlines(roots)
    if "broker" in outlines:
        for prefix in plan.NATS_PASSES:
            outlines["broker"].children[prefix].add("broker")

    chosen: set[Target] = set()
    needs_mast = False
    for text in filters:
        matches = {target for target in targets if outlines[target.name].can_match(text)}
        matches_script = any(text in name for name in scripts)
        if not matches and not matches_script:
            # Only the built binaries can prove that there is no such test.
            return EVERYTHING
        chosen |= matches
        needs_mast |= matches_script

    libraries = frozenset(target.name for target in chosen if target.kind == "lib")
    programs = frozenset(target.name for target in chosen if target.kind == "test")
    if len(libraries) + len(programs) < len(chosen):
        return EVERYTHING
    steps = []
    if programs or needs_mast or HARNESS in libraries:
        steps.append(build_with_mast(programs))
    if libraries:
        steps.append(Step(["test", "--no-run", "--lib"], libraries, stops_early=True))
    return steps


def build_with_mast(programs: frozenset[str]) -> Step:
    # `cargo test --bin mast` would build a test harness instead of the program.
    # Without a test, the features would differ. The one of mast's own package adds the least.
    selection = [f"--test={name}" for name in sorted(programs or {"shell"})]
    return Step(["build", "--bin=mast", *selection], programs)


def run(step: Step) -> None:
    missing = set(step.binaries or ())
    command = ["cargo", *step.arguments, *COMMON_OPTIONS]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, process_group=0) as cargo:
        assert cargo.stdout
        try:
            for line in cargo.stdout:
                message = json.loads(line) if line.startswith(b"{") else {}
                if not plan.is_test_binary(message):
                    continue
                name = message["target"]["name"]
                if step.binaries is None or name in missing:
                    print(json.dumps(message))
                    missing.discard(name)
                if step.stops_early and not missing:
                    return
            if cargo.wait() != 0:
                sys.exit(1)
        finally:
            if cargo.poll() is None:
                os.killpg(cargo.pid, signal.SIGTERM)
    if missing:
        sys.exit(f"cargo did not build {', '.join(sorted(missing))}")


def main() -> None:
    arguments = options.parse()
    options.exit_on_signals()
    if arguments.repeats:
        steps = [build_with_mast(frozenset({"broker"}))]
    elif arguments.filters and not arguments.ci:
        steps = steps_for(arguments.filters, test_targets(), [job.name for job in plan.script_tests()])
    else:
        steps = EVERYTHING
    for step in steps:
        if step.binaries:
            print(f"selected: {', '.join(sorted(step.binaries))}", file=sys.stderr)
        run(step)


if __name__ == "__main__":
    main()
