"""Measures a service with many tenants: a replica's join, the CPU time per message, and a quiet tenant's latency."""

import json
import socket
import struct
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import cli
import device
import programs
from brokers import Launcher, Mast
from cluster import cpu_seconds, running_cluster
from deployment import call
from edge_box import string
from scenarios import SCENARIOS

TIMEOUT_S = 60
PAYLOAD = bytes(64)
# Each device sends this many messages in a round of the CPU measurement.
BURST = 10
ROUNDS = 20
FILL_BATCH = 2000
QUIET_INTERVAL_S = 0.01
PUBLISH = 3


def packet(first: int, body: bytes) -> bytes:
    head = bytearray([first])
    left = len(body)
    while left >= 128:
        left, digit = divmod(left, 128)
        head.append(digit | 128)
    return bytes(head) + bytes([left]) + body


class Client:
    """An MQTT 3.1.1 client at QoS 1. The messages that it receives are shorter than 128 bytes."""

    def __init__(self, port: int, user: str, password: str) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._unread = b""
        login = string("") + string(user) + string(password)
        self._socket.sendall(packet(0x10, string("MQTT") + bytes([4, 0xC2, 0, 0]) + login))
        if self._read(4)[3] != 0:
            raise SystemExit(f"{user} could not connect")

    def _fill(self) -> None:
        more = self._socket.recv(1 << 18)
        if not more:
            raise SystemExit("the broker has closed a connection")
        self._unread += more

    def _read(self, count: int) -> bytes:
        while len(self._unread) < count:
            self._fill()
        data = self._unread[:count]
        self._unread = self._unread[count:]
        return data

    def subscribe(self, topic_filter: str) -> None:
        """A refused filter shows as a timeout of the next `receive`."""
        self._socket.sendall(packet(0x82, b"\0\1" + string(topic_filter) + b"\1"))

    def send(self, topic: str, count: int, payload: bytes = PAYLOAD) -> None:
        start = packet(0x32, string(topic) + bytes(2) + payload)[: -2 - len(payload)]
        self._socket.sendall(b"".join(start + (number + 1).to_bytes(2, "big") + payload for number in range(count)))

    def await_acknowledgements(self, count: int) -> None:
        self._read(4 * count)

    def receive(self) -> list[bytes]:
        """Waits for input, acknowledges its messages and returns their payloads."""
        self._fill()
        data = self._unread
        payloads = []
        acknowledgements = []
        at = 0
        while at + 2 <= len(data) and (end := at + 2 + data[at + 1]) <= len(data):
            if data[at] >> 4 == PUBLISH:
                packet_id = at + 4 + data[at + 3]
                acknowledgements.append(b"\x40\2" + data[packet_id : packet_id + 2])
                payloads.append(data[packet_id + 2 : end])
            at = end
        self._unread = data[at:]
        self._socket.sendall(b"".join(acknowledgements))
        return payloads

    def drain(self, count: int) -> None:
        while count > 0:
            count -= len(self.receive())

    def close(self) -> None:
        self._socket.sendall(b"\xe0\0")
        while self._socket.recv(1 << 18):
            pass
        self._socket.close()


class Bench:
    def __init__(self, port: int, address: str, token: str, tenants: list[str]) -> None:
        self._port = port
        self._address = address
        self._token = token
        started = time.monotonic()
        settings = {"tenants": ["t*"], "topics": ["tele/#"], "max_messages": 10_000_000}
        created = call(address, token, "PUT", "/services/backend", settings)
        if created.get("warnings"):
            raise SystemExit(f"the service is not ready: {created['warnings']}")
        print(f"Creating the service for {len(tenants)} tenants: {time.monotonic() - started:.2f} s")
        self._secret: str = created["secret"]
        self._devices = [self._device(tenant) for tenant in tenants]

    def _device(self, tenant: str) -> Client:
        return Client(self._port, "device", device.token(tenant))

    def _replica(self) -> Client:
        replica = Client(self._port, "_global:backend", self._secret)
        replica.subscribe("+/tele/#")
        return replica

    def join(self) -> None:
        publish_round(self._devices, "tele", 1)
        started = time.monotonic()
        replica = self._replica()
        replica.drain(len(self._devices))
        print(f"A replica joins and receives a message of every tenant: {time.monotonic() - started:.2f} s")
        replica.close()

    def cpu(self, spent: Callable[[], float]) -> None:
        """The group gets the same messages from as many devices, all in one tenant."""
        replica = self._replica()
        service_us = cpu_per_message(self._devices, "tele", replica, spent)
        replica.close()
        group = {"settings": {"filter": "g/#", "order": "topic"}}
        call(self._address, self._token, "PUT", "/tenants/t0/groups/g", group)
        member = self._device("t0")
        member.subscribe("$share/g/g/#")
        group_us = cpu_per_message([self._device("t0") for _ in self._devices], "g", member, spent)
        print(f"CPU per message: service {service_us:.1f} µs, group {group_us:.1f} µs, {service_us / group_us:.2f} x")

    def latency(self, backlog: int) -> None:
        busy, quiet = self._devices[:2]
        for sent in range(0, backlog, FILL_BATCH):
            count = min(FILL_BATCH, backlog - sent)
            busy.send(f"tele/{sent // FILL_BATCH % 100}", count)
            busy.await_acknowledgements(count)
        replica = self._replica()
        # The join is measured separately.
        quiet.send("tele/0", 1, bytes(1))
        payloads: list[bytes] = []
        while bytes(1) not in payloads:
            payloads = replica.receive()
            backlog -= payloads.count(PAYLOAD)
        started = time.monotonic()
        drained = backlog
        sent = 0
        latencies: list[float] = []
        while backlog > 0 or len(latencies) < sent:
            # Each message carries the time at which it was due, so that a stall counts for all that it delays.
            while backlog > 0 and (due := started + sent * QUIET_INTERVAL_S) <= time.monotonic():
                quiet.send("tele/0", 1, struct.pack("d", due))
                sent += 1
            for payload in replica.receive():
                if payload == PAYLOAD:
                    backlog -= 1
                else:
                    latencies.append(time.monotonic() - struct.unpack("d", payload)[0])
        if not latencies:
            raise SystemExit("the backlog was drained before the measurement began; raise --backlog")
        rate = drained / (time.monotonic() - started)
        p99_ms = sorted(latencies)[len(latencies) * 99 // 100] * 1000
        print(f"A quiet tenant's p99: {p99_ms:.1f} ms of {sent} messages, while another drains {rate:,.0f} a second")


def publish_round(devices: list[Client], prefix: str, count: int) -> None:
    for number, client in enumerate(devices):
        client.send(f"{prefix}/{number}", count)
    for client in devices:
        client.await_acknowledgements(count)


def cpu_per_message(devices: list[Client], prefix: str, receiver: Client, spent: Callable[[], float]) -> float:
    """In microseconds, for publishing, storing and delivering. The round that includes the join does not count."""
    publish_round(devices, prefix, 1)
    receiver.drain(len(devices))
    before = spent()
    for _ in range(ROUNDS):
        publish_round(devices, prefix, BURST)
        receiver.drain(len(devices) * BURST)
    return (spent() - before) * 1e6 / (ROUNDS * BURST * len(devices))


def main() -> int:
    parser = cli.new_parser("services.py", __doc__)
    parser.add_argument("--tenants", type=cli.positive_integer, default=1000, help="at least 2; default: 1000")
    parser.add_argument("--backlog", type=cli.positive_integer, default=1_000_000, help="default: 1000000")
    parser.add_argument("--cluster", action="store_true", help="measure only the join, on an edge of a cluster")
    options = parser.parse_args()
    tenants = [f"t{number}" for number in range(max(options.tenants, 2))]
    with tempfile.TemporaryDirectory() as directory:
        launcher = Launcher(Path(directory), options.port)
        secret_file = Path(directory) / "token-secret"
        secret_file.write_bytes(device.TOKEN_SECRET)
        settings = [
            "listener.main.services = true",
            f'jwt.secret_file = "{secret_file}"',
            'jwt.algorithms = ["HS256"]',
            'jwt.audience = ["*"]',
            'jwt.tenant_claim = "tenant"',
            f"tenants.names = {json.dumps(['default', *tenants])}",
        ]
        if options.cluster:
            with running_cluster(programs.mast(), options.port, settings) as cluster:
                Bench(cluster.mqtt_port(0), cluster.admin_address(0), cluster.bootstrap_token(), tenants).join()
            return 0
        address = f"127.0.0.1:{launcher.free_port()}"
        scenario = next(scenario for scenario in SCENARIOS if scenario.name == "p2p.q1")
        broker = Mast("mast", programs.mast(), settings=tuple(settings), admin_address=address)
        with launcher.start(broker, scenario) as running:
            token = next(launcher.directory.glob("*/data/bootstrap-token")).read_text().strip()
            bench = Bench(running.port, address, token, tenants)
            bench.join()
            bench.cpu(lambda: cpu_seconds(running.process.pid))
            bench.latency(options.backlog)
    return 0


if __name__ == "__main__":
    cli.run(main)
