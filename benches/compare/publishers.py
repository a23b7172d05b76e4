"""MQTT 3.1.1 publishers that send encoded bursts, so that a message costs Python almost no CPU time."""

import contextlib
import itertools
import socket
import time
from collections.abc import Iterator, Sequence

from device import token
from edge_box import string

TIMEOUT_S = 120
TOPICS = 64
PUBACK_BYTES = 4
CONNECTS_AT_ONCE = 50


def packet(kind: int, body: bytes) -> bytes:
    """The body must have less than 16 KiB."""
    high, low = divmod(len(body), 128)
    return bytes([kind, low | 128, high] if high else [kind, low]) + body


def readings(count: int, topic: int) -> bytes:
    """QoS 1 messages of 64 bytes on one topic below `t/`. Their member `at` is the current time."""
    payload = f'{{"at": {time.time():.6f}}}'.ljust(64).encode()
    bodies = (string(f"t/{topic % TOPICS}") + (n + 1).to_bytes(2, "big") + payload for n in range(count))
    return b"".join(packet(0x32, body) for body in bodies)


def receive(connection: socket.socket, count: int) -> bytes:
    data = b""
    while len(data) < count:
        part = connection.recv(count - len(data))
        if not part:
            raise SystemExit("the broker has closed a publisher's connection")
        data += part
    return data


def await_acknowledgements(connection: socket.socket, count: int) -> None:
    if receive(connection, count * PUBACK_BYTES)[::PUBACK_BYTES] != b"\x40" * count:
        raise SystemExit("a publisher has received a packet other than PUBACK")


@contextlib.contextmanager
def connected(port: int, tenants: Sequence[str]) -> Iterator[list[socket.socket]]:
    """One clean session for each entry."""
    with contextlib.ExitStack() as stack:
        connections = []
        for first in range(0, len(tenants), CONNECTS_AT_ONCE):
            for tenant in tenants[first : first + CONNECTS_AT_ONCE]:
                connection = stack.enter_context(socket.create_connection(("127.0.0.1", port), TIMEOUT_S))
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                login = string("") + string("device") + string(token(tenant))
                connection.sendall(packet(0x10, string("MQTT") + bytes([4, 0xC2, 0, 0]) + login))
                connections.append(connection)
            for connection in connections[first:]:
                if code := receive(connection, 4)[-1]:
                    raise SystemExit(f"a publisher was refused with the code {code}")
        yield connections


def flood(connections: Sequence[socket.socket], total: int, burst: int) -> int:
    """Each connection keeps a burst in flight. Returns the number of messages, which is `total` rounded up."""
    rounds = -(-total // (burst * len(connections)))
    for number in range(rounds + 1):
        bursts = [readings(burst, number + offset) for offset in range(min(TOPICS, len(connections)))]
        for connection, data in zip(connections, itertools.cycle(bursts)):
            if number > 0:
                await_acknowledgements(connection, burst)
            if number < rounds:
                connection.sendall(data)
    return rounds * burst * len(connections)


def pace(connections: Sequence[socket.socket], rate: float) -> Iterator[int]:
    """Sends `rate` messages a second from each, evenly spaced. After each round, it yields the number so far."""
    started = time.monotonic()
    sent = 0
    for number in itertools.count():
        for connection in connections:
            time.sleep(max(0, started + sent / (rate * len(connections)) - time.monotonic()))
            if number > 0:
                await_acknowledgements(connection, 1)
            connection.sendall(readings(1, number))
            sent += 1
        yield sent
