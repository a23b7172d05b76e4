"""Judges mast's outcome of each step by Mosquitto's. docs/mosquitto-comparison.md lists every excused difference."""

from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from packets import Message
from steps import Connect, DeleteUser, Publish, SetPassword, Step
from waiting import Failure

# CONNACK codes by protocol level.
BAD_CREDENTIALS = {4: 4, 5: 0x86}
NOT_AUTHORIZED = {4: 5, 5: 0x87}
# The fewest messages in a full queue of Mosquitto. It holds 1,000 packets, of which some can be responses.
MOSQUITTO_QUEUE = 950


class Admission(NamedTuple):
    code: int
    session_present: bool


Inboxes = dict[str, list[Message]]
# The integer is a SUBACK's code.
Outcome = Admission | Inboxes | int | None


class Awaited:
    """The messages that a client has yet to receive from mast."""

    def __init__(self, mosquitto: list[Message], replaced_topics: set[str]) -> None:
        self.missing = dict.fromkeys(mosquitto)
        self.outdated = {old.topic: old for old in mosquitto if old.retain and old.topic in replaced_topics}
        self.checked = 0

    def is_complete(self, inbox: list[Message]) -> bool:
        for message in inbox[self.checked :]:
            self.missing.pop(message, None)
            if not message.retain and message.topic in self.outdated:
                self.missing.pop(self.outdated[message.topic], None)
        self.checked = len(inbox)
        return not self.missing


class Oracle:
    def __init__(self) -> None:
        self.users: set[str] = set()
        self.session_owners: dict[str, str] = {}
        self.retained_topics: set[str] = set()
        self.replaced_topics: set[str] = set()

    def awaited(self, mosquitto: Inboxes) -> dict[str, Awaited]:
        return {client: Awaited(inbox, self.replaced_topics) for client, inbox in mosquitto.items()}

    def check(self, step: Step, mosquitto: Outcome, mast: Outcome) -> None:
        match step, mosquitto, mast:
            case SetPassword(user), _, _:
                self.users.add(user)
            case DeleteUser(user), _, _:
                self.users.remove(user)
            case Publish(topic=topic, count=count, retain=True), _, _:
                topics = {topic.format(number) for number in range(count)}
                self.replaced_topics |= topics & self.retained_topics
                self.retained_topics |= topics
            case Connect() as connect, Admission() as expected, Admission() as actual:
                self.check_admission(connect, expected, actual)
            case _, dict() as delivered, dict() as received:
                for client, inbox in delivered.items():
                    check_inbox(client, inbox, received[client], self.replaced_topics)
            case _ if mosquitto != mast:
                raise Failure(f"{mast}, but Mosquitto responded with {mosquitto}")

    def check_admission(self, step: Connect, mosquitto: Admission, mast: Admission) -> None:
        owner = self.session_owners.get(step.client)
        if mosquitto.code == NOT_AUTHORIZED[step.level]:
            allowed = [mosquitto, Admission(BAD_CREDENTIALS[step.level], False)]
        elif owner in self.users and owner != step.user:
            allowed = [Admission(NOT_AUTHORIZED[step.level], False)]
        else:
            allowed = [mosquitto]
        if mast not in allowed:
            raise Failure(f"{mast} instead of {' or '.join(map(str, allowed))}")
        if mast.code == 0:
            self.session_owners[step.client] = step.user if step.persistent else ""


def by_topic(messages: Iterable[Message]) -> dict[str, list[Message]]:
    topics = defaultdict(list)
    for message in messages:
        topics[message.topic].append(message)
    return topics


def check_inbox(client: str, mosquitto: list[Message], mast: list[Message], replaced_topics: set[str]) -> None:
    awaited = Awaited(mosquitto, replaced_topics)
    if not awaited.is_complete(mast):
        missing = list(awaited.missing)
        instead = by_topic(mast)[missing[0].topic][:3]
        raise Failure(
            f"{client} lacks {len(missing)} of the {len(mosquitto)} messages that Mosquitto delivered, "
            f"from {missing[0]} to {missing[-1]}; the first one's topic had {instead}"
        )
    expected = set(mosquitto)
    received = set(mast)
    surplus = [message for message in mast if message not in expected]
    if surplus and len(mosquitto) < MOSQUITTO_QUEUE:
        raise Failure(f"{client} got {len(surplus)} messages that Mosquitto did not deliver, first {surplus[0]}")
    actual = by_topic(message for message in mast if message in expected)
    for topic, messages in by_topic(message for message in mosquitto if message in received).items():
        if actual[topic] != messages:
            raise Failure(f"{client} got duplicates or another order: {actual[topic][:5]} instead of {messages[:5]}")
