"""Erasure of a client's data, or of the messages on some topics."""

import contextlib
import time

import mqtt
from access_steps import await_disconnects
from client_steps import CLIENTS, read_retained, send
from counterparts import webhook
from markers import files, numbers_in, responses
from model import CONNECTOR, GROUP_FILTERS, RETAINED_TOPICS
from operator_steps import interrupt_connector, read_presence
from steps import only_if, step
from waiting import require, wait_while
from world import TENANT, World

# The time in which the target reads a request that the connector has already sent.
REQUEST_SECONDS = 0.3


@step(
    "erasures",
    weight=6,
    routes=["POST erasures"],
    client=["none", "none", "p", "p", "p", "q", "setter", "dying", *CLIENTS],
    of=["none", "none", "none", "none", "m/1/#", "m/1/#", "m/+/v", "m/#", "$app/#", "$sparkplug/#"],
    edge=[0, 1],
)
def erase(world, client, of, edge):
    body = {key: value for key, value in {"client": client, "filter": of}.items() if value != "none"}
    only_if(body)
    tenant = world.tenant
    connection = None
    interrupt_connector(world)
    with world:
        if client in CLIENTS:
            connection = world.clients[client].detach(is_abrupt=True)
            tenant.end_session(client, {"session_deleted"})
        erased = tenant.erase(body.get("client"), body.get("filter"))

    def moving():
        status, response = world.deployment.call("POST", f"{TENANT}/erasures", body, edge=edge)
        require(status < 300 or "moving to another edge" in str(response), "API", response)
        return status >= 300 and response

    wait_while("stalled", moving)
    await_disconnects([connection])

    # Messages that were sent before the response may still be in a socket.
    for subscriber in world.clients.values():
        if subscriber.connection:
            subscriber.connection.ping()
    if (tenant.route or world.sharing.path) and erased:
        time.sleep(REQUEST_SECONDS)
    with world:
        for message in erased:
            message.forbidden = "erased"
    read_presence(world)
    if tenant.cleared and not tenant.is_suspended:
        read_retained(world, 1 - edge)


@step("mirrors", weight=0, connectors=[48], edge=[0, 1])
def erase_mirrored(world: World, connectors: int, edge: int) -> None:
    """Each connector must pass on the deletion of a retained message."""
    topic = f"mirrored/{next(world.numbers)}"
    names = {f"mirror{index}" for index in range(connectors)}
    notified = set()

    def on_request(path, envelopes):
        if any(not each["payload"] for each in envelopes):
            notified.add(path.removeprefix("/"))
        return 200

    world.api("POST", f"{TENANT}/publish", {"topic": topic, "payload": "state", "qos": 1, "retain": True})
    with contextlib.closing(webhook(on_request)) as target:
        for name in names:
            settings = {"url": [f"http://{target.address}/{name}"], "topics": [topic], "batch": 100}
            world.api("PUT", f"{TENANT}/connectors/{name}", {"settings": settings}, edge=edge)
        erase(world, "none", topic, 0)
        wait_while("deletion not sent", lambda: names - notified)
        for name in names:
            world.api("DELETE", f"{TENANT}/connectors/{name}", edge=edge)


@step("erasure_ends", weight=3, topologies=["node"], commands=[20, 1])
def erase_sleeper(world: World, commands: int) -> None:
    """Erases an offline device, for which a backend's commands wait."""
    only_if(world.topology == "node")
    name = f"sleeper-{next(world.numbers)}"
    topic = f"commands/{name}"
    world.admit(name, 0)
    device = mqtt.Connection((world.deployment.edge(0).ip, 1883))
    device.connect(world.connect_packet(name, 0, expiry=3600))
    device.subscribe(topic, 1)
    device.close()
    backend = world.connect("backend")
    messages = world.new_messages("backend", [topic] * commands, 1)
    send(backend, messages)
    backend.close()
    world.settle()
    erase(world, name, "none", 0)
    world.tenant.erased_commands.update(message.number for message in messages)


def search(world: World) -> None:
    tenant = world.tenant
    values = {
        "tenant": ["acme"],
        "client": sorted({*CLIENTS, *tenant.erased_clients, CONNECTOR, "p", "q"}),
        "name": ["hook", "all", "@all", "s", "main", *GROUP_FILTERS],
        "topic": [*RETAINED_TOPICS, *tenant.certificate_topics],
        "filter": ["m/#"],
        "user": ["user"],
        "kind": ["connector"],
        "id": list(tenant.bans),
        "serial": sorted(tenant.serials)[:2],
    }
    erased = tenant.erased_numbers()
    for source in (files(world.deployment), responses(world.deployment, values)):
        unseen = {message.number for message in tenant.retained.values()}
        for place, data in source:
            found = numbers_in(data)
            left = sorted(found & erased)
            require(not left, "not erased", f"{place} has {len(left)}: {[tenant.messages[each] for each in left[:3]]}")
            unseen -= found
        require(not unseen, "search", f"it misses the retained messages {unseen}, so it could miss erased ones")


@step("erasure_ends", weight=1, topologies=["node"])
def await_erasures(world: World) -> None:
    """Once they have finished, their data must be nowhere. A cluster needs minutes for that."""
    only_if(not world.deployment.partitions and world.tenant.erased_numbers())
    path = f"{TENANT}/erasures"
    wait_while("stalled", lambda: [each for each in world.api("GET", path)["items"] if not each.get("finished")])
    search(world)
