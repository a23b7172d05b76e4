"""Runs the tests for tests/run.sh. Reads the JSON messages of build.py from standard input."""

import os
import re
import sys
import time
from typing import TextIO

import changes
import checks
import long
import options
import plan
import pool
import quick

PROGRESS_SECONDS = 15


def failed_tests(result: pool.Result) -> int:
    """All tests of a failed job count as failed, unless its summary gives their number."""
    if result.failure is None:
        return 0
    summary = re.search(r"^test result: FAILED\. \d+ passed; ([1-9]\d*) failed", result.output, re.MULTILINE)
    return min(int(summary[1]), result.job.tests) if summary else result.job.tests


class Report:
    """Prints failures and progress, and records each job's times."""

    def __init__(self, total: int, times: TextIO) -> None:
        self.total = total
        self.times = times
        self.done = 0
        self.failed = 0
        self.failed_jobs: list[str] = []
        self.cpu_seconds = 0.0
        self.started = time.monotonic()
        self.last_progress = self.started
        times.write("test\tresult\twall_seconds\tcpu_seconds\n")

    def add(self, result: pool.Result) -> None:
        self.done += result.job.tests
        self.failed += failed_tests(result)
        self.cpu_seconds += result.cpu_seconds
        verdict = "failed" if result.failure else "passed"
        self.times.write(f"{result.job.name}\t{verdict}\t{result.wall_seconds:.2f}\t{result.cpu_seconds:.2f}\n")
        if result.failure:
            self.failed_jobs.append(result.job.name)
            print(f"\n--- {result.job.name}: {result.failure}\n{result.output}")
        elif result.job.shows_output:
            print(f"\n--- {result.job.name}: passed\n{result.output}")
        now = time.monotonic()
        if now - self.last_progress >= PROGRESS_SECONDS:
            self.last_progress = now
            print(f"{self.done} of {self.total} tests after {now - self.started:.0f} s")

    def finish(self) -> None:
        for name in self.failed_jobs:
            print(f"FAILED {name}")
        print(f"tests: {time.monotonic() - self.started:.0f} s, {self.cpu_seconds:.0f} CPU s; see {self.times.name}")
        print(f"{self.done - self.failed} passed, {self.failed} failed")


def setting(variable: str, default: int) -> int:
    text = os.environ.get(variable) or str(default)
    if not text.isdecimal() or int(text) == 0:
        sys.exit(f"invalid {variable} `{text}`: expected a positive whole number")
    return int(text)


def main() -> int:
    arguments = options.parse()
    options.exit_on_signals()

    cpus = len(os.sched_getaffinity(0))
    # Most tests wait for a broker rather than for a processor.
    limits = pool.Limits(cpus, setting("MAST_TEST_SLOTS", 4 * cpus), setting("MAST_TEST_HANG_SECONDS", 3600))

    tests = plan.discover(sys.stdin)
    if not (tests or arguments.filters):
        sys.exit("the build produced no tests")
    missed = [] if arguments.filters or arguments.repeats else plan.missed_by_filters(tests)
    candidates = plan.repeated_passes(tests) if arguments.repeats else plan.single_pass(tests, arguments.target_dir)
    if arguments.ci:
        candidates += plan.repeated_passes(tests)
        candidates += checks.jobs(arguments.target_dir, setting("MAST_SEEDS", 20), arguments.long)
    all_names = [job.name for job in candidates]
    if not (arguments.long or arguments.filters):
        candidates = [job for job in candidates if not long.is_long(job.name)]
    names = [job.name for job in candidates]
    only_quick = not (arguments.all or arguments.repeats or arguments.ci or arguments.filters)
    if (only_quick or arguments.ci) and (unused := quick.unused_prefixes(all_names)):
        sys.exit(f"tests/runner/quick.py: no test name starts with {', '.join(unused)}")
    if arguments.ci and (unused := changes.unused_prefixes(all_names)):
        sys.exit(f"tests/runner/changes.py: no test name starts with {', '.join(unused)}")
    if arguments.only:
        candidates = [job for job in candidates if changes.checks_of_job(job.name) & arguments.only]
    elif only_quick:
        candidates = [job for job in candidates if quick.is_quick(job.name)]
    elif arguments.skip_quick:
        candidates = [job for job in candidates if not quick.is_quick(job.name)]
    unavailable = plan.unavailable_privileges()
    jobs = []
    skipped = []
    for job in plan.select(candidates, arguments.filters):
        if any(prefix in job.name for prefix in unavailable):
            skipped.append(job.name)
        else:
            jobs.append(job)

    print(f"running {len(jobs)} tests")
    file = "test-times-repeats.tsv" if arguments.repeats else "test-times.tsv"
    with open(arguments.target_dir / file, "w", buffering=1) as times:
        report = Report(len(jobs), times)
        pool.run(plan.schedule(jobs), limits, report.add)
        if skipped:
            print("Skipped, because they need root or user namespaces:", *skipped, sep="\n  ")
        if only_quick:
            print(quick.describe_others(names))
        elif len(names) < len(all_names):
            print(f"--long adds {len(all_names) - len(names)} tests; see tests/runner/long.py")
        if missed:
            print("FAILED: tests/runner/sources.py cannot find these tests for a filter:", *missed, sep="\n  ")
        report.finish()
    return 1 if report.failed or missed or not jobs else 0


if __name__ == "__main__":
    sys.exit(main())
