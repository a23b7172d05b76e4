"""An MQTT client that reports its deliveries to the model."""

import mqtt
from model import READER, WORKERS
from waiting import require

UNLIMITED = 1_000_000_000
ADMINISTRATIVE_ACTION = 0x98


class Client:
    """A subscriber. It acknowledges `credit` more messages, and holds those that follow."""

    def __init__(self, world, name):
        self.world = world
        self.lock = world.lock
        self.name = name
        self.connection = None
        self.edge = None
        self.connected_at = 0
        # Of its latest login, if its user is the one whose password changes.
        self.password = None
        self.credit = 0
        self.held = []
        self.unreleased = set()
        # The ended backlog that a QoS 0 subscription may keep queued for this connection.
        self.lingering = set()

    def is_consuming(self):
        return self.connection is not None and self.credit > UNLIMITED // 2

    def delays_discards(self) -> bool:
        """Whether a part of an ended backlog may still arrive once it acknowledges."""
        discards = self.world.tenant.account_of(self.name).discards
        return bool(self.held) and any(each.message in self.lingering for each in discards)

    def keeps(self, message):
        """Whether it holds the first delivery of an earlier message on this topic."""
        if not self.held:
            return False
        first = self.world.tenant.account_of(self.name).first_deliveries
        return any(own.topic == message.topic and delivery in first for own, delivery in self.held)

    def on_publish(self, connection, delivery):
        with self.world:
            if connection is not self.connection:
                return
            if delivery.qos == 2 and delivery.packet_id in self.unreleased:
                connection.acknowledge(mqtt.PUBREC, delivery.packet_id)
                return
            if self.world.is_deletion(delivery.topic, delivery.payload):
                if delivery.qos:
                    connection.acknowledge(mqtt.PUBACK, delivery.packet_id)
                return
            tenant = self.world.tenant
            message = self.world.identify(delivery.topic, delivery.payload, self.name)
            if max(message.sent, self.connected_at) > self.world.rule_since:
                require(tenant.may_receive(self.name, message.topic), "denied", f"{self.name} got {message}")
            account = tenant.account_of(self.name)
            if self.name in WORKERS and account.is_ordered(message) and not self.world.evicts_members:
                workers = (self.world.clients[name] for name in WORKERS)
                others = (each for each in workers if each is not self and each.keeps(message))
                require(
                    not any(tenant.account_of(each.name) is account for each in others),
                    "order",
                    f"{message} shares its key",
                )
                account.first_deliveries.add(delivery)
            account.arrived(message)
            if delivery.qos:
                self.held.append((message, delivery))
                if message.sent > self.connected_at:
                    tenant.sessions[self.name].is_limited = False
                self.spend_credit()
            else:
                rereads = self.name == READER or (self.name in WORKERS and self.world.has_rewound)
                account.arrived_at_qos0(message, may_repeat=rereads or tenant.is_clustered)

    def acknowledge(self):
        self.spend_credit()
        if self.connection:
            self.connection.flush()

    def spend_credit(self) -> None:
        while self.held and self.credit:
            self.credit -= 1
            message, delivery = self.held.pop(0)
            if delivery.qos == 2:
                self.unreleased.add(delivery.packet_id)
            self.world.tenant.account_of(self.name).acknowledged(message, delivery.qos, self.connection)
            self.connection.acknowledge(mqtt.PUBACK if delivery.qos == 1 else mqtt.PUBREC, delivery.packet_id)

    def on_release(self, connection, packet_id):
        with self.world:
            if connection is self.connection:
                self.unreleased.discard(packet_id)
                connection.acknowledge(mqtt.PUBCOMP, packet_id)

    def on_close(self, connection):
        with self.world:
            if connection is self.connection:
                is_evicted = connection.reason == ADMINISTRATIVE_ACTION and self.world.evicts_members
                self.detach(is_abrupt=True)
                require(is_evicted, "disconnected", f"{self.name}, with reason {connection.reason}")

    def detach(self, is_abrupt=False):
        """Ignores the connection from now on, and returns it. After an abrupt end, acknowledgements may be unread."""
        tenant = self.world.tenant
        with self.world:
            connection = self.connection
            self.connection = None
            self.held.clear()
            self.lingering.clear()
            if not connection:
                return None
            account = tenant.account_of(self.name)
            account.live.clear()
            if is_abrupt:
                account.allow_repeats(1, connection)
                account.slack += len(self.unreleased)
            tenant.sessions[self.name].is_limited = True
            if not tenant.sessions[self.name].is_persistent:
                tenant.end_session(self.name)
            tenant.apply_limits()
        return connection
