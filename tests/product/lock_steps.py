"""The operator's connector and authorization service, which a tenant's admin must not read or change."""

from urllib.parse import quote

from model import CONNECTOR
from steps import only_if, step
from waiting import require
from world import TENANT, World

HOOK = "connectors/hook"
SERVICE = "identity/authorization"
SESSION = f"sessions/{quote(CONNECTOR, safe='')}"
# If one of the changes took effect, the model would also miss messages or decisions.
REFUSED_REQUESTS = {
    HOOK: [
        ("PATCH", HOOK, {"settings": {"topics": ["other/#"]}}),
        ("DELETE", HOOK, None),
        ("GET", f"{HOOK}/dead-letters", None),
        ("DELETE", f"{HOOK}/dead-letters", None),
        ("GET", f"{SESSION}/subscriptions", None),
        ("GET", f"{SESSION}/queue", None),
        ("DELETE", f"{SESSION}/queue", None),
        ("DELETE", SESSION, None),
    ],
    SERVICE: [("PATCH", SERVICE, {"settings": {"cache_ttl": "2h"}}), ("DELETE", SERVICE, None)],
}


def operators_objects(world: World) -> list[str]:
    return [path for path, exists in {HOOK: world.tenant.route, SERVICE: world.tenant.authorization}.items() if exists]


def check_lock(world: World, path: str, edge: int) -> None:
    tenant = world.tenant
    if not tenant.admin_token:
        tenant.admin_token = world.api("POST", "/tokens", {"tenant": "acme"}, edge=edge)["token"]

    def call(method, target, body=None):
        return world.deployment.call(method, f"{TENANT}/{target}", body, edge, tenant.admin_token)

    is_locked = path not in tenant.unlocked
    for method, target, body in REFUSED_REQUESTS[path] if is_locked else []:
        status, response = call(method, target, body)
        code = "suspended" if tenant.is_suspended and method != "GET" else "owned_by_operator"
        is_refused = status == 403 and response["code"] == code
        require(is_refused, "lock", f"the tenant's {method} {target}: {status} {response}")
    status, response = call("POST", f"{path}/{'unlock' if is_locked else 'lock'}", {})
    require(status == 403, "lock", f"the tenant changes the lock of {path}: {status} {response}")
    _, view = call("GET", path)
    is_expected = view.get("locked") == is_locked and bool(view["settings"]) != is_locked
    require(is_expected, "lock", f"{path} is {'locked' if is_locked else 'unlocked'}, but the tenant sees {view}")


def check_locks(world: World, edge: int) -> None:
    for path in operators_objects(world):
        check_lock(world, path, edge)


@step("locks", routes=["POST /tokens"], edge=[0, 1])
def try_locks(world: World, edge: int) -> None:
    only_if(operators_objects(world))
    check_locks(world, edge)


@step(
    "locks",
    routes=[f"POST {kind}/{{name}}/{verb}" for kind in ("connectors", "identity") for verb in ("lock", "unlock")],
    edge=[0, 1],
)
def toggle_locks(world: World, edge: int) -> None:
    only_if(operators_objects(world))
    for path in operators_objects(world):
        verb = "lock" if path in world.tenant.unlocked else "unlock"
        world.api("POST", f"{TENANT}/{path}/{verb}", {}, edge=edge)
        world.tenant.unlocked ^= {path}
        check_lock(world, path, 1 - edge)
