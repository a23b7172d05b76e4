"""What a shared connector must, may and must not deliver for one tenant. It is written from docs/."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass

from waiting import require

SHARED_FILTER = "m/#"


@dataclass
class Period:
    """The numbers of the messages that were published while the tenant was selected."""

    start: int
    end: float = float("inf")


class Membership:
    def __init__(self) -> None:
        self.periods: list[Period] = []
        self.copies = Counter()
        # For each event that can repeat deliveries, the number of the next message.
        self.interruptions: list[int] = []
        self.trimmed = set()
        self.newest = {}

    @property
    def is_selected(self) -> bool:
        return bool(self.periods) and self.periods[-1].end == float("inf")

    def join(self, number: int) -> None:
        self.periods.append(Period(number))
        self.interruptions.append(number)

    def leave(self, number: int) -> None:
        self.periods[-1].end = number
        self.interruptions.append(number)

    def period_of(self, message) -> Period | None:
        return next((period for period in self.periods if period.start <= message.number < period.end), None)

    def accept(self, message) -> None:
        require(self.period_of(message), "not owed", f"the shared connector sent {message}, outside {self.periods}")
        self.copies[message] += 1
        repeats = sum(number > message.number for number in self.interruptions)
        require(self.copies[message] <= 1 + repeats, "repeated", f"the shared connector sent {message}")
        if self.copies[message] == 1:
            key = (message.publisher, message.qos, message.topic)
            newest = self.newest.get(key, message)
            require(newest.number <= message.number, "order", f"the shared connector sent {message} after {newest}")
            self.newest[key] = message

    def missing(self, messages: Iterable) -> list:
        """Those of the matching messages that it has yet to deliver."""
        stored = (each for each in messages if each.qos and each.is_acknowledged and not each.forbidden)
        waiting = (each for each in stored if not self.copies[each] and each not in self.trimmed)
        return [each for each in waiting if self.period_of(each)]
