"""Runs many short MQTT 3.1.1 conversations on non-blocking sockets, cheaply enough for a million devices."""

import errno
import os
import select
import socket
import time
from collections import deque
from collections.abc import Callable, Generator, Iterable
from dataclasses import dataclass, field
from typing import Literal

from device import CONNACK, PUBACK, SUBACK
from edge_box import string

PARALLEL = 128
TIMEOUT_S = 60
RETRY_S = 1
SERVER_UNAVAILABLE = 3
# Each address has its own range of ephemeral ports.
SOURCE_ADDRESSES = [f"127.0.1.{host}" for host in range(1, 201)]
# From linux/in.h. It leaves the choice of the port to connect(), which can reuse ports that bind() cannot.
IP_BIND_ADDRESS_NO_PORT = 24

# Yields whenever it needs more bytes from the broker.
Conversation = Generator[None, None, None]
Session = Literal["clean", "new", "resumed"]


class Failure(Exception):
    """The broker lost something or broke the protocol, so the run is invalid."""


class Refused(Exception):
    """The broker is not accepting this client at the moment."""


@dataclass(frozen=True, slots=True)
class Packet:
    kind: int
    body: bytes

    def message(self) -> tuple[bytes, bytes]:
        """The packet identifier and the payload of a QoS 1 PUBLISH."""
        start = 2 + int.from_bytes(self.body[:2], "big")
        return self.body[start : start + 2], self.body[start + 2 :]


class Client:
    """`number` selects the source address. The client has no socket until it is opened."""

    __slots__ = ("_input", "_last_id", "name", "number", "port", "socket")
    socket: socket.socket

    def __init__(self, name: str, number: int, port: int) -> None:
        self.name = name
        self.number = number
        self.port = port
        self._input = b""
        self._last_id = 0

    def open(self) -> None:
        self._input = b""
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
        self.socket.bind((SOURCE_ADDRESSES[self.number % len(SOURCE_ADDRESSES)], 0))
        code = self.socket.connect_ex(("127.0.0.1", self.port))
        if code not in (0, errno.EINPROGRESS):
            raise OSError(code, os.strerror(code))

    def send(self, first_byte: int, body: bytes) -> None:
        """The body must have less than 16 KiB."""
        high, low = divmod(len(body), 128)
        packet = bytes((first_byte, low | 128, high) if high else (first_byte, low)) + body
        if self.socket.send(packet) != len(packet):
            raise BlockingIOError("the broker has stopped reading")

    def read(self) -> None:
        try:
            received = self.socket.recv(65536)
        except BlockingIOError:
            return
        if not received:
            raise ConnectionError("the broker closed the connection")
        self._input += received

    def next_packet(self) -> Packet | None:
        """Takes a complete packet from the bytes that have been read."""
        length = 0
        for start, digit in enumerate(self._input[1:5], 2):
            length |= (digit & 127) << 7 * (start - 2)
            if digit < 128:
                end = start + length
                if len(self._input) < end:
                    return None
                packet = Packet(self._input[0] >> 4, self._input[start:end])
                self._input = self._input[end:]
                return packet
        return None

    def expect(self, *kinds: int) -> Generator[None, None, Packet]:
        while (packet := self.next_packet()) is None:
            yield
            self.read()
        if packet.kind not in kinds:
            raise Failure(f"{self.name} received an unexpected packet of type {packet.kind}")
        return packet

    def connect(self, session: Session) -> Conversation:
        flags = 2 if session == "clean" else 0
        try:
            self.send(0x10, string("MQTT") + bytes((4, flags, 0, 0)) + string(self.name))
            is_present, code = (yield from self.expect(CONNACK)).body
        except ConnectionError as error:
            raise Refused(str(error)) from error
        if code == SERVER_UNAVAILABLE:
            raise Refused("server unavailable")
        if code != 0:
            raise Failure(f"{self.name} was refused with return code {code}")
        if session == "resumed" and not is_present:
            raise Failure(f"{self.name} lost its session")

    def _next_id(self) -> bytes:
        self._last_id = self._last_id % 0xFFFF + 1
        return self._last_id.to_bytes(2, "big")

    def send_subscribe(self, topic_filter: str) -> None:
        self.send(0x82, self._next_id() + string(topic_filter) + b"\1")

    def subscribe(self, topic_filter: str) -> Conversation:
        self.send_subscribe(topic_filter)
        if (yield from self.expect(SUBACK)).body[2:] != b"\1":
            raise Failure(f"{self.name} was not granted QoS 1 for {topic_filter}")

    def send_publish(self, topic: str, payload: bytes, *, retain: bool = False) -> None:
        self.send(0x32 | retain, string(topic) + self._next_id() + payload)

    def publish(self, topic: str, payload: bytes, *, retain: bool = False) -> Conversation:
        self.send_publish(topic, payload, retain=retain)
        yield from self.expect(PUBACK)

    def acknowledge(self, publish: Packet) -> bytes:
        """Returns the payload."""
        identifier, payload = publish.message()
        self.send(0x40, identifier)
        return payload

    def disconnect(self) -> Conversation:
        """Lets the broker close first, so that the source port does not stay in TIME_WAIT."""
        self.send(0xE0, b"")
        yield
        try:
            while True:
                self.read()
                yield
        except ConnectionError:
            self.socket.close()


@dataclass
class Timings:
    """The seconds that each operation took, and the number of connection attempts that had to be repeated."""

    seconds: list[float] = field(default_factory=list)
    refusals: int = 0


@dataclass(slots=True)
class Task:
    client: Client
    started: float
    # A conversation that makes no progress fails at this time.
    deadline: float
    # None while the TCP handshake is incomplete.
    conversation: Conversation | None = None


class Scheduler:
    """Runs one conversation per client, `PARALLEL` at a time."""

    def __init__(self, job: str, converse: Callable[[Client], Conversation], *, opens: bool) -> None:
        self._job = job
        self._converse = converse
        self._opens = opens
        self._poller = select.epoll()
        self._active: dict[int, Task] = {}
        self._retries: deque[tuple[float, Task]] = deque()
        self._timings = Timings()

    def run(self, clients: Iterable[Client]) -> Timings:
        waiting = iter(clients)
        next_check = 0.0
        with self._poller:
            while True:
                now = time.monotonic()
                while self._retries and self._retries[0][0] <= now:
                    self._begin(self._retries.popleft()[1])
                while len(self._active) + len(self._retries) < PARALLEL and (client := next(waiting, None)):
                    self._begin(Task(client, time.monotonic(), now + TIMEOUT_S))
                if not self._active and not self._retries:
                    return self._timings
                for descriptor, _ in self._poller.poll(0.05):
                    self._advance(descriptor, now)
                if now > next_check:
                    next_check = now + 1
                    self._check_deadlines(now)

    def _check_deadlines(self, now: float) -> None:
        late = [task.client.name for task in self._active.values() if now > task.deadline]
        if late:
            raise Failure(f"{self._job}: {len(late)} clients, such as {late[0]}, received nothing for {TIMEOUT_S} s")

    def _begin(self, task: Task) -> None:
        if self._opens:
            task.client.open()
        task.conversation = None
        self._active[task.client.socket.fileno()] = task
        self._poller.register(task.client.socket, select.EPOLLOUT)

    def _advance(self, descriptor: int, now: float) -> None:
        task = self._active[descriptor]
        task.deadline = now + TIMEOUT_S
        if task.conversation is None:
            task.conversation = self._converse(task.client)
            self._poller.modify(descriptor, select.EPOLLIN)
        try:
            next(task.conversation)
            return
        except StopIteration:
            self._timings.seconds.append(time.monotonic() - task.started)
            if task.client.socket.fileno() != -1:
                self._poller.unregister(descriptor)
        except Refused as refusal:
            if now > task.started + TIMEOUT_S:
                raise Failure(f"{self._job}: {task.client.name} was refused for {TIMEOUT_S} s: {refusal}") from refusal
            task.client.socket.close()
            self._timings.refusals += 1
            self._retries.append((now + RETRY_S, task))
        except OSError as error:
            raise Failure(f"{self._job}: {task.client.name}: {error}") from error
        del self._active[descriptor]


def open_each(job: str, clients: Iterable[Client], converse: Callable[[Client], Conversation]) -> Timings:
    """Opens a socket for each client. A refused conversation starts again on a new socket."""
    return Scheduler(job, converse, opens=True).run(clients)


def continue_each(job: str, clients: Iterable[Client], converse: Callable[[Client], Conversation]) -> Timings:
    """For clients that are already connected."""
    return Scheduler(job, converse, opens=False).run(clients)


def accepts_connect(port: int) -> bool:
    """Tries once to get a successful CONNACK."""
    client = Client(f"connect-probe-{port}", 0, port)
    return completes(client, client.connect("clean"))


def accepts_publish(port: int) -> bool:
    """Tries once to have a QoS 1 publish acknowledged."""
    client = Client(f"probe-{port}", 0, port)

    def converse() -> Conversation:
        yield from client.connect("clean")
        yield from client.publish("probe", b"")

    return completes(client, converse())


def completes(client: Client, conversation: Conversation) -> bool:
    """Runs one conversation on a blocking socket."""
    try:
        client.open()
        client.socket.settimeout(TIMEOUT_S)
        for _ in conversation:
            pass
    except (Refused, ConnectionError, TimeoutError):
        return False
    finally:
        client.socket.close()
    return True
