"""Episodes of traffic. Each keeps its client IDs and topics under `site`, and leaves no client connected."""

from collections.abc import Iterator
from dataclasses import replace
from random import Random

from steps import Compare, Connect, Crash, Disconnect, Pause, Publish, Restart, Resume, Step, Subscribe


def any_qos(random: Random) -> int:
    return random.choice([0, 0, 1, 2])


def any_client(random: Random, name: str) -> Connect:
    return Connect(name, level=random.choice([4, 5]), persistent=random.random() < 0.4)


def start_up_burst(random: Random, site: str) -> Iterator[Step]:
    """A bridge announces its devices while the hub is busy and a panel keeps reading."""
    bridge = f"{site}-bridge"
    hub = f"{site}-hub"
    subscribers = [hub, f"{site}-panel"][: random.randint(1, 2)]
    for name in subscribers:
        yield any_client(random, name)
        yield Subscribe(name, f"{site}/#", any_qos(random))
    yield any_client(random, bridge)
    yield Pause(hub)
    for topic, count, size, retain in [
        ("list/{}", random.randint(1, 3), random.randint(50_000, 1_200_000), True),
        ("config/{}", random.randint(100, 1200), random.randint(200, 1200), True),
        ("state/{}", random.randint(20, 200), 150, False),
        ("online", 1, 20, True),
    ]:
        yield Publish(bridge, f"{site}/{topic}", any_qos(random), count, size, retain)
    yield Resume(hub, random.randint(0, 3))
    yield Compare()
    yield from map(Disconnect, [bridge, *subscribers])


def retained_replay(random: Random, site: str) -> Iterator[Step]:
    """A hub subscribes to a few large or many small retained messages, while the bridge goes on publishing."""
    bridge = any_client(random, f"{site}-bridge")
    hub = f"{site}-hub"
    stored = Publish(bridge.client, f"{site}/config/{{}}", any_qos(random), retain=True)
    if random.random() < 0.5:
        stored = replace(stored, count=random.randint(2, 10), size=random.randint(100_000, 1_200_000))
    else:
        stored = replace(stored, count=random.randint(1000, 3500), size=random.randint(20, 900))
    yield bridge
    yield stored
    if random.random() < 0.15:
        yield Disconnect(bridge.client)
        yield Restart()
        yield bridge
    yield any_client(random, hub)
    # Until this marker arrives, the stored messages can still be on their way, and would be delivered as live ones.
    yield Subscribe(hub, f"{site}-stored", stored.qos)
    yield Publish(bridge.client, f"{site}-stored", stored.qos)
    yield Compare()
    yield Subscribe(hub, random.choice([f"{site}/#", f"{site}/+/+"]), any_qos(random))
    pause = random.randint(0, 2)
    if pause:
        yield Pause(hub)
    yield Publish(bridge.client, f"{site}/state/power", any_qos(random), random.randint(10, 200), 150)
    if random.random() < 0.5:
        yield replace(stored, count=min(stored.count, 100), size=100)
    yield Resume(hub, pause)
    yield Compare()
    yield Disconnect(hub)
    yield Disconnect(bridge.client)


def reconnects(random: Random, site: str) -> Iterator[Step]:
    """A persistent subscriber loses its connection in various ways, and collects what it missed."""
    sensor = any_client(random, f"{site}-sensor")
    logger = replace(any_client(random, f"{site}-logger"), persistent=True)
    yield sensor
    yield logger
    yield Subscribe(logger.client, f"{site}/#", random.randint(1, 2))
    for turn in range(random.randint(1, 3)):
        readings = Publish(sensor.client, f"{site}/{turn}", random.randint(1, 2), random.randint(1, 150), 200)
        outages: list[list[Step]] = [
            [Disconnect(logger.client), readings],
            [Disconnect(logger.client), readings, Disconnect(sensor.client), Restart(), sensor],
            [Crash(logger.client), readings],
            [Pause(logger.client), readings, Crash(logger.client)],
            [Pause(logger.client), readings],
        ]
        yield from random.choice(outages)
        yield logger
        yield replace(readings, count=5)
        yield Publish(sensor.client, f"{site}/live", 0, 5)
        yield Compare()
    yield Disconnect(logger.client)
    yield Disconnect(sensor.client)


def fleet(random: Random, site: str) -> Iterator[Step]:
    """Devices report and get a command. Some then lose power, which publishes their wills, and return."""
    backend = f"{site}-backend"
    devices = [
        replace(any_client(random, f"{site}-{number}"), will_topic=f"{site}/up/will/{number}")
        for number in range(random.randint(3, 15))
    ]
    yield any_client(random, backend)
    yield Subscribe(backend, f"{site}/up/#", any_qos(random))
    for device in devices:
        yield device
        yield Subscribe(device.client, f"{site}/down/+", any_qos(random))
        yield Publish(device.client, f"{site}/up/{device.client}", any_qos(random), random.randint(1, 20), 300)
    yield Publish(backend, f"{site}/down/settings", any_qos(random), size=20_000)
    yield Compare()
    crashed = random.sample(devices, 3)
    yield from (Crash(device.client) for device in crashed)
    yield Compare()
    yield Publish(backend, f"{site}/down/command", 1)
    yield Compare()
    yield from crashed
    yield Compare()
    yield from (Disconnect(device.client) for device in devices)
    yield Compare()
    yield Disconnect(backend)
