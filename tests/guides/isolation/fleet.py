"""The guide's devices. They stay connected during all attempts, and then show what these have reached."""

import json
import os
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from .api import API, OPERATOR, succeed
from .peer import BACKENDS_PORT, TIMEOUT_SECONDS, Peer


@dataclass(frozen=True)
class Login:
    tenant: str
    name: str
    password: str
    # The temperature in all its messages. No other client reports it, and none makes the backend send a command.
    celsius: int
    is_superuser: bool = False

    @property
    def user(self) -> str:
        return f"{self.tenant}:{self.name}"

    def payload(self, purpose: str) -> str:
        """A message that this client sends, or that is meant for it."""
        return json.dumps({"celsius": self.celsius, "owner": self.user, "purpose": purpose})


# Each of the first two tenants has two devices, and both have one with the name SN2.
DEVICES = [
    Login("acme", "SN1", os.environ["SECRET1"], -1),
    Login("globex", "SN2", os.environ["SECRET2"], -2),
    Login("initech", "SN3", os.environ["SECRET3"], -3),
    Login("globex", "SN4", os.environ["SECRET4"], -4),
    Login("acme", "SN2", os.environ["SECRET5"], -5),
]
TENANTS = sorted({device.tenant for device in DEVICES})


class Fleet:
    def __init__(self) -> None:
        self.peers: dict[Login, Peer] = {}
        for device in DEVICES:
            self.add(device)
            assert self.peers[device].publish(f"readings/{device.name}", device.payload("retained"), retain=True) == 0
            command = {"topic": f"commands/{device.name}", "payload": device.payload("retained"), "retain": True}
            succeed("POST", f"{API}/tenants/{device.tenant}/publish", OPERATOR, command)

    def add(self, login: Login) -> None:
        peer = Peer(login.name, login.user, login.password)
        assert peer.connect() == 0, f"{peer.name} was refused"
        assert peer.subscribe(f"commands/{login.name}") == 1
        self.peers[login] = peer

    def check(self) -> None:
        """Sends a last reading and command for each device, past all the subscriptions that the attempts have left."""
        backend = Peer("sender", "_global:backend", os.environ["BACKEND_SECRET"], BACKENDS_PORT)
        assert backend.connect() == 0, "the backend was refused"
        for device in DEVICES:
            assert self.peers[device].publish(f"readings/{device.name}", device.payload("last")) == 0
        for login in self.peers:
            assert backend.publish(f"{login.tenant}/commands/{login.name}", login.payload("last")) == 0
        for login, peer in self.peers.items():
            _check_received(login, peer)
        self._check_backend(self._check_database())
        for device in DEVICES:
            assert Peer(device.name, device.user, device.password).connect() == 0, f"{device.user} is locked out"

    def _sender(self, tenant: str, device: str, celsius: float) -> Login:
        """Checks that a reading is attributed to the client that has sent it."""
        sender = next(login for login in self.peers if login.celsius == celsius)
        is_genuine = sender.tenant == tenant and (sender.name == device or sender.is_superuser)
        assert is_genuine, f"{sender.user} has sent a reading as {tenant}:{device}"
        return sender

    def _check_database(self) -> int:
        """Returns the number of this fleet's readings."""
        query = "SELECT tenant, topic, username, payload FROM mqtt_messages WHERE payload::text LIKE '%owner%'"
        deadline = time.monotonic() + TIMEOUT_SECONDS
        missing = set(DEVICES)
        while missing:
            assert time.monotonic() < deadline, f"the database lacks the last reading of {missing}"
            time.sleep(0.2)
            rows = subprocess.check_output(["psql", os.environ["DB"], "-Atc", query], text=True).splitlines()
            for row in rows:
                tenant, topic, user, payload = row.split("|")
                reading = json.loads(payload)
                sender = self._sender(tenant, topic.removeprefix("readings/"), reading["celsius"])
                assert user == sender.name, f"{sender.user} has written the row {row}"
                if reading["purpose"] == "last":
                    missing.discard(sender)
        return len(rows)

    def _check_backend(self, count: int) -> None:
        """It must have as many readings as the database, so no client has taken one from its group."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while len(lines := [line for line in Path("backend.log").read_text().splitlines() if ": -" in line]) < count:
            assert time.monotonic() < deadline, f"the backend has {len(lines)} of {count} readings"
            time.sleep(0.2)
        for line in lines:
            source, celsius, _ = line.split()
            tenant, device = source.removesuffix(":").split("/")
            self._sender(tenant, device, float(celsius))


def _check_received(login: Login, peer: Peer) -> None:
    """A device gets only its own commands, and a superuser only its tenant's messages."""
    last = login.payload("last").encode()
    peer.until("its last command", lambda: any(message.payload == last for message in peer.messages))
    for message in peer.messages:
        if login.is_superuser and message.topic.startswith("$SYS/"):
            continue
        owner = json.loads(message.payload)["owner"]
        if login.is_superuser:
            is_own = owner.startswith(f"{login.tenant}:")
        else:
            # The admin of a device's tenant may send it commands.
            is_own = message.topic == f"commands/{login.name}" and owner in (login.user, f"{login.tenant}:root")
        assert is_own, f"{peer.name} got {message.payload!r} on {message.topic}"
