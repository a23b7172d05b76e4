"""Streams, and everything that reads them again."""

import base64
from dataclasses import dataclass

from account import Account
from client_steps import FILTERS, online, publish
from confirmations import confirming, exceeds_stream
from model import CONNECTOR, GROUP_FILTERS, READER, WORKERS, Stream, matches
from steps import only_if, step
from waiting import instant, require, wait_while
from world import TENANT, World

STREAM = f"{TENANT}/streams/s"
SIZES = {"1GiB": 1 << 30, "100KiB": 100 << 10}
# A number is the time before that many bursts.
STARTS = ["earliest", 1, 2, 4, "created", "position", "@0"]


@dataclass
class Position:
    text: str
    time: int
    # A position is valid only for these.
    stream: Stream
    deployment: object


@step("stream", routes=["PUT streams/{name}", "PATCH streams/{name}"], size=["1GiB", *SIZES])
def stream(world, size):
    tenant = world.tenant
    instant()
    with confirming(world, "stream/s", exceeds_stream(world, SIZES[size])):
        world.api("PATCH" if tenant.stream else "PUT", STREAM, {"settings": {"filter": "m/#", "max_size": size}})
    tenant.stream = tenant.stream or Stream(instant())
    tenant.stream.max_size = SIZES[size]


@step("stream", weight=1, routes=["DELETE streams/{name}"], again=[0, 1, 1])
def delete_stream(world, again):
    only_if(world.tenant.stream)
    world.api("DELETE", STREAM)
    with world:
        world.tenant.stream = None
        world.tenant.release_history()
    if again:
        stream(world, "1GiB")


def start_of(world, since):
    """The text of a start, and its time. The time is None if the broker must refuse the text."""
    only_if(world.tenant.stream)
    if since == "position":
        position = world.position
        only_if(position and position.text != "@0")
        is_valid = position.stream is world.tenant.stream and position.deployment is world.deployment
        return position.text, position.time if is_valid else None
    if since in ("earliest", "@0"):
        return since, 0
    if world.has_had_wrong_clock:
        return "earliest", 0
    time = world.tenant.stream.created if since == "created" else world.mark(since)
    return str(time), time


def pass_erased(world, group, since):
    """The erased messages in a rewind's range are backlog until they are read, so a limit or a purge may count them."""
    erased = world.tenant.stream.erased
    world.tenant.accounts[group].allow(
        each for each in erased if each.sent > since and matches(GROUP_FILTERS[group], each.topic)
    )


def history(world, topic_filter, since):
    return [each for each in world.tenant.stream.history if each.sent > since and matches(topic_filter, each.topic)]


def beginning(world: World, pages: list[dict]) -> float:
    """When the history that these pages show begins, by the test's clock."""
    if not world.has_had_wrong_clock:
        return pages[0]["begins"]
    first = next((item for page in pages for item in page["items"] if item["payload"]), None)
    return world.identify(first["topic"], base64.b64decode(first["payload"]).decode()).sent if first else float("inf")


@step("stream", weight=5, since=STARTS, until=[0, 0, 1, 2], of=FILTERS, page=[1000, 25], busy=[0, 1], edge=[0, 1])
def read_history(world, since="earliest", until=0, of="m/#", page=1000, busy=0, edge=0):
    text, start = start_of(world, since)
    if world.has_had_wrong_clock:
        until = 0
    end = world.mark(until) if until else instant()
    query = {"filter": of, "limit": page, "edge": edge, "since": text} | ({"until": end} if until else {})
    if start is None:
        status, _ = world.deployment.call("GET", f"{TENANT}/history", **query)
        require(400 <= status < 500, "stale position", f"{text} has status {status}")
        return
    only_if(start <= end)
    pages = [world.api("GET", f"{TENANT}/history", **query)]
    while "next" in pages[-1]:
        require(len(pages) < 1000, "stalled", "a read of the history does not end")
        if busy and len(pages) < 6:
            publish(world)
        pages.append(world.api("GET", f"{TENANT}/history", after=pages[-1]["next"], **query))

    account = Account("the history")
    # A read from the earliest message promises only what follows `begins`.
    begins = beginning(world, pages) if text == "earliest" and world.tenant.stream.may_evict else 0
    for message in history(world, of, start):
        if begins < message.sent < end and message.is_acknowledged and not message.expires:
            account.owe(message)
        elif message.sent < end or not until:
            account.allow([message])
    for item in (item for each in pages for item in each["items"]):
        if world.is_deletion(item["topic"], item["payload"]):
            continue
        message = world.identify(item["topic"], base64.b64decode(item["payload"]).decode())
        account.arrived(message)
        account.acknowledged(message, 1)
    has_cause = world.tenant.stream.may_evict or world.tenant.stream.may_hide
    says_so = has_cause and any(each["incomplete"] for each in pages)
    require(says_so or not account.owed, "incomplete read", account.unexplained())
    if not until and not busy:
        world.position = Position(pages[-1]["position"], end, world.tenant.stream, world.deployment)


@step(weight=0)
def overtake_read(world):
    """Overflows a small stream after the first page of a read, which must then report a gap if it misses a message."""
    only_if(world.tenant.stream and world.tenant.stream.max_size == SIZES["100KiB"])

    def read(**query):
        return world.api("GET", f"{TENANT}/history", filter="m/#", limit=1, **query)

    def starts_before(time):
        return beginning(world, [read()]) < time and "the history is not evicted"

    # A cluster evicts whole chunks, so the history may have too little left to lose.
    publish(world, count=12)
    pages = [read()]
    only_if("next" in pages[0])
    promised = history(world, "m/#", beginning(world, pages))
    unread = [each for each in promised if each.is_acknowledged and not each.expires]
    end = instant()
    publish(world, count=100, size=2020)
    wait_while("stalled", lambda: starts_before(end))

    # A page need not come from a partition that has lost anything. The gap is due once the read passes a message.
    while not pages[-1]["incomplete"]:
        for item in pages[-1]["items"]:
            message = world.identify(item["topic"], base64.b64decode(item["payload"]).decode())
            skipped = [each for each in unread if each.topic == message.topic and each.number < message.number]
            require(not skipped, "incomplete read", f"a page skips to {message} and reports no gap")
            unread = [each for each in unread if each is not message]
        if "next" not in pages[-1]:
            require(not unread, "incomplete read", f"the read misses {len(unread)} messages and reports no gap")
            return
        require(len(pages) < 1000, "stalled", "a read of the history does not end")
        pages.append(read(after=pages[-1]["next"]))


@step(weight=0)
def read_during_eviction(world):
    """Reads the first message of the latest burst again and again, while a small stream evicts it."""
    only_if(world.tenant.stream and world.tenant.stream.max_size == SIZES["100KiB"])
    # With several partitions, a read can start at any of them.
    only_if(world.deployment.partitions <= 1)
    since = world.mark(1)

    def read():
        return world.api("GET", f"{TENANT}/history", filter="m/#", limit=1, since=since)

    def is_kept():
        page = read()
        if page["incomplete"]:
            return None
        for item in page["items"]:
            message = world.identify(item["topic"], base64.b64decode(item["payload"]).decode())
            require(item in first, "incomplete read", f"a page skips to {message} and reports no gap")
        return "the history is not evicted"

    first = read()["items"]
    only_if(first)
    publish(world, count=100, size=2020)
    wait_while("stalled", is_kept)


@step("stream", weight=4, since=STARTS, of=FILTERS, qos=[1, 2], no_local=[0, 0, 0, 1])
def replay(world, since, of, qos, no_local):
    text, start = start_of(world, since)
    only_if(READER not in world.tenant.sessions or not world.tenant.sessions[READER].filters)
    connection = online(world, READER)
    session = world.tenant.sessions[READER]
    topic_filter = f"$since/{text}/{of}"
    if start is None:
        require(connection.subscribe(topic_filter, qos) == 0x8F, "stale position", f"{text} starts a replay")
        return
    with world:
        session.filters[topic_filter] = qos
        session.no_local = no_local
        messages = [each for each in history(world, of, start) if not (no_local and each.publisher == READER)]
        account = world.tenant.accounts[READER]
        account.set_order("topic")
        # An earlier replay may still complete its deliveries.
        account.ordered.update(set(messages) - set(account.owed) - set(account.optional))
        account.ordered -= {message for message in messages if message.qos == 0}
        session.matched.update((message, {topic_filter}) for message in messages)
        world.tenant.owe_history(READER, messages)
    require(connection.subscribe(topic_filter, qos, no_local) == qos, "refused", topic_filter)


def rewind_start(world, since):
    text, start = start_of(world, since)
    stream = world.tenant.stream
    return ("earliest", 0) if stream.may_evict or start < stream.created else (text, start)


def wait_for_group(world, group):
    """Waits until the group has a leader, which knows of all acknowledgements if its members hold nothing."""

    def problem():
        status, found = world.deployment.call("GET", f"{TENANT}/groups/{group}")
        return (status != 200 or found["backlog"] is None or (world.must_drain(group) and found["inflight"])) and found

    wait_while("stalled", problem)


@step("groups", weight=3, routes=["POST groups/{name}/rewind"], group=list(GROUP_FILTERS), since=STARTS[:4])
def rewind_group(world, group, since):
    only_if(group in world.tenant.declared)
    text, start = rewind_start(world, since)
    wait_for_group(world, group)
    world.has_rewound = True
    with world:
        account = world.tenant.accounts[group]
        account.set_order(account.order)
        messages = history(world, GROUP_FILTERS[group], start)
        pass_erased(world, group, start)
        has_workers = any(WORKERS.get(name) == group for name in world.tenant.sessions)
        if has_workers and not world.must_drain(group):
            # A message that is in flight during the rewind is not repeated, and any of these may be.
            account.allow(messages)
            # It reads the history all the same, so it can meet a gap.
            world.tenant.owe_history(group, [])
        else:
            # A waiting message is delivered once. One that was dropped returns.
            account.allow(each for each in messages if each in account.owed and account.causes.get(each))
            world.tenant.owe_history(group, [each for each in messages if each not in account.owed])
    world.api("POST", f"{TENANT}/groups/{group}/rewind", to=text)


@step("connector", weight=3, routes=["POST connectors/{name}/rewind"], since=STARTS[:4])
def rewind_connector(world, since):
    only_if(world.tenant.route)
    text, start = rewind_start(world, since)
    with world:
        world.tenant.owe_history(CONNECTOR, history(world, world.tenant.route, start))
    response = world.api("POST", f"{TENANT}/connectors/hook/rewind", to=text)
    while "next" in response:
        response = world.api("POST", f"{TENANT}/connectors/hook/rewind", to=text, after=response["next"])
