"""The reference model: who is owed which message, and why it may be dropped or repeated. It is written from docs/."""

import time
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from functools import lru_cache, partial

from account import SESSION_ENDS, Account
from membership import SHARED_FILTER, Membership
from retention import EXPIRY_MS, Log, Queue, beyond_max_age, older_than

TOPICS = ["m/1/v", "m/1/event", "m/2/v", "m/3/v", "m/4/v", "m/4/event"]
RETAINED_TOPICS = ["m/1/v", "m/3/v", "$app/config"]
BIRTHS = ["spBv1.0/G/NBIRTH/E", "spBv1.0/G/DBIRTH/E/D"]
CERTIFICATES = "$sparkplug/certificates/"
GROUP_FILTERS = {"g": "m/#", "h": "m/+/v"}
WORKERS = {"g1": "g", "g2": "g", "h1": "h", "h2": "h"}
DEVICES = ["d1", "d2"]
READER = "r"
CONNECTOR = "$connector/hook"
SHARED_CONNECTOR = "$connector/@all"
SUPERUSER = "root"
RESTRICTED = ["g2", "h2", "d2"]
UNRESTRICTED = ["g1", "h1", "d1", READER]
# The default of `mqtt.max_inflight`.
WINDOW = 64
# An upper bound on a presence message, and on the properties that the broker adds to a copy or a request.
GENERATED_BYTES = 512
HIDDEN = ["m/2/#", "m/3/#", "m/4/#"]
RULES = {
    "secret": [{"effect": "deny", "action": "receive", "topics": ["m/2/#"]}],
    "own": [
        {"effect": "allow", "action": "subscribe", "topics": ["m/1/#"], "client_ids": RESTRICTED},
        {"effect": "deny", "action": "receive", "client_ids": RESTRICTED},
    ],
    # A deny rule without conditions keeps nobody out of a group, so the members' permissions differ.
    "partial": [
        {"effect": "allow", "action": "subscribe", "topics": ["m/#"], "client_ids": UNRESTRICTED},
        {"effect": "deny", "action": "receive", "topics": HIDDEN},
    ],
}


@lru_cache(maxsize=1 << 17)
def matches(topic_filter, topic):
    if not topic.startswith(topic_filter.partition("+")[0].removesuffix("#").removesuffix("/")):
        return False
    levels = topic.split("/")
    wanted = topic_filter.split("/")
    if wanted[-1] == "#":
        wanted.pop()
        levels = levels[: len(wanted)]
    return len(wanted) == len(levels) and all(own in ("+", level) for own, level in zip(wanted, levels, strict=True))


def matches_any(filters: Iterable[str], topic: str) -> bool:
    return any(matches(own, topic) for own in filters)


def plain_filter(topic_filter):
    """Removes `$share/GROUP/` or `$since/START/`."""
    return topic_filter.split("/", 2)[2] if topic_filter.startswith("$") else topic_filter


def user_of(client):
    return client if client in (*DEVICES, SUPERUSER) else "user"


def is_banned(client, key, pattern):
    return fnmatchcase(user_of(client) if key == "user" else client, pattern)


@dataclass(eq=False, repr=False)
class Message:
    number: int
    topic: str
    payload: str
    qos: int
    publisher: str
    expires: bool
    sent: int
    # Why nobody may receive it: "erased" or "denied".
    forbidden: str = ""
    is_acknowledged: bool = True
    # The milliseconds by which outages have aged it, beyond the time that has really passed.
    downtime: int = 0

    @property
    def size(self):
        return len(self.topic) + len(self.payload)

    def __repr__(self):
        return f"#{self.number}({self.topic}, QoS {self.qos})"


@dataclass
class Session:
    is_persistent: bool
    # The QoS of each subscription.
    filters: dict = field(default_factory=dict)
    # The filters through which each message is owed.
    matched: dict = field(default_factory=dict)
    no_local: bool = False
    published: set = field(default_factory=set)
    has_used_qos2: bool = False
    # Its queue limit applies from a disconnect until it has received a message that was published after its return.
    is_limited: bool = False


@dataclass
class Stream:
    created: int
    max_size: float = float("inf")
    may_evict: bool = False
    # A restore has judged it by the receive times of a wrong clock.
    may_hide: bool = False
    history: list = field(default_factory=list)
    erased: list = field(default_factory=list)


@dataclass
class Authorization:
    is_cached: bool
    is_slow: bool


class Tenant:
    """All that the manual promises to the clients of one tenant."""

    def __init__(self, has_max_age=False, is_clustered=False):
        self.is_clustered = is_clustered
        self.log = Log()
        # All filters that each consumer has had.
        self.queued_filters: dict[str, set[str]] = defaultdict(set)
        # How many queues of copies a consumer can have. The connector also has a side queue and dead letters.
        self.copy_queues = {CONNECTOR: 3, READER: 1} | dict.fromkeys(GROUP_FILTERS, 1)
        self.has_max_age = has_max_age
        self.messages = {}
        self.accounts = {name: Account(name) for name in [*DEVICES, READER, *GROUP_FILTERS, CONNECTOR]}
        self.sessions = {}
        self.fleet = []
        self.declared = {}
        self.stream = None
        self.route = None
        self.former_routes = set()
        self.rule = None
        self.limits = {}
        # The limits of its plan, if it has one.
        self.plan_limits: dict[str, int] | None = None
        self.membership = Membership()
        self.retained = {}
        # The topics on which an empty message may announce the deletion of a retained one.
        self.cleared = set()
        self.is_sparkplug_aware = False
        # The copy of each birth, by its number.
        self.certificates = {}
        # The topics at which Sparkplug messages would have a certificate, if they were births.
        self.certificate_topics = set()
        self.is_suspended = False
        # The broker's response for each revoked client.
        self.revoked = {}
        # By its ID, the field and the pattern of each other ban.
        self.bans = {}
        # Those of the shared user, oldest first.
        self.passwords = ["secret"]
        self.former_passwords = []
        # For each serial number that has tried to enroll, whether it has a user.
        self.serials: dict[str, bool] = {}
        self.authorization = None
        self.admin_token = None
        # The API paths of the operator's objects that it has unlocked.
        self.unlocked = set()
        # The erased clients that have not connected since.
        self.erased_clients = set()
        # The numbers of the messages that waited only for a client that was erased.
        self.erased_commands = set()
        # With presence on, the clients that must have a message.
        self.shown = None
        # Per group, the messages that were published while nothing made it durable.
        self.volatile = {group: [] for group in GROUP_FILTERS}
        # Per account, the messages that it is owed from the history.
        self.replayed = defaultdict(list)
        for group in GROUP_FILTERS:
            self.accounts[group].set_order("none")

    @property
    def active_limits(self) -> dict[str, int]:
        return (self.plan_limits or {}) | self.limits

    def account_of(self, client):
        return self.accounts[WORKERS.get(client, client)]

    def workers(self, group: str) -> list[str]:
        """Its clients that have a session, subscribed or not."""
        return [name for name, own in WORKERS.items() if own == group and name in self.sessions]

    def members(self, group):
        return [name for name in self.workers(group) if self.sessions[name].filters]

    def may_join(self, client):
        """Joining a group needs permission for its whole filter."""
        return self.rule != "own" or client not in RESTRICTED

    def may_receive(self, client, topic):
        if client in WORKERS and not self.may_join(client):
            return False
        if self.rule == "own":
            return client not in RESTRICTED or topic.startswith("m/1/")
        if self.rule == "partial":
            return client not in RESTRICTED or not matches_any(HIDDEN, topic)
        return self.rule != "secret" or not topic.startswith("m/2/")

    def store(self, message, added_bytes=0):
        """In a cluster, each filter can have its own queue, and so its own copy."""
        copies = 1
        if self.is_clustered:
            filters = {own for session in self.sessions.values() for own in session.filters}
            queues = sum(matches(plain_filter(own), message.topic) for own in filters)
            queues += len(self.declared) + bool(self.route) + len(self.former_routes) + bool(self.stream)
            queues += bool(self.membership.periods)
            copies = max(queues, 1)
        self.log.append(copies * (message.size + added_bytes), message)

    def subscribers(self, message):
        """Each session outside the groups that gets a message, with its matching filters."""
        for name, session in self.sessions.items():
            if name in WORKERS or (session.no_local and message.publisher == name):
                continue
            if matched := {own for own in session.filters if matches(plain_filter(own), message.topic)}:
                yield name, matched

    def qos0_receivers(self, message):
        """The accounts that get a message at QoS 0, if they are connected."""
        for name, matched in self.subscribers(message):
            if not message.qos or not any(self.sessions[name].filters[own] for own in matched):
                yield name
        for name, topic_filter in (GROUP_FILTERS | {CONNECTOR: self.route}).items():
            if not message.qos and topic_filter and matches(topic_filter, message.topic):
                yield name

    def publish(self, message):
        self.messages[message.number] = message
        self.store(message)
        if message.publisher in self.sessions:
            self.sessions[message.publisher].published.add(message)
        if self.stream and matches("m/#", message.topic):
            self.stream.history.append(message)
        for name, matched in self.subscribers(message):
            session = self.sessions[name]
            if durable := {own for own in matched if session.filters[own]}:
                session.matched[message] = durable
                self.accounts[name].owe(message)
            else:
                self.accounts[name].allow([message])
        for group, topic_filter in GROUP_FILTERS.items():
            if matches(topic_filter, message.topic):
                self.publish_to_group(group, message)
        if self.route and matches(self.route, message.topic):
            self.accounts[CONNECTOR].owe(message)
            if message.qos == 0:
                # It waits only in a memory buffer.
                self.accounts[CONNECTOR].buffered.add(message)
                self.accounts[CONNECTOR].may_drop("by the connector", [])
        elif any(matches(route, message.topic) for route in self.former_routes):
            self.accounts[CONNECTOR].allow([message])

    def refuse(self, message):
        message.is_acknowledged = False
        for account in self.accounts.values():
            account.release([message])

    def publish_to_group(self, group, message):
        members = self.members(group)
        if not members and group not in self.declared:
            # No packet confirms that a group has ended.
            self.accounts[group].allow([message])
            return
        self.accounts[group].owe(message)
        if group not in self.declared and not any(self.sessions[name].is_persistent for name in members):
            self.volatile[group].append(message)

    def owe_history(self, name, messages):
        account = self.accounts[name]
        replayed = self.replayed[name]
        for message in messages:
            if name == CONNECTOR:
                self.store(message, GENERATED_BYTES)
            if message.qos == 0 or message.expires or not message.is_acknowledged:
                account.allow([message])
            else:
                account.owed[message] += 1
                replayed.append(message)
        self.apply_limits()

    def release_history(self):
        """Deleted or evicted history is a gap, whose size is not reported."""
        for name, messages in self.replayed.items():
            self.accounts[name].release(messages)
            self.accounts[name].may_drop("log_trimmed", [])
            self.accounts[name].has_gaps = True
        self.replayed.clear()

    def clear_retained(self, topic):
        del self.retained[topic]
        self.cleared.add(topic)
        # Subscribers get an empty message, which can be dropped too.
        newest = next(reversed(self.messages.values()))
        deletion = replace(newest, topic=topic, payload="", qos=1)
        self.store(deletion)
        for account in self.accounts.values():
            account.slack += 1
            account.deletions.append(deletion)
        if any(route and matches(route, topic) for route in (self.route, *self.former_routes)):
            # It has QoS 0, so it waits only in the connector's memory buffer.
            self.accounts[CONNECTOR].may_drop("by the connector", [])
        self.apply_limits()

    def erase(self, client, topic_filter):
        """Returns the erased messages. Those that wait stay owed, because they must be counted as dropped."""
        erased = {
            message
            for message in [*self.messages.values(), *self.certificates.values()]
            if message.publisher == client or (topic_filter and matches(topic_filter, message.topic))
        }
        for topic in [topic for topic, message in self.retained.items() if message in erased]:
            self.clear_retained(topic)
        if self.stream:
            self.forget_publisher(erased.intersection(self.stream.history))
            self.stream.erased += erased.intersection(self.stream.history)
            self.stream.history = [message for message in self.stream.history if message not in erased]
        for name, account in self.accounts.items():
            if erased or self.cleared:
                account.may_drop("not_authorized", erased)
            # The history is not a queue, so its readers need not count what it has lost.
            account.release(erased if name == READER else erased.intersection(self.replayed.get(name, [])))
        if client:
            self.erased_clients.add(client)
            if self.shown:
                self.shown.discard(client)
        return erased

    def forget_publisher(self, erased: set[Message]) -> None:
        """An erased message has no client ID, so a replay with No Local may count those of its earlier sessions."""
        session = self.sessions.get(READER)
        if session and session.no_local:
            self.accounts[READER].slack += sum(
                message.publisher == READER and matches(plain_filter(own), message.topic)
                for message in erased - session.published
                for own in session.filters
            )

    def erased_numbers(self) -> set[int]:
        """Those that must be nowhere once the erasures have finished. A birth shares its number with its copy."""
        erased = {number for number, message in self.messages.items() if message.forbidden == "erased"}
        copied = {number for number, copy in self.certificates.items() if not copy.forbidden}
        return (erased - copied) | self.erased_commands

    def discard(self, name: str, messages: Iterable[Message], reasons: set[str]) -> None:
        """The rest of a replay or rewind stays in its history, and is not a drop."""
        if name != READER:
            self.apply_ages(time.time() * 1000)
            self.accounts[name].discard(set(messages).difference(self.replayed.get(name, [])), reasons)

    def end_session(self, name, reasons=SESSION_ENDS):
        session = self.sessions.pop(name, None)
        account = self.account_of(name)
        if name == READER:
            account.may_drop("connection_closed", [])
        if name not in WORKERS:
            if account.owed:
                self.discard(name, account.owed, reasons)
            account.end()
            return
        # The group ends with its last member.
        account.may_drop("unsubscribed", [])
        if session and session.has_used_qos2:
            # A started QoS 2 delivery must not go to another member [MQTT-4.8.2-5].
            account.may_drop("connection_closed", [message for message in account.owed if message.qos == 2])

    def note_restore(self) -> None:
        """A restored backlog consists of copies."""
        self.copy_queues |= dict.fromkeys([*DEVICES, SHARED_CONNECTOR], 1)

    def note_queues(self) -> None:
        for name, session in self.sessions.items():
            consumer = WORKERS.get(name, name)
            self.queued_filters[consumer].update(map(plain_filter, session.filters))
            if not session.is_persistent:
                self.copy_queues.setdefault(consumer, 1)
        for group in self.declared:
            self.queued_filters[group].add(GROUP_FILTERS[group])
        self.queued_filters[CONNECTOR].update(self.former_routes, [self.route] if self.route else [])
        if self.membership.periods:
            self.queued_filters[SHARED_CONNECTOR].add(SHARED_FILTER)

    def queues(self) -> list[Queue]:
        """All that can have held messages. The devices that wait for commands have no account."""
        queues = [Queue(None, partial(matches, "commands/#"))]
        for name, filters in self.queued_filters.items():
            queues += [Queue(name, partial(matches, own)) for own in filters]
            if filters:
                queues += [Queue(name, partial(matches_any, filters))] * self.copy_queues.get(name, 0)
        return queues

    def beyond_log_bytes(self, limit: float) -> list[tuple[str | None, list[Message]]]:
        """Pairs consumers with messages that they may lose."""
        if self.log.size <= limit:
            return []
        if not self.is_clustered:
            return self.log.beyond_common_size(limit, self.queues())
        # A cluster deletes whole chunks, and one chunk can exceed the limits that this test sets.
        messages = [message for _, message in self.log.entries if message]
        return [(name, messages) for name in [*self.accounts, SHARED_CONNECTOR]]

    def apply_limits(self):
        """Notes what the limits may drop. It must run whenever a backlog grows, before a consumer can shorten it."""
        log_bytes = self.active_limits.get("log_bytes", float("inf"))
        if self.stream:
            self.stream.may_evict |= self.log.size > min(log_bytes, self.stream.max_size)
            if self.stream.may_evict or self.stream.may_hide:
                self.release_history()
        self.note_queues()
        for name, trimmed in self.beyond_log_bytes(log_bytes):
            if name == SHARED_CONNECTOR:
                self.membership.trimmed.update(trimmed)
            elif trimmed and name in self.accounts:
                self.accounts[name].may_drop("log_trimmed", trimmed)
        for name, account in self.accounts.items():
            is_limited = name in DEVICES and name in self.sessions and self.sessions[name].is_limited
            if limit := self.active_limits.get("offline_messages") if is_limited else self.declared.get(name):
                account.limit_count(limit, has_total_order=not self.is_clustered)

    def apply_ages(self, now):
        """Notes what may have been dropped for its age by `now`."""
        messages = self.messages.values()
        expired = set(older_than((message for message in messages if message.expires), EXPIRY_MS, now))
        too_old = set(beyond_max_age(messages, now)) if self.has_max_age else None
        # A replay skips the expired messages that it reads from the log.
        self.accounts[READER].release(expired)
        for name, account in self.accounts.items():
            if expired:
                account.may_drop("expired", expired & account.waiting())
                if name == CONNECTOR:
                    account.may_drop("by the connector", expired)
            if too_old:
                account.may_drop("log_trimmed", too_old & account.waiting())
            for each in account.discards:
                if each.message in expired:
                    each.reasons.add("expired")
                if too_old and each.message in too_old:
                    each.reasons.add("log_trimmed")

    def allow_member_copies(self, group, members):
        """The group and a member can each send a message that was in that member's window."""
        account = self.accounts[group]
        # The window can hold the second copy from an earlier interruption, even if the first is acknowledged.
        copies = [allowance.messages for allowance in account.allowances if allowance.count]
        account.allow_some(account.waiting().union(*copies), members * WINDOW)

    def interrupt(self, is_abrupt):
        """Notes what the end of a process may repeat to the sessions and groups."""
        for name, account in self.accounts.items():
            if is_abrupt:
                account.allow_repeats(2 if name in GROUP_FILTERS else 1)
            if name in GROUP_FILTERS:
                account.release(self.volatile[name])
                account.first_deliveries.clear()
                if is_abrupt or self.is_clustered:
                    self.allow_member_copies(name, sum(WORKERS.get(client) == name for client in self.sessions))
        self.apply_limits()

    def review(self):
        """Notes what the current settings may do to the waiting messages."""
        self.apply_limits()
        for name, account in self.accounts.items():
            if self.rule and name != CONNECTOR:
                waiting = account.waiting()
                account.may_drop("not_authorized", [each for each in waiting if self.is_denied(name, each.topic)])

    def ended_groups(self) -> list[str]:
        return [name for name in GROUP_FILTERS if name not in self.declared and not self.members(name)]

    def is_denied(self, name, topic):
        is_undeclared = name in GROUP_FILTERS and name not in self.declared
        return not any(self.may_receive(client, topic) for client in (self.members(name) if is_undeclared else [name]))
