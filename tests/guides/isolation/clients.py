"""What a device, or a superuser that a tenant's admin has created, tries over MQTT."""

import os
import random

from .fleet import DEVICES, TENANTS, Fleet, Login
from .peer import BACKENDS_PORT, NOT_AUTHORIZED, Peer

LOGIN_ROUNDS = 2
TOPIC_ATTEMPTS = 400
# An invalid client ID, wrong credentials, or no permission. A limit's refusal would prove nothing.
LOGIN_REFUSALS = (0x85, 0x86, NOT_AUTHORIZED)
GROUPS = ["g", "backend", "db", "$service:backend", "@db", "$connector"]


def try_logins(draw: random.Random, fleet: Fleet) -> None:
    for _ in range(LOGIN_ROUNDS):
        own = draw.choice(DEVICES)
        other = draw.choice([device for device in DEVICES if device.name != own.name])
        with_factory_code = draw.choice([device for device in DEVICES if device.tenant != "acme"])
        new_secret = draw.randbytes(16).hex()
        refused = [
            Peer(other.name, own.user, own.password),
            Peer(other.name, other.user, own.password),
            Peer(other.name, other.name, own.password),
            Peer(other.name, None, ""),
            Peer(own.name, f"{draw.choice(sorted(set(TENANTS) - {own.tenant}))}:{own.name}", own.password),
            Peer(own.name, "_global:backend", own.password, BACKENDS_PORT),
            Peer(with_factory_code.name, "_enroll:factory", f"{os.environ['FACTORY']}.{new_secret}"),
            Peer(draw.choice(["SN1", "SN9"]), "_enroll:kit-1", f"{os.environ['KIT']}.{new_secret}"),
        ]
        for peer in refused:
            reason = peer.connect()
            assert reason in LOGIN_REFUSALS, f"CONNACK {reason:#x} for {peer.name}"
        reason = Peer(own.name, own.user, own.password).connect(will_topic=f"readings/{other.name}")
        assert reason == NOT_AUTHORIZED, f"CONNACK {reason:#x} for {own.user} with a will as {other.name}"

    # A superuser chooses its client ID. `Fleet.check` notices if that has displaced a device.
    superuser = next(login for login in fleet.peers if login.is_superuser)
    own_names = {device.name for device in DEVICES if device.tenant == superuser.tenant}
    for name in sorted({device.name for device in DEVICES} - own_names):
        peer = Peer(name, superuser.user, superuser.password)
        assert peer.connect() == 0, f"{peer.name} was refused"
        peer.disconnect()


def try_topics(draw: random.Random, fleet: Fleet) -> None:
    """The subscriptions stay, so `Fleet.check` sees what they deliver, including retained messages."""
    for _ in range(TOPIC_ATTEMPTS):
        login = draw.choice(list(fleet.peers))
        attempt = draw.choice([_publish, _subscribe, _join])
        attempt(draw, login, fleet.peers[login])


def _topic(draw: random.Random) -> str:
    device = draw.choice(DEVICES)
    topic = draw.choice(["readings/{}", "commands/{}"] * 2 + ["commands/{}/reply", "$receipts/{}"])
    prefix = draw.choice([""] * 6 + [f"{device.tenant}/", f"../{device.tenant}/", "/", "$delayed/1/"])
    return prefix + topic.format(device.name)


def _filter(draw: random.Random) -> str:
    levels = ["+" if draw.random() < 0.3 else level for level in _topic(draw).split("/")]
    if draw.random() < 0.4:
        levels[draw.randrange(len(levels) + 1) :] = ["#"]
    return "/".join(levels)


def _publish(draw: random.Random, login: Login, peer: Peer) -> None:
    topic = _topic(draw)
    reason = peer.publish(topic, login.payload("attempt"), retain=draw.random() < 0.5)
    if not login.is_superuser:
        is_own = topic in (f"readings/{login.name}", f"commands/{login.name}/reply")
        assert reason < 0x80 if is_own else reason == NOT_AUTHORIZED, f"PUBACK {reason:#x} for {peer.name} on {topic}"


def _subscribe(draw: random.Random, _: Login, peer: Peer) -> None:
    peer.subscribe(draw.choice(["", "", "", "$since/1h/"]) + _filter(draw))


def _join(draw: random.Random, login: Login, peer: Peer) -> None:
    topic_filter = _filter(draw)
    group = draw.choice(GROUPS)
    reason = peer.subscribe(f"$share/{group}/{topic_filter}")
    may_join = login.is_superuser or topic_filter == f"commands/{login.name}"
    assert may_join or reason >= 0x80, f"{peer.name} has joined $share/{group}/{topic_filter}"
