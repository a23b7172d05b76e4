"""Drains an edge behind the manual's HAProxy, and measures how long each of its clients is not served."""

import asyncio
import contextlib
import itertools
import json
import os
import re
import shutil
import socket
import statistics
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import cli
from cluster import EDGES, Cluster, running_cluster
from programs import ROOT, executable
from slow_service import HOST, packet, string
from waiting import until

REQUIRED_S = 3
AIM_S = 1
RETRY_PAUSE_S = 0.1
TIMEOUT_S = 180
CONCURRENT_SETUPS = 20
CONNACK = 0x20
PUBACK = 0x40
EDGE_SETTINGS = ['listener.main.proxy = { mode = "required", trusted = ["127.0.0.0/8"] }']


@dataclass(frozen=True)
class Outage:
    """From a client's disconnection until its next publish is acknowledged."""

    began: float
    ended: float
    refusals: int


class Client:
    """An MQTT 3.1.1 client with a persistent session, which cannot follow a server reference."""

    _reader: asyncio.StreamReader
    _writer: asyncio.StreamWriter

    def __init__(self, name: str, port: int) -> None:
        self._name = name
        self._port = port

    async def connect(self, *, resumes: bool) -> bool:
        """Makes one attempt. True once a message is acknowledged."""
        self._reader, self._writer = await asyncio.open_connection(HOST, self._port)
        self._writer.write(packet(0x10, string("MQTT") + b"\x04\x00\x00\x00" + string(self._name)))
        with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
            kind, _, is_present, code = await self._reader.readexactly(4)
            if kind == CONNACK and code == 0:
                if resumes and not is_present:
                    raise SystemExit(f"{self._name} lost its session")
                self._writer.write(packet(0x32, string(f"state/{self._name}") + b"\0\1"))
                return (await self._reader.readexactly(4))[0] == PUBACK
        self._writer.close()
        return False

    async def next_outage(self) -> Outage:
        with contextlib.suppress(ConnectionError):
            await self._reader.read()
        began = time.monotonic()
        self._writer.close()
        refusals = 0
        while not await self.connect(resumes=True):
            refusals += 1
            await asyncio.sleep(RETRY_PAUSE_S)
        return Outage(began, time.monotonic(), refusals)


def haproxy_configuration(cluster: Cluster, port: int) -> str:
    """The manual's file with this cluster's addresses."""
    example = (ROOT / "docs/examples/haproxy.cfg").read_text().replace("bind :1883", f"bind {HOST}:{port}")
    servers = "".join(
        f"    server edge{edge + 1} {HOST}:{cluster.mqtt_port(edge)} id {edge + 1} "
        f"port {cluster.admin_address(edge).rpartition(':')[2]}\n"
        for edge in range(EDGES)
    )
    return re.sub(r"(    server .*\n)+", servers, example)


def is_listening(port: int) -> bool:
    with contextlib.suppress(OSError), socket.create_connection((HOST, port), 1):
        return True
    return False


async def drain(mast: Path, cluster: Cluster, port: int, count: int) -> tuple[float, list[Outage]]:
    """Returns the time of the command, and the outages of the first edge's clients."""
    clients = [Client(f"device{number}", port) for number in range(count)]
    for first in range(0, count, CONCURRENT_SETUPS):
        batch = clients[first : first + CONCURRENT_SETUPS]
        if not all(await asyncio.gather(*(client.connect(resumes=False) for client in batch))):
            raise SystemExit("a client was refused before the drain")
    environment = {**os.environ, "MAST_TOKEN": cluster.bootstrap_token(), "MAST_ADMIN": cluster.admin_address(1)}
    status = await asyncio.create_subprocess_exec(
        mast, "cluster", "status", "--json", env=environment, stdout=subprocess.PIPE
    )
    output, _ = await status.communicate()
    edge = next(node for node in json.loads(output)["nodes"] if node["role"] == "edge")
    if not edge["clients"]:
        raise SystemExit("the first edge has no clients; raise --clients")
    pending = asyncio.as_completed([asyncio.create_task(client.next_outage()) for client in clients])
    started = time.monotonic()
    command = await asyncio.create_subprocess_exec(mast, "drain", edge["name"], "--wait", env=environment)
    if await command.wait() != 0:
        raise SystemExit("the drain failed")
    return started, [await outage for outage in itertools.islice(pending, edge["clients"])]


def report(started: float, outages: list[Outage]) -> int:
    seconds = [outage.ended - outage.began for outage in outages]
    print(f"{len(outages)} clients moved, with {sum(outage.refusals for outage in outages)} refused attempts")
    print(f"the first was disconnected {min(outage.began for outage in outages) - started:.2f} s after the command")
    print(
        f"served again after: median {statistics.median(seconds):.3f} s, maximum {max(seconds):.3f} s "
        f"(required {REQUIRED_S} s, aim {AIM_S} s)"
    )
    return int(max(seconds) > REQUIRED_S)


def main() -> int:
    parser = cli.new_parser("drain.py", __doc__)
    parser.add_argument("mast", type=executable, help="the broker's binary")
    parser.add_argument("--clients", type=cli.positive_integer, default=900, help="on all three edges; default: 900")
    options = parser.parse_args()
    haproxy = shutil.which("haproxy") or executable("/usr/sbin/haproxy")
    port = options.port + 50
    with running_cluster(options.mast, options.port, EDGE_SETTINGS) as cluster, TemporaryDirectory() as directory:
        file = Path(directory, "haproxy.cfg")
        file.write_text(haproxy_configuration(cluster, port))
        with subprocess.Popen([haproxy, "-q", "-n", str(2 * options.clients), "-f", file]) as proxy:
            try:
                until("HAProxy to listen", lambda: is_listening(port))
                measurement = drain(options.mast, cluster, port, options.clients)
                return report(*asyncio.run(asyncio.wait_for(measurement, TIMEOUT_S)))
            finally:
                proxy.terminate()


if __name__ == "__main__":
    cli.run(main)
