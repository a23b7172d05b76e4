"""Logins from a tenant's PostgreSQL database, which is down while processes are killed or the data is restored."""

import mqtt
import postgres
from republish_steps import disturb
from steps import step
from waiting import require, wait_while
from world import TENANT, World, password_hash

METERS = "/tenants/meters"
DATABASE = f"{METERS}/identity/postgres"
METER = "meter"
WRONG = 0x86
UNAVAILABLE = 0x88
# The row names another tenant, to which this tenant's database must not admit anyone.
TABLE = f"CREATE TABLE devices AS SELECT '{METER}' AS name, '{password_hash()}' AS hash, 'acme' AS tenant"
QUERY = "SELECT hash, tenant FROM devices WHERE name = $1"


def meter_packet(password: str = "secret") -> bytes:
    return mqtt.connect_packet(METER, f"meters:{METER}", clean_start=False, expiry=3600, password=password)


def await_login(world: World, edge: int) -> bool:
    """Repeats the CONNECT while the database starts. Returns Session Present."""
    connack = b""

    def unavailable() -> str | None:
        nonlocal connack
        connection = mqtt.Connection((world.deployment.edge(edge).ip, 1883))
        connection.send(meter_packet())
        connack = connection.expect(mqtt.CONNACK)
        connection.close()
        require(connack[1] in (0, UNAVAILABLE), "login", f"CONNACK {connack[1]:#x} for the right password")
        return "the database's user gets 0x88" if connack[1] else None

    wait_while("login", unavailable)
    return bool(connack[0])


def check_outage(world: World) -> None:
    """Makes more attempts than the login rate limits allow failures."""
    for attempt in range(24):
        world.check_login(meter_packet("wrong" if attempt % 3 else "secret"), attempt, UNAVAILABLE)


@step("database", over=["crash", "none", "restart", "restore"], edge=[0, 1])
def log_in_from_database(world: World, over: str, edge: int) -> None:
    """An outage is not a wrong password, and costs the device neither its session nor its attempts."""
    world.api("POST", "/tenants", {"name": "meters"})
    status, view = world.deployment.call("GET", DATABASE, edge=edge)
    require(status == 404, "deleted", f"the new tenant has its predecessor's database: {view}")
    with postgres.stopped_server(TABLE) as server:
        server.start()
        settings = {"url": server.url, "username": postgres.USER, "password": postgres.PASSWORD, "query": QUERY}
        world.api("PUT", DATABASE, {"settings": settings}, edge=edge)
        require(not await_login(world, edge + 1), "session present", "the new tenant has its predecessor's session")
        status, view = world.deployment.call("GET", f"{TENANT}/sessions/{METER}", edge=edge + 1)
        require(status == 404, "neighbour", f"the row has chosen another tenant: {view}")

        server.stop()
        check_outage(world)
        if over != "none":
            disturb(world, over)
            check_outage(world)
        server.start()
        require(await_login(world, edge), "session present", "the outage has deleted the session")
        world.check_login(meter_packet("wrong"), edge, WRONG)
    world.api("DELETE", METERS)
    wait_while("stalled", lambda: world.deployment.call("GET", METERS)[0] != 404 and "the tenant is not deleted")
