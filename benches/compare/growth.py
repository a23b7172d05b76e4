"""Measures how the CPU time of `mast apply`, of a start and of one more tenant grows with the number of tenants.

The tenants' plan has a stream, a group and presence, and a service and a shared connector select them. No message is sent.
"""

import contextlib
import os
import resource
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import cli
import programs
from brokers import Launcher
from cluster import cpu_seconds
from deployment import call
from waiting import until

PLAN = """
presence.enabled = true
stream.s.filter = "s/#"
group.g.filter = "g/#"
"""
BROKER = """
[service.backend]
plans = ["pro"]
topics = ["tele/#"]
secret = {{ env = "BACKEND_SECRET" }}

[connector.hook]
plans = ["pro"]
url = "http://127.0.0.1:{port}/"
topics = ["tele/#"]
"""
# The background jobs look at a change within this time.
FOLLOW_UP_S = 2.5
IDLE_SAMPLE_S = 10
# A node that has started counts as idle once it uses at most this multiple of its earlier idle CPU time.
IDLE_MARGIN = 1.5
ADDED_TENANTS = 100
MAX_GROWTH = 13
MAX_ONE_MORE = 2


@dataclass(frozen=True)
class Node:
    pid: int
    port: int
    token: str

    def call(self, method: str, path: str, body: object) -> None:
        call(f"127.0.0.1:{self.port}", self.token, method, path, body)

    def is_ready(self) -> bool:
        try:
            with socket.create_connection(("127.0.0.1", self.port)) as probe:
                probe.sendall(b"GET /readyz HTTP/1.0\r\n\r\n")
                return b" 200 " in probe.recv(64)
        except ConnectionError:
            return False

    def cores_used(self, seconds: float) -> float:
        before = cpu_seconds(self.pid)
        time.sleep(seconds)
        return (cpu_seconds(self.pid) - before) / seconds

    def cpu_of_start(self, idle_cores: float) -> float:
        """Includes what the node does after it is ready, beyond its idle cost."""
        ready = time.monotonic()
        until("an idle node", lambda: self.cores_used(FOLLOW_UP_S) <= IDLE_MARGIN * idle_cores + 0.005)
        return cpu_seconds(self.pid) - idle_cores * (time.monotonic() - ready)

    def cpu_of_one_more(self) -> float:
        """Includes what the background jobs do afterwards, beyond the idle cost."""
        idle_cores = self.cores_used(IDLE_SAMPLE_S)
        before = cpu_seconds(self.pid)
        started = time.monotonic()
        for number in range(ADDED_TENANTS):
            self.call("POST", "/tenants", {"name": f"added{number}", "plan": "pro"})
        time.sleep(FOLLOW_UP_S)
        return (cpu_seconds(self.pid) - before - idle_cores * (time.monotonic() - started)) / ADDED_TENANTS


@dataclass(frozen=True)
class Costs:
    """CPU seconds."""

    apply: float
    start: float
    one_more: float


def clean_environment() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith("MAST_")}


@contextlib.contextmanager
def running(binary: Path, launcher: Launcher) -> Iterator[Node]:
    directory = launcher.directory
    port = launcher.free_port()
    settings = [
        f'admin.bind = ["127.0.0.1:{port}"]',
        'listener.main.bind = ["127.0.0.1"]',
        f"listener.main.port = {launcher.free_port()}",
    ]
    (directory / "mast.toml").write_text("\n".join(settings))
    command = [str(binary), "--config", "mast.toml", "--data-dir", "data", "--shards", "2", "--log-level", "error"]
    token_file = directory / "data/bootstrap-token"
    with subprocess.Popen(command, cwd=directory, env=clean_environment()) as process:
        try:
            until("the bootstrap token", lambda: token_file.exists() and token_file.stat().st_size > 0)
            node = Node(process.pid, port, token_file.read_text().strip())
            until("the start", node.is_ready)
            yield node
        finally:
            process.terminate()


def write_files(directory: Path, tenants: int, target_port: int) -> None:
    (directory / "plans").mkdir(parents=True)
    (directory / "plans/pro.toml").write_text(PLAN)
    (directory / "broker.toml").write_text(BROKER.format(port=target_port))
    (directory / "tenants").mkdir()
    for number in range(tenants):
        (directory / f"tenants/t{number}.toml").write_text('plan = "pro"\n')


def cpu_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def apply(binary: Path, node: Node, files: Path) -> float:
    """The CPU time of the command and of the node."""
    variables = {
        "MAST_TOKEN": node.token,
        "MAST_ADMIN": f"127.0.0.1:{node.port}",
        "BACKEND_SECRET": f"mast_{os.urandom(16).hex()}",
    }
    before = cpu_of_children() + cpu_seconds(node.pid)
    command = [str(binary), "apply", "-f", str(files), "--yes"]
    subprocess.run(command, env=clean_environment() | variables, stdout=subprocess.DEVNULL, check=True)
    time.sleep(FOLLOW_UP_S)
    return cpu_of_children() + cpu_seconds(node.pid) - before


def measure(binary: Path, tenants: int, first_port: int) -> Costs:
    with tempfile.TemporaryDirectory() as directory, socket.create_server(("127.0.0.1", 0)) as target:
        launcher = Launcher(Path(directory), first_port)
        files = Path(directory, "files")
        write_files(files, tenants, target.getsockname()[1])
        with running(binary, launcher) as node:
            applied = apply(binary, node, files)
            idle_cores = node.cores_used(IDLE_SAMPLE_S)
        with running(binary, launcher) as node:
            started = node.cpu_of_start(idle_cores)
            one_more = node.cpu_of_one_more()
    print(f"| {tenants} | {applied:.2f} | {started:.2f} | {one_more * 1000:.2f} | {idle_cores:.3f} |", flush=True)
    return Costs(applied, started, one_more)


def main() -> int:
    parser = cli.new_parser("growth.py", __doc__)
    parser.add_argument(
        "--tenants", type=cli.positive_integer, default=10_000, help="the largest size (default: 10000)"
    )
    options = parser.parse_args()
    if options.tenants < 100:
        parser.error("--tenants must be at least 100")
    binary = programs.mast()
    print("| Tenants | `apply`, CPU s | Start, CPU s | One more tenant, CPU ms | Idle CPU cores |")
    print("| ---: | ---: | ---: | ---: | ---: |")
    small, medium, large = (measure(binary, options.tenants // divisor, options.port) for divisor in (100, 10, 1))
    growths = [large.apply / medium.apply, large.start / medium.start]
    one_more = large.one_more / small.one_more
    print(f"Ten times the tenants: `apply` {growths[0]:.1f} x, start {growths[1]:.1f} x (at most {MAX_GROWTH})")
    print(f"One more among a hundred times the tenants: {one_more:.1f} x (at most {MAX_ONE_MORE})")
    return int(max(growths) > MAX_GROWTH or one_more > MAX_ONE_MORE)


if __name__ == "__main__":
    cli.run(main)
