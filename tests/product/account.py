"""What one consumer must, may and must not receive."""

from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass

from retention import beyond_count
from waiting import require

SESSION_ENDS = {"clean_start", "session_expired", "session_deleted"}
# The causes of a discarded backlog. They count only messages that are no longer owed.
DISCARDS = SESSION_ENDS | {"unsubscribed"}


@dataclass(eq=False)
class Acknowledgement:
    message: object
    qos: int
    connection: object


@dataclass
class Allowance:
    """Any `count` of the messages may arrive once more."""

    messages: set
    count: int


@dataclass
class Discard:
    """A message that was owed when its subscription or consumer ended. One of the reasons must count it."""

    message: object
    reasons: set[str]


class Account:
    """One consumer's balance: acknowledged = delivered + waiting + counted as dropped."""

    def __init__(self, name):
        self.name = name
        # Deliveries that must happen, or be counted as dropped.
        self.owed = Counter()
        # Deliveries that may happen: documented duplicates, and messages that the consumer has given up.
        self.optional = Counter()
        self.allowances = []
        self.delivered = set()
        # The acknowledgements that the broker may not have stored yet.
        self.unstored = []
        # QoS 0 deliveries that must happen, unless their connection ends first.
        self.live = set()
        self.received_at_qos0 = set()
        # The QoS 0 messages that a connector must deliver or count, unless its process stops first.
        self.buffered = set()
        self.discards = []
        # The empty messages that may be in its queue.
        self.deletions = []
        # Per burst, how many messages a limit on their number may drop.
        self.overflow = Counter()
        self.causes = defaultdict(set)
        self.reasons = set()
        # How many drops may be counted for messages that are not owed.
        self.slack = 0
        # A gap in the history counts as one drop, whatever it held.
        self.has_gaps = False
        self.counted_before = Counter()
        self.unlisted_before = Counter()
        self.order = "topic"
        self.ordered = set()
        self.first_deliveries = set()
        self.newest = {}

    def owe(self, message):
        if message.qos:
            self.owed[message] += 1
            self.ordered.add(message)
        else:
            self.allow([message])

    def allow(self, messages):
        for message in messages:
            self.optional[message] += 1
            self.slack += 1

    def allow_some(self, messages, count):
        allowance = Allowance(set(messages), count)
        self.allowances.append(allowance)
        self.slack += min(count, len(allowance.messages))

    def allow_repeats(self, max_qos, connection=None):
        """The unstored acknowledgements may be lost: all, or those of one connection. Each explains one repeat."""
        lost = [each for each in self.unstored if each.qos <= max_qos and connection in (None, each.connection)]
        self.confirm(lost)
        self.allow(each.message for each in lost)

    def confirm(self, acknowledgements):
        """These can no longer explain a repeat."""
        confirmed = set(acknowledgements)
        self.unstored = [each for each in self.unstored if each not in confirmed]

    def waiting(self):
        """All messages that the broker may still hold for this consumer."""
        return {*self.owed, *self.optional, *self.live}

    def limit_count(self, limit, has_total_order):
        backlog = [message for message in self.waiting() if message.qos] + self.deletions
        for candidates, count in beyond_count(backlog, limit, has_total_order):
            self.may_drop("offline_limit", candidates)
            burst = candidates[0].sent
            self.overflow[burst] = max(self.overflow[burst], count)

    def release(self, messages):
        for message in list(messages):
            self.allow([message] * self.owed.pop(message, 0))

    def discard(self, messages: Iterable, reasons: set[str]) -> None:
        """Requires a count for those that are owed. One that had a cause may have been dropped for it before."""
        for message in messages:
            causes = self.causes.get(message, set())
            # A connector's own figure is deleted with it.
            if message in self.owed and "by the connector" not in causes:
                self.discards.append(Discard(message, reasons | causes))

    def allow_accepted_discards(self, backlog: int) -> None:
        """A connector finishes messages in order, so its `backlog` can include some that the target has accepted."""
        undelivered = sum(count for message, count in self.owed.items() if not self.causes.get(message))
        self.slack += min(max(backlog - undelivered, 0), len(self.unstored))

    def release_beyond(self, message, count):
        """Two replays can each owe a message. Only `count` deliveries stay owed."""
        owed = self.owed.pop(message, 0)
        self.owed.update([message] * min(owed, count))
        self.allow([message] * (owed - count))

    def end(self):
        """The consumer has ceased to exist. Its successor inherits nothing."""
        self.release(self.owed)
        self.reasons |= SESSION_ENDS
        for table in (self.optional, self.delivered, self.causes, self.newest, self.buffered):
            table.clear()
        for table in (self.allowances, self.unstored, self.live, self.received_at_qos0, self.deletions, self.overflow):
            table.clear()

    def may_drop(self, reason, messages):
        self.reasons.add(reason)
        for message in messages:
            self.causes[message].add(reason)

    def set_order(self, order):
        self.order = order
        self.ordered.clear()
        self.first_deliveries.clear()
        self.newest.clear()

    def is_ordered(self, message):
        return self.order != "none" and message in self.ordered

    def arrived(self, message):
        """Checks the order of first deliveries."""
        if message in self.optional:
            # Its delivery had started before its subscription ended.
            self.discards = [each for each in self.discards if each.message is not message]
        if not self.is_ordered(message):
            return
        self.ordered.remove(message)
        key = (message.publisher, message.qos, message.topic if self.order == "topic" else message.topic.split("/")[1])
        newest = self.newest.get(key, message)
        require(newest.number <= message.number, "order", f"{self.name} got {message} after {newest}")
        self.newest[key] = message

    def arrived_at_qos0(self, message, may_repeat):
        require(may_repeat or message not in self.received_at_qos0, "repeated", f"{self.name} got {message}")
        self.received_at_qos0.add(message)
        self.live.discard(message)

    def acknowledged(self, message, qos, connection=None):
        self.live.discard(message)
        self.buffered.discard(message)
        # Nothing says when a QoS 0 message takes effect.
        if message.qos == 0:
            return
        table = self.owed if message in self.owed else self.optional
        if message in table:
            table[message] -= 1
            if not table[message]:
                del table[message]
        else:
            allowance = next((each for each in self.allowances if each.count and message in each.messages), None)
            require(allowance, "repeated" if message in self.delivered else "not owed", f"{self.name} got {message}")
            allowance.messages.remove(message)
            allowance.count -= 1
        self.delivered.add(message)
        self.unstored.append(Acknowledgement(message, qos, connection))

    def unexplained(self):
        if not self.owed and not self.live:
            return None
        if missing := [message for message in [*self.owed, *self.live] if not self.causes.get(message)]:
            return f"{self.name} lacks {len(missing)} without a cause, first {missing[:3]}"
        overflowed = Counter(message.sent for message in self.owed if self.causes[message] == {"offline_limit"})
        excess = (overflowed - self.overflow).total()
        return excess and f"{self.name} lacks {excess} more than its limit may drop"

    def newly_unlisted(self, unlisted: Counter) -> Counter:
        """Totals whose entries an earlier crash has lost do not explain later losses."""
        newly = unlisted.copy()
        newly.subtract(self.unlisted_before & unlisted)
        return newly

    def uncounted(self, counted, unlisted):
        drops = counted - self.counted_before
        unlisted = self.newly_unlisted(unlisted)
        if sum(drops[reason] + unlisted[reason] for reason in drops.keys() - DISCARDS) >= self.owed.total():
            return None
        causes = set().union(*(self.causes[message] for message in self.owed))
        return f"{self.name} lacks {self.owed.total()} ({causes}, first {next(iter(self.owed))}); drops: {dict(drops)}"

    def uncounted_discards(self, counted: Counter, unlisted: Counter) -> str | None:
        drops = counted - self.counted_before + self.newly_unlisted(unlisted)
        required = Counter(frozenset(each.reasons) for each in self.discards)
        for reasons in [*required, frozenset().union(*required)]:
            count = sum(count for own, count in required.items() if own <= reasons)
            if sum(drops[reason] for reason in reasons) < count:
                return f"{self.name} gave up {count} as {sorted(reasons)}; drops: {dict(drops)}"
        return None

    def check_drops(self, counted, are_exact):
        drops = counted - self.counted_before
        if not drops:
            return
        require(set(drops) <= self.reasons, "dropped without a cause", f"{self.name}: {dict(drops)}")
        if self.has_gaps:
            del drops["log_trimmed"]
        for reason in ("offline_limit", "log_trimmed", "expired") if are_exact else ():
            allowed = sum(count for message, count in self.owed.items() if reason in self.causes[message])
            details = f"{reason} may take {allowed} of {self.name}; drops: {dict(drops)}"
            require(drops[reason] <= allowed + self.slack, "dropped too many", details)
        discarded = sum(drops[reason] for reason in DISCARDS)
        require(not are_exact or discarded <= self.slack, "discarded too many", f"{self.name}: {dict(drops)}")
        is_plausible = not are_exact or drops.total() <= self.owed.total() + self.slack
        require(is_plausible, "counted too many", f"{self.name} lacks {self.owed.total()}; drops: {dict(drops)}")
