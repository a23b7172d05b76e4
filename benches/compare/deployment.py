"""A single node, or three core nodes with three edges, for the benchmarks with many tenants."""

import contextlib
import http.client
import json
import resource
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from brokers import Launcher, Mast
from cluster import CORES, EDGES, SECRET_FILE, running_cluster
from device import TOKEN_SECRET
from scenarios import SCENARIOS

TOPOLOGIES = ["node", "cluster"]
TIMEOUT_S = 60


def call(address: str, token: str, method: str, path: str, body: object = None) -> Any:
    with contextlib.closing(http.client.HTTPConnection(address, timeout=TIMEOUT_S)) as admin:
        text = None if body is None else json.dumps(body)
        admin.request(method, f"/api/v1{path}", text, {"Authorization": f"Bearer {token}"})
        response = admin.getresponse()
        content = response.read()
    if response.status >= 300:
        raise SystemExit(f"{method} {path}: {response.status} {content!r}")
    return json.loads(content or "null")


@dataclass(frozen=True)
class Deployment:
    """Requests go to the first edge, and clients connect to the second. They log in with `device.token`."""

    admin_addresses: list[str]
    token: str
    mqtt_port: int
    # The process IDs. A single node counts as an edge.
    edges: list[int]
    cores: list[int]

    def call(self, method: str, path: str, body: object = None, *, edge: int = 0) -> Any:
        return call(self.admin_addresses[edge], self.token, method, path, body)


def login_settings(secret_file: str | Path) -> list[str]:
    return ['jwt.algorithms = ["HS256"]', 'jwt.audience = ["*"]', f'jwt.secret_file = "{secret_file}"']


@contextlib.contextmanager
def running_node(binary: Path, first_port: int, *settings: str) -> Iterator[Deployment]:
    with tempfile.TemporaryDirectory() as directory:
        secret_file = Path(directory, SECRET_FILE)
        secret_file.write_bytes(TOKEN_SECRET)
        launcher = Launcher(Path(directory), first_port)
        address = f"127.0.0.1:{launcher.free_port()}"
        scenario = next(scenario for scenario in SCENARIOS if scenario.name == "p2p.q1")
        broker = Mast("mast", binary, settings=(*login_settings(secret_file), *settings), admin_address=address)
        with launcher.start(broker, scenario) as running:
            token = next(launcher.directory.glob("*/data/bootstrap-token")).read_text().strip()
            yield Deployment([address], token, running.port, [running.process.pid], [])


@contextlib.contextmanager
def running(topology: str, binary: Path, first_port: int) -> Iterator[Deployment]:
    if topology == "node":
        with running_node(binary, first_port) as node:
            yield node
        return
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(open_files, 200_000), open_files))
    settings = [*login_settings(SECRET_FILE), "limits.accept_rate = 1000000", "limits.accept_burst = 1000000"]
    with running_cluster(binary, first_port, settings) as cluster:
        yield Deployment(
            admin_addresses=[cluster.admin_address(edge) for edge in range(EDGES)],
            token=cluster.bootstrap_token(),
            mqtt_port=cluster.mqtt_port(1),
            edges=[cluster.pid(CORES + edge) for edge in range(EDGES)],
            cores=[cluster.pid(core) for core in range(CORES)],
        )
