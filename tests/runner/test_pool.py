"""Tests the hang limit."""

import tempfile
import unittest
from pathlib import Path

import pool
from pool import Job

LIMITS = pool.Limits(cpus=1, slots=1, hang_seconds=5)


class HangLimit(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def job(self, name: str, script: str, slots: int) -> Job:
        return Job(name, ["sh", "-c", script], self.directory, slots=slots)

    def failures(self, *jobs: Job) -> dict[str, str]:
        results: list[pool.Result] = []
        pool.run(list(jobs), LIMITS, results.append)
        self.assertEqual(len(results), len(jobs))
        return {result.job.name: result.failure for result in results if result.failure}

    def test_a_job_without_a_slot_may_wait_for_the_tests(self) -> None:
        compilation = self.job("compilation", "until [ -e done ]; do sleep 0.1; done", slots=0)
        tests = [self.job(f"test {number}", "sleep 1", slots=1) for number in range(6)]
        self.assertEqual(self.failures(compilation, *tests, self.job("last", "touch done", slots=1)), {})

    def test_hung_jobs_are_killed_with_or_without_a_slot(self) -> None:
        failures = self.failures(self.job("compilation", "sleep 600", slots=0), self.job("test", "sleep 600", slots=1))
        self.assertEqual(failures, dict.fromkeys(("compilation", "test"), "killed at the hang limit of 5 s"))
