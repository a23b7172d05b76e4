"""Sends concurrent HTTP requests to a node with default settings, and counts those that get their own device's reply."""

import asyncio
import base64
import json
import tempfile
import time
from collections import Counter
from pathlib import Path

import cli
import programs
from brokers import Launcher, Mast
from edge_box import string
from scenarios import SCENARIOS

CONNECT = 0x10
PUBLISH_QOS_0 = 0x30
SUBSCRIBE = 0x82
MESSAGE_EXPIRY = 0x02
RESPONSE_TOPIC = 0x08
CORRELATION_DATA = 0x09
REPLIED = "got their reply"


class Responder:
    """An MQTT 5 device that replies with its name. Its packets and the commands are shorter than 128 bytes."""

    def __init__(self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.name = name
        self._reader = reader
        self._writer = writer

    def _send(self, kind: int, body: bytes) -> None:
        self._writer.write(bytes([kind, len(body)]) + body)

    async def _receive(self) -> bytes:
        _, length = await self._reader.readexactly(2)
        return await self._reader.readexactly(length)

    async def subscribe(self) -> None:
        self._send(CONNECT, string("MQTT") + bytes([5, 2, 0, 0, 0]) + string(self.name))
        if (await self._receive())[1] != 0:
            raise SystemExit(f"{self.name} could not connect")
        self._send(SUBSCRIBE, b"\0\1\0" + string(f"cmd/{self.name}") + b"\0")
        if (await self._receive())[-1] != 0:
            raise SystemExit(f"{self.name} could not subscribe")

    async def reply(self, delay_s: float) -> None:
        body = await self._receive()
        start = 2 + int.from_bytes(body[:2], "big")
        rest = body[start + 1 : start + 1 + body[start]]
        values = {}
        while rest:
            size = 4 if rest[0] == MESSAGE_EXPIRY else 2 + int.from_bytes(rest[1:3], "big")
            values[rest[0]] = rest[1 : 1 + size]
            rest = rest[1 + size :]
        await asyncio.sleep(delay_s)
        properties = bytes([CORRELATION_DATA]) + values[CORRELATION_DATA]
        self._send(PUBLISH_QOS_0, values[RESPONSE_TOPIC] + bytes([len(properties)]) + properties + self.name.encode())


async def request(port: int, token: str, name: str) -> str:
    """Returns the outcome in words."""
    body = json.dumps({"topic": f"cmd/{name}", "payload": "status"})
    head = [
        "POST /api/v1/tenants/default/request HTTP/1.1",
        "Host: localhost",
        "Connection: close",
        f"Authorization: Bearer {token}",
        f"Content-Length: {len(body)}",
    ]
    try:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write("\r\n".join([*head, "", body]).encode())
        response = await reader.read()
        writer.close()
    except ConnectionError:
        response = b""
    if not response:
        return "got no response"
    status = int(response.split()[1])
    content = json.loads(response.partition(b"\r\n\r\n")[2])
    if status != 200:
        return f"got {status} {content['code']}"
    return REPLIED if base64.b64decode(content["payload"]) == name.encode() else "got another reply"


async def measure(mqtt_port: int, admin_port: int, token: str, count: int, delay_s: float) -> bool:
    devices = []
    for number in range(count):
        reader, writer = await asyncio.open_connection("127.0.0.1", mqtt_port)
        device = Responder(f"d{number}", reader, writer)
        await device.subscribe()
        devices.append(device)
    replies = [asyncio.create_task(device.reply(delay_s)) for device in devices]
    started = time.monotonic()
    outcomes = Counter(await asyncio.gather(*(request(admin_port, token, device.name) for device in devices)))
    elapsed_s = time.monotonic() - started
    for reply in replies:
        reply.cancel()
    for outcome, number in outcomes.most_common():
        print(f"{number} of {count} requests {outcome}")
    print(f"The last response came after {elapsed_s:.2f} s; each device took {delay_s:.2f} s")
    return outcomes[REPLIED] == count


def main() -> int:
    parser = cli.new_parser("requests_at_once.py", __doc__)
    parser.add_argument("--requests", type=cli.positive_integer, default=1000, help="one per device; default: 1000")
    parser.add_argument("--delay", type=cli.positive_number, default=2.0, help="seconds until a reply; default: 2")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        launcher = Launcher(Path(directory), options.port)
        port = launcher.free_port()
        scenario = next(scenario for scenario in SCENARIOS if scenario.name == "p2p.q1")
        with launcher.start(Mast("mast", programs.mast(), admin_address=f"127.0.0.1:{port}"), scenario) as running:
            token = next(launcher.directory.glob("*/data/bootstrap-token")).read_text().strip()
            is_complete = asyncio.run(measure(running.port, port, token, options.requests, options.delay))
    return 0 if is_complete else 1


if __name__ == "__main__":
    cli.run(main)
