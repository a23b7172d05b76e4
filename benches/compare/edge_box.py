"""Measures what a single node costs on a small box: idle wakeups, bytes written, and disk held by offline devices."""

import argparse
import contextlib
import re
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

PAYLOAD_BYTES = 50_000
BURST = 20


def string(text: str) -> bytes:
    return len(text).to_bytes(2, "big") + text.encode()


class Client:
    """A minimal MQTT 3.1.1 client with a persistent session."""

    def __init__(self, port: int, name: str) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), 60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        self.send(0x10, string("MQTT") + bytes([4, 0, 0, 0]) + string(name))
        self.receive()

    def send(self, kind: int, body: bytes) -> None:
        header = [kind]
        length = len(body)
        while length > 127:
            header.append(length & 127 | 128)
            length >>= 7
        self.socket.sendall(bytes([*header, length]) + body)

    def receive(self) -> bytes:
        self.input.read(1)
        length = 0
        for shift in range(0, 28, 7):
            [digit] = self.input.read(1)
            length |= (digit & 127) << shift
            if digit < 128:
                break
        return self.input.read(length)

    def subscribe(self, topic: str) -> None:
        self.send(0x82, b"\0\1" + string(topic) + b"\1")
        self.receive()

    def publish(self, topic: str, payload: bytes, count: int = 1) -> None:
        for number in range(1, count + 1):
            self.send(0x32, string(topic) + number.to_bytes(2, "big") + payload)
        for _ in range(count):
            self.receive()

    def close(self) -> None:
        self.input.close()
        self.socket.close()


@dataclass(frozen=True)
class Broker:
    pid: int
    port: int
    directory: Path

    def counter(self, files: str, name: str) -> int:
        texts = (path.read_text() for path in Path(f"/proc/{self.pid}").glob(files))
        return sum(int(value) for text in texts for value in re.findall(rf"^{name}:\s+(\d+)", text, re.MULTILINE))


@contextlib.contextmanager
def start(binary: str) -> Iterator[Broker]:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
        command = [binary, "--data-dir", directory, "--port", str(port)]
        with subprocess.Popen(command, env={"MAST__ADMIN__BIND": ""}, stderr=subprocess.DEVNULL) as process:
            try:
                time.sleep(12)
                yield Broker(process.pid, port, Path(directory))
            finally:
                process.kill()


def wakeups(broker: Broker, seconds: int) -> str:
    before = broker.counter("task/*/status", "voluntary_ctxt_switches")
    time.sleep(seconds)
    return f"{(broker.counter('task/*/status', 'voluntary_ctxt_switches') - before) / seconds:.1f} per second"


def writes(broker: Broker, seconds: int) -> str:
    client = Client(broker.port, "sensor")
    before = broker.counter("io", "write_bytes")
    for _ in range(seconds):
        client.send(0x31, string("reading") + bytes(100))
        time.sleep(1)
    return f"{(broker.counter('io', 'write_bytes') - before) / seconds:.0f} bytes per retained QoS 0 message"


def disk(broker: Broker, seconds: int) -> str:
    writer = Client(broker.port, "writer")
    consumer = Client(broker.port, "consumer")
    consumer.subscribe("t")
    for number in range(1000):
        with contextlib.closing(Client(broker.port, f"device-{number}")) as device:
            device.subscribe(f"dev/{number}/cmd")
        writer.publish(f"dev/{number}/cmd", b"command")
        for _ in range(2):
            writer.publish("t", bytes(PAYLOAD_BYTES), BURST)
            for _ in range(BURST):
                consumer.send(0x40, consumer.receive()[3:5])
    time.sleep(seconds)
    used = sum(path.stat().st_blocks * 512 for path in broker.directory.rglob("*"))
    for number in range(1000):
        with contextlib.closing(Client(broker.port, f"device-{number}")) as device:
            if not device.receive().endswith(b"command"):
                raise SystemExit(f"device {number} has lost its message")
    return f"{used / 1e6:.0f} MB after 2,000 MB"


def main() -> None:
    measures = {"wakeups": wakeups, "writes": writes, "disk": disk}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("measure", choices=list(measures))
    parser.add_argument("--seconds", type=int, default=30, help="how long to measure, or to wait before measuring disk")
    options = parser.parse_args()
    with start(options.binary) as broker:
        print(measures[options.measure](broker, options.seconds))


if __name__ == "__main__":
    main()
