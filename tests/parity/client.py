"""MQTT connections that read only while `serve` runs, so that a scenario decides exactly where they pause."""

import select
import socket
from collections.abc import Callable, Collection

import packets
from network import BROKER_ADDRESS
from packets import Message, packet
from steps import Connect
from waiting import TIMEOUT, Failure


class Client:
    """Acknowledges each message, and appends it to `inbox`."""

    def __init__(self, step: Connect, inbox: list[Message]) -> None:
        self.name = step.client
        self.level = step.level
        self.inbox = inbox
        self.socket = socket.create_connection((BROKER_ADDRESS, 1883), TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.setblocking(False)
        self.input = bytearray()
        self.output = bytearray(packets.connect(step))
        self.responses: dict[int, bytes] = {}
        self.probes_sent = 0
        self.probe_answered = 0
        # Without the responses to probes.
        self.packets_read = 0
        self.unacknowledged = 0
        self.is_paused = False
        self.is_closed = False

    def fileno(self) -> int:
        return self.socket.fileno()

    def write(self) -> None:
        try:
            del self.output[: self.socket.send(self.output)]
        except ConnectionError:
            # `read` notices the closed connection, after the broker's last packets.
            self.output.clear()

    def read(self) -> None:
        try:
            data = self.socket.recv(65536)
        except ConnectionError:
            data = b""
        # Otherwise Mosquitto, which leaves Nagle's algorithm on, waits 40 ms in each window.
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
        self.is_closed = not data
        self.input += data

    def process(self) -> None:
        """Handles the buffered packets, up to a response that the scenario has yet to take."""
        while not self.responses and (extent := packets.announced(self.input, 1)):
            self.handle(self.input[0], bytes(self.input[extent]))
            del self.input[: extent.stop]

    def handle(self, first: int, body: bytes) -> None:
        kind = first >> 4
        if kind == packets.UNSUBACK:
            self.probe_answered = int.from_bytes(body[:2])
            return
        self.packets_read += 1
        match kind:
            case packets.PUBLISH:
                message, packet_id = packets.decode_publish(self.level, first, body)
                self.inbox.append(message)
                if message.qos:
                    self.output += packet(packets.PUBACK if message.qos == 1 else packets.PUBREC, packet_id)
            case packets.PUBACK | packets.PUBREC if body[2:3] >= b"\x80":
                raise Failure(f"a publish of {self.name} was refused with {body[2]:#x}")
            case packets.PUBREC:
                self.output += packet(packets.PUBREL, body[:2])
            case packets.PUBREL:
                self.output += packet(packets.PUBCOMP, body[:2])
            case packets.PUBACK | packets.PUBCOMP:
                self.unacknowledged -= 1
            case packets.DISCONNECT:
                raise Failure(f"{self.name} was disconnected with 0x{body[:1].hex()}")
            case _:
                self.responses[kind] = body


def serve(clients: Collection[Client], is_done: Callable[[], bool]) -> bool:
    """Runs the clients that are not paused until `is_done`. Returns False if their traffic stops first."""
    active = [client for client in clients if not client.is_paused]
    while True:
        for client in active:
            client.process()
        if is_done():
            return True
        for client in active:
            if client.is_closed:
                raise Failure(f"the broker closed the connection of {client.name}")
        readable, writable, _ = select.select(active, [client for client in active if client.output], [], TIMEOUT)
        if not readable and not writable:
            return False
        for client in writable:
            client.write()
        for client in readable:
            client.read()
