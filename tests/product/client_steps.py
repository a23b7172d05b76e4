"""What MQTT clients do."""

import base64
import dataclasses
import itertools
from collections import Counter

import mqtt
from model import (
    BIRTHS,
    CERTIFICATES,
    DEVICES,
    GROUP_FILTERS,
    READER,
    RETAINED_TOPICS,
    TOPICS,
    WORKERS,
    Session,
    matches,
    plain_filter,
    user_of,
)
from progress import pass_time
from steps import only_if, step
from subscriber import UNLIMITED
from waiting import instant, require, wait_while
from world import TENANT

CLIENTS = [*DEVICES, READER, *WORKERS]
FILTERS = ["m/#", "m/+/v", "m/1/#"]
CREDITS = ["all", "all", 0, 5, 70]
# With the longest topic and an expiry, this payload makes a packet just below the `packet_size` of the limit step.
LARGE = 2020
PIPELINED = 64
# With the feature `bursts`, this many consecutive messages have one topic. A cluster stores eight of them together.
BURST_LENGTH = 19
NOT_AUTHORIZED = 0x87


def send(connection, messages, retain=False):
    for start in range(0, len(messages), PIPELINED):
        batch = messages[start : start + PIPELINED]
        packets = [
            mqtt.publish_packet(message.topic, message.payload, message.qos, packet_id, retain, int(message.expires))
            for packet_id, message in enumerate(batch, 1)
        ]
        for message, reason in zip(batch, connection.publish(packets, batch[0].qos), strict=False):
            is_expected = reason == NOT_AUTHORIZED if message.forbidden else reason < 0x80
            require(is_expected, message.forbidden or "refused", f"the publish of {message} got {reason:#x}")


@step(
    weight=16,
    by=["p", "q", READER],
    count=[6, 1, 30, 100, 300],
    qos=[1, 1, 1, 2, 2, 0],
    to=["m/#", "m/#", "m/1/#", "m/4/#"],
    size=[0, 0, 0, LARGE],
    expires=[0, 0, 0, 0, 0, 1],
)
def publish(world, by="p", count=6, qos=1, to="m/#", size=0, expires=0):
    own = world.clients[READER].connection if by == READER else None
    by = "p" if by == READER and not own else by
    connection = own or world.connect(by, edge=by == "q")
    repeats = BURST_LENGTH if "bursts" in world.features else 1
    turn = [topic for topic in TOPICS if matches(to, topic) for _ in range(repeats)]
    topics = list(itertools.islice(itertools.cycle(turn), count))
    with world.authorizing(by, "publish", topics):
        send(connection, world.new_messages(by, topics, qos, size, bool(expires)))
    if not own:
        connection.close()


@step("reconnects", by=["p", "q"])
def publish_and_reconnect(world, by):
    """Leaves without waiting for its QoS 0 publishes, which the new connection's takeover must not discard."""
    first = world.connect(by, edge=by == "q")
    topics = [TOPICS[0]] * 20
    with world.authorizing(by, "publish", topics):
        messages = world.new_messages(by, topics, 0)
        packets = [mqtt.publish_packet(message.topic, message.payload, 0, 0, False, 0) for message in messages]
        first.send(b"".join(packets) + b"\xe0\0")
        second = world.connect(by, edge=by == "q")
    first.wait_closed()
    second.close()


@step(weight=6, client=CLIENTS, session=["resume", "resume", "resume", "new", "clean"], edge=[0, 1], take=CREDITS)
def connect(world, client, session="resume", edge=0, take="all"):
    """Takes the session over if the client is connected."""
    tenant = world.tenant
    state = world.clients[client]
    world.admit(client, edge)
    former = state.detach(is_abrupt=True)
    with world:
        is_resumed = session == "resume" and client in tenant.sessions
        if not is_resumed:
            tenant.end_session(client, {"clean_start"})
            tenant.sessions[client] = Session(is_persistent=session != "clean")
            state.unreleased.clear()
        elif world.deployment.partitions and state.edge != edge:
            account = tenant.account_of(client)
            account.allow_repeats(1)
            if client in WORKERS:
                # Its unacknowledged messages also go to another member.
                tenant.allow_member_copies(WORKERS[client], 1)
            tenant.apply_limits()
        if tenant.shown is not None:
            tenant.shown.add(client)
        state.edge = edge
        state.connected_at = instant()
        state.password = world.password_of(client, edge) if user_of(client) == "user" else None
        state.credit = UNLIMITED if take == "all" else take
        connection = state.connection = mqtt.Connection((world.deployment.edge(edge).ip, 1883), state)
    packet = world.connect_packet(client, edge, clean_start=not is_resumed, expiry=0 if session == "clean" else 3600)
    require(connection.connect(packet) == is_resumed, "session", f"Session Present of {client} is not {is_resumed}")
    if former:
        former.wait_closed()


def online(world, client):
    if not world.clients[client].connection:
        connect(world, client)
    return world.clients[client].connection


@step(weight=6, client=CLIENTS, orderly=[1, 0])
def disconnect(world, client, orderly=1):
    connection = world.clients[client].detach()
    only_if(connection)
    connection.close(orderly)


@step(weight=5, client=CLIENTS, take=["all", 0, 0, 5, 70])
def acknowledge(world, client, take="all"):
    state = world.clients[client]
    only_if(state.connection)
    with world:
        state.credit = UNLIMITED if take == "all" else take
        state.acknowledge()


@step("devices", weight=3, client=DEVICES, to=FILTERS, qos=[1, 2])
def subscribe(world, client, to, qos):
    connection = online(world, client)
    with world:
        world.tenant.sessions[client].filters[to] = qos
        world.tenant.sessions[client].has_used_qos2 |= qos == 2
    with world.authorizing(client, "subscribe", [plain_filter(to)]):
        reason = connection.subscribe(to, qos)
    require(reason == qos, "refused", f"SUBACK {reason:#x} for {to}")


@step("devices", weight=1, client=DEVICES)
def downgrade(world, client):
    """Lowers a subscription to QoS 0. Its backlog stays owed."""
    session = world.tenant.sessions.get(client)
    only_if(world.clients[client].connection and session.filters and session.is_persistent)
    subscribe(world, client, next(iter(session.filters)), 0)


@step("groups", weight=5, client=list(WORKERS), qos=[1, 2])
def join(world, client, qos=1):
    group = f"$share/{WORKERS[client]}/{GROUP_FILTERS[WORKERS[client]]}"
    if world.tenant.may_join(client):
        subscribe(world, client, group, qos)
    else:
        reason = online(world, client).subscribe(group, qos)
        require(reason == NOT_AUTHORIZED, "denied", f"SUBACK {reason:#x} for {group}")


@step(weight=4, client=CLIENTS)
def unsubscribe(world, client):
    state = world.clients[client]
    connection = state.connection
    session = world.tenant.sessions.get(client)
    only_if(connection and session.filters)
    topic_filter = next(iter(session.filters))
    require(connection.unsubscribe(topic_filter) == 0, "refused", f"UNSUBACK for {topic_filter}")
    with world:
        del session.filters[topic_filter]
        # Started deliveries are completed [MQTT-3.10.4-3].
        started = Counter(message for message, _ in state.held)
        account = world.tenant.account_of(client)
        account.live.clear()
        account.may_drop("unsubscribed", [])
        ended = [message for message, filters in session.matched.items() if filters == {topic_filter}]
        if not session.is_persistent:
            # An unlogged message stays queued if any subscription matches it, even a later one.
            remaining = [plain_filter(own) for own in session.filters]
            ended = [message for message in ended if not any(matches(own, message.topic) for own in remaining)]
        at_qos0 = [own for own, qos in session.filters.items() if qos == 0]
        state.lingering.update(message for message in ended if any(matches(own, message.topic) for own in at_qos0))
        world.tenant.discard(account.name, set(ended).difference(started), {"unsubscribed"})
        for message, filters in list(session.matched.items()):
            filters.discard(topic_filter)
            if not filters:
                del session.matched[message]
                account.ordered.discard(message)
                account.release_beyond(message, started[message])


@step("retained", weight=4, topic=RETAINED_TOPICS, edge=[0, 1])
def retain(world, topic, edge):
    connection = world.connect("setter", edge)
    messages = world.new_messages("setter", [topic], 1)
    send(connection, messages, retain=True)
    connection.close()
    world.tenant.retained[topic] = messages[0]


@step("retained", edge=[0, 1])
def read_retained(world, edge=0):
    expected = world.tenant.retained
    connection = world.connect("getter", edge)
    for topic in [*RETAINED_TOPICS, *sorted(world.tenant.certificate_topics)]:
        connection.subscribe(topic, 1, retained=True)
        if topic not in expected:
            status, _ = world.deployment.call("GET", f"{TENANT}/retained/message", edge=edge, topic=topic)
            require(status == 404, "deleted", f"the retained message of {topic} has status {status}")

    def missing():
        found = set()
        for each in list(connection.deliveries):
            if each.is_retained or not world.is_deletion(each.topic, each.payload):
                found.add(world.identify(each.topic, each.payload))
                require(each.qos == 1 or not each.is_retained, "retained", each)
        return set(expected.values()) - found

    wait_while("retained", missing)
    connection.close()
    missing()


@step(
    "sparkplug",
    weight=4,
    topic=[*BIRTHS, *BIRTHS, "spBv1.0/G/NDATA/E", "spBv1.0/G/DBIRTH/E", "spBv1.0/G/NBIRTH/E/D"],
    by=["p", "q"],
    qos=[0, 1, 2],
)
def publish_sparkplug(world, topic, by, qos):
    tenant = world.tenant
    # Those limits leave room only for `RETAINED_TOPICS`.
    only_if(not any(name.startswith("retained") for name in tenant.limits))
    copy = CERTIFICATES + topic
    tenant.certificate_topics.add(copy)
    connection = world.connect(by, edge=by == "q")
    [message] = world.new_messages(by, [topic], qos)
    if tenant.is_sparkplug_aware and topic in BIRTHS:
        tenant.retained[copy] = tenant.certificates[message.number] = dataclasses.replace(message, topic=copy, qos=1)
        tenant.store(tenant.retained[copy])
    send(connection, [message])
    connection.close()

    def missing():
        _, found = world.deployment.call("GET", f"{TENANT}/retained/message", topic=copy)
        return base64.b64decode(found.get("payload", "")).decode() != message.payload and f"{copy} is {found}"

    # Nothing acknowledges a birth at QoS 0.
    if qos == 0 and message.number in tenant.certificates:
        wait_while("retained", missing)


@step("wills", edge=[0, 1])
def will(world, edge):
    observer = world.connect("observer", edge)
    observer.subscribe("m/1/event", 1)
    [message] = world.new_messages("dying", ["m/1/event"], 1)
    with world.authorizing("dying", "publish", [message.topic]):
        world.connect("dying", edge, will=message).close(is_orderly=False)
    wait_while("will", lambda: all(each.payload != message.payload for each in observer.deliveries) and message)
    observer.close()


@step("pauses", seconds=[2, 7])
def wait(world, seconds):
    """Lets the broker's periodic work happen: trims, limits, expiry and timeouts."""
    pass_time(world, seconds)


@step(weight=0, client=CLIENTS)
def use_credit(world, client):
    wait_while("stalled", lambda: world.clients[client].credit)


@step(weight=0, client=CLIENTS)
def await_eviction(world, client):
    wait_while("stalled", lambda: world.clients[client].connection and f"{client} stays connected")


@step(weight=0, group=list(GROUP_FILTERS), held=[0])
def drain(world, group, held):
    """Requires a group to deliver all but `held` messages, even if one of its workers is offline."""
    wait_while("lost", lambda: len(world.tenant.accounts[group].owed) > held)
