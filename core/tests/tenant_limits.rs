//! Tenant limits on counts, rates and sizes, in MQTT 3.1.1 and 5, for a tenant on one shard and for one spread over
//! several.

use crate::shard_support::{Client, Node, packet};
use mast_core::codec::Version;
use mast_core::settings::{Settings, WhenFull};
use mast_core::sys::{Drop, TenantUsage};
use mast_core::tenant::limits::{Limit, Limits, Row, TenantLimits};
use mast_core::tenant::registry::Registry;

const VERSIONS: [Version; 2] = [Version::V311, Version::V5];

/// A node of one tenant with these limits.
fn node(shards: u16, spread: bool, rows: &[(&str, Limit)]) -> Node {
    let mut node = Node::new(shards, Settings::default());
    node.tenancy.registry = Registry::placed(&[("t", spread)]).expect("a valid tenant name");
    set_limits(&mut node, rows);
    node.restart_with_tenancy();
    node
}

/// Replaces the tenant's limits.
fn set_limits(node: &mut Node, rows: &[(&str, Limit)]) {
    let mut limits = TenantLimits::default();
    for (name, value) in rows {
        limits.set(name, Some(*value)).expect("a valid limit");
    }
    node.tenancy.limits = Limits::shared(limits);
    node.reconfigure(node.settings.clone());
}

fn enforce(n: u64) -> Limit {
    Limit::enforced(n)
}

/// The (shard count, spread) cases: a single shard, a tenant on one of several shards, and a tenant spread over all of
/// them.
fn placements() -> [(u16, bool); 3] {
    [(1, true), (3, false), (3, true)]
}

/// Tries to connect, and returns the client with its CONNACK code.
fn connack_code(node: &mut Node, version: Version, id: &str, expiry: u32) -> (Client, u8) {
    let client = node.try_connect(version, id, expiry);
    let got = node.take(client);
    (client, got[0][3])
}

/// The refusal code for a protocol version.
fn refused(version: Version, v5: u8, v3: u8) -> u8 {
    if version == Version::V5 { v5 } else { v3 }
}

fn hits(node: &Node, row: Row) -> (u64, u64) {
    let sum = total(node);
    (sum.hits.enforced[row as usize], sum.hits.observed[row as usize])
}

fn total(node: &Node) -> TenantUsage {
    let mut sum = TenantUsage::default();
    node.usage().iter().for_each(|u| sum.add(u));
    sum
}

fn text(s: &str) -> Vec<u8> {
    [&(s.len() as u16).to_be_bytes(), s.as_bytes()].concat()
}

/// Subscribes to `filters` and returns the SUBACK codes.
fn subscribe(node: &mut Node, client: Client, version: Version, filters: &[&str], qos: u8) -> Vec<u8> {
    let props: &[u8] = if version == Version::V5 { &[0] } else { &[] };
    let list: Vec<u8> = filters.iter().flat_map(|f| [text(f), vec![qos]].concat()).collect();
    node.send(client, &packet(0x82, &[&[0, 9], props, &list]));
    let got = node.take(client);
    let suback = got.iter().find(|p| p[0] == 0x90).expect("a SUBACK");
    suback[suback.len() - filters.len()..].to_vec()
}

fn unsubscribe(node: &mut Node, client: Client, version: Version, filter: &str) {
    let props: &[u8] = if version == Version::V5 { &[0] } else { &[] };
    node.send(client, &packet(0xA2, &[&[0, 9], props, &text(filter)]));
    assert_eq!(node.take(client)[0][0], 0xB0);
}

#[test]
fn the_connection_limit_refuses_new_clients_but_allows_takeovers() {
    for version in VERSIONS {
        for (shards, spread) in placements() {
            let mut node = node(shards, spread, &[("connections", enforce(3))]);
            for id in ["a", "b", "c"] {
                assert_eq!(connack_code(&mut node, version, id, 100).1, 0, "{version:?} {id}");
            }
            assert_eq!(connack_code(&mut node, version, "d", 0).1, refused(version, 0x97, 3));
            let (again, accepted) = connack_code(&mut node, version, "a", 100);
            assert_eq!(accepted, 0, "a takeover");
            assert_eq!(total(&node).usage.connections, 3);
            node.drop_socket(again);
            assert_eq!(connack_code(&mut node, version, "d", 0).1, 0);
            assert_eq!((total(&node).usage.connections, hits(&node, Row::Connections)), (3, (1, 0)));
        }
    }
}

#[test]
fn connects_above_the_rate_limit_are_refused_until_time_passes() {
    for version in VERSIONS {
        for (shards, spread) in placements() {
            let mut node = node(shards, spread, &[("connects_per_second", enforce(2))]);
            let codes: Vec<u8> = ["a", "b", "c"].map(|id| connack_code(&mut node, version, id, 0).1).to_vec();
            assert_eq!(codes, [0, 0, refused(version, 0x9F, 3)]);
            node.advance_ms(500);
            assert_eq!(connack_code(&mut node, version, "d", 0).1, 0);
            assert_eq!(hits(&node, Row::ConnectsPerSecond), (1, 0));
        }
    }
}

#[test]
fn the_persistent_session_limit_counts_offline_and_restored_sessions_once() {
    for version in VERSIONS {
        for (shards, spread) in placements() {
            let mut node = node(shards, spread, &[("persistent_sessions", enforce(2))]);
            for id in ["a", "b"] {
                let (client, accepted) = connack_code(&mut node, version, id, 100);
                assert_eq!(accepted, 0);
                node.drop_socket(client);
            }
            assert_eq!(connack_code(&mut node, version, "c", 100).1, refused(version, 0x97, 3));
            assert_eq!(connack_code(&mut node, version, "clean", 0).1, 0, "a clean session does not count");
            node.crash();
            assert_eq!(total(&node).usage.persistent_sessions, 2, "{shards} {spread}");
            assert_eq!(connack_code(&mut node, version, "c", 100).1, refused(version, 0x97, 3));
            let (back, accepted) = connack_code(&mut node, version, "a", 100);
            assert_eq!(accepted, 0);
            node.drop_socket(back);
            // A session that ends makes room.
            let (ends, _) = connack_code(&mut node, version, "b", 0);
            node.drop_socket(ends);
            assert_eq!(connack_code(&mut node, version, "c", 100).1, 0, "{version:?} {shards} {spread}");
            assert_eq!(total(&node).usage.persistent_sessions, 2);
        }
    }
}

#[test]
fn subscription_limits_refuse_new_filters_but_allow_replacing_existing_ones() {
    for version in VERSIONS {
        for (shards, spread) in placements() {
            let over = refused(version, 0x97, 0x80);
            let mut node = node(
                shards,
                spread,
                &[("subscriptions", enforce(3)), ("subscriptions_per_client", enforce(2))],
            );
            let a = node.connect(version, "a", 100);
            let b = node.connect(version, "b", 0);
            assert_eq!(subscribe(&mut node, a, version, &["1", "2", "3"], 1), [1, 1, over]);
            assert_eq!(subscribe(&mut node, a, version, &["1", "2"], 0), [0, 0], "replaced");
            assert_eq!(subscribe(&mut node, b, version, &["1", "2"], 0), [0, over], "{shards} {spread}");
            assert_eq!(total(&node).usage.subscriptions, 3);
            unsubscribe(&mut node, a, version, "1");
            assert_eq!(subscribe(&mut node, b, version, &["2"], 0), [0]);
            assert_eq!(hits(&node, Row::Subscriptions), (1, 0));
            assert_eq!(hits(&node, Row::SubscriptionsPerClient), (1, 0));
            // Ending a session frees its subscriptions, and stored subscriptions still count after a restart.
            node.drop_socket(b);
            node.crash();
            assert_eq!(total(&node).usage.subscriptions, 1);
            let c = node.connect(version, "c", 0);
            assert_eq!(subscribe(&mut node, c, version, &["1", "2"], 0), [0, 0], "{shards} {spread}");
            let d = node.connect(version, "d", 0);
            assert_eq!(subscribe(&mut node, d, version, &["1"], 0), [over]);
        }
    }
}

#[test]
fn limits_on_shared_groups_and_their_members_are_enforced() {
    for version in VERSIONS {
        for (shards, spread) in placements() {
            let over = refused(version, 0x97, 0x80);
            let mut node =
                node(shards, spread, &[("shared_groups", enforce(2)), ("group_members", enforce(2))]);
            let clients: Vec<Client> =
                ["a", "b", "c"].iter().map(|id| node.connect(version, id, 100)).collect();
            let join = |node: &mut Node, n: usize, filter: &str| {
                subscribe(node, clients[n], version, &[filter], 1)[0]
            };
            assert_eq!(join(&mut node, 0, "$share/g/x"), 1);
            assert_eq!(join(&mut node, 1, "$share/g/x"), 1);
            assert_eq!(join(&mut node, 2, "$share/g/x"), over, "the limit is two members");
            assert_eq!(join(&mut node, 2, "$share/h/x"), 1);
            assert_eq!(join(&mut node, 2, "$share/i/x"), over, "the limit is two groups");
            assert_eq!(total(&node).usage.shared_groups, 2);
            node.crash();
            assert_eq!(total(&node).usage.shared_groups, 2, "after a restart");
            let c = node.connect(version, "c", 100);
            unsubscribe(&mut node, c, version, "$share/h/x");
            assert_eq!(subscribe(&mut node, c, version, &["$share/i/x"], 1), [1], "{shards} {spread}");
            assert_eq!(hits(&node, Row::SharedGroups), (0, 0), "none since the restart");
        }
    }
}

#[test]
fn a_flood_at_the_rate_limit_passes_in_small_bursts() {
    for (shards, spread) in placements() {
        let mut node = node(shards, spread, &[("publishes_per_second", enforce(10_000))]);
        let listener = node.connect(Version::V311, "listener", 0);
        node.subscribe(listener, "t", 0);
        let sender = node.connect(Version::V311, "sender", 0);
        let publishes = b"\x30\x04\x00\x01tx".repeat(100);
        let mut got = 0;
        for _ in 0..110 {
            node.send(sender, &publishes);
            got += node.messages(listener).len();
        }
        assert_eq!(got, 10_000, "{shards} {spread}");
        for _ in 0..150 {
            node.stall(1);
            node.step();
            let burst = node.messages(listener).len();
            assert!(burst <= 300, "{burst} at once: {shards} {spread}");
            got += burst;
        }
        assert_eq!(got, 11_000, "{shards} {spread}");
    }
}

#[test]
fn publishes_above_the_rate_limit_are_delayed_and_not_lost() {
    for version in VERSIONS {
        for (shards, spread) in placements() {
            for rates in
                [&[("publishes_per_second", enforce(4))][..], &[("publish_bytes_per_second", enforce(80))]]
            {
                let mut node = node(shards, spread, rates);
                let listener = node.connect(version, "listener", 0);
                node.subscribe(listener, "t", 0);
                let names = ["p1", "p2"];
                let senders = names.map(|id| node.connect(version, id, 0));
                for n in 0..10 {
                    for sender in senders {
                        node.publish(sender, "t", format!("{n:010}").as_bytes(), 1);
                    }
                }
                let mut got = node.messages(listener).len();
                assert!((1..=8).contains(&got), "{got} at once");
                for _ in 0..80 {
                    node.advance_ms(100);
                    let more = node.messages(listener).len();
                    assert!(more <= 4, "{more} in a tenth of a second");
                    got += more;
                }
                assert_eq!(got, 20, "{version:?} {shards} {spread} {rates:?}");
                let acks: Vec<usize> = senders.iter().map(|s| node.take(*s).len()).collect();
                assert!(acks.iter().all(|n| *n >= 5), "both publishers made progress: {acks:?}");
            }
        }
    }
}

#[test]
fn a_publish_larger_than_the_byte_rate_is_accepted_and_delays_later_ones() {
    let mut node = node(1, true, &[("publish_bytes_per_second", enforce(100))]);
    let client = node.connect(Version::V5, "c", 0);
    node.subscribe(client, "t", 0);
    node.publish_with(client, 0x30, "t", &[b'x'; 300]);
    node.publish_with(client, 0x30, "t", b"next");
    assert_eq!(node.messages(client).len(), 0, "its own copy was read by publish_with");
    node.advance_ms(1900);
    assert_eq!(node.messages(client).len(), 0);
    node.advance_ms(600);
    assert_eq!(node.messages(client), ["next"]);
}

#[test]
fn deliveries_above_the_rate_limit_are_delayed_and_stay_in_order() {
    for version in VERSIONS {
        for (shards, spread) in placements() {
            for rates in
                [&[("deliveries_per_second", enforce(5))][..], &[("delivery_bytes_per_second", enforce(15))]]
            {
                let mut node = node(shards, spread, rates);
                let one = node.connect(version, "one", 0);
                let two = node.connect(version, "two", 100);
                node.subscribe(one, "t", 0);
                node.subscribe(two, "t", 1);
                let sender = node.connect(version, "sender", 0);
                for n in 0..10 {
                    node.publish(sender, "t", format!("{n:02}").as_bytes(), 1);
                }
                let mut got = [node.messages(one), node.messages(two)];
                assert!(got.iter().flatten().count() <= 6, "{got:?}");
                for _ in 0..60 {
                    node.advance_ms(100);
                    got[0].extend(node.messages(one));
                    got[1].extend(node.messages(two));
                }
                let all: Vec<String> = (0..10).map(|n| format!("{n:02}")).collect();
                assert_eq!(got, [all.clone(), all], "{version:?} {shards} {spread} {rates:?}");
            }
        }
    }
}

#[test]
fn qos_0_that_overflows_a_throttled_queue_is_counted_as_rate_limited() {
    let mut node = node(1, true, &[("deliveries_per_second", enforce(1))]);
    node.settings.queue_messages = 3;
    node.reconfigure(node.settings.clone());
    let client = node.connect(Version::V5, "c", 0);
    node.subscribe(client, "t", 0);
    let sender = node.connect(Version::V5, "s", 0);
    for n in 0..10 {
        node.publish_with(sender, 0x30, "t", format!("{n}").as_bytes());
    }
    let dropped = node.counters()[0].drops[Drop::RateLimited as usize];
    assert_eq!(dropped, 6);
    node.advance_ms(4000);
    assert_eq!(node.messages(client), ["0", "1", "2", "3"]);
}

#[test]
fn retained_limits_refuse_new_messages_until_one_is_replaced_or_deleted() {
    for version in VERSIONS {
        for (shards, spread) in placements() {
            let mut node =
                node(shards, spread, &[("retained_messages", enforce(2)), ("retained_bytes", enforce(100))]);
            let mut sender = node.connect(version, "s", 0);
            let ok = |got: Vec<Vec<u8>>| got[0][0] == 0x40 && got[0].get(4).is_none_or(|c| *c < 0x80);
            let retain =
                |node: &mut Node, sender, topic, body: &[u8]| node.publish_with(sender, 0x33, topic, body);
            let refused = |node: &mut Node, sender: &mut Client, topic, body: &[u8]| {
                let got = node.publish_with(*sender, 0x33, topic, body);
                if version == Version::V5 {
                    assert_eq!((got[0][0], got[0][4]), (0x40, 0x97), "{got:02x?}");
                } else {
                    assert!(!node.is_open(*sender), "3.1.1 has no code");
                    *sender = node.connect(version, "s", 0);
                }
            };
            assert!(ok(retain(&mut node, sender, "a", &[b'x'; 40])));
            assert!(ok(retain(&mut node, sender, "b", &[b'x'; 40])));
            refused(&mut node, &mut sender, "c", b"x");
            refused(&mut node, &mut sender, "a", &[b'x'; 70]);
            assert!(ok(retain(&mut node, sender, "a", &[b'x'; 58])), "a replacement that exactly fits");
            let used = total(&node).usage;
            assert_eq!((used.retained_messages, used.retained_bytes), (2, 100));
            assert!(ok(retain(&mut node, sender, "a", b"")), "deleted");
            assert!(ok(retain(&mut node, sender, "c", b"x")), "{version:?} {shards} {spread}");
            node.crash();
            let used = total(&node).usage;
            assert_eq!((used.retained_messages, used.retained_bytes), (2, 43));
            let late = node.connect(version, "s", 0);
            node.publish_with(late, 0x31, "d", b"x");
            let dropped: u64 = node.counters().iter().map(|c| c.drops[Drop::RetainedLimit as usize]).sum();
            assert_eq!(dropped, 1, "a QoS 0 publish cannot be refused, so it is dropped");
            assert_eq!(hits(&node, Row::RetainedMessages), (1, 0));
        }
    }
}

#[test]
fn tenant_offline_limits_drop_the_oldest_messages_unless_they_are_observe_only() {
    for version in VERSIONS {
        for (row, limits) in [
            (Row::OfflineMessages, [("offline_messages", enforce(3))]),
            (Row::OfflineBytes, [("offline_bytes", enforce(6))]),
        ] {
            let mut node = node(1, true, &limits);
            let offline = node.connect(version, "away", 100);
            node.subscribe(offline, "t", 1);
            node.drop_socket(offline);
            let sender = node.connect(version, "s", 0);
            for n in 0..5 {
                node.publish(sender, "t", format!("{n}").as_bytes(), 1);
            }
            let back = node.connect(version, "away", 100);
            assert_eq!(node.messages(back), ["2", "3", "4"], "the oldest are missing");
            assert_eq!(hits(&node, row), (1, 0));
            let mut limits = limits;
            limits[0].1.observe = true;
            set_limits(&mut node, &limits);
            node.drop_socket(back);
            for n in 0..5 {
                node.publish(sender, "t", format!("{n}").as_bytes(), 1);
            }
            let back = node.connect(version, "away", 100);
            assert_eq!(node.messages(back).len(), 5, "only counted");
            assert_eq!(hits(&node, row).1, 1);
        }
    }
}

#[test]
fn a_tenant_offline_limit_refuses_publishes_under_the_refuse_new_policy() {
    let mut node = Node::new(1, Settings::default());
    node.settings.offline.when_full = WhenFull::RefuseNew;
    set_limits(&mut node, &[("offline_messages", enforce(2))]);
    let offline = node.connect(Version::V5, "away", 100);
    node.subscribe(offline, "t", 1);
    node.drop_socket(offline);
    let sender = node.connect(Version::V5, "s", 0);
    let codes: Vec<Option<u8>> =
        (0..3).map(|_| node.publish(sender, "t", b"x", 1)[0].get(4).copied()).collect();
    assert_eq!(codes, [None, None, Some(0x97)]);
    assert_eq!(hits(&node, Row::OfflineMessages), (1, 0));
}

#[test]
fn observe_only_limits_count_violations_without_refusing_anything() {
    for version in VERSIONS {
        for (shards, spread) in placements() {
            let low = [
                "connections",
                "connects_per_second",
                "persistent_sessions",
                "subscriptions",
                "subscriptions_per_client",
                "shared_groups",
                "group_members",
                "publishes_per_second",
                "publish_bytes_per_second",
                "deliveries_per_second",
                "delivery_bytes_per_second",
                "retained_messages",
                "retained_bytes",
            ];
            let rows = low.map(|name| (name, Limit::observed(1)));
            let mut node = node(shards, spread, &rows);
            let a = node.connect(version, "a", 100);
            let b = node.connect(version, "b", 100);
            for client in [a, b] {
                let filters = ["x", "$share/g/x", "$share/h/x"];
                assert_eq!(subscribe(&mut node, client, version, &filters, 1), [1, 1, 1]);
            }
            for topic in ["x", "y"] {
                let got = node.publish_with(a, 0x33, topic, b"12");
                assert!(got.iter().any(|p| p[0] == 0x40 && p.get(4).is_none_or(|c| *c < 0x80)), "{got:02x?}");
            }
            node.advance_ms(1);
            for name in low {
                let row = Row::named(name).expect("a row");
                let (enforced, observed) = hits(&node, row);
                assert!(enforced == 0 && observed > 0, "{name} {shards} {spread}: {enforced} {observed}");
            }
        }
    }
}

#[test]
fn lowering_a_limit_below_current_usage_keeps_existing_clients_and_refuses_new_ones() {
    for (shards, spread) in placements() {
        let mut node = node(shards, spread, &[]);
        let clients = ["a", "b", "c"].map(|id| node.connect(Version::V5, id, 100));
        for client in clients {
            node.subscribe(client, "x", 1);
        }
        set_limits(
            &mut node,
            &[
                ("connections", enforce(2)),
                ("subscriptions", enforce(2)),
                ("persistent_sessions", enforce(2)),
            ],
        );
        assert!(clients.iter().all(|c| node.is_open(*c)));
        assert_eq!(connack_code(&mut node, Version::V5, "d", 0).1, 0x97);
        assert_eq!(
            subscribe(&mut node, clients[0], Version::V5, &["y", "x"], 1),
            [0x97, 1],
            "{shards} {spread}"
        );
        let used = total(&node).usage;
        assert_eq!((used.connections, used.subscriptions, used.persistent_sessions), (3, 3, 3));
        // A takeover, and a reconnect once there is room.
        let a = node.connect(Version::V5, "a", 100);
        node.drop_socket(clients[1]);
        node.drop_socket(clients[2]);
        assert_eq!(connack_code(&mut node, Version::V5, "b", 100).1, 0);
        assert!(node.is_open(a));
        set_limits(&mut node, &[]);
        assert_eq!(connack_code(&mut node, Version::V5, "d", 100).1, 0);
        set_limits(&mut node, &[("connections", enforce(4))]);
        assert_eq!(connack_code(&mut node, Version::V5, "e", 0).1, 0);
        assert_eq!(connack_code(&mut node, Version::V5, "f", 0).1, 0x97, "{shards} {spread}");
    }
}

#[test]
fn a_throttled_client_resumes_when_the_rate_limit_is_removed() {
    for (shards, spread) in placements() {
        let rows = [("publishes_per_second", enforce(1)), ("deliveries_per_second", enforce(1))];
        let mut node = node(shards, spread, &rows);
        let client = node.connect(Version::V5, "c", 0);
        node.subscribe(client, "t", 1);
        let mut got = 0;
        for _ in 0..5 {
            got += node.publish(client, "t", b"x", 0).iter().filter(|p| p[0] & 0xF0 == 0x30).count();
        }
        assert!(got < 3);
        set_limits(&mut node, &[]);
        node.advance_ms(100);
        got += node.messages(client).len();
        assert_eq!(got, 5, "{shards} {spread}");
    }
}

#[test]
fn small_publishes_do_not_starve_a_large_one_under_a_byte_rate_limit() {
    for (shards, spread) in placements() {
        let mut node = node(shards, spread, &[("publish_bytes_per_second", enforce(1000))]);
        let watcher = node.connect(Version::V5, "watcher", 0);
        node.subscribe(watcher, "large", 0);
        let small: Vec<Client> = (0..3).map(|n| node.connect(Version::V5, &format!("small{n}"), 0)).collect();
        let large = node.connect(Version::V5, "large", 0);
        let flood = packet(0x30, &[&text("s"), &[0], b"x"]).repeat(200);
        for client in &small {
            node.send(*client, &flood);
        }
        node.publish(large, "large", &[b'x'; 900], 0);
        let mut waited = 0;
        while node.messages(watcher).is_empty() {
            // Keep the small publishers busy.
            for client in &small {
                node.send(*client, &flood[..flood.len() / 10]);
            }
            node.advance_ms(100);
            waited += 100;
            assert!(waited < 10_000, "the large publish is starved: {shards} {spread}");
        }
    }
}

/// A home shard responds only after all other shards have reported their restored usage. If the limits change
/// meanwhile, the shards report again, and their earlier requests must not be counted as well.
#[test]
fn changing_limits_during_startup_counts_no_connection_twice() {
    for leader_shard in 0..3 {
        let mut node = node(3, true, &[("connections", enforce(100))]);
        let (member, _) = node.connect_on_other_shard(leader_shard, 1000);
        node.join_led_by(member, leader_shard);
        node.pause_mailbox(leader_shard);
        node.crash();
        let early: Vec<Client> =
            (0..6).map(|n| node.try_connect(Version::V5, &format!("early{n}"), 0)).collect();
        set_limits(&mut node, &[("connections", enforce(8))]);
        node.resume_mailbox(leader_shard);
        let received: Vec<Vec<Vec<u8>>> = early.into_iter().map(|client| node.take(client)).collect();
        assert!(received.iter().all(|h| h[0][3] == 0), "{leader_shard}: {received:x?}");
        let codes: Vec<u8> =
            (0..3).map(|n| connack_code(&mut node, Version::V5, &format!("late{n}"), 0).1).collect();
        assert_eq!(codes, [0, 0, 0x97], "groups are led by shard {leader_shard}");
    }
}

#[test]
fn an_expired_retained_message_frees_its_quota_without_being_read() {
    let mut node = node(1, true, &[("retained_messages", enforce(1))]);
    let sender = node.connect(Version::V5, "s", 0);
    // Message Expiry Interval of a second.
    node.send(sender, &packet(0x33, &[&text("a"), &[0, 1, 5, 2, 0, 0, 0, 1], b"x"]));
    assert_eq!(node.take(sender)[0][0], 0x40);
    let retain = |node: &mut Node| node.publish_with(sender, 0x33, "b", b"x")[0].get(4).copied();
    assert_eq!(retain(&mut node), Some(0x97));
    node.advance_ms(10_000);
    assert_eq!(total(&node).usage.retained_messages, 0);
    assert!(retain(&mut node).is_none_or(|code| code < 0x80));
}

#[test]
fn retained_quota_is_released_if_the_publisher_disconnects_before_it_is_granted() {
    let mut node = node(3, true, &[("retained_messages", enforce(1))]);
    for n in 0..6 {
        let sender = node.connect(Version::V5, &format!("s{n}"), 0);
        (0..3).for_each(|shard| node.pause_mailbox(shard));
        node.send(sender, &packet(0x33, &[&text(&format!("t{n}")), &[0, 1, 0], b"x"]));
        node.drop_socket(sender);
        for _ in 0..5 {
            (0..3).for_each(|shard| node.resume_mailbox(shard));
        }
        // A sender on the home shard has already stored its message, so delete it.
        let other = node.connect(Version::V5, "other", 0);
        node.publish_with(other, 0x33, &format!("t{n}"), b"");
        let got = node.publish_with(other, 0x33, "more", b"x");
        assert!(got[0].get(4).is_none_or(|code| *code < 0x80), "sender {n}: {got:02x?}");
        node.publish_with(other, 0x33, "more", b"");
        node.drop_socket(other);
    }
}

#[test]
fn a_connectors_retries_leave_the_subscriptions_and_sessions_to_devices() {
    let version = Version::V5;
    for (shards, spread) in placements() {
        let limits = [
            ("subscriptions", enforce(3)),
            ("subscriptions_per_client", enforce(2)),
            ("persistent_sessions", enforce(2)),
        ];
        let mut node = node(shards, spread, &limits);
        let main = node.connect(version, "$connector/c", 100);
        for slot in 0..20 {
            node.subscribe(main, &format!("$SYS-connector/c/waiting/{slot}"), 0);
        }
        node.subscribe(main, "t/#", 1);
        for queue in ["waiting", "dead"] {
            let client = node.connect(version, &format!("$connector/c/{queue}"), 100);
            node.subscribe(client, &format!("$SYS-connector/c/{queue}"), 1);
        }
        unsubscribe(&mut node, main, version, "$SYS-connector/c/waiting/0");
        for _ in 0..2 {
            let device = node.connect(version, "device", 100);
            assert_eq!(subscribe(&mut node, device, version, &["a", "b"], 1), [1, 1]);
            // Ending these sessions frees nothing either.
            node.connect(version, "$connector/c/dead", 0);
            let other = node.connect(version, "other", 0);
            assert_eq!(subscribe(&mut node, other, version, &["c"], 1), [0x97]);
            assert_eq!(connack_code(&mut node, version, "third", 100).1, 0x97);
            let usage = total(&node).usage;
            assert_eq!((usage.subscriptions, usage.persistent_sessions), (3, 2));
            node.crash();
        }
    }
}

#[test]
fn a_connectors_retries_leave_the_message_rates_to_devices() {
    let version = Version::V5;
    let mut node =
        node(1, true, &[("publishes_per_second", enforce(2)), ("deliveries_per_second", enforce(2))]);
    let main = node.connect(version, "$connector/c", 100);
    let side = node.connect(version, "$connector/c/waiting", 100);
    node.subscribe(side, "$SYS-connector/c/waiting", 1);
    let device = node.connect(version, "device", 0);
    node.subscribe(device, "t", 0);
    for _ in 0..10 {
        assert_eq!(node.publish(main, "$SYS-connector/c/waiting", b"copy", 1).len(), 1);
        // The message's origin precedes the payload.
        assert!(matches!(&node.take(side)[..], [copy] if copy.ends_with(b"copy")));
    }
    assert_eq!(node.publish(device, "t", b"own", 0).len(), 1);
}

#[test]
fn a_hidden_client_with_another_user_cannot_use_reserved_topics() {
    let version = Version::V5;
    let mut node = node(1, true, &[]);
    let queue = "$SYS-connector/c/dead";
    let collector = node.connect(version, "$connector/c/dead", 100);
    assert_eq!(subscribe(&mut node, collector, version, &[queue], 1), [1]);
    node.user = Some("console:someone".into());
    let hidden = node.connect(version, "$connector//http/1", 0);
    assert_eq!(subscribe(&mut node, hidden, version, &[queue], 1), [0x87]);
    node.publish(hidden, queue, b"forged", 1);
    assert!(node.messages(collector).is_empty());
}

#[test]
fn a_full_tenant_cannot_keep_a_shared_connector_out() {
    let version = Version::V5;
    for (shards, spread) in placements() {
        let limits = [("subscriptions", enforce(1)), ("persistent_sessions", enforce(1))];
        let mut node = node(shards, spread, &limits);
        let device = node.connect(version, "device", 100);
        assert_eq!(subscribe(&mut node, device, version, &["a"], 1), [1]);
        for _ in 0..2 {
            let shared = node.connect(version, "$connector/@db", 100);
            assert_eq!(subscribe(&mut node, shared, version, &["t/#", "u/#"], 1), [1, 1]);
            unsubscribe(&mut node, shared, version, "u/#");
            let usage = total(&node).usage;
            assert_eq!((usage.subscriptions, usage.persistent_sessions), (1, 1));
            node.crash();
        }
        node.connect(version, "$connector/@db", 0);
        assert_eq!(connack_code(&mut node, version, "second", 100).1, 0x97);
    }
}
