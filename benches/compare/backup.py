"""Measures the CPU time of a cluster's backup, for a fleet of offline devices and for one ten times as large."""

import argparse
import asyncio
import json
import os
import resource
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

import programs
from cluster import CORES, EDGES, Cluster, running_cluster
from deployment import call
from device import Device
from waiting import until

QUEUED_PER_DEVICE = 25
GROWTH = 10
MAX_CPU_GROWTH = 13
CONCURRENT_CLIENTS = 50
PUBLISH_WINDOW = 20
IDLE_SECONDS = 1.5
PLACES = ["log", "offline queues"]
# The log also holds markers.
TRIMMED_LOG_MESSAGES = 500


class TrimmedCluster(Cluster):
    """Trims its log only on request, or if the log's size requires it."""

    trim_interval = "1d"

    def _configuration(self, node: int) -> str:
        return f'{super()._configuration(node)}\ncluster.trim_interval = "{self.trim_interval}"'

    def _set_trim_interval(self, interval: str) -> None:
        self.trim_interval = interval
        for node in range(CORES + EDGES):
            (self._directory / f"n{node}.toml").write_text(self._configuration(node))
            os.kill(self.pid(node), signal.SIGHUP)

    def logged(self) -> int:
        streams = call(
            self.admin_address(0), self.bootstrap_token(), "GET", "/cluster"
        )["streams"]
        return sum(
            stream["messages"] for stream in streams if "_LOG_" in stream["name"]
        )

    def trim(self) -> None:
        self._set_trim_interval("1s")
        until("a trimmed log", lambda: self.logged() < TRIMMED_LOG_MESSAGES, 0.5)
        self._set_trim_interval("1d")


async def queue_messages(port: int, devices: int) -> None:
    topics = [f"dev/{number}/cmd" for number in range(devices)]

    async def subscribe(share: int) -> None:
        for number in range(share, devices, CONCURRENT_CLIENTS):
            device = Device(f"device{number}")
            await device.connect(port, resumes=False)
            await device.subscribe(topics[number])
            await device.disconnect()

    async def publish(share: int) -> None:
        writer = Device(f"writer{share}")
        await writer.connect(port, resumes=False)
        own = topics[share::CONCURRENT_CLIENTS] * QUEUED_PER_DEVICE
        for start in range(0, len(own), PUBLISH_WINDOW):
            await writer.publish(own[start : start + PUBLISH_WINDOW])
        await writer.disconnect()

    for job in (subscribe, publish):
        await asyncio.gather(*map(job, range(CONCURRENT_CLIENTS)))


def cpu_seconds(cluster: Cluster) -> float:
    """Of the nodes, their nats-servers and the commands that have ended. It includes threads that have ended."""
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    # This is Linux's clock_getcpuclockid, which Python lacks.
    return (
        commands.ru_utime
        + commands.ru_stime
        + sum(time.clock_gettime(~pid << 3 | 2) for pid in cluster.pids())
    )


def run(mast: Path, cluster: Cluster, *arguments: str) -> str:
    access = {
        "MAST_ADMIN": cluster.admin_address(0),
        "MAST_TOKEN": cluster.bootstrap_token(),
    }
    done = subprocess.run(
        [mast, *arguments],
        env=os.environ | access,
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode != 0:
        raise SystemExit(done.stderr)
    return done.stdout


def backup_cpu(mast: Path, cluster: Cluster, devices: int) -> float:
    """The CPU time of one backup, without what the cluster spends when it is idle."""
    before = cpu_seconds(cluster)
    time.sleep(IDLE_SECONDS)
    idle_rate = (cpu_seconds(cluster) - before) / IDLE_SECONDS
    with tempfile.TemporaryDirectory() as directory:
        before = cpu_seconds(cluster)
        started = time.monotonic()
        totals = json.loads(
            run(mast, cluster, "backup", f"{directory}/backup", "--json")
        )
        spent = cpu_seconds(cluster) - before - idle_rate * (time.monotonic() - started)
    if totals["queued_messages"] != devices * QUEUED_PER_DEVICE:
        raise SystemExit(f"the backup of {devices} devices is incomplete: {totals}")
    return spent


def measure(arguments: argparse.Namespace, devices: int) -> dict[str, float]:
    settings = ["limits.accept_rate = 1000000", "limits.accept_burst = 1000000"]
    results = {}
    with running_cluster(
        arguments.mast, arguments.port, settings, TrimmedCluster
    ) as cluster:
        assert isinstance(cluster, TrimmedCluster)
        if arguments.stream:
            run(
                arguments.mast,
                cluster,
                "stream",
                "create",
                "commands",
                "dev/#",
                "--keep",
                "1d",
            )
        asyncio.run(queue_messages(cluster.mqtt_port(1), devices))
        for place in PLACES:
            if place != "log":
                cluster.trim()
            runs = [
                backup_cpu(arguments.mast, cluster, devices)
                for _ in range(arguments.passes)
            ]
            results[place] = median(runs)
            times = ", ".join(f"{seconds:.2f}" for seconds in runs)
            print(
                f"{devices} devices, {cluster.logged()} entries in the log: {times} s",
                file=sys.stderr,
            )
    return results


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mast", type=programs.executable)
    parser.add_argument(
        "--devices", type=int, default=1000, help="of the smaller fleet"
    )
    parser.add_argument("--passes", type=int, default=3)
    parser.add_argument(
        "--stream",
        action="store_true",
        help="also keep the messages in a history stream",
    )
    parser.add_argument(
        "--port", type=int, default=28600, help="first of 50 loopback ports"
    )
    arguments = parser.parse_args()
    small = measure(arguments, arguments.devices)
    large = measure(arguments, arguments.devices * GROWTH)

    print(
        f"| Messages in | CPU s, {arguments.devices} devices | CPU s, {arguments.devices * GROWTH} devices | Ratio |"
    )
    print("| --- | ---: | ---: | ---: |")
    for place in PLACES:
        print(
            f"| {place} | {small[place]:.2f} | {large[place]:.2f} | {large[place] / small[place]:.1f} |"
        )
    return int(any(large[place] > MAX_CPU_GROWTH * small[place] for place in PLACES))


if __name__ == "__main__":
    sys.exit(main())
