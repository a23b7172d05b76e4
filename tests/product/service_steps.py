"""A service for tenants of its own, while its replicas and the processes are killed."""

import signal

import mqtt
from machine_steps import interrupt, resume
from steps import only_if, step
from waiting import require, wait_while
from world import World, password_hash

SERVICE = "/services/backend"
SERVICE_PORT = 1884
SELECTED = ["north", "south"]
TENANTS = [*SELECTED, "outside"]
BATCH = 20
NOT_AUTHORIZED = 0x87


class Fleet:
    """The devices of all tenants. Each payload starts with the name of its tenant."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.sent = 0
        # What a selected tenant has acknowledged, and no replica has processed.
        self.owed: set[str] = set()

    def connect(self, tenant: str, edge: int) -> mqtt.Connection:
        connection = mqtt.Connection((self.world.deployment.edge(edge).ip, 1883))
        connection.connect(mqtt.connect_packet("sensor", f"{tenant}:sensor"))
        return connection

    def publish(self) -> None:
        for edge, tenant in enumerate(TENANTS):
            payloads = [f"{tenant} {self.sent + number}" for number in range(BATCH)]
            if tenant in SELECTED:
                with self.world.lock:
                    self.owed.update(payloads)
            packets = [mqtt.publish_packet(f"tele/{at % 4}", each, 1, at + 1) for at, each in enumerate(payloads)]
            device = self.connect(tenant, edge)
            codes = device.publish(packets, 1)
            require(max(codes) < 0x80, "refused", codes)
            device.close()
        self.sent += BATCH

    def missing(self) -> list[str]:
        with self.world.lock:
            if self.world.violation:
                raise self.world.violation
            return sorted(self.owed)


class Replica:
    """One that is stuck neither processes nor acknowledges its messages."""

    def __init__(self, fleet: Fleet, secret: str, edge: int, is_stuck: bool = False) -> None:
        self.fleet = fleet
        self.lock = fleet.world.lock
        self.is_stuck = is_stuck
        self.received = 0
        self.connection = mqtt.Connection((fleet.world.deployment.edge(edge).ip, SERVICE_PORT), self)
        self.connection.connect(mqtt.connect_packet("replica", "_global:backend", password=secret))
        reason = self.connection.subscribe("+/tele/#", 1)
        require(reason == 1, "refused", f"SUBACK {reason:#x}")

    def on_publish(self, connection: mqtt.Connection, delivery: mqtt.Delivery) -> None:
        with self.fleet.world:
            tenant = delivery.payload.split()[0]
            is_own = tenant in SELECTED and delivery.topic.startswith(f"{tenant}/tele/")
            require(is_own, "crossed tenants", f"{delivery.topic} {delivery.payload}")
            self.received += 1
            if not self.is_stuck:
                self.fleet.owed.discard(delivery.payload)
                connection.acknowledge(mqtt.PUBACK, delivery.packet_id)

    def on_close(self, connection: mqtt.Connection) -> None:
        pass


def add_tenant(world: World, name: str) -> None:
    world.api("POST", "/tenants", {"name": name})
    world.api("POST", f"/tenants/{name}/users", {"name": "sensor", "hash": password_hash()})


def check_commands(fleet: Fleet, replica: Replica) -> None:
    """Each selected tenant gets its own command, and no other one."""
    devices = {tenant: fleet.connect(tenant, edge) for edge, tenant in enumerate(TENANTS)}
    for device in devices.values():
        device.subscribe("cmd", 1)
    packets = [mqtt.publish_packet(f"{tenant}/cmd", tenant, 1, at + 1) for at, tenant in enumerate(TENANTS)]
    *accepted, refused = replica.connection.publish(packets, 1)
    require(max(accepted) < 0x80, "refused", accepted)
    require(refused == NOT_AUTHORIZED, "crossed tenants", f"PUBACK {refused:#x} for an unselected tenant")
    wait_while("lost", lambda: [tenant for tenant in SELECTED if not devices[tenant].deliveries])
    for tenant, device in devices.items():
        device.close()
        payloads = {delivery.payload for delivery in device.deliveries}
        require(payloads <= {tenant} & set(SELECTED), "crossed tenants", f"{tenant} received {payloads}")


@step(
    "services",
    routes=[f"{method} /services/{{name}}" for method in ("PUT", "PATCH", "DELETE")] + ["POST /services/{name}/secret"],
    kill=["all", "none", 0, 1],
    edge=[0, 1],
)
def serve_tenants(world: World, kill: int | str, edge: int) -> None:
    """The service gets each acknowledged message of its tenants, under the right name, and no other one."""
    only_if("max_age" not in world.features)
    deployment = world.deployment
    fleet = Fleet(world)
    add_tenant(world, "south")
    add_tenant(world, "outside")
    settings = {"tenants": ["north"], "topics": ["tele/#"], "publish": ["cmd"]}
    secret = world.api("PUT", SERVICE, settings, edge=edge)["secret"]
    world.api("PATCH", SERVICE, {"tenants": SELECTED})
    add_tenant(world, "north")
    fleet.publish()
    stuck = Replica(fleet, secret, edge, is_stuck=True)
    wait_while("lost", lambda: not stuck.received and "the replica has no message")
    replica = Replica(fleet, secret, 1 - edge)

    edges = [] if kill == "none" else deployment.edges if kill == "all" else [deployment.edge(kill)]
    if edges:
        interrupt(world, edges, is_abrupt=True)
    fleet.publish()
    for process in edges:
        process.stop(signal.SIGKILL)
    stuck.connection.close(is_orderly=False)
    if edges:
        resume(world, has_statistics=False)
    fleet.publish()
    if deployment.edge(1 - edge) in edges:
        replica.connection.wait_closed()
        replica = Replica(fleet, secret, 1 - edge)
    wait_while("lost", fleet.missing)
    check_commands(fleet, replica)

    secret = world.api("POST", f"{SERVICE}/secret", edge=edge)["secret"]
    replica.connection.wait_closed()
    fleet.publish()
    replica = Replica(fleet, secret, edge)
    wait_while("lost", fleet.missing)

    world.api("DELETE", SERVICE)
    replica.connection.wait_closed()
    for tenant in TENANTS:
        world.api("DELETE", f"/tenants/{tenant}")
    wait_while("stalled", lambda: [each for each in TENANTS if deployment.call("GET", f"/tenants/{each}")[0] != 404])
