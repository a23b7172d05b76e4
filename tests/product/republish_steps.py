"""A local connector that renames topics. Its copies are owed to every consumer, like any other message."""

import itertools
from dataclasses import replace

from client_steps import send
from clock_steps import jump_clock
from erase_steps import erase
from machine_steps import crash, restart, restore
from markers import marker
from model import TOPICS, Message
from steps import only_if, step
from waiting import instant, require, wait_while
from world import TENANT, World

PATH = f"{TENANT}/connectors/rename"
PREFIX = "old/"
PUBLISHER = "p"


def owe(world: World, copies: list[Message]) -> None:
    world.marks.append(instant())
    with world:
        for message in copies:
            message.forbidden = ""
            message.sent = world.marks[-1] + 1
            world.tenant.publish(message)
        world.require_qos0(copies)
        world.tenant.apply_limits()


def await_backlog(world: World, count: int) -> None:
    def difference() -> str | None:
        view = world.api("GET", PATH)
        require(not view["dead_letters"], "dropped without a cause", view)
        return None if view["backlog"] == count else f"expected a backlog of {count}: {view}"

    wait_while("copies", difference)


def disturb(world: World, event: str) -> None:
    match event:
        case "crash":
            crash(world, "all", idle=0)
        case "restart":
            restart(world)
        case "restore":
            restore(world, "same", live=1, scheduled=0)
        case "erase":
            erase(world, PUBLISHER, "none", edge=0)
        case "clock":
            jump_clock(world, days=40)
        case _:
            raise ValueError(f"unknown event {event}")


@step(
    "copies",
    count=[6, 30, 300],
    qos=[1, 2],
    delayed_over=["none", "none", "crash", "restart", "restore", "erase", "clock"],
)
def republish(world: World, count: int, qos: int, delayed_over: str) -> None:
    """Each message is copied once and in order, and none while its delay lasts or after its erasure."""
    tenant = world.tenant
    is_delayed = delayed_over != "none"
    # These could drop an original.
    only_if(not tenant.has_max_age and "log_bytes" not in tenant.limits)
    only_if(delayed_over != "clock" or (world.topology == "node" and "clock_steps" in world.features))
    connection = world.connect(PUBLISHER)
    settings = {"url": ["local:"], "topics": [f"# out 1 {PREFIX}m/ m/"], "to": ["m/#"]}
    world.api("PUT", PATH, {"settings": settings | {"delay": "1d" if is_delayed else "0s"}})

    numbered = zip(itertools.islice(world.numbers, count), itertools.cycle(TOPICS))
    copies = [Message(number, topic, marker(number), 1, PUBLISHER, False, 0) for number, topic in numbered]
    originals = [replace(message, topic=PREFIX + message.topic, qos=qos) for message in copies]
    with world:
        for message in copies:
            message.forbidden = "early"
            tenant.messages[message.number] = message
        tenant.log.append(sum(message.size for message in originals))
    if not is_delayed:
        owe(world, copies)
    send(connection, originals)
    connection.close()

    if is_delayed:
        disturb(world, delayed_over)
        if delayed_over != "erase":
            await_backlog(world, count)
            owe(world, copies)
        world.api("PATCH", PATH, {"settings": {"delay": "0s"}})
    await_backlog(world, 0)
    world.api("DELETE", PATH)
    for edge in world.deployment.edges:
        require(
            "unexpected packet" not in edge.log(), "interrupted", f"a connector's session has failed on {edge.name}"
        )
