"""Compares the CONNACK time of a clean start that discards a backlog with that of one that discards no messages."""

import asyncio
import contextlib
import http.client
import os
import re
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

import cli
from device import Device
from programs import executable
from slow_service import CONNACK, HOST, packet, string
from waiting import until

CLIENT = "device"
METRICS_TOKEN = "metrics-token-for-benchmarks"
TOPIC = "commands"
BATCH = 500
MAX_RATIO = 2
# Both kinds of start find the broker equally idle.
SETTLE_S = 0.5
HTTP_TIMEOUT_S = 60
ROUND_TIMEOUT_S = 600


def get(port: int, path: str) -> str | None:
    """None unless the admin endpoint responds with 200."""
    connection = http.client.HTTPConnection(HOST, port + 1, timeout=HTTP_TIMEOUT_S)
    with contextlib.closing(connection), contextlib.suppress(ConnectionError):
        connection.request(
            "GET", path, headers={"Authorization": f"Bearer {METRICS_TOKEN}"}
        )
        response = connection.getresponse()
        if response.status == http.client.OK:
            return response.read().decode()
    return None


def discarded(port: int) -> int:
    counts = re.findall(
        r'\nmast_dropped_total\{.*reason="clean_start".*\} (\d+)',
        get(port, "/metrics") or "",
    )
    return sum(map(int, counts))


async def queue_and_start(port: int, messages: int) -> float:
    """Returns the seconds from CONNECT to CONNACK."""
    device = Device(CLIENT)
    await device.connect(port, resumes=False)
    await device.subscribe(TOPIC)
    await device.disconnect()
    backend = Device("backend")
    await backend.connect(port, resumes=False)
    for sent in range(0, messages, BATCH):
        await backend.publish([TOPIC] * min(BATCH, messages - sent))
    await backend.disconnect()
    reader, writer = await asyncio.open_connection(HOST, port)
    with contextlib.closing(writer):
        await asyncio.sleep(SETTLE_S)
        started = time.perf_counter()
        writer.write(
            packet(0x10, string("MQTT") + b"\x04\x02\x00\x3c" + string(CLIENT))
        )
        if await reader.readexactly(len(CONNACK)) != CONNACK:
            raise SystemExit("the clean start was refused")
        return time.perf_counter() - started


def measure(port: int, messages: int) -> float:
    expected = discarded(port) + messages
    seconds = asyncio.run(
        asyncio.wait_for(queue_and_start(port, messages), ROUND_TIMEOUT_S)
    )
    until(
        f"{messages} messages to be counted as discarded",
        lambda: discarded(port) == expected,
    )
    return seconds


def compare(port: int, messages: int, rounds: int) -> int:
    times: dict[int, list[float]] = {0: [], messages: []}
    for _ in range(rounds):
        for count, samples in times.items():
            samples.append(1000 * measure(port, count))
    for count, samples in times.items():
        print(
            f"{count} discarded: median {statistics.median(samples):.2f} ms, maximum {max(samples):.2f} ms"
        )
    ratio = statistics.median(times[messages]) / statistics.median(times[0])
    print(f"ratio of the medians: {ratio:.2f}")
    return int(ratio > MAX_RATIO)


def configuration(port: int, messages: int) -> str:
    return f"""
        admin.bind = ["{HOST}:{port + 1}"]
        listener.devices = {{ bind = ["{HOST}"], port = {port} }}
        offline = {{ max_messages = {messages}, max_bytes = "1GiB" }}
    """


def main() -> int:
    parser = cli.new_parser("clean_start.py", __doc__)
    parser.add_argument("mast", type=executable, help="the broker's binary")
    parser.add_argument(
        "--messages", type=cli.positive_integer, default=100_000, help="default: 100000"
    )
    parser.add_argument(
        "--rounds", type=cli.positive_integer, default=9, help="default: 9"
    )
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "mast.toml").write_text(
            configuration(options.port, options.messages)
        )
        command = [
            options.mast,
            "-c",
            "mast.toml",
            "--data-dir",
            "data",
            "--log-level",
            "error",
        ]
        environment = {**os.environ, "MAST__ADMIN__TOKEN": METRICS_TOKEN}
        with subprocess.Popen(command, cwd=directory, env=environment) as broker:
            try:
                # The token shows that this broker has started, and not only another one on the same port.
                until(
                    "the broker to start",
                    Path(directory, "data/bootstrap-token").exists,
                )
                until(
                    "the broker to be ready",
                    lambda: get(options.port, "/readyz") is not None,
                )
                return compare(options.port, options.messages, options.rounds)
            finally:
                broker.terminate()


if __name__ == "__main__":
    cli.run(main)
