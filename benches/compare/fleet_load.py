"""The jobs of large_fleet.py. Each one raises `Failure` unless every message arrives exactly once."""

import contextlib
import select
import time
from collections.abc import Iterable, Iterator, Sequence

from device import PUBACK, PUBLISH, SUBACK
from fleet_client import (
    PARALLEL,
    TIMEOUT_S,
    Client,
    Conversation,
    Failure,
    Session,
    Timings,
    continue_each,
    open_each,
)

PAYLOAD_BYTES = 200
# Keeps the broker's work on new connections out of the readings.
SETTLE_S = 2


def device_name(number: int) -> str:
    return f"device-{number:08}"


def payload(number: int) -> bytes:
    return number.to_bytes(8, "big").ljust(PAYLOAD_BYTES, b"\0")


class Readings:
    """Connected devices that take turns to send a reading to one application."""

    def __init__(self, application: Client, devices: list[Client]) -> None:
        self._application = application
        self._devices = devices
        self._unacknowledged = dict.fromkeys(devices, 0)
        # The send time of each reading that the application has not yet received.
        self._in_transit: dict[int, float] = {}
        self._timings = Timings()
        # The longest time by which this process sent a reading late.
        self.lag_s = 0.0

    def send(self, rate: float, count: int, *, retain: bool) -> Timings:
        """Keeps to the schedule even if the broker falls behind."""
        started = time.monotonic()
        try:
            for number in range(count):
                due = started + number / rate
                self._receive(due - time.monotonic())
                while (remaining := due - time.monotonic()) > 0:
                    self._receive(remaining)
                self._send_reading(number, due, retain=retain)
            while self._in_transit:
                if not self._receive(TIMEOUT_S):
                    raise Failure(f"readings: {len(self._in_transit)} of {count} did not arrive")
        except OSError as error:
            raise Failure(f"readings: {error}") from error
        return self._timings

    def _send_reading(self, number: int, due: float, *, retain: bool) -> None:
        device = self._devices[number % len(self._devices)]
        # Nothing polls the devices' sockets, which saves this process a wakeup per PUBACK.
        if self._unacknowledged[device]:
            device.read()
            while packet := device.next_packet():
                if packet.kind != PUBACK:
                    raise Failure(f"{device.name} received an unexpected packet of type {packet.kind}")
                self._unacknowledged[device] -= 1
        self._unacknowledged[device] += 1
        now = time.monotonic()
        self.lag_s = max(self.lag_s, now - due)
        self._in_transit[number] = now
        device.send_publish(f"fleet/{device.name}/reading", payload(number), retain=retain)

    def _receive(self, timeout_s: float) -> bool:
        # The timeouts of poll and epoll are whole milliseconds, which would send the readings in bursts.
        readable, _, _ = select.select([self._application.socket], [], [], max(timeout_s, 0))
        if not readable:
            return False
        self._application.read()
        now = time.monotonic()
        while packet := self._application.next_packet():
            if packet.kind != PUBLISH:
                raise Failure(f"the application received an unexpected packet of type {packet.kind}")
            reading = self._application.acknowledge(packet)
            number = int.from_bytes(reading[:8], "big")
            if number not in self._in_transit or reading != payload(number):
                raise Failure(f"reading {number} is a duplicate or is corrupt")
            self._timings.seconds.append(now - self._in_transit.pop(number))
        return True

    def finish(self, client: Client) -> Conversation:
        for _ in range(self._unacknowledged.get(client, 0)):
            yield from client.expect(PUBACK)
        yield from client.disconnect()


class Fleet:
    """Each device always uses the same one of `ports`."""

    def __init__(self, ports: Sequence[int]) -> None:
        self._ports = ports

    def _client(self, name: str, number: int) -> Client:
        return Client(name, number, self._ports[number % len(self._ports)])

    def _devices(self, numbers: Iterable[int]) -> Iterator[Client]:
        return (self._client(device_name(number), number) for number in numbers)

    def enrol(self, numbers: Iterable[int]) -> Timings:
        """Leaves each device offline, with a session, a subscription and a retained state."""

        def converse(device: Client) -> Conversation:
            yield from device.connect("new")
            yield from device.subscribe(f"fleet/{device.name}/command/#")
            yield from device.publish(f"fleet/{device.name}/state", payload(device.number), retain=True)
            yield from device.disconnect()

        return open_each("enrol", self._devices(numbers), converse)

    def queue_commands(self, numbers: Sequence[int]) -> Timings:
        """`wake` checks that the commands arrive."""
        waiting = iter(numbers)
        seconds = []

        def converse(sender: Client) -> Conversation:
            yield from sender.connect("clean")
            for number in waiting:
                started = time.monotonic()
                yield from sender.publish(f"fleet/{device_name(number)}/command/set", payload(number))
                seconds.append(time.monotonic() - started)
            yield from sender.disconnect()

        senders = (self._client(f"sender-{number}", number) for number in range(min(PARALLEL, len(numbers))))
        return Timings(seconds, open_each("queue commands", senders, converse).refusals)

    def wake(self, numbers: Iterable[int]) -> Timings:
        def converse(device: Client) -> Conversation:
            yield from device.connect("resumed")
            command = yield from device.expect(PUBLISH)
            if device.acknowledge(command) != payload(device.number):
                raise Failure(f"{device.name} received the wrong command")
            yield from device.disconnect()

        return open_each("wake and receive the command", self._devices(numbers), converse)

    def check_states(self, numbers: Iterable[int]) -> None:
        def converse(reader: Client) -> Conversation:
            yield from reader.connect("clean")
            reader.send_subscribe(f"fleet/{device_name(reader.number)}/state")
            # The retained message may precede the SUBACK.
            first = yield from reader.expect(SUBACK, PUBLISH)
            second = yield from reader.expect(PUBLISH if first.kind == SUBACK else SUBACK)
            if reader.acknowledge(first if first.kind == PUBLISH else second) != payload(reader.number):
                raise Failure(f"{device_name(reader.number)} has the wrong retained state")
            yield from reader.disconnect()

        open_each("read the retained state", (self._client(f"reader-{n}", n) for n in numbers), converse)

    @contextlib.contextmanager
    def connected(self, numbers: Iterable[int], session: Session) -> Iterator[Readings]:
        def connect_application(client: Client) -> Conversation:
            yield from client.connect("new")
            yield from client.subscribe("fleet/+/reading")

        def connect_device(device: Client) -> Conversation:
            yield from device.connect(session)
            yield from device.subscribe(f"fleet/{device.name}/command/#")

        # It connects first because select() accepts only descriptors below 1,024.
        application = self._client("application", 0)
        open_each("connect the application", [application], connect_application)
        devices = list(self._devices(numbers))
        open_each("connect the devices", devices, connect_device)
        time.sleep(SETTLE_S)
        readings = Readings(application, devices)
        yield readings
        continue_each("collect the last PUBACKs", [application, *devices], readings.finish)
