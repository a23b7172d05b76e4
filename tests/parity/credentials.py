"""Episodes in which the credentials of a device with a persistent session change."""

from collections.abc import Iterator
from dataclasses import replace

from steps import (
    AllowAnonymous,
    Compare,
    Connect,
    DeleteUser,
    Disconnect,
    Publish,
    Restart,
    SetPassword,
    Step,
    Subscribe,
)


def create_session(device: Connect) -> Iterator[Step]:
    if device.user:
        yield SetPassword(device.user, device.password)
    yield replace(device, persistent=True)
    yield Subscribe(device.client, f"{device.client}/command", 1)
    yield Disconnect(device.client)


def send_commands(device: Connect) -> Iterator[Step]:
    sender = f"{device.client}-sender"
    yield Connect(sender)
    yield Publish(sender, f"{device.client}/command", 1, count=3)
    yield Disconnect(sender)


def come_back(device: Connect, restart: bool, wrong: Connect) -> Iterator[Step]:
    """Tries the wrong login and then the right one. A resumed session relies on its old subscription."""
    topic = f"{device.client}/command"
    if restart:
        yield Restart()
    yield wrong
    yield Disconnect(device.client)
    yield device
    if not device.persistent:
        yield Subscribe(device.client, topic, 1)
    yield Publish(device.client, topic, 1)
    yield Compare()
    yield Disconnect(device.client)


def first_password(device: Connect, restart: bool) -> Iterator[Step]:
    anonymous = replace(device, user="", password="")
    yield from create_session(anonymous)
    yield from send_commands(device)
    yield SetPassword(device.user, device.password)
    yield AllowAnonymous(False)
    yield from come_back(device, restart, anonymous)
    yield AllowAnonymous(True)


def replaced_user(device: Connect, restart: bool) -> Iterator[Step]:
    old = replace(device, user=f"{device.user}-old")
    yield from create_session(old)
    yield from send_commands(device)
    yield DeleteUser(old.user)
    yield SetPassword(device.user, device.password)
    yield from come_back(device, restart, old)


def new_password(device: Connect, restart: bool) -> Iterator[Step]:
    old = replace(device, password="old")
    yield from create_session(old)
    yield from send_commands(device)
    yield SetPassword(device.user, device.password)
    yield from come_back(device, restart, old)


def other_user(device: Connect, restart: bool) -> Iterator[Step]:
    """Another user tries the client ID. It resumes an empty queue, so Mosquitto's session stays comparable."""
    other = replace(device, user=f"{device.user}-other", persistent=True)
    yield from create_session(device)
    yield SetPassword(other.user, other.password)
    yield from come_back(device, restart, other)
