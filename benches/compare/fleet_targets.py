"""Starts, restarts and meters the single node or the cluster that large_fleet.py loads."""

import contextlib
import os
import re
import subprocess
import tempfile
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from brokers import Broker, Launcher, Mosquitto, Setup
from cluster import CORES, EDGES, Cluster, running_cluster
from fleet_client import Failure, accepts_connect, accepts_publish
from scenarios import Scenario

RESTART_TIMEOUT_S = 600
PROBE_INTERVAL_S = 0.01
PLAIN_TCP = Scenario("large-fleet", "Large fleet", "")
RESTARTED_NODES = {
    "one-edge": range(CORES, CORES + 1),
    "all-edges": range(CORES, CORES + EDGES),
    "all-nodes": range(CORES + EDGES),
}


@dataclass
class Usage:
    """The sums over some processes and their children."""

    cpu_s: float = 0
    written_bytes: int = 0
    resident_kib: int = 0
    peak_kib: int = 0

    def add(self, pid: int) -> None:
        process = Path(f"/proc/{pid}")
        counters = (process / "status").read_text() + (process / "io").read_text()
        values = dict(re.findall(r"^(\w+):\s+(\d+)", counters, re.MULTILINE))
        # The clock of clock_getcpuclockid(3). Unlike schedstat, it includes threads that have ended.
        self.cpu_s += time.clock_gettime(~pid << 3 | 2)
        self.written_bytes += int(values["write_bytes"])
        self.resident_kib += int(values["VmRSS"])
        self.peak_kib += int(values["VmHWM"])
        for task in (process / "task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                for child in (task / "children").read_text().split():
                    self.add(int(child))


def stop_gracefully(processes: list[subprocess.Popen[bytes]]) -> None:
    for process in processes:
        process.terminate()
    for process in processes:
        try:
            code = process.wait(RESTART_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            raise Failure(f"the broker did not stop within {RESTART_TIMEOUT_S} s") from None
        if code != 0:
            raise Failure(f"the broker exited with {code} after SIGTERM")


class Target(ABC):
    def __init__(self, directory: Path, ports: list[int]) -> None:
        self._directory = directory
        self.ports = ports

    @abstractmethod
    def _roles(self) -> dict[str, list[subprocess.Popen[bytes]]]:
        """The processes that should be running."""

    @abstractmethod
    def stop(self) -> None: ...

    @abstractmethod
    def start(self) -> None:
        """Returns once each port has acknowledged a QoS 1 publish."""

    def _check_alive(self) -> None:
        for processes in self._roles().values():
            for process in processes:
                if process.poll() is not None:
                    logs = "".join(log.read_text(errors="replace")[-500:] for log in self._directory.glob("*.log"))
                    raise Failure(f"the broker exited with {process.returncode}: {logs}")

    def first_connack(self, abandoned: threading.Event) -> float:
        """The monotonic time by which each port has accepted a CONNECT."""
        for port in self.ports:
            while not abandoned.is_set() and not accepts_connect(port):
                time.sleep(PROBE_INTERVAL_S)
        return time.monotonic()

    def await_publishes(self) -> None:
        deadline = time.monotonic() + RESTART_TIMEOUT_S
        for port in self.ports:
            while not accepts_publish(port):
                self._check_alive()
                if time.monotonic() > deadline:
                    raise Failure(f"port {port} acknowledged no publish within {RESTART_TIMEOUT_S} s")
                time.sleep(PROBE_INTERVAL_S)

    def usage(self) -> dict[str, Usage]:
        self._check_alive()
        totals = {}
        for role, processes in self._roles().items():
            totals[role] = Usage()
            for process in processes:
                totals[role].add(process.pid)
        return totals

    def disk_bytes(self) -> int:
        total = 0
        for path in self._directory.rglob("*"):
            with contextlib.suppress(FileNotFoundError):
                total += path.stat().st_blocks * 512
        return total


@dataclass(frozen=True)
class FleetMosquitto(Mosquitto):
    """Disables Nagle's algorithm, which would dominate the application's latency."""

    persists: bool = False

    def arguments(self, setup: Setup) -> list[str]:
        arguments = super().arguments(setup)
        lines = Path(arguments[-1]).read_text().splitlines()
        lines.append("set_tcp_nodelay true")
        if self.persists:
            lines += ["persistence true", f"persistence_location {setup.directory}/"]
        setup.write_config(lines)
        return arguments


class SingleNode(Target):
    def __init__(self, broker: Broker, setup: Setup) -> None:
        super().__init__(setup.directory, [setup.port])
        self._command = [str(broker.binary), *broker.arguments(setup)]
        self._processes: list[subprocess.Popen[bytes]] = []

    def _roles(self) -> dict[str, list[subprocess.Popen[bytes]]]:
        return {"Broker": self._processes}

    def start(self) -> None:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("MAST_")}
        with (self._directory / "broker.log").open("ab") as log:
            process = subprocess.Popen(
                self._command, cwd=self._directory, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self._processes.append(process)
        self.await_publishes()

    def stop(self) -> None:
        stop_gracefully(self._processes)
        self._processes.clear()

    def kill(self) -> None:
        for process in self._processes:
            process.kill()
            process.wait()


class StoppableCluster(Cluster):
    @property
    def directory(self) -> Path:
        return self._directory

    def processes(self, nodes: range) -> list[subprocess.Popen[bytes]]:
        return [process for node, process in self._processes.items() if node in nodes]

    def stop(self, nodes: range) -> None:
        """Stops the edges first, because they need the core nodes to save their sessions."""
        for role in (range(CORES, CORES + EDGES), range(CORES)):
            stopping = [node for node in nodes if node in role]
            stop_gracefully([self._processes[node] for node in stopping])
            for node in stopping:
                del self._processes[node]


class ClusterTarget(Target):
    def __init__(self, cluster: StoppableCluster, restarted: range) -> None:
        super().__init__(cluster.directory, [cluster.mqtt_port(edge) for edge in range(EDGES)])
        self._cluster = cluster
        self._restarted = restarted

    def _roles(self) -> dict[str, list[subprocess.Popen[bytes]]]:
        return {
            "Core": self._cluster.processes(range(CORES)),
            "Edge": self._cluster.processes(range(CORES, CORES + EDGES)),
        }

    def start(self) -> None:
        self._cluster.start(self._restarted)
        self.await_publishes()

    def stop(self) -> None:
        self._cluster.stop(self._restarted)


@contextlib.contextmanager
def single_node(launcher: Launcher, broker: Broker) -> Iterator[Target]:
    with tempfile.TemporaryDirectory(dir=launcher.directory) as directory:
        setup = Setup(PLAIN_TCP, launcher.credentials, Path(directory), launcher.free_port(), launcher.free_port())
        node = SingleNode(broker, setup)
        try:
            node.start()
            yield node
        finally:
            node.kill()


@contextlib.contextmanager
def whole_cluster(binary: Path, first_port: int, shards: int | None, restarted: range) -> Iterator[Target]:
    settings = ["limits.accept_rate = 1000000", "limits.accept_burst = 1000000"]
    if shards is not None:
        settings.append(f"node.shards = {shards}")
    with running_cluster(binary, first_port, settings, StoppableCluster) as cluster:
        assert isinstance(cluster, StoppableCluster)
        target = ClusterTarget(cluster, restarted)
        target.await_publishes()
        yield target
