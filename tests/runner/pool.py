"""Runs jobs in parallel, each in its own process group."""

import os
import signal
import subprocess
import tempfile
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

# A higher value would leave CPU-bound jobs almost no time on a busy machine.
NICENESS = 5
POLL_SECONDS = 0.01


@dataclass(frozen=True)
class Job:
    name: str
    command: list[str]
    directory: Path
    environment: dict[str, str] = field(default_factory=dict)
    # A CPU-bound job waits for no clock or process, so it can yield to the other jobs. It takes no slot.
    cpu_bound: bool = False
    # A job with 0 slots yields to those with slots. Its hang limit starts when the last of them has ended.
    slots: int = 1
    tests: int = 1
    # Whether its output is printed even if it passes.
    shows_output: bool = False


@dataclass(frozen=True)
class Result:
    job: Job
    failure: str | None
    output: str
    wall_seconds: float
    cpu_seconds: float


@dataclass(frozen=True)
class Limits:
    cpus: int
    slots: int
    hang_seconds: int


class Process:
    """A running job."""

    def __init__(self, job: Job) -> None:
        self.job = job
        self.started = time.monotonic()
        self.hang_limit_started = self.started
        # A pipe would stay open as long as any server that the test leaves behind.
        self.output = tempfile.TemporaryFile()  # noqa: SIM115 (poll closes it)
        self.child = subprocess.Popen(
            ["nice", "-n", str(NICENESS), *job.command] if job.cpu_bound else job.command,
            cwd=job.directory,
            env=os.environ | job.environment,
            stdin=subprocess.DEVNULL,
            stdout=self.output,
            stderr=subprocess.STDOUT,
            process_group=0,
        )

    def restart_hang_limit(self) -> None:
        self.hang_limit_started = time.monotonic()

    def kill(self) -> None:
        if self.child.returncode is None:
            os.killpg(self.child.pid, signal.SIGKILL)

    def poll(self, hang_seconds: int) -> Result | None:
        """Returns the result once the job has ended. Kills a job that exceeds the hang limit."""
        elapsed = time.monotonic() - self.started
        failure = None
        pid, status, usage = os.wait4(self.child.pid, os.WNOHANG)
        if pid == 0:
            if time.monotonic() - self.hang_limit_started < hang_seconds:
                return None
            self.kill()
            _, status, usage = os.wait4(self.child.pid, 0)
            failure = f"killed at the hang limit of {hang_seconds} s"
        code = os.waitstatus_to_exitcode(status)
        self.child.returncode = code
        if failure is None and code != 0:
            failure = f"exit status {code}" if code > 0 else f"signal {-code}"
        with self.output:
            self.output.seek(0)
            output = self.output.read().decode(errors="replace")
        return Result(self.job, failure, output, elapsed, usage.ru_utime + usage.ru_stime)


def run(jobs: list[Job], limits: Limits, report: Callable[[Result], None]) -> None:
    """Starts each job once, in the given order within its kind."""
    cpu_bound = deque(job for job in jobs if job.cpu_bound)
    others = deque(job for job in jobs if not job.cpu_bound)
    running: list[Process] = []

    def next_job() -> Job | None:
        used = sum(process.job.slots for process in running if not process.job.cpu_bound)
        if others and (used == 0 or used + others[0].slots <= limits.slots):
            return others.popleft()
        cpus = max(1, limits.cpus // 2) if others else limits.cpus
        if cpu_bound and sum(process.job.cpu_bound for process in running) < cpus:
            return cpu_bound.popleft()
        return None

    try:
        while cpu_bound or others or running:
            while job := next_job():
                running.append(Process(job))
            time.sleep(POLL_SECONDS)
            has_jobs_with_slots = any(process.job.slots for process in running)
            for process in list(running):
                if has_jobs_with_slots and process.job.slots == 0:
                    process.restart_hang_limit()
                if result := process.poll(limits.hang_seconds):
                    running.remove(process)
                    report(result)
    finally:
        for process in running:
            process.kill()
