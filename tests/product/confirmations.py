"""A lower limit explains the loss of messages that were already waiting only if the broker asked for a confirmation."""

import contextlib
from collections.abc import Iterator

from model import DEVICES, Message
from waiting import require
from world import World


def stored_backlog(world: World, name: str) -> list[Message]:
    """The messages that the broker is sure to hold for a device or a declared group."""
    tenant = world.tenant
    is_idle = not world.clients[name].connection if name in DEVICES else not tenant.workers(name)
    if not is_idle or tenant.has_max_age:
        return []
    with world.lock:
        account = tenant.accounts[name]
        owed = account.owed.keys() - set(tenant.replayed[name])
        return [message for message in owed if not message.expires and not account.causes.get(message)]


def exceeds_limit(world: World, name: str, value: int) -> bool:
    """Whether a queue is sure to exceed this new value of a tenant's limit."""
    if value >= world.tenant.active_limits.get(name, float("inf")):
        return False
    backlogs = [stored_backlog(world, device) for device in DEVICES]
    if name == "log_bytes":
        # An edge learns what the others have stored only from their next report, but one of them has stored half of it.
        edges = len(world.deployment.edges)
        return sum(message.size for message in set().union(*backlogs)) > value * edges
    return name == "offline_messages" and max(map(len, backlogs)) > value


def exceeds_stream(world: World, max_size: int) -> bool:
    stream = world.tenant.stream
    if not stream or stream.may_evict or stream.may_hide or max_size >= stream.max_size:
        return False
    stored = (each for each in stream.history if each.qos and each.is_acknowledged and not each.expires)
    return sum(message.size for message in stored) > max_size


@contextlib.contextmanager
def confirming(world: World, subject: str, is_required: bool) -> Iterator[None]:
    """`subject` is the `object` of the consequence that the enclosed change must be refused with at first."""
    confirmed = world.deployment.confirmed
    confirmed.clear()
    yield
    require(subject in confirmed or not is_required, "not confirmed", f"{subject} deletes messages without asking")
