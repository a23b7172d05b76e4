"""Generated rules and shared subscriptions, in a tenant of their own."""

import random
from collections import Counter
from dataclasses import asdict

import mqtt
from client_steps import NOT_AUTHORIZED
from permissions import SHARE, TOPICS, USERS, Permissions, Rule, draw_filter, draw_rules, topics_of
from republish_steps import disturb
from steps import only_if, step
from waiting import require, wait_while
from world import World, password_hash

RULED = "/tenants/ruled"
PUBLISHER = "source"
ROUNDS = 12
# For each user and list of rules.
ATTEMPTS = 6
MESSAGES = 12


def store_rules(world: World, draw: random.Random, groups: list[str], edge: int) -> list[Rule]:
    """Draws again if the API finds an unreachable rule."""
    while True:
        rules = draw_rules(draw, groups)
        body = {"rules": [asdict(rule) | {"name": f"r{number}"} for number, rule in enumerate(rules)]}
        status, response = world.deployment.send("PUT", f"{RULED}/rules", body, edge)
        if "consequences" in response:
            confirmation = response["consequences"]["confirmation"]
            status, response = world.deployment.send("PUT", f"{RULED}/rules", body, edge, confirmation=confirmation)
        if status < 300:
            return rules
        require("is unreachable" in response["message"], "API", f"{status} {response} for {rules}")


def connect(world: World, user: str, edge: int) -> mqtt.Connection:
    connection = mqtt.Connection((world.deployment.edge(edge).ip, 1883))
    connection.connect(mqtt.connect_packet(user, f"ruled:{user}"))
    return connection


def subscribe(connection: mqtt.Connection, permissions: Permissions, group: str | None, topic_filter: str) -> bool:
    """Checks the SUBACK, and returns whether it grants the subscription."""
    is_allowed = permissions.may_join(group, topic_filter) if group else permissions.may_subscribe(topic_filter)
    reason = connection.subscribe(full_filter(group, topic_filter), 1)
    details = f"SUBACK {reason:#x} for {full_filter(group, topic_filter)} with {permissions}"
    require(reason == (1 if is_allowed else NOT_AUTHORIZED), "permission", details)
    return is_allowed


def full_filter(group: str | None, topic_filter: str) -> str:
    return f"{SHARE}{group}/{topic_filter}" if group else topic_filter


def try_operations(connection: mqtt.Connection, permissions: Permissions, draw: random.Random, group: str) -> None:
    for _ in range(ATTEMPTS):
        chosen = draw.choice([group, group, "spare", permissions.user, None])
        topic_filter = draw_filter(draw)
        if subscribe(connection, permissions, chosen, topic_filter):
            connection.unsubscribe(full_filter(chosen, topic_filter))


def try_publishes(connection: mqtt.Connection, permissions: Permissions, draw: random.Random) -> None:
    topics = draw.sample([topic for topic in TOPICS if topic.startswith("t") and topic.count("/") < 3], ATTEMPTS)
    for topic, reason in zip(topics, publish(connection, topics, "attempt"), strict=True):
        is_right = reason < 0x80 if permissions.may("publish", topic) else reason == NOT_AUTHORIZED
        require(is_right, "permission", f"PUBACK {reason:#x} for {topic} with {permissions}")


def publish(connection: mqtt.Connection, topics: list[str], payload: str) -> list[int]:
    return connection.publish([mqtt.publish_packet(topic, payload, 1, at + 1) for at, topic in enumerate(topics)], 1)


def check_deliveries(connections: dict[str, mqtt.Connection], readable: dict[str, set[str]], context: str) -> None:
    """Each message that some member may receive reaches exactly one such member."""

    def missing() -> str | None:
        received = Counter()
        for user, connection in connections.items():
            topics = [delivery.topic for delivery in connection.deliveries]
            require(readable[user].issuperset(topics), "denied", f"{user} got {topics} from {context}")
            received.update(topics)
        require(all(count == 1 for count in received.values()), "repeated", f"{received} from {context}")
        waiting = set().union(*readable.values()) - received.keys()
        return f"nobody got {waiting} from {context}" if waiting else None

    wait_while("lost", missing)
    # A wrong delivery can still be on its way.
    for connection in connections.values():
        connection.ping()
    missing()


def play_round(world: World, draw: random.Random, rules: list[Rule], group: str, edge: int) -> None:
    connections = {user: connect(world, user, edge + at) for at, user in enumerate(USERS)}
    for user, connection in connections.items():
        try_operations(connection, Permissions(rules, user), draw, group)
    topic_filter = draw_filter(draw)
    members = [user for user in USERS if subscribe(connections[user], Permissions(rules, user), group, topic_filter)]
    context = f"{full_filter(group, topic_filter)}, which {members} joined under {rules}"
    if draw.random() < 0.4:
        rules = store_rules(world, draw, [group], edge + 1)
        context += f", followed by {rules}"

    candidates = sorted(topics_of(topic_filter))
    topics = draw.sample(candidates, min(MESSAGES, len(candidates)))
    readable: dict[str, set[str]] = {user: set() for user in USERS}
    for user in members:
        permissions = Permissions(rules, user)
        if permissions.may_join(group, topic_filter):
            readable[user] = {topic for topic in topics if permissions.may("receive", topic)}
    publisher = connect(world, PUBLISHER, edge)
    reasons = publish(publisher, topics, group)
    require(max(reasons) < 0x80, "refused", reasons)
    publisher.close()
    check_deliveries(connections, readable, context)

    for user, connection in connections.items():
        connection.unsubscribe(full_filter(group, topic_filter))
        try_publishes(connection, Permissions(rules, user), draw)
        connection.close()


@step("permissions", seed=list(range(10_000)), over=["none", "none", "crash", "restore"], edge=[0, 1])
def generate_rules(world: World, seed: int, over: str, edge: int) -> None:
    """Each SUBACK, PUBACK and delivery of a group is the one that `Permissions` predicts."""
    only_if("max_age" not in world.features)
    draw = random.Random(seed)
    world.api("POST", "/tenants", {"name": "ruled"})
    world.api("POST", f"{RULED}/users", {"name": PUBLISHER, "hash": password_hash(), "superuser": True})
    for user, groups in USERS.items():
        world.api("POST", f"{RULED}/users", {"name": user, "hash": password_hash(), "groups": groups})
    for number in range(ROUNDS):
        # Hidden messages wait in their group, so no later round may join it.
        group = f"g{number}"
        rules = store_rules(world, draw, [group], edge)
        if number == 0 and over != "none":
            disturb(world, over)
        play_round(world, draw, rules, group, edge)
    world.api("DELETE", RULED)
    wait_while("stalled", lambda: world.deployment.call("GET", RULED)[0] != 404 and "the tenant is not deleted")
