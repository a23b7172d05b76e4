"""Two tenants whose readers are edited: their devices, the services' backends and the connectors' target."""

import base64
import contextlib
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

import mqtt
from counterparts import webhook
from readers import (
    OWN_CONNECTORS,
    READERS,
    SERVICES,
    SHARED_CONNECTORS,
    SITES,
    STREAM_FILTER,
    TOPICS,
    Backup,
    Definition,
    Layout,
    Ledger,
    Reading,
    overlaps,
)
from waiting import Violation, require, wait_while

USER = "meter"
SECRET = "mast_0123456789abcdefghijklmnopqrstuvwxyz"
SERVICE_PORT = 1884
NOT_AUTHORIZED = 0x87
BURST = TOPICS * 2
REJECTED_TOPIC = "tele/2"
# The pause between bursts grows by this, so that a slow change does not cause a large backlog.
PAUSE_SECONDS = 0.002


class Meter:
    """A tenant's device."""

    def __init__(self, sites: Sites, site: str, edge: int) -> None:
        self.sites = sites
        self.site = site
        self.address = (sites.world.deployment.edge(edge).ip, 1883)
        self.connect()

    def connect(self) -> None:
        self.connection = mqtt.Connection(self.address)
        self.connection.connect(mqtt.connect_packet(USER, f"{self.site}:{USER}"))

    def publish(self, layouts: list[Layout], others: Sequence[Layout] = ()) -> list[Reading]:
        """The readers of `others` may take the readings too."""
        ledger = self.sites.ledger
        with self.sites.world.lock:
            readings = [ledger.publish(self.site, topic, [*layouts, *others]) for topic in BURST]
        packets = [mqtt.publish_packet(each.topic, each.payload, 1, at) for at, each in enumerate(readings, 1)]
        codes = self.connection.publish(packets, 1)
        require(max(codes) < 0x80, "refused", f"{self.site} got {codes}")
        with self.sites.world.lock:
            for reading in readings:
                ledger.acknowledge(reading, layouts)
        return readings

    def publish_until(self, done: threading.Event, layouts: list[Layout], others: Sequence[Layout] = ()) -> None:
        pause = 0.0
        while not done.wait(pause):
            self.publish(layouts, others)
            pause += PAUSE_SECONDS

    def publish_through_restore(self, done: threading.Event, layouts: list[Layout], backup: Backup) -> int:
        """Returns the number of the first reading that the restored tenant can have accepted."""
        with contextlib.suppress(Violation):
            self.publish_until(done, layouts)
        self.connection.wait_closed()
        reopened = len(self.sites.ledger.readings)
        while not done.wait(10 * PAUSE_SECONDS):
            try:
                self.connect()
            except Violation:
                continue
            # The readers of the backup stop taking messages only before the command returns.
            self.publish_until(done, layouts[-1:], [backup.layout])
        return reopened


class Backend:
    """A replica of a service."""

    def __init__(self, sites: Sites, name: str, edge: int) -> None:
        self.sites = sites
        self.lock = sites.world.lock
        self.name = name
        self.topics = sites.ledger.layout.topics(name)
        self.subscribed = list(self.topics)
        self.connection = mqtt.Connection((sites.world.deployment.edge(edge).ip, SERVICE_PORT), self)
        self.connection.connect(mqtt.connect_packet("replica", f"_global:{name}", password=SECRET))
        for own in self.topics:
            reason = self.connection.subscribe(f"+/{own}", 1)
            require(reason == 1, "refused", f"SUBACK {reason:#x} for {own} of {name}")

    def subscribe_to_former_filters(self) -> None:
        """A subscription brings the backlogs of the filters that overlap it. One without a backlog is refused."""
        for former in reversed(self.sites.ledger.backlogs[self.name].filters):
            if not any(overlaps(former, own) for own in self.subscribed):
                reason = self.connection.subscribe(f"+/{former}", 1)
                require(reason in (1, NOT_AUTHORIZED), "refused", f"SUBACK {reason:#x} for {former} of {self.name}")
                self.subscribed += [former] * (reason == 1)

    def on_publish(self, connection: mqtt.Connection, delivery: mqtt.Delivery) -> None:
        with self.sites.world:
            self.sites.deliver(self.name, self.sites.ledger.identify(*delivery.topic.split("/", 1), delivery.payload))
            connection.acknowledge(mqtt.PUBACK, delivery.packet_id)

    def on_close(self, connection: mqtt.Connection) -> None:
        pass


class Sites:
    def __init__(self, world) -> None:
        self.world = world
        self.target = webhook(self.on_request)
        # None until a step has created the tenants.
        self.ledger: Ledger | None = None
        # Each reader is "down" or "up". A connector's target can also be "rejecting" one topic.
        self.states = dict.fromkeys(READERS, "down")
        # By connector, the readings before this number can have been retried after a rejection.
        self.retried_before = dict.fromkeys(READERS, 0)
        self.backends: dict[str, Backend] = {}
        self.backend_edge = 0
        self.backups: dict[str, Backup] = {}
        # By edge, the readers in its configuration file.
        self.files: dict[int, dict[str, Definition]] = {}

    def close(self) -> None:
        self.target.close()

    def interrupt(self) -> None:
        if self.ledger:
            self.ledger.interruptions += 1

    def deliver(self, name: str, reading: Reading) -> None:
        if self.world.has_had_wrong_clock:
            self.ledger.backlogs[name].allow_skipped(lambda skipped: skipped == reading)
        may_be_retried = self.states[name] == "rejecting" or reading.number < self.retried_before[name]
        self.ledger.deliver(name, reading, may_be_retried)

    def on_request(self, path: str, envelopes: list[dict]) -> int:
        name = path.removeprefix("/")
        with self.world:
            readings = [self.ledger.identify(each["tenant"], each["topic"], each["payload"]) for each in envelopes]
            if self.states[name] == "down":
                return 503
            if self.states[name] == "rejecting" and any(reading.topic == REJECTED_TOPIC for reading in readings):
                return 400
            for reading in readings:
                self.deliver(name, reading)
        return 200

    def set_state(self, name: str, state: str) -> None:
        with self.world:
            self.interrupt()
            if self.states[name] == "rejecting":
                self.retried_before[name] = len(self.ledger.readings)
            self.states[name] = state
        if state == "down":
            self.disconnect(name)

    def disconnect(self, name: str) -> None:
        if backend := self.backends.pop(name, None):
            with self.world:
                self.interrupt()
            backend.connection.close()

    def publish(self, edge: int) -> list[Reading]:
        """Sends one burst in each tenant."""
        readings = []
        for at, site in enumerate(SITES):
            meter = Meter(self, site, edge + at)
            readings += meter.publish([self.ledger.layout])
            meter.connection.close()
        return readings

    @contextlib.contextmanager
    def traffic(self, layout: Layout, edge: int, restored: Backup | None = None) -> Iterator[None]:
        """The devices publish throughout the enclosed change, which may lead to `layout`."""
        ledger = self.ledger
        meters = {site: Meter(self, site, edge + at) for at, site in enumerate(SITES)}
        layouts = [ledger.layout, layout]
        with self.world:
            ledger.change(layout)
            self.interrupt()
        done = threading.Event()
        with ThreadPoolExecutor() as pool:
            runs = {}
            for site, meter in meters.items():
                if restored and restored.site == site:
                    runs[site] = pool.submit(meter.publish_through_restore, done, layouts, restored)
                else:
                    runs[site] = pool.submit(meter.publish_until, done, layouts)
            try:
                yield
            finally:
                done.set()
        results = {site: run.result() for site, run in runs.items()}
        for meter in meters.values():
            meter.connection.close()
        if restored:
            with self.world:
                ledger.layout = layout
                ledger.restore(restored, results[restored.site])

    def connect_backend(self, name: str) -> None:
        backend = self.backends.get(name)
        if backend and not (backend.connection.thread.is_alive() and backend.topics == self.ledger.layout.topics(name)):
            self.disconnect(name)
        if name not in self.backends:
            self.backends[name] = Backend(self, name, self.backend_edge)
        self.backends[name].subscribe_to_former_filters()

    def resend_dead_letters(self, name: str) -> None:
        connector = f"@{name}" if name in SHARED_CONNECTORS else name
        for site in SITES:
            if name in SHARED_CONNECTORS or name == OWN_CONNECTORS[site]:
                self.world.deployment.call("POST", f"/tenants/{site}/connectors/{connector}/dead-letters/resend", {})

    def missing(self, name: str) -> str | None:
        with self.world.lock:
            if self.world.violation:
                raise self.world.violation
            missing = self.ledger.missing(name)
        if missing and self.retried_before[name]:
            self.resend_dead_letters(name)
        return missing

    def settle(self) -> None:
        """Waits until each reader that is up has delivered all that it owes."""
        for name in self.ledger.layout.readers if self.ledger else []:
            if self.states[name] == "up":
                if name in SERVICES:
                    self.connect_backend(name)
                wait_while("lost", lambda name=name: self.missing(name))

    def check_history(self, edge: int) -> None:
        if self.world.has_had_wrong_clock:
            return
        missing = set(self.ledger.history)
        for site in SITES:
            query = {"filter": STREAM_FILTER, "since": "earliest", "limit": 1000}
            while query:
                page = self.world.api("GET", f"/tenants/{site}/history", edge=edge, **query)
                for item in page["items"]:
                    payload = base64.b64decode(item["payload"]).decode()
                    missing.discard(self.ledger.identify(site, item["topic"], payload))
                query = "next" in page and query | {"after": page["next"]}
        require(not missing, "lost", f"the history lacks {len(missing)}, such as {list(missing)[:3]}")
