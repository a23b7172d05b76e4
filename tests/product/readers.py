"""What services and connectors must, may and must not deliver while they are edited. It is written from docs/."""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from typing import Self

from model import matches, matches_any
from waiting import require

SITES = ["site-a", "site-b"]
TOPICS = ["tele/1", "tele/2", "tele/1/deep", "logs/1"]
SERVICES = ["service", "file_service"]
SHARED_CONNECTORS = ["shared", "file_shared"]
OWN_CONNECTORS = {"site-a": "own_a", "site-b": "own_b"}
READERS = [*SERVICES, *SHARED_CONNECTORS, *OWN_CONNECTORS.values()]
# The configuration file defines these.
FILE_READERS = ["file_service", "file_shared"]
STREAM_FILTER = "tele/1/#"
# For how long each plan keeps its stream.
PLANS = {"gold": "3650d", "silver": "3650d", "trial": "1s"}
SHORT_PLAN = "trial"


@dataclass(frozen=True)
class Definition:
    """A service, a shared connector or a tenant's own connector."""

    tenants: tuple[str, ...] = ()
    plans: tuple[str, ...] = ()
    topics: tuple[str, ...] = ("tele/+",)
    max_messages: int = 1_000_000


@dataclass(frozen=True)
class Layout:
    """All that an operator has set: each tenant's plan, and the readers that exist."""

    plans: dict[str, str]
    readers: dict[str, Definition]

    def with_plan(self, site: str, plan: str) -> Self:
        return replace(self, plans=self.plans | {site: plan})

    def with_reader(self, name: str, definition: Definition | None) -> Self:
        readers = self.readers | {name: definition}
        return replace(self, readers={own: each for own, each in readers.items() if each})

    def selects(self, name: str, site: str) -> bool:
        reader = self.readers.get(name)
        return bool(reader) and (self.plans[site] in reader.plans or any(fnmatchcase(site, p) for p in reader.tenants))

    def topics(self, name: str) -> tuple[str, ...]:
        return self.readers[name].topics if name in self.readers else ()

    def takes(self, name: str, reading: Reading) -> bool:
        return self.selects(name, reading.site) and matches_any(self.topics(name), reading.topic)


@dataclass(frozen=True)
class Reading:
    number: int
    site: str
    topic: str

    @property
    def payload(self) -> str:
        return f"{self.site} {self.number}"


def overlaps(first: str, second: str) -> bool:
    return first == second or any(matches(first, topic) and matches(second, topic) for topic in TOPICS)


@dataclass
class Backlog:
    """One reader's readings."""

    owed: set[Reading] = field(default_factory=set)
    allowed: set[Reading] = field(default_factory=set)
    # Those that it did not take, although it had selected their tenant and topic at some time.
    skipped: set[Reading] = field(default_factory=set)
    # The tenants and filters that it has had, oldest first.
    sites: set[str] = field(default_factory=set)
    filters: list[str] = field(default_factory=list)
    copies: Counter = field(default_factory=Counter)
    # By tenant and topic, the number of the newest owed reading that it has delivered.
    newest: dict[tuple[str, str], int] = field(default_factory=dict)
    # It owes these in no particular order.
    unordered: set[Reading] = field(default_factory=set)

    def allow_skipped(self, condition: Callable[[Reading], bool]) -> None:
        self.allowed.update(filter(condition, self.skipped))


@dataclass
class Backup:
    site: str
    layout: Layout
    # By reader, what it was owed when the backup began.
    owed: dict[str, set[Reading]]
    history: set[Reading]
    # By reader, what it can have had when the backup ended.
    allowed: dict[str, set[Reading]] = field(default_factory=dict)


class Ledger:
    """Only `delete`, `confirm` and `restore` release a reading that is owed."""

    def __init__(self, layout: Layout) -> None:
        self.layout = layout
        self.readings: list[Reading] = []
        self.backlogs: dict[str, Backlog] = defaultdict(Backlog)
        # What the tenants' streams must have.
        self.history: set[Reading] = set()
        self.interruptions = 0
        # For each reading, the interruptions that preceded it. Each later one allows a repeat.
        self.earlier_interruptions: list[int] = []
        self.change(layout)

    def change(self, layout: Layout) -> None:
        """Notes a change that is about to be made. The caller sets `layout` once it has been."""
        for name in layout.readers:
            backlog = self.backlogs[name]
            backlog.sites.update(site for site in SITES if layout.selects(name, site))
            for own in layout.topics(name):
                if own in backlog.filters and own not in self.layout.topics(name):
                    self.put_back(name, own)
                backlog.filters = [*(other for other in backlog.filters if other != own), own]

    def put_back(self, name: str, topic_filter: str) -> None:
        backlog = self.backlogs[name]
        if name in SERVICES:
            # It is read after the filters that have replaced it, although its backlog is older.
            backlog.unordered.update(backlog.owed)
        else:
            backlog.allow_skipped(lambda reading: matches(topic_filter, reading.topic))

    def publish(self, site: str, topic: str, layouts: list[Layout]) -> Reading:
        """During a change, a reader can have the tenants of one layout and the topics of another."""
        reading = Reading(len(self.readings), site, topic)
        self.readings.append(reading)
        self.earlier_interruptions.append(self.interruptions - len(layouts) + 1)
        for name, backlog in self.backlogs.items():
            is_selected = any(layout.selects(name, site) for layout in layouts)
            if is_selected and any(matches_any(layout.topics(name), topic) for layout in layouts):
                backlog.allowed.add(reading)
            elif site in backlog.sites and matches_any(backlog.filters, topic):
                backlog.skipped.add(reading)
        return reading

    def acknowledge(self, reading: Reading, layouts: list[Layout]) -> None:
        """It is owed to each reader that takes it both before and after a change."""
        for name, backlog in self.backlogs.items():
            if all(layout.takes(name, reading) for layout in layouts) and not backlog.copies[reading]:
                backlog.owed.add(reading)
        if matches(STREAM_FILTER, reading.topic) and all(own.plans[reading.site] != SHORT_PLAN for own in layouts):
            self.history.add(reading)

    def identify(self, site: str, topic: str, payload: str) -> Reading:
        reading = self.readings[int(payload.split()[1])]
        require(reading.site == site, "crossed tenants", f"{reading} arrived as {site}'s")
        require((reading.topic, reading.payload) == (topic, payload), "altered", f"{reading}: {topic} {payload}")
        return reading

    def deliver(self, name: str, reading: Reading, may_be_retried: bool = False) -> None:
        """After a rejection, a connector may send a reading out of order, or repeat one to test its target."""
        backlog = self.backlogs[name]
        require(reading in backlog.allowed, "not owed", f"{name} got {reading}")
        repeats = self.interruptions - self.earlier_interruptions[reading.number]
        require(may_be_retried or backlog.copies[reading] <= repeats, "repeated", f"{name} got {reading}")
        backlog.copies[reading] += 1
        if reading in backlog.owed and reading not in backlog.unordered and not may_be_retried:
            newest = backlog.newest.get((reading.site, reading.topic), -1)
            require(newest < reading.number, "order", f"{name} got {reading} after number {newest}")
            backlog.newest[reading.site, reading.topic] = reading.number
        backlog.owed.discard(reading)

    def delete(self, name: str) -> None:
        """A new reader of that name inherits nothing."""
        former = self.backlogs[name]
        # A tenant's backup can bring the backlog of a former filter back.
        self.backlogs[name] = Backlog(filters=former.filters, copies=former.copies)

    def confirm(self, site: str, subject: str, kept: Iterable[Reading] = ()) -> None:
        """The operator has accepted that a stream or service deletes a tenant's readings, except for those `kept`."""
        readings = self.history if subject == "stream" else self.backlogs[subject].owed
        readings -= {reading for reading in readings if reading.site == site} - set(kept)

    def renumber(self) -> None:
        """A restore renumbers the log, after which a reader can get what it would have skipped."""
        for backlog in self.backlogs.values():
            backlog.allowed |= backlog.skipped

    def begin_backup(self, site: str) -> Backup:
        owed = {name: {each for each in own.owed if each.site == site} for name, own in self.backlogs.items()}
        return Backup(site, self.layout, owed, {each for each in self.history if each.site == site})

    def end_backup(self, backup: Backup) -> None:
        """It includes the skipped readings, as in `renumber`."""
        for name, backlog in self.backlogs.items():
            backup.allowed[name] = {each for each in backlog.allowed | backlog.skipped if each.site == backup.site}

    def begin_restore(self, backup: Backup) -> Layout:
        """Returns the layout after the restore."""
        for name, allowed in backup.allowed.items():
            self.backlogs[name].allowed |= allowed
        own = OWN_CONNECTORS[backup.site]
        layout = self.layout.with_plan(backup.site, backup.layout.plans[backup.site])
        return layout.with_reader(own, backup.layout.readers.get(own))

    def restore(self, backup: Backup, reopened: int) -> None:
        """Replaces the tenant's readings before the number `reopened` with those of the backup."""
        replaced = {reading for reading in self.readings[:reopened] if reading.site == backup.site}
        self.history = self.history - replaced | backup.history
        for name, backlog in self.backlogs.items():
            backlog.owed -= replaced
            backlog.allowed -= replaced
            backlog.skipped -= replaced
            if name in self.layout.readers:
                backlog.allowed |= backup.allowed[name]
                undelivered = {reading for reading in backup.owed[name] if not backlog.copies[reading]}
                # Later ones may have been delivered since the backup.
                backlog.unordered |= {each for each in undelivered if each.number < self.newest(name, each)}
                backlog.owed |= undelivered

    def newest(self, name: str, reading: Reading) -> int:
        return self.backlogs[name].newest.get((reading.site, reading.topic), -1)

    def missing(self, name: str) -> str | None:
        owed = sorted(self.backlogs[name].owed, key=lambda reading: reading.number)
        return f"{name} lacks {len(owed)}, first {owed[:3]}, last {owed[-1]}" if owed else None
