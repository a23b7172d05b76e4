"""One run: the deployment, the model and the clients, and the checks that compare them after each step."""

import base64
import contextlib
import hashlib
import itertools
import json
import random
import threading
import time
from collections import Counter
from urllib.parse import quote

import mqtt
from account import Account
from counterparts import authorizer, webhook
from deployment import Deployment
from markers import marker, number_of
from model import (
    CERTIFICATES,
    CONNECTOR,
    DEVICES,
    GENERATED_BYTES,
    GROUP_FILTERS,
    READER,
    RESTRICTED,
    SUPERUSER,
    WORKERS,
    Message,
    Tenant,
    is_banned,
    matches,
    user_of,
)
from sharing import Sharing
from sites import Sites
from subscriber import Client
from waiting import Violation, instant, require, wait_while

TENANT = "/tenants/acme"
BANNED = 0x8A
FAILING_TOPIC = "m/1/v"
# What a connector's QoS 0 buffer holds even after a failure.
CONNECTOR_BUFFER_BYTES = 64 * 1024


def password_hash(password="secret"):
    """Mosquitto's scheme, which is quick to verify."""
    salt = b"twelve bytes"
    digest = hashlib.pbkdf2_hmac("sha512", password.encode(), salt, 101)
    return f"$7$101${base64.b64encode(salt).decode()}${base64.b64encode(digest).decode()}"


def drop_key(item: dict) -> tuple:
    """Identifies an entry of the drop statistics. It has another `first` if the statistics have started anew."""
    return tuple(item.get(field) for field in ("reason", "role", "client", "topic", "qos", "first"))


class World:
    """`with world:` locks the model, and passes a violation that any thread finds on to `settle`."""

    def __init__(self, root, topology, features):
        self.root = root
        self.topology = topology
        self.features = features
        self.lock = threading.RLock()
        self.violation = None
        self.deployment = Deployment(root, topology, features)
        self.numbers = itertools.count()
        self.tenant = None
        self.clients = {name: Client(self, name) for name in [*DEVICES, READER, *WORKERS]}
        self.rule_since = 0
        # An evicted member learns of that only after its messages have moved.
        self.evicts_members = False
        # The time before each burst.
        self.marks = []
        self.position = None
        # By reason, the drops that are only in the totals, because the list is sampled at high rates.
        self.unlisted = Counter()
        # The entries of the drop statistics when the connector was created. Its own figure leaves them out.
        self.earlier_drops = Counter()
        self.target = webhook(self.on_request)
        self.target_path = None
        self.is_target_up = True
        # The status with which the target answers any request that has a message on `FAILING_TOPIC`.
        self.topic_status = 200
        self.has_failures = False
        self.may_have_side_queue = False
        self.sharing = Sharing(self)
        self.sites = Sites(self)
        self.authorizer = authorizer(self.decide)
        # The client, action and topic of each request to the authorization service.
        self.authorization_requests = set()
        # Per client, the filter of the topics that the service denies.
        self.denied = {}
        # While a step holds this, the service does not respond.
        self.decisions = threading.Lock()
        self.has_raised_alarm = False
        self.has_rewound = False
        # From then on, the broker's receive times cannot be compared with `marks`.
        self.has_had_wrong_clock = False
        self.outages = 0
        self.neighbour_backlog = []
        # Nothing shows when the edges forward QoS 0 messages again after a process has stopped.
        self.are_links_up = True
        self.are_drops_exact = topology == "node"

    def __enter__(self):
        self.lock.acquire()

    def __exit__(self, kind, error, traceback):
        self.lock.release()
        self.violation = self.violation or error
        return kind is Violation

    def start(self):
        self.deployment.start()
        self.api("POST", "/tenants/default/users", {"name": "neighbour", "hash": password_hash()})
        neighbour = self.connect_neighbour()
        neighbour.subscribe("#", 1)
        neighbour.close()
        self.create_tenant()

    def connect_neighbour(self):
        """A client of another tenant, under the ID of a device."""
        connection = mqtt.Connection((self.deployment.edge(0).ip, 1883))
        connection.connect(mqtt.connect_packet(DEVICES[0], "neighbour", clean_start=False, expiry=3600))
        return connection

    def check_neighbour(self):
        neighbour = self.connect_neighbour()
        neighbour.publish([mqtt.publish_packet("m/1/v", "own", 1, 1)], 1)
        expected = [*self.neighbour_backlog, "own"]
        wait_while("neighbour", lambda: len(neighbour.deliveries) < len(expected) and f"it got {neighbour.deliveries}")
        neighbour.close()
        require([each.payload for each in neighbour.deliveries] == expected, "neighbour", neighbour.deliveries[:3])

    def check_counters(self):
        """The tenant's overview must include the closing burst, and the neighbour's only what that has done."""
        own, other = (self.api("GET", "/overview", tenant=name)["now"] for name in ("acme", "default"))
        require(own["published"] >= 6 and other["published"] >= 1 and not other["retained"], "counters", [own, other])

    def create_tenant(self):
        self.api("POST", "/tenants", {"name": "acme"})
        for name in ["user", SUPERUSER, *DEVICES]:
            self.api("POST", f"{TENANT}/users", {"name": name, "hash": password_hash(), "superuser": name == SUPERUSER})
        self.tenant = Tenant("max_age" in self.features, is_clustered=self.topology != "node")

    def close(self):
        self.deployment.close()
        self.target.close()
        self.sharing.close()
        self.sites.close()
        self.authorizer.close()

    def api(self, method, path, body=None, **query):
        status, response = self.deployment.call(method, path, body, **query)
        require(status < 300, "API", f"{method} {path}: {status} {response}")
        return response

    def insist(self, method, path):
        """Repeats a request that is refused while its subject is busy, and returns its response."""
        response = None

        def refusal():
            nonlocal response
            status, response = self.deployment.call(method, path)
            return status >= 300 and response

        wait_while("API", refusal)
        return response

    def password_of(self, client_id, edge):
        """During a rotation, the clients of the first edge use the old password."""
        return self.tenant.passwords[-edge] if user_of(client_id) == "user" else "secret"

    def connect_packet(self, client_id, edge, **options):
        password = self.password_of(client_id, edge)
        return mqtt.connect_packet(client_id, user_of(client_id), password=password, **options)

    def check_login(self, packet, edge, expected):
        connection = mqtt.Connection((self.deployment.edge(edge).ip, 1883))
        connection.send(packet)
        reason = connection.expect(mqtt.CONNACK)[1]
        connection.close()
        require(reason == expected, "login", f"CONNACK {reason:#x} instead of {expected:#x} for {packet}")

    def admit(self, client_id, edge):
        """Checks that the bans of a client still hold, and lifts them. Its refused Clean Start must delete nothing."""
        tenant = self.tenant
        if tenant.is_suspended:
            self.check_login(self.connect_packet(client_id, edge), edge, BANNED)
            self.api("DELETE", f"{TENANT}/suspension")
            tenant.is_suspended = False
        for ban in [ban for ban, target in tenant.bans.items() if is_banned(client_id, *target)]:
            self.check_login(self.connect_packet(client_id, edge), edge, BANNED)
            self.api("DELETE", f"/bans/{quote(ban, safe='')}")
            del tenant.bans[ban]
        if revoked := tenant.revoked.pop(client_id, None):
            self.check_login(mqtt.connect_packet(client_id, SUPERUSER), edge, BANNED)
            if client_id in DEVICES:
                self.check_login(mqtt.connect_packet("renamed", client_id), edge, BANNED if revoked["user"] else 0)
            for ban in revoked["bans"]:
                self.api("DELETE", f"/bans/{ban}")
        tenant.erased_clients.discard(client_id)
        if tenant.shown is not None:
            tenant.log.append(2 * GENERATED_BYTES)

    def connect(self, client_id, edge=0, will=None):
        """A connection with a clean session, which has no account."""
        self.admit(client_id, edge)
        connection = mqtt.Connection((self.deployment.edge(edge).ip, 1883))
        connection.connect(self.connect_packet(client_id, edge, will=will))
        return connection

    def new_messages(self, publisher, topics, qos, size=0, expires=False):
        self.marks.append(instant())
        messages = [
            Message(number, topic, marker(number).ljust(size, "."), qos, publisher, expires, self.marks[-1] + 1)
            for topic, number in zip(topics, self.numbers, strict=False)
        ]
        with self:
            for message in messages:
                if self.is_denied(publisher, message.topic):
                    message.forbidden = "denied"
                    self.tenant.messages[message.number] = message
                else:
                    self.tenant.publish(message)
            self.require_qos0([message for message in messages if not message.forbidden])
            self.tenant.apply_limits()
        return messages

    def require_qos0(self, burst):
        """No burst fills the memory queue of a session or a group."""
        if not self.are_links_up:
            return
        fits_connector = sum(message.size + GENERATED_BYTES for message in burst) <= CONNECTOR_BUFFER_BYTES
        receivers = {}
        for message in burst:
            # A burst has one publisher and one QoS.
            if message.topic not in receivers:
                receivers[message.topic] = [
                    self.tenant.accounts[name]
                    for name in self.tenant.qos0_receivers(message)
                    if (self.clients[name].connection if name in self.clients else self.must_drain(name))
                    and (name != CONNECTOR or fits_connector)
                ]
            for account in receivers[message.topic]:
                account.live.add(message)

    def cut_links(self):
        """A process is about to stop, with the QoS 0 messages that it holds."""
        with self:
            self.are_links_up = self.topology == "node"
            for account in self.tenant.accounts.values():
                account.live.clear()
                account.buffered.clear()

    def is_denied(self, client, topic):
        is_checked = self.tenant.authorization is not None and client != SUPERUSER
        return is_checked and client in self.denied and matches(self.denied[client], topic)

    def decide(self, request):
        client = request["client_id"]
        with self:
            is_exempt = client == SUPERUSER or client.startswith("$")
            is_valid = (request["tenant"], request["username"]) == ("acme", user_of(client))
            require(is_valid and not is_exempt, "authorization", f"the service got {request}")
            self.authorization_requests.add((client, request["action"], request["topic"]))
        settings = self.tenant.authorization
        if settings and settings.is_slow and random.random() < 0.15:
            time.sleep(0.02)
        with self.decisions:
            return not self.is_denied(client, request["topic"])

    @contextlib.contextmanager
    def authorizing(self, client, action, topics):
        """Requires that the authorization service decides on the enclosed operations, unless they are cached."""
        settings = self.tenant.authorization
        expected = {(client, action, topic) for topic in topics if settings and client != SUPERUSER}
        if settings and not settings.is_cached:
            self.authorization_requests -= expected
        yield
        wait_while("authorization", lambda: expected - self.authorization_requests)

    def is_deletion(self, topic, payload):
        require(payload or topic in self.tenant.cleared, "altered", f"an empty message on {topic}")
        return not payload

    def identify(self, topic, payload, receiver="a reader"):
        known = self.tenant.certificates if topic.startswith(CERTIFICATES) else self.tenant.messages
        number = number_of(payload)
        # This runs for each delivery, so it formats a text only for a failure.
        if number is None:
            raise Violation("altered", f"{receiver} got {payload[:20]!r} on {topic}")
        message = known.get(number)
        if not message:
            raise Violation("deleted", f"{payload[:8]} on {topic} belongs to a deleted tenant")
        if message.topic != topic or message.payload != payload:
            raise Violation("altered", f"{message}: {topic} {payload[:20]}")
        if message.forbidden:
            raise Violation(message.forbidden, f"{receiver} got {message}")
        return message

    def mark(self, bursts_ago):
        return self.marks[-min(bursts_ago, len(self.marks))] if self.marks else instant()

    def on_request(self, path, envelopes):
        with self:
            if path != self.target_path:
                return 503
            # A target that refuses a request has still seen its messages.
            contents = [(each["topic"], each["payload"]) for each in envelopes]
            messages = [self.identify(*each, CONNECTOR) for each in contents if not self.is_deletion(*each)]
            if not self.is_target_up:
                return 503
            if self.topic_status != 200 and any(each["topic"] == FAILING_TOPIC for each in envelopes):
                self.has_failures = True
                # Repeated rejections also move a topic to the side queue.
                self.may_have_side_queue = True
                return self.topic_status
            account = self.tenant.accounts[CONNECTOR]
            for message in messages:
                # After a failure, mast may repeat a delivered message to test the target.
                if not (self.has_failures and message in account.delivered and message not in account.owed):
                    account.acknowledged(message, 1)
        return 200

    def drop_statistics(self) -> dict:
        """Each edge reports its own drops and the stored ones of the others, so the highest count applies."""
        totals = Counter()
        items = {}
        for edge in range(len(self.deployment.edges)):
            response = self.api("GET", f"{TENANT}/drops", edge=edge, limit=1000)
            totals |= Counter(response["totals"])
            for item in response["items"]:
                name = tuple(item.get(field) for field in ("reason", "role", "client", "topic", "qos"))
                if name not in items or items[name]["count"] < item["count"]:
                    items[name] = item
        return {"totals": totals, "items": items.values()}

    def note_earlier_drops(self) -> None:
        self.earlier_drops = Counter({drop_key(item): item["count"] for item in self.drop_statistics()["items"]})

    def drops(self):
        """What the broker has counted for each account."""
        counted = {name: Counter() for name in self.tenant.accounts}
        self.unlisted.clear()
        # The connector's figure includes the drops of its session, at any QoS.
        by_connector = self.api("GET", f"{TENANT}/connectors/hook")["dropped"] if self.tenant.route else 0
        response = self.drop_statistics()
        self.unlisted.update(response["totals"])
        for item in response["items"]:
            self.unlisted[item["reason"]] -= item["count"]
            earlier = self.earlier_drops[drop_key(item)]
            name = READER if item["client"].startswith("$since") else WORKERS.get(item["client"], item["client"])
            name = CONNECTOR if name.startswith(CONNECTOR) else name
            if name in counted and item.get("qos") != 0:
                counted[name][item["reason"]] += item["count"]
            if name == CONNECTOR and item["reason"] != "session_deleted":
                by_connector -= item["count"] - earlier
        if self.tenant.route:
            counted[CONNECTOR]["by the connector"] = max(by_connector, 0)
        with self:
            self.tenant.apply_ages(time.time() * 1000)
        return counted

    def forget_drops(self, names):
        """Starts to count anew, after an event that the statistics do not survive."""
        counted = self.drops()
        with self:
            for name in names:
                account = self.tenant.accounts[name]
                account.release(message for message in account.owed if account.causes.get(message))
                account.discards.clear()
                account.counted_before = counted[name]
                account.counted_before.pop("by the connector", None)
                account.unlisted_before = self.unlisted.copy()

    def must_drain(self, name):
        """Whether nothing allows an account's messages to wait."""
        if name == CONNECTOR:
            return self.is_target_up and self.topic_status == 200
        if name not in GROUP_FILTERS:
            return self.clients[name].is_consuming()
        workers = self.tenant.workers(name)
        members = set(self.tenant.members(name)) - set(RESTRICTED if self.tenant.rule in ("own", "partial") else [])
        return members and all(self.clients[worker].is_consuming() for worker in workers)

    def first_problem(self, describe):
        for edge in self.deployment.edges:
            edge.check_running()
        with self.lock:
            if self.violation:
                raise self.violation
            draining = (account for name, account in self.tenant.accounts.items() if self.must_drain(name))
            return next(filter(None, map(describe, draining)), None)

    def imbalance(self, describe):
        """Checks the drops at each poll, because a message that is dropped too young would soon be old enough."""
        if not self.first_problem(lambda account: account.owed or account.unexplained()):
            return None
        counted = self.check_drops()
        return self.first_problem(lambda account: describe(account, counted[account.name]))

    def review_failing_topic(self):
        """Each waiting message on it may be copied to the side queue, to the dead letters and back."""
        account = self.tenant.accounts[CONNECTOR]
        failing = [message for message in account.waiting() if message.topic == FAILING_TOPIC]
        account.buffered.difference_update(failing)
        for message in failing * 3:
            self.tenant.store(message, GENERATED_BYTES)

    def settle(self):
        """Waits until each consumer that takes messages has received them all, apart from counted drops."""
        with self:
            if self.topic_status != 200:
                self.review_failing_topic()
            self.tenant.review()
        self.settle_discards()
        self.sharing.settle()
        self.sites.settle()
        wait_while("lost", lambda: self.imbalance(lambda account, _: account.unexplained()))
        wait_while("not counted", lambda: self.imbalance(lambda account, own: account.uncounted(own, self.unlisted)))
        if self.are_drops_exact:
            wait_while("QoS 0 not counted", lambda: self.first_problem(self.uncounted_qos0))

    def uncounted_qos0(self, account: Account) -> str | None:
        if not account.buffered:
            return None
        dropped = self.api("GET", f"{TENANT}/connectors/hook")["dropped"]
        missing = len(account.buffered)
        return f"{account.name} lacks {missing}, and has dropped {dropped}" if dropped < missing else None

    def end_group(self, name: str) -> None:
        """Former members complete their started deliveries. Those of an offline one are unknown."""
        account = self.tenant.accounts[name]
        workers = [self.clients[worker] for worker in self.tenant.sessions if WORKERS.get(worker) == name]
        if account.owed and all(worker.connection for worker in workers):
            started = {message for worker in workers for message, _ in worker.held}
            self.tenant.discard(name, account.owed.keys() - started, {"unsubscribed", "purged"})
        account.release(account.owed)

    def settle_discards(self) -> None:
        """Waits until a single node has counted each discarded backlog. A cluster only estimates them."""
        with self:
            for name in self.tenant.ended_groups():
                self.end_group(name)
        accounts = [account for account in self.tenant.accounts.values() if account.discards]

        def uncounted() -> list[str]:
            counted = self.check_drops()
            with self.lock:
                delayed = {client.name for client in self.clients.values() if client.delays_discards()}
                due = [account for account in accounts if account.name not in delayed]
                problems = [account.uncounted_discards(counted[account.name], self.unlisted) for account in due]
            return list(filter(None, problems))

        if accounts and self.are_drops_exact:
            wait_while("discard not counted", uncounted)

    def check_drops(self):
        counted = self.drops()
        with self.lock:
            for name, account in self.tenant.accounts.items():
                account.check_drops(counted[name], self.are_drops_exact)
        return counted

    def wrong_presence(self):
        for name in self.tenant.shown or []:
            status, found = self.deployment.call("GET", f"{TENANT}/retained/message", topic=f"$presence/{name}")
            shown = json.loads(base64.b64decode(found["payload"])) if status == 200 else {}
            if shown.get("online") != (self.clients[name].connection is not None):
                return f"{name} is shown as {shown}"
        return None
