"""Waits for the periodic work after which no message may repeat: stored acknowledgements and connector failovers."""

import time

import mqtt
from model import CONNECTOR
from waiting import wait_while
from world import TENANT

# Progress is flushed once a second. A flush that finds an earlier write unfinished leaves its work to the next one.
FLUSHES = 2
# An edge announces its connectors once a second. One that gets no response delays the next by up to a second.
ANNOUNCEMENT_SECONDS = 2


def round_trip(world):
    """Returns once each edge has read its clients' packets, run each shard and completed a later write."""
    for client in world.clients.values():
        if connection := client.connection:
            connection.ping()
    for edge in range(len(world.deployment.edges)):
        world.api("GET", f"{TENANT}/drops", edge=edge)
        world.check_login(mqtt.connect_packet(f"writer-{edge}", "neighbour", expiry=3600), edge, 0)


def pass_time(world, seconds):
    """A second counts only between two round trips, so a starved broker gets as much longer as it needs."""
    tenant = world.tenant
    with world:
        sent = {name: list(account.unstored) for name, account in tenant.accounts.items()}
    # Only an empty backlog shows that a connector has read its target's responses.
    if tenant.route and world.api("GET", f"{TENANT}/connectors/hook")["backlog"] != 0:
        del sent[CONNECTOR]
    if seconds < FLUSHES:
        time.sleep(seconds)
        return
    round_trip(world)
    for _ in range(FLUSHES):
        time.sleep(seconds / FLUSHES)
        round_trip(world)
    with world:
        for name, acknowledgements in sent.items():
            tenant.accounts[name].confirm(acknowledgements)


def await_connector_failover(world):
    """Another edge can claim the connector until it hears of the new owner, so that owner must last until then."""
    if not (world.tenant.route and world.deployment.partitions):
        return

    def owners():
        edges = range(len(world.deployment.edges))
        return {world.api("GET", f"{TENANT}/connectors/hook", edge=edge).get("node") for edge in edges}

    def problem():
        first = owners()
        if None in first or len(first) > 1:
            return f"the connector runs on {first}"
        for _ in range(ANNOUNCEMENT_SECONDS):
            time.sleep(1)
            round_trip(world)
            if (later := owners()) != first:
                return f"the connector has moved from {first} to {later}"
        return None

    wait_while("stalled", problem)
