"""What operators do to a tenant, through the admin API."""

import base64
from concurrent.futures import ThreadPoolExecutor

import mqtt
from client_steps import CLIENTS, FILTERS
from confirmations import confirming, exceeds_limit, stored_backlog
from model import CONNECTOR, DEVICES, GENERATED_BYTES, GROUP_FILTERS, RETAINED_TOPICS, RULES
from steps import only_if, step
from waiting import instant, require, wait_while
from world import FAILING_TOPIC, TENANT

GROUPS = list(GROUP_FILTERS)
LIMITS = {
    "offline_messages": 20,
    "log_bytes": 100_000,
    "packet_size": 2048,
    "retained_messages": len(RETAINED_TOPICS),
    "retained_bytes": 200,
}


@step(
    "groups",
    weight=3,
    routes=["PUT groups/{name}", "PATCH groups/{name}"],
    group=GROUPS,
    order=["none", "topic", "level:2"],
    single=[0, 0, 0, 1],
    keep=[1_000_000, 1_000_000, 50],
    ack_timeout=["1h"],
)
def declare(world, group, order, single, keep, ack_timeout):
    tenant = world.tenant
    settings = {"filter": GROUP_FILTERS[group], "order": order, "single_active": bool(single)}
    settings |= {"max_messages": keep, "ack_timeout": ack_timeout}
    deletes = keep < tenant.declared.get(group, 0) and len(stored_backlog(world, group)) > keep
    with world:
        tenant.accounts[group].set_order(order)
        world.evicts_members |= ack_timeout != "1h"
        method = "PATCH" if group in tenant.declared else "PUT"
        tenant.declared[group] = keep
        tenant.apply_limits()
    with confirming(world, f"group/{group}", deletes):
        world.api(method, f"{TENANT}/groups/{group}", {"settings": settings})


@step("groups", weight=1, routes=["DELETE groups/{name}"], group=GROUPS)
def delete_group(world, group):
    only_if(group in world.tenant.declared)
    with world:
        world.tenant.accounts[group].set_order("none")
        world.tenant.accounts[group].release(world.tenant.replayed[group])
        world.tenant.accounts[group].may_drop("log_trimmed", [])
        world.tenant.accounts[group].may_drop("purged", [])
        del world.tenant.declared[group]
    world.api("DELETE", f"{TENANT}/groups/{group}")


@step("purges", weight=3, routes=["DELETE groups/{name}/queue", "DELETE sessions/{client}/queue"], of=DEVICES + GROUPS)
def purge(world, of):
    only_if(of in world.tenant.declared or of in world.tenant.sessions)
    with world:
        account = world.tenant.accounts[of]
        account.may_drop("purged", [*account.owed, *account.live])
        # A purge also cancels a rewind.
        account.release(world.tenant.replayed[of])
    response = world.insist("DELETE", f"{TENANT}/{'groups' if of in GROUPS else 'sessions'}/{of}/queue")
    if of not in GROUPS:
        with world:
            # These count as dropped, although a connected client may still acknowledge them.
            account.slack += response["inflight"]


@step("purges", routes=["POST sessions/{client}/disconnect"], client=DEVICES)
def kick(world, client):
    connection = world.clients[client].detach(is_abrupt=True)
    only_if(connection)
    world.api("POST", f"{TENANT}/sessions/{client}/disconnect")
    connection.wait_closed()


@step("purges", routes=["DELETE sessions/{client}"], client=CLIENTS)
def delete_session(world, client):
    only_if(client in world.tenant.sessions and not world.clients[client].connection)
    with world:
        world.tenant.end_session(client, {"session_deleted"})
    world.insist("DELETE", f"{TENANT}/sessions/{client}")


@step("rules", weight=3, routes=["PUT rules", "DELETE rules"], to=["none", "secret", "own"])
def rules(world, to="none"):
    """Only written scripts use `partial`, which also hides topics from the clients of other steps."""
    tenant = world.tenant
    only_if(to in RULES or tenant.rule)
    with world:
        world.rule_since = float("inf")
        tenant.rule = to if to in RULES else None
        for group in GROUPS:
            # A started QoS 2 delivery cannot go to another member.
            account = tenant.accounts[group]
            account.may_drop("not_authorized", [message for message in account.owed if message.qos == 2])
    if tenant.rule:
        listed = enumerate([*RULES[to], {"effect": "allow", "action": "all"}])
        world.api("PUT", f"{TENANT}/rules", {"rules": [rule | {"name": f"r{number}"} for number, rule in listed]})
    else:
        world.api("DELETE", f"{TENANT}/rules")
    world.rule_since = instant()


@step("limits", weight=4, routes=["PUT limits/{name}", "PATCH limits/{name}"], on=list(LIMITS))
def limit(world, on):
    only_if(not (on.startswith("retained") and world.tenant.certificates))
    only_if(not (on == "log_bytes" and world.tenant.fleet))
    with confirming(world, f"limit/{on}", exceeds_limit(world, on, LIMITS[on])):
        world.api("PATCH" if on in world.tenant.limits else "PUT", f"{TENANT}/limits/{on}", {"value": LIMITS[on]})
    world.tenant.limits[on] = LIMITS[on]


@step("limits", weight=1, routes=["DELETE limits/{name}"])
def delete_limit(world):
    only_if(world.tenant.limits)
    name, _ = world.tenant.limits.popitem()
    world.api("DELETE", f"{TENANT}/limits/{name}")


@step("presence", weight=1, routes=["PUT presence"], on=[1, 1, 0])
def presence(world, on):
    world.api("PUT", f"{TENANT}/presence", {"enabled": bool(on)})
    world.tenant.shown = {name for name, client in world.clients.items() if client.connection} if on else None


@step("presence")
def read_presence(world):
    wait_while("presence", world.wrong_presence)
    for name in world.tenant.erased_clients:
        status, found = world.deployment.call("GET", f"{TENANT}/retained/message", topic=f"$presence/{name}")
        require(status == 404, "erased", f"the presence of {name} is {found}")


@step("sparkplug", weight=1, routes=["PUT sparkplug"], on=[1, 1, 1, 0])
def sparkplug(world, on):
    world.api("PUT", f"{TENANT}/sparkplug", {"enabled": bool(on)})
    world.tenant.is_sparkplug_aware = bool(on)


@step("retained", weight=1, routes=["DELETE retained/message"])
def delete_retained(world):
    only_if(world.tenant.retained)
    topic = next(reversed(world.tenant.retained))
    with world:
        world.tenant.clear_retained(topic)
    world.api("DELETE", f"{TENANT}/retained/message", topic=topic)


@step(weight=1, routes=["POST publish"], edge=[0, 1])
def publish_over_http(world, edge):
    [message] = world.new_messages("http", ["m/3/v"], 1)
    world.api("POST", f"{TENANT}/publish", {"topic": message.topic, "payload": message.payload, "qos": 1}, edge=edge)


@step(weight=1, routes=["POST /publish"], edge=[0, 1])
def publish_batch_over_http(world, edge):
    """The bad messages among them change nothing."""
    messages = world.new_messages("http", ["m/3/v", "m/1/v", "m/3/v"], 1)
    first, *rest = [{"tenant": "acme", "topic": each.topic, "payload": each.payload} for each in messages]
    bad = [first | {"tenant": "nobody"}, first | {"response_topic": "#"}]
    response = world.api("POST", "/publish", {"messages": [first, *bad, *rest]}, edge=edge)
    require([result["status"] for result in response["results"]] == [204, 404, 422, 204, 204], "API", response)


@step(weight=1, routes=["POST request"], edge=[0, 1])
def request_over_http(world, edge):
    """The command also goes to every consumer of its topic."""
    device = world.connect("responder")
    device.subscribe("m/3/v", 1)
    [message] = world.new_messages("http", ["m/3/v"], 1)
    world.tenant.log.append(GENERATED_BYTES)
    body = {"topic": message.topic, "payload": message.payload, "response_topic": "reply", "expires_in": 3600}
    with ThreadPoolExecutor() as pool:
        reply = pool.submit(world.api, "POST", f"{TENANT}/request", body, edge=edge, uncorrelated="true", timeout=25)
        wait_while("request", lambda: all(each.payload != message.payload for each in device.deliveries) and message)
        device.publish([mqtt.publish_packet("reply", "done", 1, 1)], 1)
        require(base64.b64decode(reply.result()["payload"]) == b"done", "request", reply.result())
    device.close()


def interrupt_connector(world):
    """A connector repeats the messages whose response it has not seen or stored."""
    with world:
        world.sharing.interrupt()
        world.sites.interrupt()
        account = world.tenant.accounts[CONNECTOR]
        copies = [*account.owed.elements(), *account.optional]
        account.allow(copies)
        copies += [each.message for each in account.unstored]
        account.allow_repeats(1)
        if world.may_have_side_queue:
            account.allow([message for message in copies if message.topic == FAILING_TOPIC])


@step("connector", weight=4, routes=["PUT connectors/{name}", "PATCH connectors/{name}"], route=FILTERS)
def connector(world, route):
    tenant = world.tenant
    former = tenant.route
    if former:
        interrupt_connector(world)
        world.forget_drops([CONNECTOR])
        tenant.former_routes.add(former)
    else:
        world.target_path = f"/{instant()}"
        world.note_earlier_drops()
    url = f"http://{world.target.address}{world.target_path}"
    settings = {"url": [url], "topics": [route], "batch": 100, "retry_min": "100ms", "retry_max": "500ms"}
    # The model covers the QoS 0 messages that wait in memory.
    settings["keep_qos0"] = False
    world.api("PATCH" if former else "PUT", f"{TENANT}/connectors/hook", {"settings": settings})
    tenant.route = route


def connector_backlog(world):
    """Includes the dead letters. A connector shows no backlog while it restarts."""
    view = {}

    def unknown():
        view.update(world.api("GET", f"{TENANT}/connectors/hook"))
        return view.get("backlog") is None and view

    wait_while("stalled", unknown)
    return view["backlog"] + view["dead_letters"]


@step("connector", weight=1, routes=["DELETE connectors/{name}"])
def delete_connector(world):
    only_if(world.tenant.route)
    with world:
        world.target_path = None
    backlog = connector_backlog(world)
    with world:
        world.tenant.accounts[CONNECTOR].allow_accepted_discards(backlog)
        world.tenant.route = None
        world.tenant.former_routes.clear()
        world.tenant.end_session(CONNECTOR, {"session_deleted"})
    world.api("DELETE", f"{TENANT}/connectors/hook")
    world.tenant.unlocked.discard("connectors/hook")


@step("connector", weight=3, up=[1, 0, 0])
def target(world, up=1):
    only_if(world.is_target_up != bool(up))
    interrupt_connector(world)
    world.is_target_up = bool(up)


@step("connector", weight=3, status=[500, 400])
def fail_topic(world, status):
    """One topic's messages move to the side queue or become dead letters."""
    only_if(world.tenant.route)
    world.topic_status = status


@step("connector", weight=1, routes=["POST connectors/{name}/dead-letters/resend"])
def repair_topic(world):
    only_if(world.topic_status != 200)
    interrupt_connector(world)
    world.topic_status = 200
    world.is_target_up = True
    path = f"{TENANT}/connectors/hook"

    def remaining():
        world.deployment.call("POST", f"{path}/dead-letters/resend", {})
        view = world.api("GET", path)
        with world.lock:
            world.tenant.apply_ages(instant())
            missing = world.tenant.accounts[CONNECTOR].unexplained()
        return (missing or view["backlog"] or view["dead_letters"]) and f"{missing}: {view}"

    if world.tenant.route:
        wait_while("lost", remaining)
    world.has_failures = False


@step("tenants", weight=1, routes=["DELETE /tenants/{tenant}", "POST /tenants", "POST users"])
def recreate_tenant(world):
    world.check_drops()
    with world:
        world.target_path = None
        connections = [client.detach() for client in world.clients.values()]
    world.api("DELETE", TENANT)
    wait_while("stalled", lambda: world.deployment.call("GET", TENANT)[0] != 404 and "the tenant is not deleted")
    for connection in filter(None, connections):
        connection.wait_closed()
    with world:
        for name in world.tenant.fleet:
            del world.clients[name]
    world.create_tenant()


@step(weight=0, group=GROUPS)
def read_backlog(world, group):
    """For a group without drops or rewinds, and with nothing in flight."""

    def difference():
        shown = [item["lag"] for item in world.api("GET", f"{TENANT}/groups")["items"] if item["name"] == group]
        with world.lock:
            waiting = world.tenant.accounts[group].owed.total()
        return shown != [waiting] and f"{waiting} messages wait, but the list shows {shown}"

    wait_while("backlog", difference)
