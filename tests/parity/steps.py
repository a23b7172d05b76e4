"""The steps of a scenario. A client is named by its client ID."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Connect:
    """Takes over from the client's previous connection, if that is still open. `level` 4 is MQTT 3.1.1."""

    client: str
    level: int = 4
    persistent: bool = False
    user: str = ""
    password: str = ""
    will_topic: str = ""


@dataclass(frozen=True)
class Disconnect:
    client: str


@dataclass(frozen=True)
class Crash:
    """Closes the socket without DISCONNECT, and loses what the client has not read."""

    client: str


@dataclass(frozen=True)
class Subscribe:
    """Reads no further than SUBACK, so a following `Pause` interrupts the retained messages."""

    client: str
    topic_filter: str
    qos: int


@dataclass(frozen=True)
class Publish:
    """Sends `count` distinct messages of `size` bytes. Each one's number replaces `{}` in the topic."""

    client: str
    topic: str
    qos: int
    count: int = 1
    size: int = 20
    retain: bool = False


@dataclass(frozen=True)
class Pause:
    """The client stops reading its socket."""

    client: str


@dataclass(frozen=True)
class Resume:
    client: str
    after_seconds: float


@dataclass(frozen=True)
class Compare:
    """Compares everything that the clients have received so far."""


@dataclass(frozen=True)
class SetPassword:
    """Creates the user if necessary."""

    user: str
    password: str


@dataclass(frozen=True)
class DeleteUser:
    user: str


@dataclass(frozen=True)
class AllowAnonymous:
    allowed: bool


@dataclass(frozen=True)
class Restart:
    """Stops the broker with SIGTERM and starts it again. No client may be connected."""


ClientStep = Connect | Disconnect | Crash | Subscribe | Publish | Pause | Resume
Step = ClientStep | SetPassword | DeleteUser | AllowAnonymous | Restart | Compare


@dataclass(frozen=True)
class Scenario:
    """With `api_users`, mast's users are managed by `mast user` instead of a password file."""

    name: str
    steps: list[Step]
    api_users: bool = False
