//! Publishes to `$delayed/SECONDS/TOPIC`, which wait in the log.

use crate::shard_support::{Client, Node, WillSpec};
use mast_core::admin_request::inspect::{Inspected, Inspection};
use mast_core::admin_request::lockout::{Lockout, LockoutAction, Publishers};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::cluster::ClusterConfig;
use mast_core::codec::Version;
use mast_core::identity::is_delay_queue;
use mast_core::ids::{NodeId, TenantId};
use mast_core::rng::Rng;
use mast_core::settings::Settings;
use mast_core::store::key::Space;
use mast_core::store::port::Refusal;
use mast_core::sys::Drop;
use mast_core::tenant::limits::{Limit, Limits, TenantLimits};
use mast_core::time::Wall;
use std::collections::BTreeMap;

const CLUSTER: ClusterConfig = ClusterConfig { node: NodeId(7), lease_ms: 10_000, grace_ms: 10_000 };
const SEEDS: u64 = 40;
const NOTHING: [&str; 0] = [];

fn settings() -> Settings {
    Settings { emqx_prefixes: true, ..Settings::default() }
}

fn set_limit(node: &mut Node, name: &str, value: u64) {
    let mut limits = TenantLimits::default();
    limits.set(name, Some(Limit::enforced(value))).expect("a valid limit");
    node.tenancy.limits = Limits::shared(limits);
    node.reconfigure(node.settings.clone());
}

/// Connects a publisher, and a subscriber of `lamp/#`.
fn clients(node: &mut Node) -> (Client, Client) {
    let lamp = node.connect(Version::V5, "lamp", 0);
    node.subscribe(lamp, "lamp/#", 1);
    (node.connect(Version::V5, "app", 0), lamp)
}

/// The reason code of a PUBACK, and the text in it.
fn outcome(packets: &[Vec<u8>]) -> (u8, String) {
    let [ack] = packets else { panic!("{packets:02x?}") };
    let ack = &ack[if ack[1] < 0x80 { 2 } else { 3 }..];
    (ack.get(2).copied().unwrap_or(0), String::from_utf8_lossy(ack).into())
}

fn publish(node: &mut Node, client: Client, delay_secs: u64, payload: &str) -> (u8, String) {
    outcome(&node.publish(client, &format!("$delayed/{delay_secs}/lamp/a"), payload.as_bytes(), 1))
}

fn stored_sessions(node: &Node) -> Vec<String> {
    let keys = node.records(Space::Session).into_iter().map(|(key, _)| key);
    keys.filter_map(|key| Some(String::from_utf8_lossy(key.split()?.2).into())).collect()
}

#[test]
fn waiting_messages_share_one_session_which_uses_no_limit_and_ends_with_them() {
    for cluster in [None, Some(CLUSTER)] {
        let mut node = Node::in_cluster(3, settings(), cluster);
        set_limit(&mut node, "persistent_sessions", 1);
        let (app, lamp) = clients(&mut node);
        let texts = Vec::from_iter((0..40).map(|number| number.to_string()));
        for (delay_secs, half) in [(3, &texts[20..]), (2, &texts[..20])] {
            for text in half {
                assert_eq!(publish(&mut node, app, delay_secs, text).0, 0);
            }
        }
        assert_eq!(stored_sessions(&node).len(), 1);
        node.connect(Version::V5, "device", 1000);
        node.advance_ms(1900);
        assert_eq!(node.messages(lamp), NOTHING);
        node.advance_ms(4000);
        assert_eq!(node.messages(lamp), texts);
        assert_eq!(stored_sessions(&node), ["device"]);
    }
}

/// A node on which `count` messages are due at once in two seconds, their subscriber, and their payloads.
fn due_together(cluster: Option<ClusterConfig>, count: u32) -> (Node, Client, Vec<String>) {
    let mut node = Node::in_cluster(1, Settings { store_deadline_ms: 1000, ..settings() }, cluster);
    let (app, lamp) = clients(&mut node);
    let texts = Vec::from_iter((0..count).map(|number| number.to_string()));
    for text in &texts {
        assert_eq!(publish(&mut node, app, 2, text).0, 0);
    }
    (node, lamp, texts)
}

#[test]
fn messages_that_are_due_together_share_a_bounded_commit() {
    for (cluster, count, commits) in [(None, 300, 2), (Some(CLUSTER), 100, 1), (Some(CLUSTER), 300, 3)] {
        let (mut node, lamp, texts) = due_together(cluster, count);
        let before = node.appends;
        node.advance_ms(2500);
        assert_eq!(node.appends - before, commits, "{count} messages in {cluster:?}");
        assert_eq!(node.messages(lamp), texts);
    }
}

#[test]
fn a_message_that_is_too_large_does_not_take_its_batch_with_it() {
    for cluster in [None, Some(CLUSTER)] {
        let (mut node, lamp, mut texts) = due_together(cluster, 10);
        node.oversized.insert(texts.remove(4).into());
        node.advance_ms(2500);
        assert_eq!(node.messages(lamp), texts);
    }
}

#[test]
fn a_cluster_publishes_a_batch_once_after_a_conflict_or_a_timeout() {
    let faults: [fn(&mut Node); 2] = [
        |node| node.message_refusal = Some(Refusal::Conflict { part: 0, current: None }),
        |node| node.loses_next_result = true,
    ];
    for fault in faults {
        let (mut node, lamp, texts) = due_together(Some(CLUSTER), 200);
        fault(&mut node);
        node.advance_ms(2500);
        let mut received = node.messages(lamp);
        assert!(received.len() < texts.len());
        node.message_refusal = None;
        node.advance_ms(30_000);
        received.extend(node.messages(lamp));
        assert_eq!(received, texts);
    }
}

#[test]
fn a_crash_after_a_batch_publishes_only_the_rest() {
    for cluster in [None, Some(CLUSTER)] {
        let (mut node, lamp, texts) = due_together(cluster, 300);
        node.loses_next_result = true;
        node.advance_ms(2500);
        let mut received = node.messages(lamp);
        assert!((1..texts.len()).contains(&received.len()));
        node.crash();
        let (_, lamp) = clients(&mut node);
        node.advance_ms(30_000);
        received.extend(node.messages(lamp));
        assert_eq!(received, texts, "{cluster:?}");
    }
}

#[test]
fn a_full_store_refuses_new_messages_and_a_due_one_waits_for_room() {
    let mut node = Node::new(1, settings());
    let (app, lamp) = clients(&mut node);
    assert_eq!(publish(&mut node, app, 1, "waits").0, 0);
    node.message_refusal = Some(Refusal::Full);
    assert_eq!(publish(&mut node, app, 1, "refused").0, 0x97);
    node.advance_ms(5000);
    assert_eq!(node.messages(lamp), NOTHING);
    node.message_refusal = None;
    node.advance_ms(3000);
    assert_eq!(node.messages(lamp), ["waits"]);
}

#[test]
fn the_messages_of_all_shards_count_against_log_bytes_until_they_are_published() {
    let mut node = Node::new(3, settings());
    set_limit(&mut node, "log_bytes", 100_000);
    let payload = "x".repeat(9000);
    let senders = Vec::from_iter((0..12).map(|number| node.connect(Version::V5, &format!("app{number}"), 0)));
    let outcomes = Vec::from_iter(senders.iter().map(|sender| publish(&mut node, *sender, 5, &payload)));
    let (accepted, refused) = outcomes.split_at(5);
    assert!(accepted.iter().all(|(code, _)| *code == 0), "{outcomes:?}");
    assert!(refused.iter().all(|(code, why)| *code == 0x97 && why.contains("log_bytes")), "{outcomes:?}");
    node.advance_ms(6000);
    assert_eq!(publish(&mut node, senders[11], 5, &payload).0, 0);
}

#[test]
fn a_delay_beyond_the_maximum_is_refused_with_that_limit() {
    let mut node = Node::new(1, settings());
    let (app, _) = clients(&mut node);
    assert_eq!(publish(&mut node, app, 4_294_967, "").0, 0);
    for delay_secs in [4_294_968, u64::MAX] {
        let (code, why) = publish(&mut node, app, delay_secs, "");
        assert!(code == 0x87 && why.contains("maximum delay of 4294967"), "{code} {why}");
    }
}

#[test]
fn a_message_is_appended_again_before_it_reaches_the_maximum_age() {
    let mut node = Node::new(1, Settings { max_age_ms: 20_000, ..settings() });
    let (app, lamp) = clients(&mut node);
    assert_eq!(publish(&mut node, app, 50, "late").0, 0);
    for _ in 0..4 {
        let appends = node.appends;
        node.advance_ms(10_000);
        assert!(node.appends > appends);
    }
    assert_eq!(node.messages(lamp), NOTHING);
    node.advance_ms(11_000);
    assert_eq!(node.messages(lamp), ["late"]);
}

#[test]
fn a_message_is_appended_again_as_soon_as_the_maximum_age_falls() {
    let mut node = Node::new(1, settings());
    let (app, lamp) = clients(&mut node);
    assert_eq!(publish(&mut node, app, 50, "late").0, 0);
    node.advance_ms(30_000);
    let appends = node.appends;
    node.reconfigure(Settings { max_age_ms: 20_000, ..node.settings.clone() });
    node.advance_ms(500);
    assert!(node.appends > appends);
    node.advance_ms(21_000);
    assert_eq!(node.messages(lamp), ["late"]);
}

/// A node with a message of each of two clients, and the request that locks one of them out.
fn before_lockout() -> (Node, AdminRequest) {
    let mut node = Node::new(1, settings());
    for name in ["revoked", "kept"] {
        let client = node.connect(Version::V5, name, 0);
        assert_eq!(publish(&mut node, client, 5, name).0, 0);
    }
    let queue = stored_sessions(&node).pop().expect("a queue");
    let publishers = Publishers { clients: ["revoked".to_owned()].into(), ..Publishers::default() };
    let action = LockoutAction::DiscardDelayed(Box::new(publishers));
    (node, AdminRequest::Lockout(Lockout { tenant: TenantId(0), client: queue.into(), action }))
}

fn published_after_crash(node: &mut Node) -> Vec<String> {
    node.crash();
    let (_, lamp) = clients(node);
    node.advance_ms(6000);
    node.messages(lamp)
}

#[test]
fn a_locked_out_clients_messages_stay_discarded_after_a_crash() {
    let (mut node, lockout) = before_lockout();
    node.request(0, lockout);
    assert_eq!(published_after_crash(&mut node), ["kept"]);
}

#[test]
fn a_lockout_succeeds_only_when_its_cancellation_is_stored() {
    let (mut node, lockout) = before_lockout();
    node.message_refusal = Some(Refusal::Full);
    assert!(node.try_request(0, lockout).is_none());
    node.message_refusal = None;
    node.advance_ms(1500);
    assert!(matches!(node.response.take(), Some(AdminResponse::Done)));
    assert_eq!(published_after_crash(&mut node), ["kept"]);
}

#[test]
fn the_match_budget_refuses_new_messages_but_loses_and_holds_up_no_acknowledged_one() {
    const EXPENSIVE: &str = "$delayed/1/a/a/a/a/a/a";
    let mut node = Node::new(1, Settings { max_match_nodes: 50, ..settings() });
    let (app, lamp) = clients(&mut node);
    assert_eq!(outcome(&node.publish(app, EXPENSIVE, b"expensive", 1)).0, 0);
    assert_eq!(publish(&mut node, app, 1, "later").0, 0);
    for mask in 0..64 {
        let levels = Vec::from_iter((0..6).map(|bit| if mask & (1 << bit) == 0 { "a" } else { "+" }));
        node.subscribe(lamp, &levels.join("/"), 1);
    }
    let (code, why) = outcome(&node.publish(app, EXPENSIVE, b"refused", 1));
    assert!(code == 0x97 && why.contains("filters"), "{code} {why}");
    node.advance_ms(1500);
    assert_eq!(node.messages(lamp), ["expensive", "later"]);
}

#[test]
fn a_purge_counts_each_waiting_message_once_and_as_purged() {
    let mut node = Node::new(1, settings());
    let (app, lamp) = clients(&mut node);
    assert_eq!(publish(&mut node, app, 5, "indexed").0, 0);
    assert_eq!(publish(&mut node, app, 1, "published").0, 0);
    node.advance_ms(1500);
    assert_eq!(publish(&mut node, app, 5, "not indexed yet").0, 0);
    let queue = stored_sessions(&node).pop().expect("a queue");
    let purge = Inspection::Purge { tenant: TenantId(0), client: queue.into() };
    let response = node.request(0, AdminRequest::Inspect(purge));
    assert!(
        matches!(response, AdminResponse::Inspected(Inspected::Purged(counts)) if counts.dropped == 2),
        "{response:?}"
    );
    node.advance_ms(8000);
    assert_eq!(node.messages(lamp), ["published"]);
    let drops = [Drop::Purged, Drop::LogTrimmed].map(|reason| node.counters()[0].drops[reason as usize]);
    assert_eq!(drops, [2, 0]);
}

#[test]
fn the_sessions_of_0_1_5_move_into_the_log_and_keep_their_due_times() {
    let mut node = Node::new(3, settings());
    for (number, delay_secs) in [(1, 8), (2, 8), (3, 6)] {
        node.will = Some(WillSpec { topic: format!("lamp/{number}"), qos: 1, delay: u32::MAX });
        let id = format!("$connector//delayed/{delay_secs:012x}.{number:014x}.7.0/app");
        let holder = node.connect(Version::V5, &id, delay_secs);
        node.drop_socket(holder);
    }
    (node.will, node.message_refusal) = (None, Some(Refusal::Full));
    node.crash();
    node.advance_ms(2000);
    assert_eq!(stored_sessions(&node).iter().filter(|id| id.ends_with("/app")).count(), 3);
    node.message_refusal = None;
    node.advance_ms(2000);
    let sessions = stored_sessions(&node);
    assert!(matches!(&sessions[..], [queue] if is_delay_queue(queue)), "{sessions:?}");

    node.crash();
    let (_, lamp) = clients(&mut node);
    for (millis, expected) in [(1900, ""), (1000, "3"), (2000, "12")] {
        node.advance_ms(millis);
        let packets = node.take(lamp);
        let numbers = String::from_iter(packets.iter().map(|packet| char::from(packet[4 + "lamp/".len()])));
        assert_eq!(numbers, expected);
    }
}

/// Each acknowledged message arrives once, not early and in the order of the due times, and nothing remains.
fn simulate(seed: u64) {
    let mut rng = Rng::new(seed);
    let settings = Settings { max_age_ms: 40_000, store_deadline_ms: 1000, ..settings() };
    let mut node = Node::new(1 + (seed % 3) as u16, settings);
    let (mut app, mut lamp) = clients(&mut node);
    let mut waiting = BTreeMap::<Wall, String>::new();
    for number in 0..200 {
        let is_ending = number >= 150;
        match rng.next_u64() % 16 {
            _ if is_ending => (node.message_refusal, node.store_unresponsive) = (None, false),
            0 => {
                node.store_unresponsive = false;
                node.crash();
                (app, lamp) = clients(&mut node);
            }
            1 => node.message_refusal = Some(Refusal::Full),
            2..=4 => node.message_refusal = None,
            5 => {
                node.store_unresponsive = true;
                node.advance_ms(1000);
                node.store_unresponsive = false;
                node.advance_ms(4000);
            }
            _ => {
                let delay_secs = [1, 2, 5, 30][rng.next_u64() as usize % 4];
                let due = node.now.wall.after_secs(delay_secs);
                // Two queues have no order for messages that are due at once.
                if waiting.contains_key(&due) {
                    continue;
                }
                let (code, _) = publish(&mut node, app, delay_secs, &number.to_string());
                assert_eq!(code, if node.message_refusal.is_some() { 0x97 } else { 0 }, "seed {seed}");
                waiting.extend((code == 0).then(|| (due, number.to_string())));
            }
        }
        node.advance_ms(if is_ending { 1000 } else { rng.next_u64() % 4 * 100 });
        for text in node.messages(lamp) {
            let (due, expected) = waiting.pop_first().expect("no duplicate");
            assert!(text == expected && due <= node.now.wall, "seed {seed}: {text} in place of {expected}");
        }
    }
    assert!(waiting.is_empty(), "seed {seed}: lost {waiting:?}");
    node.crash();
    node.advance_ms(1000);
    assert_eq!(stored_sessions(&node), NOTHING, "seed {seed}");
}

#[test]
fn delayed_publishes_survive_crashes_timeouts_and_a_full_store_in_order() {
    (0..SEEDS).for_each(simulate);
}
