"""A minimal asynchronous MQTT 3.1.1 client with a persistent session."""

import asyncio

from edge_box import string

PAYLOAD = bytes(64)
CONNACK = 2
PUBLISH = 3
PUBACK = 4
SUBACK = 9


class Device:
    _reader: asyncio.StreamReader
    _writer: asyncio.StreamWriter

    def __init__(self, name: str) -> None:
        self.name = name
        self.refusals = 0

    def _send(self, kind: int, body: bytes) -> None:
        """The body must have fewer than 128 bytes."""
        self._writer.write(bytes([kind, len(body)]) + body)

    async def _expect(self, kind: int) -> bytes:
        first, length = await self._reader.readexactly(2)
        if first >> 4 != kind:
            raise SystemExit(f"{self.name} expected packet type {kind}, but received {first >> 4}")
        return await self._reader.readexactly(length)

    async def connect(self, port: int, *, resumes: bool) -> None:
        """Tries again one second after each refusal."""
        while True:
            self._reader, self._writer = await asyncio.open_connection("127.0.0.1", port)
            self._send(0x10, string("MQTT") + bytes([4, 0, 0, 0]) + string(self.name))
            try:
                is_present, code = await self._expect(CONNACK)
                if code == 0:
                    break
            except (ConnectionError, asyncio.IncompleteReadError):
                pass
            self.refusals += 1
            self._writer.close()
            await asyncio.sleep(1)
        if resumes and not is_present:
            raise SystemExit(f"{self.name} lost its session")

    async def subscribe(self, topic: str) -> None:
        self._send(0x82, b"\0\1" + string(topic) + b"\1")
        if await self._expect(SUBACK) != b"\0\1\1":
            raise SystemExit(f"{self.name} could not subscribe")

    async def publish(self, topics: list[str], *, retain: bool = False) -> None:
        for number, topic in enumerate(topics, 1):
            self._send(0x32 | retain, string(topic) + number.to_bytes(2, "big") + PAYLOAD)
        for _ in topics:
            await self._expect(PUBACK)

    async def receive(self) -> None:
        body = await self._expect(PUBLISH)
        self._send(0x40, body.removesuffix(PAYLOAD)[-2:])

    async def disconnect(self) -> None:
        self._send(0xE0, b"")
        await self._reader.read()
        self._writer.close()
