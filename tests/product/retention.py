"""Which messages a limit on their number, size or age may drop."""

import itertools
from collections.abc import Callable
from dataclasses import dataclass

MAX_AGE_MS = 2000
EXPIRY_MS = 1000
# A tenant above its `log_bytes` loses messages until it is at this percentage.
TRIMMED_PERCENT = 95


def beyond_count(backlog, limit, has_total_order):
    """The messages that have at least `limit` newer ones, as pairs of candidates and the number of them that may go.

    A cluster can store one burst's topics in any order, so the burst that spans the limit can lose any of its messages.
    """
    excess = len(backlog) - limit
    for _, burst in itertools.groupby(sorted(backlog, key=lambda each: each.number), lambda each: each.sent):
        if excess <= 0:
            return
        burst = list(burst)
        yield burst[:excess] if has_total_order else burst, min(excess, len(burst))
        excess -= len(burst)


def older_than(messages, age, now):
    """A message's `sent` precedes its receive time, so a slow machine cannot make it older for the broker."""
    return [message for message in messages if now - message.sent + message.downtime >= age]


def beyond_max_age(messages, now):
    """Unlike a message's own expiry, `offline.max_age` does not count outages."""
    return [message for message in messages if now - message.sent >= MAX_AGE_MS]


def common_size(sizes: list[int], room: float) -> float:
    """The size to which the largest queues must shrink, so that all fit into `room`."""
    for done, size in enumerate(sorted(sizes)):
        share = room / (len(sizes) - done)
        if size > share:
            return share
        room -= size
    return float("inf")


@dataclass
class Queue:
    """The backlog of one of a consumer's filters, or the copies that are stored for that consumer alone."""

    consumer: str | None
    holds: Callable[[str], bool]


class Log:
    """All that a tenant's log can hold, oldest first. A size counts topic, properties and payload."""

    def __init__(self):
        self.entries = []
        self.size = 0

    def append(self, size, message=None):
        self.entries.append((size, message))
        self.size += size

    def beyond_common_size(self, limit: float, queues: list[Queue]) -> list[tuple[str | None, list]]:
        """A single node shortens its largest queues to one size. Each loses only its own oldest messages."""
        sizes = [[size * (not each or queue.holds(each.topic)) for size, each in self.entries] for queue in queues]
        level = common_size([sum(own) for own in sizes], limit * TRIMMED_PERCENT // 100)
        losses = []
        for queue, own in zip(queues, sizes, strict=True):
            excess = sum(own) - level
            taken = []
            for size, (_, message) in zip(own, self.entries, strict=True):
                if excess <= 0:
                    break
                excess -= size
                if message and queue.holds(message.topic):
                    taken.append(message)
            losses.append((queue.consumer, taken))
        return losses
