"""What operators do to a shared connector, and what happens to its target."""

from membership import SHARED_FILTER, Membership
from plan_steps import PLAN
from steps import only_if, step
from waiting import instant
from world import World

PATH = "/connectors/all"
SELECTORS = {
    "name": {"tenants": ["default", "ac*"], "plans": []},
    "plan": {"tenants": ["default"], "plans": ["product"]},
    "none": {"tenants": ["default"], "plans": []},
}


@step(
    "sharing",
    routes=["PUT /connectors/{name}", "PATCH /connectors/{name}"],
    by=["name", "name", "plan", "plan", "none"],
    edge=[0, 1],
)
def share(world: World, by: str, edge: int) -> None:
    """Creates the connector, or changes how it selects the tenant."""
    sharing = world.sharing
    if by == "plan" and world.tenant.plan_limits is None:
        world.api("PUT", PLAN, {}, edge=edge)
    sharing.by = by
    with world:
        sharing.follow_selector()
    if sharing.path:
        world.api("PATCH", PATH, {"settings": SELECTORS[by]}, edge=edge)
        return
    sharing.path = f"/{instant()}"
    url = f"http://{sharing.target.address}{sharing.path}"
    settings = {"url": [url], "topics": [SHARED_FILTER], "batch": 100, "retry_min": "100ms", "retry_max": "500ms"}
    # The model does not count stored QoS 0 messages towards a tenant's storage.
    settings["keep_qos0"] = False
    world.api("PUT", PATH, {"settings": settings | SELECTORS[by]}, edge=edge)


@step("sharing", weight=1, routes=["DELETE /connectors/{name}"], edge=[0, 1])
def unshare(world: World, edge: int) -> None:
    only_if(world.sharing.path)
    with world:
        world.sharing.path = None
        world.sharing.by = "none"
        world.tenant.membership = Membership()
    world.api("DELETE", PATH, edge=edge)


@step("sharing", up=[1, 0, 0])
def shared_target(world: World, up: int) -> None:
    only_if(world.sharing.is_up != bool(up))
    with world:
        world.sharing.interrupt()
        world.sharing.is_up = bool(up)
