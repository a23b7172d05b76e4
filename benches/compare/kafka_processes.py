"""Runs Apache Kafka and a single mast node on loopback. An ExitStack ends the processes and deletes their data."""

import json
import os
import socket
import struct
import subprocess
import tempfile
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

from waiting import DEADLINE_SECONDS, until

HOST = f"127.76.{os.getpid() // 250 % 250}.{os.getpid() % 250 + 1}"
MQTT_PORT = 11883
ADMIN_PORT = 18080
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).parent / "../../target")).resolve()
INSTALLED = TARGET / "real-clients/kafka"
JAVA = [
    "java",
    "-Xmx512m",
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-Djava.net.preferIPv4Stack=true",
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
    f"--class-path={INSTALLED}/classes:{INSTALLED}/lib/*",
]


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


def port_of(broker: int) -> int:
    return 19000 + broker


def spawn(stack: ExitStack, command: list[str]) -> subprocess.Popen[str]:
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    stack.enter_context(process)
    stack.callback(process.kill)
    return process


class Record(NamedTuple):
    partition: int
    timestamp: int
    key: str
    value: str
    headers: dict[str, str]


class Kafka:
    """Starts with broker 1, which is also the controller. All timeouts are Kafka's defaults."""

    def __init__(self, stack: ExitStack) -> None:
        if not INSTALLED.exists():
            raise SystemExit(f"{INSTALLED} is missing: run tests/counterparts/kafka.sh")
        self._stack = stack
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self._process = spawn(stack, [*JAVA, "KafkaCluster", f"{HOST}:{port_of(1)}"])
        self.start(1)

    def _request(self, command: str, **fields: object) -> Any:
        print(json.dumps({"command": command, **fields}), file=self._process.stdin, flush=True)
        assert self._process.stdout
        return json.loads(self._process.stdout.readline())

    def _configure(self, broker: int) -> str:
        controller = f"{HOST}:{port_of(0)}"
        roles = "broker"
        listeners = f"PLAINTEXT://{HOST}:{port_of(broker)}"
        if broker == 1:
            roles += ",controller"
            listeners += f",CONTROLLER://{controller}"
        file = self._directory / f"{broker}.properties"
        file.write_text(
            f"node.id={broker}\nprocess.roles={roles}\nlisteners={listeners}\nlog.dirs={self._directory}/{broker}\n"
            f"controller.quorum.voters=1@{controller}\ncontroller.listener.names=CONTROLLER\n"
            "log.cleaner.dedupe.buffer.size=4194304\n"
        )
        return str(file)

    def start(self, broker: int) -> None:
        self._request("start", id=broker, file=self._configure(broker))

    def start_separately(self, broker: int) -> subprocess.Popen[str]:
        """Starts a broker in its own process, so that it can be killed, and waits until it answers."""
        file = self._configure(broker)
        if not (self._directory / str(broker)).exists():
            cluster = (self._directory / "1/meta.properties").read_text().split("cluster.id=")[1].split()[0]
            command = [*JAVA, "kafka.tools.StorageTool", "format", f"--cluster-id={cluster}", "--config", file]
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
        process = spawn(self._stack, [*JAVA, "kafka.Kafka", file])
        until(f"broker {broker}", lambda: is_listening(port_of(broker)))
        return process

    def create_topic(self, topic: str, replicas: list[list[int]]) -> None:
        settings = {"message.timestamp.type": "LogAppendTime", "min.insync.replicas": "2"}
        self._request("create_topic", topic=topic, replicas=replicas, settings=settings)

    def records(self, topic: str) -> list[Record]:
        return [Record(*fields) for fields in self._request("records", topic=topic)]


class Mast:
    """A node whose connectors each write `t/#` to the Kafka topic with the connector's name."""

    def __init__(self, stack: ExitStack, binary: str) -> None:
        self._stack = stack
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.start(binary)

    def start(self, binary: str) -> None:
        file = self._directory / "mast.toml"
        file.write_text(f"[listener.main]\nbind = ['{HOST}']\nport = {MQTT_PORT}\n[admin]\nbind = '{HOST}:{ADMIN_PORT}'\n")
        self.process = spawn(self._stack, [binary, f"--config={file}", f"--data-dir={self._directory}/data", "--log-level=error"])
        token = self._directory / "data/bootstrap-token"
        until("mast", lambda: is_listening(MQTT_PORT) and is_listening(ADMIN_PORT) and token.exists())
        self._socket = self._stack.enter_context(socket.create_connection((HOST, MQTT_PORT), DEADLINE_SECONDS))
        self._input = self._socket.makefile("rb")
        self._socket.sendall(b"\x10\x0c\0\x04MQTT\x04\x02\0\0\0\0")
        connack = self._input.read(4)
        assert connack == b"\x20\x02\0\0", connack
        self._token = token.read_text().strip()

    def connector(self, method: str, name: str, **settings: object) -> Any:
        request = urllib.request.Request(
            f"http://{HOST}:{ADMIN_PORT}/api/v1/tenants/default/connectors/{name}",
            json.dumps({"settings": settings}).encode() if settings else None,
            {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"},
            method=method,
        )
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=DEADLINE_SECONDS) as response:
            return json.load(response)

    def create(self, name: str, broker: int, **settings: object) -> None:
        self.connector("PUT", name, url=[f"kafka://{HOST}:{port_of(broker)}"], topics=["t/#"], kafka_topic=name, **settings)
        until("the connector", lambda: self.connector("GET", name)["state"] in ("connected", "disabled"))

    def until_delivered(self, name: str, count: int) -> None:
        until(f"{count} deliveries", lambda: self.connector("GET", name)["delivered"] >= count)

    def publish(self, messages: list[tuple[str, str]]) -> None:
        """Publishes topics and payloads with QoS 1. Each packet must be shorter than 128 bytes."""
        packets = bytearray()
        for packet_id, (topic, payload) in enumerate(messages, 1):
            body = struct.pack(">H", len(topic.encode())) + topic.encode() + struct.pack(">H", packet_id) + payload.encode()
            packets += struct.pack("Bb", 0x32, len(body)) + body
        self._socket.sendall(packets)
        pubacks = self._input.read(4 * len(messages))
        assert len(pubacks) == 4 * len(messages), "mast closed the connection"

    def cpu_seconds(self) -> float:
        user, system = Path(f"/proc/{self.process.pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13]
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")
