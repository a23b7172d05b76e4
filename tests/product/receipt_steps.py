"""Commands with receipts, in a tenant of their own, while processes are killed."""

import json
import signal
import struct

import mqtt
from machine_steps import interrupt, resume
from steps import only_if, step
from waiting import require, wait_while
from world import World, password_hash

SHOP = "/tenants/shop"
USER = "shopper"
COMMANDS = [str(number) for number in range(12)]
NOT_AUTHORIZED = 0x87
# The PUBACK's reason code, by the status that it causes. Each device is named after its status.
CODES = {"delivered": 0x00, "rejected": 0x83}


class Peer:
    """A client with a persistent session, which holds its deliveries until it is told to acknowledge them."""

    def __init__(self, world: World, name: str, edge: int) -> None:
        self.world = world
        self.lock = world.lock
        self.name = name
        self.edge = edge
        self.held: list[mqtt.Delivery] = []
        self.acknowledged: set[str] = set()
        self.connect()

    def connect(self) -> None:
        with self.lock:
            self.held.clear()
        self.connection = mqtt.Connection((self.world.deployment.edge(self.edge).ip, 1883), self)
        self.connection.connect(mqtt.connect_packet(self.name, USER, clean_start=False, expiry=3600))

    def on_publish(self, connection: mqtt.Connection, delivery: mqtt.Delivery) -> None:
        self.held.append(delivery)

    def on_close(self, connection: mqtt.Connection) -> None:
        pass

    def acknowledge(self, count: int) -> None:
        with self.lock:
            for delivery in self.held[:count]:
                self.acknowledged.add(delivery.payload)
                self.connection.send(struct.pack(">BBHB", mqtt.PUBACK << 4, 3, delivery.packet_id, CODES[self.name]))
            del self.held[:count]


class Backend(Peer):
    """Checks each receipt as it arrives, so an early one cannot become true later."""

    def __init__(self, world: World, edge: int, devices: dict[str, Peer]) -> None:
        self.devices = devices
        self.missing = {(name, command) for name in CODES for command in COMMANDS}
        super().__init__(world, "backend", edge)

    def on_publish(self, connection: mqtt.Connection, delivery: mqtt.Delivery) -> None:
        with self.world:
            receipt = json.loads(delivery.payload)
            name = delivery.topic.removeprefix("$receipts/")
            is_true = receipt["status"] == name and receipt["id"] in self.devices[name].acknowledged
            require(is_true, "false receipt", f"{delivery.topic} {receipt}")
            self.missing.discard((name, receipt["id"]))
            connection.acknowledge(mqtt.PUBACK, delivery.packet_id)


def command_packet(command: str, packet_id: int) -> bytes:
    properties = b"\x26" + mqtt.string("mast-receipt") + mqtt.string(command)
    body = mqtt.string("cmd") + struct.pack(">H", packet_id) + mqtt.with_length(properties) + command.encode()
    return b"\x32" + mqtt.with_length(body)


def acknowledge_and_kill(world: World, peers: list[Peer], kill: int | str) -> None:
    """The kill races the receipts of the first half of the commands."""
    deployment = world.deployment
    edges = [] if kill == "none" else deployment.edges if kill == "all" else [deployment.edge(kill)]
    if edges:
        interrupt(world, edges, is_abrupt=True)
    for peer in peers:
        if peer.name in CODES:
            peer.acknowledge(len(COMMANDS) // 2)
    if not edges:
        return
    for process in edges:
        process.stop(signal.SIGKILL)
    resume(world, has_statistics=False)
    for peer in peers:
        if deployment.edge(peer.edge) in edges:
            peer.connection.wait_closed()
            peer.connect()


@step("receipts", routes=["PUT receipts"], kill=["all", "none", 0, 1], edge=[0, 1])
def confirm_commands(world: World, kill: int | str, edge: int) -> None:
    """Each acknowledged command gets a receipt, and no other one does."""
    only_if("max_age" not in world.features)
    world.api("POST", "/tenants", {"name": "shop"})
    world.api("POST", f"{SHOP}/users", {"name": USER, "hash": password_hash()})
    world.api("PUT", f"{SHOP}/receipts", {"enabled": True}, edge=edge)
    devices = {name: Peer(world, name, number) for number, name in enumerate([*CODES, "silent"])}
    backend = Backend(world, edge, devices)
    peers = [*devices.values(), backend]
    for peer in peers:
        peer.connection.subscribe("$receipts/#" if peer is backend else "cmd", 1)

    forged = mqtt.publish_packet("$receipts/silent", '{"status":"delivered","id":"0"}', 1, 1)
    require(devices["silent"].connection.publish([forged], 1) == [NOT_AUTHORIZED], "false receipt", "it was accepted")
    codes = backend.connection.publish([command_packet(each, at + 1) for at, each in enumerate(COMMANDS)], 1)
    require(not any(codes), "refused", codes)
    wait_while("lost", lambda: [name for name, device in devices.items() if len(device.held) < len(COMMANDS)])
    acknowledge_and_kill(world, peers, kill)

    def missing() -> list[tuple[str, str]]:
        with world.lock:
            if world.violation:
                raise world.violation
            for name in CODES:
                devices[name].acknowledge(len(COMMANDS))
            return sorted(backend.missing)

    wait_while("no receipt", missing)
    for peer in peers:
        peer.connection.close()
    world.api("DELETE", SHOP)
    wait_while("stalled", lambda: world.deployment.call("GET", SHOP)[0] != 404 and "the tenant is not deleted")
