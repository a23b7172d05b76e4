"""Runs three core nodes and three edges on loopback, and reads what they have spent."""

import contextlib
import http.client
import json
import os
import re
import resource
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from device import TOKEN_SECRET

SECRET_FILE = "token-secret"
CORES = 3
EDGES = 3
START_TIMEOUT_S = 120


@dataclass(frozen=True)
class Usage:
    """Messages and bytes are those that the core nodes have received, including replication."""

    writes: int
    messages: int
    received_bytes: int
    core_cpu_s: float
    edge_cpu_s: float


def cpu_seconds(pid: int) -> float:
    """The CPU time of a process and its children."""
    total = 0.0
    for task in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            total += int((task / "schedstat").read_text().split()[0]) / 1e9
            total += sum(cpu_seconds(int(child)) for child in (task / "children").read_text().split())
    return total


def resident_bytes(pid: int) -> int:
    """The memory of a process and its children."""
    total = int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize()
    for task in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            total += sum(resident_bytes(int(child)) for child in (task / "children").read_text().split())
    return total


class Cluster:
    """Nodes 0 to 2 are the core nodes."""

    READY_PATH = "/readyz"
    JOINED_CORES = CORES

    def __init__(self, binary: Path, directory: Path, first_port: int, settings: list[str]) -> None:
        self._binary = binary
        self._directory = directory
        self._first_port = first_port
        self._settings = settings
        self._processes: dict[int, subprocess.Popen[bytes]] = {}

    def _port(self, kind: str, node: int) -> int:
        return self._first_port + 10 * ["route", "leaf", "nats", "admin", "mqtt"].index(kind) + node

    def mqtt_port(self, edge: int) -> int:
        return self._port("mqtt", CORES + edge)

    def admin_address(self, edge: int) -> str:
        return f"127.0.0.1:{self._port('admin', CORES + edge)}"

    def bootstrap_token(self) -> str:
        """Only the edge that has stored it keeps the file."""
        return next(self._directory.glob("*/bootstrap-token")).read_text().strip()

    def pid(self, node: int) -> int:
        return self._processes[node].pid

    def _joined(self, edge: int) -> list[int]:
        """The core nodes among which an edge chooses at random."""
        return [(edge + offset) % CORES for offset in range(self.JOINED_CORES)]

    def _values(self, node: int) -> dict[str, object]:
        values: dict[str, object] = {
            "node.name": f"n{node}",
            "node.data_dir": str(self._directory / f"n{node}"),
            "admin.bind": [f"127.0.0.1:{self._port('admin', node)}"],
            "cluster.client_port": self._port("nats", node),
        }
        if node < CORES:
            values["cluster.role"] = "core"
            values["cluster.cores"] = [f"127.0.0.1:{self._port('route', core)}" for core in range(CORES)]
            values["cluster.route_port"] = self._port("route", node)
            values["cluster.leaf_port"] = self._port("leaf", node)
        else:
            values["cluster.role"] = "edge"
            values["cluster.join"] = [f"127.0.0.1:{self._port('leaf', core)}" for core in self._joined(node - CORES)]
            values["listener.main.bind"] = ["127.0.0.1"]
            values["listener.main.port"] = self._port("mqtt", node)
        return values

    def _configuration(self, node: int) -> str:
        lines = [f"{key} = {json.dumps(value)}" for key, value in self._values(node).items()]
        return "\n".join(lines if node < CORES else lines + self._settings)

    def start(self, nodes: range) -> None:
        for node in nodes:
            file = self._directory / f"n{node}.toml"
            file.write_text(self._configuration(node))
            with file.with_suffix(".log").open("ab") as log:
                command = [str(self._binary), "-c", str(file)]
                self._processes[node] = subprocess.Popen(command, stdout=log, stderr=log, cwd=self._directory)
        deadline = time.monotonic() + START_TIMEOUT_S
        for node in nodes:
            while not self._is_ready(node):
                if time.monotonic() > deadline or self._processes[node].poll() is not None:
                    output = (self._directory / f"n{node}.log").read_text()
                    raise SystemExit(f"node {node} did not start: {output[-1000:]}")
                time.sleep(0.1)

    def _is_ready(self, node: int) -> bool:
        connection = http.client.HTTPConnection("127.0.0.1", self._port("admin", node), timeout=5)
        with contextlib.closing(connection), contextlib.suppress(OSError):
            connection.request("GET", self.READY_PATH)
            return connection.getresponse().status == 200
        return False

    def restart_edge(self, edge: int) -> None:
        node = CORES + edge
        self._processes[node].terminate()
        self._processes[node].wait(START_TIMEOUT_S)
        self.start(range(node, node + 1))

    def kill(self) -> None:
        for process in self._processes.values():
            process.kill()
            process.wait()

    def crash(self, node: int) -> None:
        """Kills a node and its nats-server at once."""
        for pid in self.pids_of(node):
            os.kill(pid, signal.SIGKILL)

    def _server_configuration(self, core: int) -> str:
        return (self._directory / f"n{core}/nats/nats-server.conf").read_text()

    def _request(self, core: int, account: str, subject: str, body: str = "") -> Any:
        """Sends a NATS request to a core node. `{id}` in the subject stands for that server."""
        configuration = self._server_configuration(core)
        [(user, password)] = re.findall(account + r' \{.*user: (\w+), password: "(.*?)"', configuration)
        with socket.create_connection(("127.0.0.1", self._port("nats", core)), 30) as server:
            lines = server.makefile("rb")
            subject = subject.format(id=json.loads(lines.readline().removeprefix(b"INFO"))["server_id"])
            login = json.dumps({"user": user, "pass": password, "verbose": False})
            inbox = f"_INBOX.{time.monotonic_ns()}"
            request = f"PUB {subject} {inbox} {len(body.encode())}\r\n{body}\r\n"
            server.sendall(f"CONNECT {login}\r\nSUB {inbox} 1\r\n{request}".encode())
            header = next(line for line in lines if line.startswith(b"MSG"))
            return json.loads(lines.read(int(header.split()[-1])))

    def cpu(self, nodes: range) -> float:
        return sum(cpu_seconds(self._processes[node].pid) for node in nodes)

    def pids_of(self, node: int) -> list[int]:
        """The node's process and its children."""
        pids = [self.pid(node)]
        for children in Path(f"/proc/{self.pid(node)}/task").glob("*/children"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                pids += map(int, children.read_text().split())
        return pids

    def pids(self) -> list[int]:
        return [pid for node in self._processes for pid in self.pids_of(node)]

    def log_start(self) -> int:
        """Rises with each trim."""
        return int(self._request(0, "MAST", "$JS.API.STREAM.INFO.MAST_LOG_1")["state"]["first_seq"])

    def log_end(self) -> int:
        return int(self._request(0, "MAST", "$JS.API.STREAM.INFO.MAST_LOG_1")["state"]["last_seq"])

    def move_log_leader(self, core: int) -> None:
        """Makes a core node the leader of the first partition."""
        placement = json.dumps({"placement": {"preferred": f"n{core}"}})
        deadline = time.monotonic() + START_TIMEOUT_S
        while time.monotonic() < deadline:
            # A stream does not respond during an election.
            with contextlib.suppress(TimeoutError, StopIteration):
                info = self._request(0, "MAST", "$JS.API.STREAM.INFO.MAST_LOG_1")
                if info.get("cluster", {}).get("leader") == f"n{core}":
                    return
                self._request(0, "MAST", "$JS.API.STREAM.LEADER.STEPDOWN.MAST_LOG_1", placement)
            time.sleep(1)
        raise SystemExit(f"node {core} did not become the log's leader")

    def sent_to_edge(self, edge: int) -> int:
        """The bytes of headers and payloads that the core nodes have sent to an edge."""
        servers = [self._request(core, "SYS", "$SYS.REQ.SERVER.{id}.LEAFZ")["data"] for core in range(CORES)]
        leaves = [leaf for server in servers for leaf in server["leafs"] or []]
        return sum(leaf["out_bytes"] for leaf in leaves if leaf["name"].startswith(f"edge-n{CORES + edge}-"))

    def memory(self, node: int) -> int:
        return resident_bytes(self._processes[node].pid)

    def usage(self) -> Usage:
        streams = self._request(0, "MAST", "$JS.API.STREAM.LIST")["streams"]
        servers = [self._request(core, "SYS", "$SYS.REQ.SERVER.{id}.VARZ")["data"] for core in range(CORES)]
        return Usage(
            writes=sum(stream["state"]["last_seq"] for stream in streams),
            messages=sum(server["in_msgs"] for server in servers),
            received_bytes=sum(server["in_bytes"] for server in servers),
            core_cpu_s=self.cpu(range(CORES)),
            edge_cpu_s=self.cpu(range(CORES, CORES + EDGES)),
        )


class CombinedCluster(Cluster):
    """Three nodes of the role `core,edge`. Each is the edge with its own number."""

    def _values(self, node: int) -> dict[str, object]:
        listener = {"listener.main.bind": ["127.0.0.1"], "listener.main.port": self.mqtt_port(node)}
        return super()._values(node) | {"cluster.role": "core,edge"} | listener

    def _configuration(self, node: int) -> str:
        return "\n".join([super()._configuration(node), *self._settings])

    def admin_address(self, edge: int) -> str:
        return f"127.0.0.1:{self._port('admin', edge)}"

    def start(self, nodes: range) -> None:
        super().start(range(nodes.start, min(nodes.stop, CORES)))


class NatsCluster(Cluster):
    """Three nats-servers with their own MQTT listeners, which sync each write as mast's core nodes do."""

    READY_PATH = "/healthz"

    def _configuration(self, node: int) -> str:
        routes = json.dumps([f"nats://127.0.0.1:{self._port('route', core)}" for core in range(CORES)])
        lines = [
            f"server_name: n{node}",
            f'listen: "127.0.0.1:{self._port("nats", node)}"',
            f'http: "127.0.0.1:{self._port("admin", node)}"',
            f'jetstream {{ store_dir: "{self._directory}/n{node}", sync_interval: always }}',
            f'cluster {{ name: fleet, listen: "127.0.0.1:{self._port("route", node)}", routes: {routes} }}',
            f'mqtt {{ listen: "127.0.0.1:{self.mqtt_port(node)}", stream_replicas: {CORES} }}',
            "accounts {",
            'MAST { jetstream: enabled, users: [{ user: device, password: "device" }] }',
            'SYS { users: [{ user: system, password: "system" }] }',
            "}",
            "system_account: SYS",
            "no_auth_user: device",
        ]
        return "\n".join(lines)

    def _server_configuration(self, core: int) -> str:
        return self._configuration(core)

    def start(self, nodes: range) -> None:
        super().start(range(nodes.start, min(nodes.stop, CORES)))

    def cpu(self, nodes: range) -> float:
        return super().cpu(range(nodes.start, min(nodes.stop, CORES)))


@contextlib.contextmanager
def running_cluster(
    binary: Path, first_port: int, settings: list[str], kind: type[Cluster] = Cluster
) -> Iterator[Cluster]:
    """`settings` are further lines of the edges' configuration, with dotted keys."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, SECRET_FILE).write_bytes(TOKEN_SECRET)
        cluster = kind(binary, Path(directory), first_port, settings)
        try:
            cluster.start(range(CORES + EDGES))
            yield cluster
        finally:
            cluster.kill()
