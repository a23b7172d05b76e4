"""A minimal asynchronous MQTT 3.1.1 client with a persistent session."""

import asyncio
import base64
import contextlib
import hmac
import json
import secrets

from edge_box import string

PAYLOAD = bytes(64)
CONNACK = 2
PUBLISH = 3
PUBACK = 4
SUBACK = 9
TOKEN_SECRET = secrets.token_hex(32).encode()


def token(tenant: str) -> str:
    def encode(part: bytes) -> bytes:
        return base64.urlsafe_b64encode(part).rstrip(b"=")

    claims = {"sub": "device", "tenant": tenant, "exp": 1 << 32}
    text = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256"}, claims))
    return (text + b"." + encode(hmac.digest(TOKEN_SECRET, text, "sha256"))).decode()


class Device:
    _reader: asyncio.StreamReader
    _writer: asyncio.StreamWriter

    def __init__(self, name: str, tenant: str | None = None, *, password: str | None = None) -> None:
        """Logs in with a token of `tenant`, as the user `name` with `password`, or anonymously."""
        self.name = name
        self._login = string("device") + string(token(tenant)) if tenant else b""
        if password:
            self._login = string(name) + string(password)
        self.refusals = 0

    def _send(self, kind: int, body: bytes) -> None:
        """The body must have less than 16 KiB."""
        high, low = divmod(len(body), 128)
        self._writer.write(bytes([kind, low | 128, high] if high else [kind, low]) + body)

    async def _expect(self, kind: int) -> bytes:
        first, length = await self._reader.readexactly(2)
        if first >> 4 != kind:
            raise SystemExit(f"{self.name} expected packet type {kind}, but received {first >> 4}")
        return await self._reader.readexactly(length)

    async def connect(self, port: int, *, resumes: bool) -> None:
        """Tries again one second after each refusal."""
        while True:
            self._reader, self._writer = await asyncio.open_connection("127.0.0.1", port)
            flags = 0xC0 if self._login else 0
            self._send(0x10, string("MQTT") + bytes([4, flags, 0, 0]) + string(self.name) + self._login)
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

    async def closed(self) -> None:
        """Returns once the broker has ended the connection."""
        try:
            with contextlib.suppress(ConnectionError):
                await self._reader.read()
        finally:
            self._writer.close()

    async def disconnect(self) -> None:
        self._send(0xE0, b"")
        await self._reader.read()
        self._writer.close()
