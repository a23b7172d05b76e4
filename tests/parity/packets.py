"""Encodes and decodes MQTT 3.1.1 and 5 packets. It shares no code with the broker."""

import struct
from typing import NamedTuple

from steps import Connect

CONNECT, CONNACK, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP, SUBSCRIBE, SUBACK = range(1, 10)
UNSUBSCRIBE = 10
UNSUBACK = 11
DISCONNECT = 14
KEEP_ALIVE = 3600
SESSION_EXPIRY = struct.pack(">BI", 0x11, 86400)


class Message(NamedTuple):
    topic: str
    payload: bytes
    qos: int
    retain: bool

    def __repr__(self) -> str:
        return f"<{self.topic} {self.payload[:16].rstrip()!r} QoS {self.qos}{' retained' if self.retain else ''}>"


def string(text: str) -> bytes:
    raw = text.encode()
    return len(raw).to_bytes(2) + raw


def with_length(body: bytes) -> bytes:
    length = len(body)
    prefix = b""
    while length > 127:
        prefix += bytes([length & 127 | 128])
        length >>= 7
    return prefix + bytes([length]) + body


def announced(data: bytes | bytearray, offset: int) -> slice | None:
    """Locates the bytes that the Variable Byte Integer at `offset` announces, unless they are incomplete."""
    length = 0
    for index, byte in enumerate(data[offset : offset + 4]):
        length |= (byte & 127) << 7 * index
        if byte < 128:
            start = offset + index + 1
            return slice(start, start + length) if start + length <= len(data) else None
    return None


def packet(kind: int, body: bytes = b"", flags: int = 0) -> bytes:
    if kind in (PUBREL, SUBSCRIBE, UNSUBSCRIBE):
        flags = 2
    return bytes([kind << 4 | flags]) + with_length(body)


def properties(level: int, content: bytes = b"") -> bytes:
    return with_length(content) if level == 5 else b""


def connect(step: Connect) -> bytes:
    flags = 0 if step.persistent else 0x02
    payload = string(step.client)
    if step.will_topic:
        flags |= 0x0C
        payload += properties(step.level) + string(step.will_topic) + string(f"{step.client} offline")
    if step.user:
        flags |= 0xC0
        payload += string(step.user) + string(step.password)
    header = string("MQTT") + struct.pack(">BBH", step.level, flags, KEEP_ALIVE)
    return packet(CONNECT, header + properties(step.level, SESSION_EXPIRY if step.persistent else b"") + payload)


def subscribe(level: int, topic_filter: str, qos: int) -> bytes:
    return packet(SUBSCRIBE, b"\xff\xff" + properties(level) + string(topic_filter) + bytes([qos]))


def probe(level: int, number: int) -> bytes:
    """A request without effect. Unlike PINGRESP, its response has a number."""
    return packet(UNSUBSCRIBE, number.to_bytes(2) + properties(level) + string("probe"))


def publish(level: int, message: Message, packet_id: int) -> bytes:
    identifier = packet_id.to_bytes(2) if message.qos else b""
    body = string(message.topic) + identifier + properties(level) + message.payload
    return packet(PUBLISH, body, message.qos << 1 | message.retain)


def decode_publish(level: int, flags: int, body: bytes) -> tuple[Message, bytes]:
    """Returns the message and its packet ID."""
    qos = flags >> 1 & 3
    topic_end = 2 + int.from_bytes(body[:2])
    offset = topic_end + (2 if qos else 0)
    packet_id = body[topic_end:offset]
    if level == 5:
        skipped = announced(body, offset)
        assert skipped, "the properties exceed the packet"
        offset = skipped.stop
    return Message(body[2:topic_end].decode(), body[offset:], qos, bool(flags & 1)), packet_id
