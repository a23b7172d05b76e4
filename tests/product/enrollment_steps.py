"""Devices that race for one use of a code, also while edges are killed."""

import random
import signal
import time
from dataclasses import dataclass

import mqtt
from enrolled import check_enrolled
from machine_steps import interrupt, resume
from steps import step
from waiting import TIMEOUT, require, wait_while
from world import TENANT, World

RIVALS = 4
SECRET = "0123456789abcdef"
WRONG = 0x86
# The store is unavailable, or the refused devices have used up the rate of failed logins.
TRANSIENT = (0x88, 0x9F)
KILLS = ["none", "none", 0, 1, "all"]


@dataclass(frozen=True)
class Device:
    serial: str
    user: str
    password: str
    edge: int

    def start(self, world: World) -> mqtt.Connection:
        connection = mqtt.Connection((world.deployment.edge(self.edge).ip, 1883))
        connection.send(mqtt.connect_packet(self.serial, self.user, password=self.password))
        return connection

    def log_in(self, world: World) -> int | None:
        """Repeats the CONNECT until the answer is final, as a device would."""
        reasons = []

        def is_undecided() -> str | None:
            world.admit(self.serial, self.edge)
            reasons.append(finish(self.start(world)))
            return f"{self.serial} got {reasons[-1]}" if reasons[-1] in TRANSIENT else None

        wait_while("enrollment", is_undecided)
        return reasons[-1]


def finish(connection: mqtt.Connection) -> int | None:
    """The CONNACK's reason code, unless the edge died before it."""
    kind, body = connection.responses.get(timeout=TIMEOUT)
    connection.close()
    return body[1] if kind == mqtt.CONNACK else None


def race(world: World, devices: list[Device], kill: str | int) -> Device:
    """Returns the one device that has enrolled."""
    deployment = world.deployment
    for device in devices:
        world.admit(device.serial, device.edge)
    killed = [] if kill == "none" else deployment.edges if kill == "all" else [deployment.edge(kill)]
    if killed:
        interrupt(world, killed, is_abrupt=True)
    connections = [device.start(world) for device in devices]
    if killed:
        # The kill comes before, during or after the commit.
        time.sleep(random.uniform(0, 0.4))
        for process in killed:
            process.stop(signal.SIGKILL)
    accepted = [device for device, connection in zip(devices, connections, strict=True) if finish(connection) == 0]
    require(len(accepted) <= 1, "enrollment", f"one use has enrolled {accepted}")
    world.tenant.serials |= {device.serial: True for device in accepted}
    if killed:
        resume(world, has_statistics=False)
    # The accepted device comes last, so that another one would take its use if that had been lost.
    reasons = {device: device.log_in(world) for device in sorted(devices, key=accepted.__contains__)}
    winners = [device for device, reason in reasons.items() if reason == 0]
    is_right = len(winners) == 1 and accepted in ([], winners) and set(reasons.values()) == {0, WRONG}
    require(is_right, "enrollment", f"accepted {accepted}, and then {reasons}")
    winner = winners[0]
    world.tenant.serials |= {device.serial: device.serial == winner.serial for device in devices}
    own = Device(winner.serial, f"acme:{winner.serial}", winner.password.partition(".")[2], winner.edge + 1)
    require(own.log_in(world) == 0, "enrollment", f"{winner.serial} cannot use its own login")
    for edge in (0, 1):
        check_enrolled(world, edge)
    return winner


def check_used_once(world: World, path: str, edge: int) -> None:
    view = world.api("GET", path, edge=edge)
    require(view["used"] == 1, "enrollment", f"the count is wrong: {view}")


@step("enrollment", routes=["POST enrollments", "DELETE enrollments/{name}"], kill=KILLS, delete=[1, 0], edge=[0, 1])
def enroll_once(world: World, kill: str | int, delete: int, edge: int) -> None:
    """Different serial numbers have the same one-time code."""
    name = f"kit-{next(world.numbers)}"
    path = f"{TENANT}/enrollments/{name}"
    code = world.api("POST", f"{TENANT}/enrollments", {"name": name}, edge=edge)["code"]
    devices = [Device(f"SN-{name}-{at}", f"_enroll:{name}", f"{code}.{SECRET}{at}", at) for at in range(RIVALS)]
    winner = race(world, devices, kill)
    check_used_once(world, path, 1 - edge)
    if delete:
        world.api("DELETE", path, edge=edge)
        require(winner.log_in(world) == 0, "enrollment", "deleting the enrollment has locked its device out")


@step(
    "enrollment",
    routes=[
        "POST /enrollments",
        "DELETE /enrollments/{name}",
        "PUT /enrollments/{name}/assignments/{serial}",
        "DELETE /enrollments/{name}/assignments/{serial}",
    ],
    kill=KILLS,
    edge=[0, 1],
)
def enroll_from_factory(world: World, kill: str | int, edge: int) -> None:
    """Devices with different secrets have the same assigned serial number, and one more has none."""
    name = f"factory-{next(world.numbers)}"
    path = f"/enrollments/{name}"
    serial = f"SN-{name}"
    code = world.api("POST", "/enrollments", {"name": name}, edge=edge)["code"]
    world.api("PUT", f"{path}/assignments/{serial}", {"tenant": "acme"}, edge=edge)
    devices = [Device(serial, f"_enroll:{name}", f"{code}.{SECRET}{at}", at) for at in range(RIVALS - 1)]
    winner = race(world, [*devices, Device(f"{serial}-unassigned", f"_enroll:{name}", f"{code}.{SECRET}", 1)], kill)
    require(winner.serial == serial, "enrollment", "an unassigned serial number has enrolled")
    check_used_once(world, path, 1 - edge)
    world.api("DELETE", f"{path}/assignments/{serial}", edge=edge)
    world.api("DELETE", path, edge=edge)
