"""Erasure of a client's data, or of the messages on some topics."""

import time

from access_steps import await_disconnects
from client_steps import CLIENTS, read_retained
from operator_steps import interrupt_connector, read_presence
from steps import only_if, step
from waiting import require, wait_while
from world import TENANT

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
            tenant.end_session(client)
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
    if tenant.route and erased:
        time.sleep(REQUEST_SECONDS)
    with world:
        for message in erased:
            message.forbidden = "erased"
    read_presence(world)
    if tenant.cleared and not tenant.is_suspended:
        read_retained(world, 1 - edge)


@step("erasures", weight=0)
def await_erasures(world):
    """Waits until the data has left the disk. A cluster needs minutes for that."""
    only_if(not world.deployment.partitions)
    path = f"{TENANT}/erasures"
    wait_while("stalled", lambda: [each for each in world.api("GET", path)["items"] if not each.get("finished")])
