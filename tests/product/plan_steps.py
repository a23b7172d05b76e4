"""A tenant that gets limits, a rule and a group from a plan."""

from client_steps import NOT_AUTHORIZED
from confirmations import confirming, exceeds_limit
from operator_steps import LIMITS
from steps import only_if, step
from waiting import require
from world import TENANT, World

PLAN = "/plans/product"
# No other step uses these topics.
DENIED = "planned/denied"
DECLARED = {
    "rules": [{"effect": "deny", "topics": [DENIED]}, {"effect": "allow", "action": "all"}],
    "groups": {"planned": {"filter": "planned/jobs"}},
}


def check_limits(world: World, edge: int) -> None:
    tenant = world.tenant
    for name in LIMITS:
        view = world.api("GET", f"{TENANT}/limits/{name}", edge=edge)
        is_of_plan = name in (tenant.plan_limits or {}) and name not in tenant.limits
        require(("plan" in view) == is_of_plan, "plan", f"the source of {name} is wrong: {view}")
        if name in tenant.active_limits:
            require(view["value"] == tenant.active_limits[name], "plan", f"the value of {name} is wrong: {view}")


@step(
    "plans",
    routes=["PUT /plans/{name}", "PATCH /plans/{name}", "PATCH /tenants/{tenant}"],
    on=["offline_messages", "packet_size"],
    edge=[0, 1],
)
def limit_plan(world: World, on: str, edge: int) -> None:
    """Adds a limit to the tenant's plan, and gives it that plan first if it has none."""
    tenant = world.tenant
    body = {"limits": {on: {"value": LIMITS[on]}}}
    with confirming(world, f"limit/{on}", exceeds_limit(world, on, LIMITS[on])):
        if tenant.plan_limits is None:
            world.api("PUT", PLAN, body | DECLARED, edge=edge)
            world.api("PATCH", TENANT, {"plan": "product"}, edge=edge)
        else:
            world.api("PATCH", PLAN, body, edge=edge)
    tenant.plan_limits = (tenant.plan_limits or {}) | {on: LIMITS[on]}
    check_limits(world, 1 - edge)


@step("plans", weight=1, routes=["DELETE /plans/{name}"], edge=[0, 1])
def leave_plan(world: World, edge: int) -> None:
    only_if(world.tenant.plan_limits is not None)
    status, response = world.deployment.call("DELETE", PLAN, edge=edge)
    require(status == 409, "plan", f"deleting a plan in use: {status} {response}")
    with world:
        world.tenant.plan_limits = None
        world.sharing.follow_selector()
    world.api("PATCH", TENANT, {"plan": None}, edge=edge)
    status, response = world.deployment.call("DELETE", PLAN, edge=edge)
    is_expected = status == 409 if world.sharing.by == "plan" else status < 300
    require(is_expected, "plan", f"deleting a plan without tenants: {status} {response}")
    check_limits(world, 1 - edge)


@step("plans", edge=[0, 1])
def try_plan(world: World, edge: int) -> None:
    """The tenant's own rules come first, and allow the topic that the plan denies."""
    tenant = world.tenant
    only_if(tenant.plan_limits is not None)
    connection = world.connect("planner", edge)
    reason = connection.subscribe(DENIED, 0)
    connection.close()
    require(reason == (0 if tenant.rule else NOT_AUTHORIZED), "plan", f"SUBACK {reason:#x} for {DENIED}")
    group = world.api("GET", f"{TENANT}/groups/planned", edge=edge)
    require(group["owner"] == "plan", "plan", f"the plan's group is {group}")
