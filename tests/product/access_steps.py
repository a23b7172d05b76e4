"""Bans, passwords and the authorization service."""

import mqtt
from client_steps import CLIENTS, NOT_AUTHORIZED, send
from model import DEVICES, SUPERUSER, TOPICS, Authorization, is_banned
from steps import only_if, perform, step
from subscriber import ADMINISTRATIVE_ACTION
from waiting import require, wait_while
from world import TENANT, password_hash

USER = f"{TENANT}/users/user"
SERVICE = f"{TENANT}/identity/authorization"
BAD_PASSWORD = 0x86
# Longer than a step of the clock.
OVERLAP_SECONDS = 100 * 86_400


def await_disconnects(connections, reason=ADMINISTRATIVE_ACTION):
    for connection in filter(None, connections):
        connection.wait_closed()
        require(connection.reason == reason, "disconnected", f"with reason {connection.reason}")


def detach_users_of(world, passwords):
    """Returns the connections that have logged in with one of these passwords."""
    with world:
        return [client.detach(is_abrupt=True) for client in world.clients.values() if client.password in passwords]


@step("bans", routes=["PUT suspension", "DELETE suspension"], edge=[0, 1])
def suspend(world, edge):
    """Lasts until a step needs a connection; see `World.admit`."""
    with world:
        connections = [client.detach(is_abrupt=True) for client in world.clients.values()]
    world.api("PUT", f"{TENANT}/suspension", {}, edge=edge)
    world.tenant.is_suspended = True
    await_disconnects(connections)
    world.check_login(mqtt.connect_packet("visitor", "neighbour"), edge, 0)


@step("bans", weight=3, routes=["POST devices/{client}/revoke", "DELETE /bans/{id}"], client=CLIENTS, edge=[0, 1])
def revoke(world, client, edge):
    """Lasts until the client connects again; see `World.admit`. Only a device has a user of its own to ban."""
    tenant = world.tenant
    only_if(client in tenant.sessions and client not in tenant.revoked)
    connection = world.clients[client].detach(is_abrupt=True)
    body = {} if client in DEVICES else {"ban_user": False}
    response = None

    def moving():
        nonlocal response
        status, response = world.deployment.call("POST", f"{TENANT}/devices/{client}/revoke", body, edge=edge)
        require(status < 300 or "session is moving" in str(response), "API", response)
        return status >= 300 and response

    wait_while("stalled", moving)
    require(response["user"] == (client if client in DEVICES else None), "revocation", response)
    tenant.revoked[client] = response
    # A revocation replaces the other bans of its targets.
    replaced = [("client_id", client), ("user", response["user"])]
    tenant.bans = {ban: target for ban, target in tenant.bans.items() if target not in replaced}
    await_disconnects([connection])


@step(
    "bans",
    weight=3,
    routes=["POST /bans"],
    of=["client_id:d1", "client_id:g*", "client_id:h2", "user:d2", "user:user"],
    edge=[0, 1],
)
def ban(world, of, edge):
    """Lasts until a matching client connects; see `World.admit`. The neighbour has a client `d1` too."""
    key, pattern = of.split(":")
    only_if((key, pattern) not in world.tenant.bans.values() and pattern not in world.tenant.revoked)
    with world:
        banned = [client for name, client in world.clients.items() if is_banned(name, key, pattern)]
        connections = [client.detach(is_abrupt=True) for client in banned]
    response = world.api("POST", "/bans", {"tenant": "acme", key: pattern}, edge=edge)
    world.tenant.bans[response["id"]] = (key, pattern)
    await_disconnects(connections)
    world.connect_neighbour().close()


@step("rotations", weight=3, routes=["POST users/{user}/rotation"])
def rotate_password(world):
    only_if(len(world.tenant.passwords) == 1)
    password = f"secret-{next(world.numbers)}"
    world.api("POST", f"{USER}/rotation", {"hash": password_hash(password), "expires_in": OVERLAP_SECONDS})
    world.tenant.passwords.append(password)


@step("rotations", weight=1, routes=["DELETE users/{user}/rotation"])
def end_rotation(world):
    only_if(len(world.tenant.passwords) == 2)
    connections = detach_users_of(world, world.tenant.passwords[:1])
    world.api("DELETE", f"{USER}/rotation")
    await_disconnects(connections, NOT_AUTHORIZED)
    world.tenant.former_passwords.append(world.tenant.passwords.pop(0))
    try_passwords(world, edge=1)


@step("rotations", weight=1, routes=["PATCH users/{user}"], to=["new", "former"])
def set_password(world, to):
    """A return to a former password must not revive its rotation."""
    tenant = world.tenant
    only_if(to == "new" or tenant.former_passwords)
    password = f"secret-{next(world.numbers)}" if to == "new" else tenant.former_passwords.pop()
    connections = detach_users_of(world, tenant.passwords)
    world.api("PATCH", USER, {"hash": password_hash(password)})
    await_disconnects(connections, NOT_AUTHORIZED)
    tenant.former_passwords += tenant.passwords
    tenant.passwords = [password]
    try_passwords(world, edge=1)


@step("rotations", weight=1, routes=["DELETE users/{user}"], edge=[0, 1], crashes=[0, 1])
def replace_user(world, edge, crashes):
    """A session is protected while its user exists, and no longer. It ends with the step."""
    name = f"owner-{next(world.numbers)}"
    world.admit(name, edge)
    world.api("POST", f"{TENANT}/users", {"name": name, "hash": password_hash("secret")})
    world.check_login(mqtt.connect_packet(name, name, expiry=0xFFFFFFFF), 0, 0)
    if crashes:
        perform(world, "crash")
    successor = mqtt.connect_packet(name, SUPERUSER)
    world.check_login(successor, edge, NOT_AUTHORIZED)
    world.api("DELETE", f"{TENANT}/users/{name}")
    world.check_login(successor, edge, 0)


@step("rotations", weight=1, edge=[0, 1])
def try_passwords(world, edge):
    tenant = world.tenant
    world.admit("prober", edge)
    for password in [*tenant.passwords, *tenant.former_passwords[-3:]]:
        packet = mqtt.connect_packet("prober", "user", password=password)
        world.check_login(packet, edge, 0 if password in tenant.passwords else BAD_PASSWORD)


@step(
    "authorization", weight=1, routes=["PUT identity/{name}", "PATCH identity/{name}"], cache=["0s", "1h"], slow=[0, 1]
)
def authorize(world, cache, slow):
    settings = {"url": f"http://{world.authorizer.address}/", "cache_ttl": cache}
    world.api("PATCH" if world.tenant.authorization else "PUT", SERVICE, {"settings": settings})
    world.tenant.authorization = Authorization(is_cached=cache != "0s", is_slow=bool(slow))


@step("authorization", weight=1, routes=["DELETE identity/{name}"])
def delete_authorization(world):
    only_if(world.tenant.authorization)
    world.api("DELETE", SERVICE)
    world.tenant.authorization = None
    world.tenant.unlocked.discard("identity/authorization")


def restrict(world, by, key):
    """Makes the service deny `m/KEY/#` to a client, and returns its ID. A cached decision never changes."""
    settings = world.tenant.authorization
    client = f"{by}-{key}" if by != SUPERUSER and settings and settings.is_cached else by
    world.denied[client] = f"m/{key}/#"
    return client


@step("authorization", weight=4, by=["guest", "guest", SUPERUSER], key=[1, 3], qos=[1, 2, 0], edge=[0, 1])
def publish_partly_denied(world, by, key, qos, edge):
    client = restrict(world, by, key)
    connection = world.connect(client, edge)
    with world.authorizing(client, "publish", TOPICS):
        send(connection, world.new_messages(client, TOPICS * 4, qos))
    connection.close()


@step("authorization", by=["guest", "guest", SUPERUSER], key=[1, 3], edge=[0, 1])
def subscribe_partly_denied(world, by, key, edge):
    client = restrict(world, by, key)
    connection = world.connect(client, edge)
    topic = f"m/{key}/unused"
    for prefix in ["", "$share/guests/"]:
        with world.authorizing(client, "subscribe", [topic]):
            reason = connection.subscribe(prefix + topic, 0)
        expected = NOT_AUTHORIZED if world.is_denied(client, topic) else 0
        require(reason == expected, "authorization", f"SUBACK {reason:#x} for {prefix}{topic}")
    # A publish does not overtake a subscription that waits for its decision. A PINGREQ overtakes both.
    with world.decisions:
        connection.send(mqtt.subscribe_packet("echo", 0) + mqtt.publish_packet("echo", "own", 0, 0))
        if world.tenant.authorization and client != SUPERUSER:
            connection.ping()
    wait_while("order", lambda: not connection.deliveries and "a publish has missed the preceding subscription")
    connection.close()


@step("authorization", weight=1, edge=[0, 1])
def denied_will(world, edge):
    only_if(world.tenant.authorization)
    client = restrict(world, "guest", 1)
    world.admit(client, edge)
    [message] = world.new_messages(client, ["m/1/event"], 1)
    world.check_login(world.connect_packet(client, edge, will=message), edge, NOT_AUTHORIZED)
