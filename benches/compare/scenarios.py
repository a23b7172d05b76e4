"""The scenarios of the comparison, in table order."""

from dataclasses import dataclass
from typing import Literal

Listener = Literal["tcp", "tls", "ws", "auth"]

LOGIN_USERS = 10_000


@dataclass(frozen=True)
class Scenario:
    name: str
    title: str
    arguments: str
    # nullfwd's routing mode, or None if it cannot run the scenario.
    roofline: Literal["pair", "all"] | None = None
    listener: Listener = "tcp"

    @property
    def per_connection(self) -> bool:
        return self.arguments.startswith("conn ")


PAIRS = "p2p --pairs 50 --window 40"
PERSISTENT_GROUP = "shared --pubs 10 --subs 10 --window 100 --sub-expiry 600"
STORM = "conn --sources 4 --hold 0 --after 0 --limit 40"

SCENARIOS = [
    Scenario(
        "open.p2p5000.q1",
        "Open loop, 5,000 pairs, QoS 1, 10,000/s",
        "p2p --pairs 5000 --qos 1 --rate 10000 --sources 4",
        "pair",
    ),
    Scenario("open.p2p.q1", "Open loop, 50 pairs, QoS 1, 2,000/s", "p2p --pairs 50 --qos 1 --rate 2000", "pair"),
    Scenario("fanin.q0", "Fan-in, QoS 0", "fanin --pubs 50 --subs 1 --qos 0 --window 40", "all"),
    Scenario("fanin.q1", "Fan-in, QoS 1", "fanin --pubs 50 --subs 1 --qos 1 --window 8", "all"),
    Scenario("p2p.q0", "Point to point, QoS 0", f"{PAIRS} --qos 0", "pair"),
    Scenario("p2p.q1", "Point to point, QoS 1", f"{PAIRS} --qos 1", "pair"),
    Scenario("p2p.q1.persistent", "Point to point, QoS 1, persistent sessions", f"{PAIRS} --qos 1 --sub-expiry 600"),
    Scenario("p2p.q2", "Point to point, QoS 2", f"{PAIRS} --qos 2"),
    Scenario("p2p.q1.1k", "Point to point, QoS 1, 1 KiB", f"{PAIRS} --qos 1 --size 1024", "pair"),
    Scenario("fanout100.q0", "Fan-out to 100, QoS 0", "fanout --subs 100 --qos 0 --window 50", "all"),
    Scenario("shared.q1", "Shared group, QoS 1", "shared --pubs 10 --subs 10 --qos 1 --window 100"),
    Scenario("shared.q1.persistent", "Shared group, QoS 1, persistent members", f"{PERSISTENT_GROUP} --qos 1"),
    Scenario("shared.q2.persistent", "Shared group, QoS 2, persistent members", f"{PERSISTENT_GROUP} --qos 2"),
    Scenario("conn10k", "Connect, 10,000 clients", f"{STORM} --conns 10000", "pair"),
    Scenario("tls.conn2k", "TLS handshake, 2,000 clients", f"{STORM} --conns 2000", listener="tls"),
    Scenario(
        "tls.open.p2p500.q1",
        "TLS open loop, 500 pairs, QoS 1, 10,000/s",
        "p2p --pairs 500 --qos 1 --rate 10000",
        listener="tls",
    ),
    Scenario("ws.p2p.q1", "WebSocket point to point, QoS 1", f"{PAIRS} --qos 1", listener="ws"),
    # A user per client, so that mast's cache of password checks cannot answer any login.
    Scenario(
        "auth.conn10k",
        "Password login, 10,000 users",
        f"{STORM} --conns {LOGIN_USERS} --users {LOGIN_USERS}",
        listener="auth",
    ),
    Scenario("auth.p2p.q1", "ACL, point to point, QoS 1", f"{PAIRS} --qos 1", listener="auth"),
]
