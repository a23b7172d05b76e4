"""A crash of the only core node after the tombstones of deleted keys have expired. No seed waits for that."""

import signal
import time

from machine_steps import interrupt, resume
from progress import FLUSHES, pass_time
from steps import only_if, step
from waiting import require, wait_while
from world import TENANT, World

# The lifetime of the tombstone of a subscription, a retained message or a packet ID.
TOMBSTONE_SECONDS = 120
STATE_BUCKET = "KV_mast_state"
RETAINED_BUCKET = "KV_mast_retained"


def bucket_sizes(world: World) -> dict[str, int]:
    return {stream["name"]: stream["messages"] for stream in world.api("GET", "/cluster")["streams"]}


@step(weight=0, state=[1], retained=[0])
def await_tombstones(world: World, state: int, retained: int) -> None:
    """Each bucket must shrink by so many values, so a longer lifetime cannot make the script pass."""
    only_if(len(world.deployment.cores) == 1)
    pass_time(world, FLUSHES)
    before = bucket_sizes(world)
    time.sleep(TOMBSTONE_SECONDS)
    expected = {STATE_BUCKET: state, RETAINED_BUCKET: retained}

    def remaining():
        sizes = bucket_sizes(world)
        expired = {name: before[name] - sizes[name] for name in expected}
        return any(expired[name] < expected[name] for name in expected) and f"only these have expired: {expired}"

    wait_while("tombstones", remaining)


@step(weight=0)
def kill_only_core(world: World) -> None:
    """The clients have left and their acknowledgements are stored, so nothing may repeat. The edges keep running."""
    only_if(len(world.deployment.cores) == 1)
    interrupt(world, world.deployment.edges, is_abrupt=False)
    pass_time(world, FLUSHES)
    world.deployment.cores[0].stop(signal.SIGKILL)
    resume(world, has_statistics=True)


@step(weight=0, edge=[0, 1])
def read_subscriptions(world: World, edge: int) -> None:
    """Notices a revived subscription even if no message matches it."""
    for name, session in world.tenant.sessions.items():
        items = world.api("GET", f"{TENANT}/sessions/{name}/subscriptions", edge=edge)["items"]
        found = {item["filter"] for item in items}
        require(found == set(session.filters), "subscriptions", f"{name} has {found} instead of {set(session.filters)}")
