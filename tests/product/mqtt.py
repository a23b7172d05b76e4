"""An MQTT 5 connection that leaves acknowledgements to its user. It shares no code with the broker."""

import contextlib
import queue
import socket
import struct
import threading
from dataclasses import dataclass

from waiting import TIMEOUT, Violation

CONNACK, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP = range(2, 8)
SUBACK = 9
UNSUBACK = 11
PINGRESP = 13
DISCONNECT = 14


def string(text):
    raw = text.encode()
    return struct.pack(">H", len(raw)) + raw


def with_length(body):
    length = len(body)
    prefix = b""
    while length > 127:
        prefix += bytes([length & 127 | 128])
        length >>= 7
    return prefix + bytes([length]) + body


def split_length(data):
    """Splits off the part that a Variable Byte Integer announces. Returns None if it is incomplete."""
    length = 0
    for index, byte in enumerate(data[:4]):
        length |= (byte & 127) << 7 * index
        if byte < 128:
            end = index + 1 + length
            return (data[index + 1 : end], data[end:]) if end <= len(data) else None
    return None


def publish_packet(topic, payload, qos, packet_id, retain=False, expiry=0):
    properties = struct.pack(">BI", 0x02, expiry) if expiry else b""
    identifier = struct.pack(">H", packet_id) if qos else b""
    body = string(topic) + identifier + with_length(properties) + payload.encode()
    return bytes([0x30 | qos << 1 | retain]) + with_length(body)


def connect_packet(client_id, user, clean_start=True, expiry=0, will=None, password="secret"):
    flags = 0xC0 | clean_start << 1 | (0x0C if will else 0)
    body = string("MQTT") + bytes([5, flags, 0, 0]) + with_length(struct.pack(">BI", 0x11, expiry)) + string(client_id)
    if will:
        body += b"\0" + string(will.topic) + string(will.payload)
    return b"\x10" + with_length(body + string(user) + string(password))


def subscribe_packet(topic_filter, options):
    return b"\x82" + with_length(b"\xff\xff\0" + string(topic_filter) + bytes([options]))


@dataclass(eq=False)
class Delivery:
    topic: str
    payload: str
    qos: int
    packet_id: int
    is_retained: bool


class Connection:
    """A thread reads the socket, and calls the listener's `on_publish`, `on_release` and `on_close`.

    It holds the listener's `lock` until it has handled what one read returned, and has sent the acknowledgements.
    """

    def __init__(self, address, listener=None):
        self.socket = socket.create_connection(address)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.listener = listener
        self.responses = queue.SimpleQueue()
        self.deliveries = []
        self.reason = None
        self.acknowledgements = bytearray()
        self.sending = threading.Lock()
        self.thread = threading.Thread(target=self.read, daemon=True)
        self.thread.start()

    def send(self, packet):
        # The reading thread reports a closed connection.
        with self.sending, contextlib.suppress(OSError):
            self.socket.sendall(packet)

    def acknowledge(self, kind, packet_id):
        """Takes effect with `flush`. Both need the listener's lock."""
        self.acknowledgements += struct.pack(">BBH", kind << 4, 2, packet_id)

    def flush(self) -> None:
        if self.acknowledgements:
            self.send(bytes(self.acknowledgements))
            self.acknowledgements.clear()

    def read(self):
        pending = memoryview(b"")
        lock = self.listener.lock if self.listener else contextlib.nullcontext()
        with contextlib.suppress(OSError):
            while data := self.socket.recv(65536):
                pending = memoryview(bytes(pending) + data)
                with lock:
                    while parts := split_length(pending[1:]):
                        self.handle(pending[0], bytes(parts[0]))
                        pending = parts[1]
                    self.flush()
        with self.sending:
            self.socket.close()
        if self.listener:
            self.listener.on_close(self)
        self.responses.put((None, b""))

    def handle(self, first, body):
        kind = first >> 4
        if kind == PUBLISH:
            qos = first >> 1 & 3
            end = 2 + int.from_bytes(body[:2], "big")
            packet_id = int.from_bytes(body[end : end + 2], "big") if qos else 0
            _, payload = split_length(body[end + (2 if qos else 0) :])
            delivery = Delivery(body[2:end].decode(), payload.decode(), qos, packet_id, bool(first & 1))
            if self.listener:
                self.listener.on_publish(self, delivery)
            else:
                self.deliveries.append(delivery)
        elif kind == PUBREL:
            self.listener.on_release(self, int.from_bytes(body[:2], "big"))
        elif kind == DISCONNECT:
            self.reason = body[0] if body else 0
        else:
            self.flush()
            self.responses.put((kind, body))

    def expect(self, wanted):
        try:
            kind, body = self.responses.get(timeout=TIMEOUT)
        except queue.Empty:
            raise Violation("stalled", f"no packet of type {wanted}") from None
        if kind != wanted:
            raise Violation("protocol", f"packet type {kind} instead of {wanted}; disconnect reason {self.reason}")
        return body

    def connect(self, packet):
        """Returns Session Present."""
        self.send(packet)
        flags, reason = self.expect(CONNACK)[:2]
        if reason:
            raise Violation("refused", f"CONNACK {reason:#x}")
        return bool(flags)

    def subscribe(self, topic_filter, qos, no_local=False, retained=False):
        """Returns the reason code."""
        options = qos | no_local << 2 | (0 if retained else 0x20)
        self.send(subscribe_packet(topic_filter, options))
        return self.expect(SUBACK)[-1]

    def unsubscribe(self, topic_filter):
        self.send(b"\xa2" + with_length(b"\xff\xff\0" + string(topic_filter)))
        return self.expect(UNSUBACK)[-1]

    def ping(self):
        self.send(b"\xc0\0")
        self.expect(PINGRESP)

    def publish(self, packets, qos):
        """Sends the packets at once, and completes their exchanges. Returns the reason codes."""
        self.send(b"".join(packets))
        if qos == 0:
            self.ping()
            return []
        responses = [self.expect(PUBACK if qos == 1 else PUBREC) + b"\0" for _ in packets]
        if qos == 2:
            accepted = [body for body in responses if body[2] < 0x80]
            self.send(b"".join(bytes([PUBREL << 4 | 2, 2]) + body[:2] for body in accepted))
            for _ in accepted:
                self.expect(PUBCOMP)
        return [body[2] for body in responses]

    def close(self, is_orderly=True):
        """Returns once the broker has read everything and has closed its side."""
        if is_orderly:
            self.send(b"\xe0\0")
        with self.sending, contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_WR)
        self.wait_closed()

    def wait_closed(self):
        self.thread.join(TIMEOUT)
        if self.thread.is_alive():
            raise Violation("stalled", "the broker did not close a connection")
