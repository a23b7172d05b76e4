//! Drop statistics: each dropped message is recorded with its reason, its topic and the affected subscriber or
//! publisher.

use crate::shard_support::Node;
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::codec::Version;
use mast_core::ids::TenantId;
use mast_core::settings::{OfflineLimits, Settings, WhenFull};
use mast_core::sys::Drop;
use mast_core::sys::drops::Dropped;
use mast_core::tenant::registry::Registry;

fn dropped(node: &mut Node, shards: u16, tenant: u32) -> Vec<Dropped> {
    let mut all = Vec::new();
    for shard in 0..shards {
        let AdminResponse::Drops(drops) =
            node.request(shard, AdminRequest::Drops { tenant: TenantId(tenant) })
        else {
            panic!("unexpected response")
        };
        all.extend(drops.iter().flat_map(|d| d.iter().cloned()));
    }
    all
}

/// The sorted (reason, role, client, topic, count) of each entry.
fn summarize(all: &[Dropped]) -> Vec<(Drop, &str, &str, &str, u64)> {
    let mut all: Vec<_> =
        all.iter().map(|d| (d.reason, d.role.as_str(), &*d.client, &*d.topic, d.count)).collect();
    all.sort_unstable();
    all
}

#[test]
fn each_drop_is_recorded_with_its_client_and_topic_for_its_tenant_only() {
    for shards in [1, 3] {
        let offline =
            OfflineLimits { max_messages: 100, max_bytes: u64::MAX, when_full: WhenFull::DropOldest };
        let mut node = Node::new(shards, Settings { out_high_water: 64, offline, ..Settings::default() });
        node.tenancy.registry = Registry::new(&["default", "other"]).expect("tenants");
        node.restart_with_tenancy();
        for tenant in [0, 1] {
            node.tenant = TenantId(tenant);
            let name = |what: &str| format!("{what}{tenant}");
            let sender = node.connect(Version::V5, &name("sender"), 0);
            let slow = node.connect(Version::V311, &name("slow"), 0);
            node.subscribe(slow, "live/#", 0);
            node.stalled.insert(slow);
            let away = node.connect(Version::V5, &name("away"), 1000);
            node.subscribe(away, "kept/#", 1);
            node.drop_socket(away);
            for _ in 0..5 {
                node.publish(sender, &format!("live/{tenant}"), &[b'x'; 100], 0);
            }
            for n in 0..103 {
                node.publish(sender, "kept/x", format!("{n}").as_bytes(), 1);
            }
            let away = node.connect(Version::V5, &name("away"), 1000);
            node.messages(away);
        }
        for tenant in [0, 1] {
            let all = dropped(&mut node, shards, tenant);
            let (slow, away, live) =
                (format!("slow{tenant}"), format!("away{tenant}"), format!("live/{tenant}"));
            let expected = [
                (Drop::SlowConsumerQos0, "receiver", &*slow, &*live, 4),
                (Drop::OfflineLimit, "receiver", &*away, "", 3),
            ];
            assert_eq!(summarize(&all), expected, "{shards} shards");
            assert_eq!(all.iter().map(|d| d.bytes).max(), Some(400));
        }
        let counted: u64 = node.counters().iter().flat_map(|c| c.drops).sum();
        assert_eq!(counted, 14);
    }
}

#[test]
fn a_queued_message_dropped_as_too_large_is_not_delivered_after_a_crash() {
    let mut node = Node::new(1, Settings::default());
    let sender = node.connect(Version::V5, "sender", 0);
    let away = node.connect(Version::V5, "away", 1000);
    node.subscribe(away, "t", 1);
    node.drop_socket(away);
    node.publish(sender, "t", &[b'x'; 100], 1);
    // Maximum Packet Size.
    node.connect_props = vec![0x27, 0, 0, 0, 50];
    let away = node.connect(Version::V5, "away", 1000);
    assert_eq!(node.messages(away), [""; 0]);
    assert_eq!(summarize(&dropped(&mut node, 1, 0)), [(Drop::TooLargeForClient, "receiver", "away", "t", 1)]);
    node.advance_ms(3000);
    node.crash();
    node.connect_props.clear();
    let away = node.connect(Version::V5, "away", 1000);
    assert_eq!(node.messages(away), [""; 0]);
}

#[test]
fn an_oversized_message_does_not_follow_a_later_one_after_a_crash() {
    let mut node = Node::new(1, Settings::default());
    let sender = node.connect(Version::V5, "sender", 0);
    // Maximum Packet Size.
    node.connect_props = vec![0x27, 0, 0, 0, 50];
    let reader = node.connect(Version::V5, "reader", 1000);
    node.subscribe(reader, "t", 1);
    node.publish(sender, "t", &[b'x'; 100], 1);
    node.publish(sender, "t", b"later", 1);
    assert_eq!(node.messages(reader), ["later"]);
    node.crash();
    node.connect_props.clear();
    let reader = node.connect(Version::V5, "reader", 1000);
    assert!(node.messages(reader).iter().all(|text| text == "later"));
}

#[test]
fn a_backlog_that_was_cut_at_a_reconnect_is_not_counted_again_after_a_crash() {
    let offline = OfflineLimits { max_messages: 100, max_bytes: u64::MAX, when_full: WhenFull::DropOldest };
    let mut node = Node::new(1, Settings { offline, ..Settings::default() });
    let sender = node.connect(Version::V5, "sender", 0);
    let reader = node.connect(Version::V5, "reader", 1000);
    node.subscribe(reader, "t", 1);
    node.drop_socket(reader);
    for number in 0..103 {
        node.publish(sender, "t", number.to_string().as_bytes(), 1);
    }
    for expected in [3, 0] {
        let reader = node.connect(Version::V5, "reader", 1000);
        assert_eq!(node.messages(reader)[0], "3");
        assert_eq!(dropped(&mut node, 1, 0).iter().map(|entry| entry.count).sum::<u64>(), expected);
        node.crash();
    }
}

#[test]
fn qos_0_is_delivered_to_a_clean_session_whose_window_is_full() {
    let settings =
        Settings { keep_qos0: true, max_inflight_out: 1, queue_messages: 2, ..Settings::default() };
    let mut node = Node::new(1, settings);
    let slow = node.connect(Version::V5, "slow", 0);
    node.subscribe(slow, "t", 1);
    let sender = node.connect(Version::V5, "sender", 0);
    for _ in 0..10 {
        node.publish(sender, "t", b"old", 1);
    }
    assert_eq!(node.take(slow).len(), 1, "the window is full");
    node.publish(sender, "t", b"live", 0);
    let got = node.take(slow);
    assert!(got.len() == 1 && got[0].ends_with(b"live"), "{got:02x?}");
}

/// A topic alias takes three bytes, which is more than a one-letter topic.
#[test]
fn the_topic_alias_is_omitted_if_it_would_make_the_packet_too_large() {
    let mut node = Node::new(1, Settings { topic_alias_out_max: 2, ..Settings::default() });
    // A Maximum Packet Size that just fits the longest message below, and a Topic Alias Maximum.
    node.connect_props = vec![0x27, 0, 0, 0, 16, 0x22, 0, 2];
    let receiver = node.connect(Version::V5, "receiver", 0);
    node.subscribe(receiver, "#", 0);
    let sender = node.connect(Version::V5, "sender", 0);
    let sent = [("a", "1234567890"), ("b", "short"), ("b", "1234567890"), ("a", "short")];
    for (topic, payload) in sent {
        node.publish(sender, topic, payload.as_bytes(), 0);
    }
    assert_eq!(node.messages(receiver), sent.map(|(_, payload)| payload));
}
