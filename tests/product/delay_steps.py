"""Delayed publishes, in a tenant of their own, while processes are killed or the data is restored."""

import time

import mqtt
from republish_steps import disturb
from steps import only_if, step
from waiting import require, wait_while
from world import World, password_hash

LATER = "/tenants/later"
USER = "planner"
DELAY_S = 3
DUE = {str(number) for number in range(8)}
ERASED = "erased"


class Lamp:
    """A persistent subscriber, which checks each message as it arrives."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.lock = world.lock
        self.missing = set(DUE)
        self.not_before = time.monotonic() + DELAY_S
        # The message `ERASED` was erased before it was due.
        self.is_erased = False

    def connect(self, edge: int) -> mqtt.Connection:
        connection = mqtt.Connection((self.world.deployment.edge(edge).ip, 1883), self)
        connection.connect(mqtt.connect_packet("lamp", USER, clean_start=False, expiry=3600))
        return connection

    def on_publish(self, connection: mqtt.Connection, delivery: mqtt.Delivery) -> None:
        with self.world:
            require(delivery.payload in {*DUE, ERASED} and time.monotonic() >= self.not_before, "early", delivery)
            require(delivery.payload != ERASED or not self.is_erased, "not erased", delivery)
            if self.world.topology == "node" and delivery.payload in self.missing:
                require(delivery.payload == min(self.missing), "order", f"{delivery} before {sorted(self.missing)}")
            self.missing.discard(delivery.payload)
            connection.acknowledge(mqtt.PUBACK, delivery.packet_id)

    def on_close(self, connection: mqtt.Connection) -> None:
        pass


@step("delays", over=["crash", "none", "restart", "restore"], qos=[1, 2], edge=[0, 1], erases=[1, 0])
def publish_later(world: World, over: str, qos: int, edge: int, erases: int) -> None:
    """Each acknowledged message arrives after its delay, unless it is erased. A single node keeps their order."""
    only_if(not {"max_age", "wrong_clock"} & set(world.features))
    world.api("POST", "/tenants", {"name": "later"})
    world.api("POST", f"{LATER}/users", {"name": USER, "hash": password_hash()})
    lamp = Lamp(world)
    connection = lamp.connect(edge)
    connection.subscribe("lamp/+", 1)
    connection.close()

    publisher = mqtt.Connection((world.deployment.edge(edge + 1).ip, 1883))
    publisher.connect(mqtt.connect_packet("planner", USER))
    delays = {"tomorrow": 86_400, ERASED: DELAY_S} | dict.fromkeys(sorted(DUE), DELAY_S)
    packets = [
        mqtt.publish_packet(f"$delayed/{seconds}/lamp/{payload}", payload, qos, at + 1)
        for at, (payload, seconds) in enumerate(delays.items())
    ]
    lamp.not_before = time.monotonic() + DELAY_S
    codes = publisher.publish(packets, qos)
    require(not any(codes), "refused", codes)
    publisher.close()
    if erases:
        world.api("POST", f"{LATER}/erasures", {"filter": f"lamp/{ERASED}"}, edge=edge)
        lamp.is_erased = time.monotonic() < lamp.not_before
    if over != "none":
        disturb(world, over)

    def missing() -> list[str]:
        with world.lock:
            if world.violation:
                raise world.violation
            return sorted(lamp.missing)

    connection = lamp.connect(edge)
    wait_while("lost", missing)
    connection.close()
    world.api("DELETE", LATER)
    wait_while("stalled", lambda: world.deployment.call("GET", LATER)[0] != 404 and "the tenant is not deleted")
