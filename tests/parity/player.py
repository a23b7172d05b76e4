"""Plays steps against one broker, and reports what the clients observe."""

import time
from collections import defaultdict
from collections.abc import Callable
from typing import assert_never

import packets
import steps
from brokers import Broker
from client import Client, serve
from oracle import Admission, Awaited, Inboxes, Outcome
from packets import Message, packet
from waiting import Failure

# Mosquitto's Receive Maximum, which is the smaller one.
WINDOW = 20
# A publisher ends each burst with it. Its PUBACK shows that the broker has read the burst, even at QoS 0.
MARKER = Message("marker", b"", qos=1, retain=False)


class Player:
    def __init__(self, broker: Broker) -> None:
        self.broker = broker
        self.clients: dict[str, Client] = {}
        self.inboxes: Inboxes = defaultdict(list)
        self.bursts = 0

    def play(self, step: steps.Step) -> Outcome:
        match step:
            case steps.Connect():
                return self.connect(step)
            case steps.Disconnect():
                self.disconnect(step.client)
            case steps.Crash():
                self.client(step.client).socket.close()
                del self.clients[step.client]
            case steps.Subscribe():
                client = self.client(step.client)
                client.output += packets.subscribe(client.level, step.topic_filter, step.qos)
                return self.response(client, packets.SUBACK)[-1]
            case steps.Publish():
                self.publish(step)
            case steps.Pause():
                self.client(step.client).is_paused = True
            case steps.Resume():
                time.sleep(step.after_seconds)
                self.client(step.client).is_paused = False
            case steps.Compare():
                self.drain()
                return {name: list(inbox) for name, inbox in self.inboxes.items()}
            case steps.SetPassword():
                self.broker.set_password(step.user, step.password)
            case steps.DeleteUser():
                self.broker.delete_user(step.user)
            case steps.AllowAnonymous():
                self.broker.allows_anonymous = step.allowed
                self.broker.reload()
            case steps.Restart():
                self.broker.restart()
            case _:
                assert_never(step)
        return None

    def client(self, name: str) -> Client:
        if name not in self.clients:
            raise Failure(f"{name} is not connected")
        return self.clients[name]

    def wait_for(self, description: str, condition: Callable[[], bool]) -> None:
        if not serve(self.clients.values(), condition):
            raise Failure(f"timed out waiting for {description}")

    def response(self, client: Client, kind: int) -> bytes:
        self.wait_for(f"a packet of type {kind} to {client.name}", lambda: kind in client.responses)
        return client.responses.pop(kind)

    def connect(self, step: steps.Connect) -> Admission:
        previous = self.clients.get(step.client)
        client = self.clients[step.client] = Client(step, self.inboxes[step.client])
        session_present, code = self.response(client, packets.CONNACK)[:2]
        if previous:
            previous.socket.close()
        if code:
            self.clients.pop(step.client).socket.close()
        return Admission(code, bool(session_present))

    def disconnect(self, name: str) -> None:
        # A refused client has no connection.
        if client := self.clients.get(name):
            client.output += packet(packets.DISCONNECT)
            self.wait_for("the connection to close", lambda: client.is_closed)
            self.clients.pop(name).socket.close()

    def publish(self, step: steps.Publish) -> None:
        client = self.client(step.client)
        self.bursts += 1
        messages = [
            Message(step.topic.format(n), f"{self.bursts}.{n}".encode().ljust(step.size), step.qos, step.retain)
            for n in range(step.count)
        ]
        for packet_id, message in enumerate([*messages, MARKER], 1):
            if client.unacknowledged == WINDOW:
                self.wait_for("an acknowledgement", lambda: client.unacknowledged < WINDOW)
            client.output += packets.publish(client.level, message, packet_id)
            if message.qos:
                client.unacknowledged += 1
        self.wait_for("the last acknowledgement", lambda: client.unacknowledged == 0)

    def drain(self) -> None:
        """Probes for each client until nothing but the response arrives.

        Mosquitto has one thread and writes in order, so it then has nothing left to send. The second quiet round covers
        output that it queues after the response, in the same turn of its loop.
        """
        for client in self.clients.values():
            quiet_rounds = 0
            while quiet_rounds < 2 and not client.is_paused:
                quiet_rounds = quiet_rounds + 1 if self.is_quiet(client) else 0

    def is_quiet(self, client: Client) -> bool:
        """Mosquitto drops even responses while its output is full, so other traffic ends the wait too."""
        before = client.packets_read
        client.probes_sent += 1
        client.output += packets.probe(client.level, client.probes_sent)
        self.wait_for(
            f"UNSUBACK to {client.name}",
            lambda: client.packets_read > before or client.probe_answered == client.probes_sent,
        )
        return client.packets_read == before

    def receive(self, expected: dict[str, Awaited]) -> None:
        """Waits until these messages have arrived, or the traffic has stopped. In mast, a probe can overtake them."""
        serve(
            self.clients.values(),
            lambda: all(awaited.is_complete(self.inboxes[name]) for name, awaited in expected.items()),
        )

    def close(self) -> None:
        for client in self.clients.values():
            client.socket.close()
