//! Where a shard enforces authorization: publishes, wills, subscriptions, deliveries, and messages that were queued
//! before the rules changed.

use crate::shard_support::{Client, Node, WillSpec, packet};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::authz::{Action, Conditions, Effect, OrderedRule, QosSet, RuleList, Template};
use mast_core::codec::Version;
use mast_core::conn::handshake::Claims;
use mast_core::ids::TenantId;
use mast_core::settings::Settings;
use mast_core::sys::Drop;
use mast_core::tenant::rules::Rules;
use std::sync::Arc;

const DENIED: u8 = 0x87;

fn rule(effect: Effect, action: Action, topic: &str) -> OrderedRule {
    let topics = vec![Template::parse(topic).expect("a template")];
    OrderedRule {
        name: format!("{} {topic}", action.as_str()).into(),
        origin: "".into(),
        effect,
        action,
        topics,
        conditions: Conditions::default(),
        qos: QosSet::ANY,
        retain: None,
    }
}

fn allow(action: Action, topic: &str) -> OrderedRule {
    rule(Effect::Allow, action, topic)
}

fn deny(action: Action, topic: &str) -> OrderedRule {
    rule(Effect::Deny, action, topic)
}

fn rules(list: Vec<OrderedRule>) -> Rules {
    let mut rules = Rules::default();
    rules.give_ordered(TenantId(0), Arc::new(RuleList::new(list)));
    rules
}

/// Rules that allow everything except `p/#`.
fn deny_private_topics() -> Rules {
    rules(vec![deny(Action::All, "p/#"), allow(Action::All, "#")])
}

fn settings() -> Settings {
    Settings { max_inflight_out: 1, ..Settings::default() }
}

fn withheld(node: &Node) -> u64 {
    node.counters().iter().map(|c| c.drops[Drop::NotAuthorized as usize]).sum()
}

fn connect(node: &mut Node, client_id: &str, expiry: u32) -> Client {
    node.connect(Version::V5, client_id, expiry)
}

/// Sends an MQTT 5 SUBSCRIBE and returns the whole SUBACK.
fn subscribe(node: &mut Node, client: Client, filter: &str, qos: u8) -> Vec<u8> {
    let text = [&(filter.len() as u16).to_be_bytes(), filter.as_bytes()].concat();
    node.send(client, &packet(0x82, &[&[0, 1, 0], &text, &[qos]]));
    node.take(client).swap_remove(0)
}

/// The number and total size of a client's queued messages.
fn queued(node: &mut Node, client: &str) -> (u32, u64) {
    let request = || AdminRequest::Session { tenant: TenantId(0), client: client.into() };
    let info = (0..2).find_map(|shard| match node.request(shard, request()) {
        AdminResponse::Session(info) => Some(info),
        _ => None,
    });
    info.map(|info| (info.queued, info.queued_bytes)).expect("a session")
}

#[test]
fn a_denied_publish_is_acknowledged_per_protocol_version_and_not_delivered() {
    let mut node = Node::new(2, settings());
    let reader = connect(&mut node, "reader", 0);
    node.subscribe(reader, "#", 0);
    node.set_rules(deny_private_topics());
    let new = connect(&mut node, "new", 0);
    let old = node.connect(Version::V311, "old", 0);
    assert_eq!(node.publish(new, "p/x", b"1", 1), [[0x40, 3, 0, 7, DENIED]]);
    assert_eq!(node.publish(new, "p/x", b"2", 2), [[0x50, 3, 0, 7, DENIED]]);
    assert_eq!(node.publish(old, "p/x", b"3", 1), [[0x40, 2, 0, 7]]);
    assert!(node.publish(new, "p/x", b"4", 0).is_empty() && node.is_open(new));
    assert!(node.messages(reader).is_empty());
    assert_eq!(withheld(&node), 4);
    assert_eq!(node.publish(new, "q", b"5", 1), [[0x40, 2, 0, 7]]);
    assert_eq!(node.messages(reader), ["5"]);
}

#[test]
fn explain_denials_names_the_rule_in_the_reason_string() {
    let mut node = Node::new(1, Settings { explain_denials: true, ..settings() });
    node.set_rules(deny_private_topics());
    let client = connect(&mut node, "c", 0);
    let text = b"rule all p/#";
    let ack = node.publish(client, "p/x", b"1", 1).swap_remove(0);
    assert!(ack[4] == DENIED && ack.ends_with(text), "{ack:02x?}");
    let ack = subscribe(&mut node, client, "p/x", 1);
    assert_eq!(ack.last(), Some(&DENIED));
    let reason = b"p/x: rule all p/#";
    assert!(ack.windows(reason.len()).any(|w| w == reason), "{ack:02x?}");
    let ack = node.publish(client, "$SYS/x", b"1", 1).swap_remove(0);
    assert!(ack[4] == DENIED && ack.ends_with(b"broker's own"), "{ack:02x?}");
    let old = node.connect(Version::V311, "old", 0);
    assert_eq!(node.publish(old, "p/x", b"3", 1), [[0x40, 2, 0, 7]]);
    node.reconfigure(settings());
    assert_eq!(node.publish(client, "p/x", b"1", 1), [[0x40, 3, 0, 7, DENIED]]);
    assert_eq!(subscribe(&mut node, client, "p/x", 1), [0x90, 4, 0, 1, 0, DENIED]);
}

#[test]
fn a_denied_filter_is_also_refused_in_a_shared_subscription() {
    let mut node = Node::new(2, settings());
    node.set_rules(deny_private_topics());
    let client = connect(&mut node, "c", 0);
    for filter in ["p/x", "p/#", "$share/g/p/x", "$share/p/p/#"] {
        assert_eq!(subscribe(&mut node, client, filter, 1).last(), Some(&DENIED), "{filter}");
    }
    for filter in ["q", "#", "$share/p/q"] {
        assert_eq!(subscribe(&mut node, client, filter, 1).last(), Some(&1), "{filter}");
    }
    let old = node.connect(Version::V311, "old", 0);
    node.send(old, &packet(0x82, &[&[0, 1], &[0, 3], b"p/x", &[1]]));
    assert_eq!(node.take(old), [[0x90, 3, 0, 1, 0x80]]);
}

#[test]
fn a_retain_condition_is_checked_on_every_publish_to_the_same_topic() {
    let mut node = Node::new(1, settings());
    let mut no_retain = deny(Action::Publish, "t");
    no_retain.retain = Some(true);
    node.set_rules(rules(vec![no_retain, allow(Action::All, "#")]));
    let client = connect(&mut node, "c", 0);
    for _ in 0..2 {
        assert_eq!(node.publish_with(client, 0x33, "t", b"1"), [[0x40, 3, 0, 7, DENIED]]);
        assert_eq!(
            node.publish_with(client, 0x32, "t", b"1")[0].get(4),
            Some(&0x10),
            "no matching subscribers"
        );
    }
}

#[test]
fn a_connect_with_a_denied_will_topic_is_refused() {
    let mut node = Node::new(1, settings());
    node.set_rules(deny_private_topics());
    node.will = Some(WillSpec { topic: "p/will".into(), qos: 1, delay: 0 });
    let refused = node.try_connect(Version::V5, "c", 0);
    assert!(!node.is_open(refused));
    assert_eq!(node.take(refused)[0][3], DENIED);
    let refused = node.try_connect(Version::V311, "c", 0);
    assert_eq!(node.take(refused), [[0x20, 2, 0, 5]]);
    assert_eq!(node.denials()[0].1, "publish");
    node.will = Some(WillSpec { topic: "q".into(), qos: 1, delay: 0 });
    connect(&mut node, "c", 0);
}

#[test]
fn a_will_is_not_published_after_its_permission_is_revoked() {
    let mut node = Node::new(2, settings());
    let reader = connect(&mut node, "reader", 0);
    node.subscribe(reader, "#", 0);
    node.will = Some(WillSpec { topic: "p/will".into(), qos: 1, delay: 0 });
    let one = connect(&mut node, "one", 0);
    let two = connect(&mut node, "two", 0);
    node.drop_socket(one);
    assert_eq!(node.messages(reader), ["will"]);
    node.set_rules(deny_private_topics());
    node.drop_socket(two);
    assert!(node.messages(reader).is_empty());
    assert_eq!(node.denials()[0].2, "p/will");
}

#[test]
fn a_delayed_will_is_authorized_with_the_stored_claims_after_a_restart() {
    for site in ["berlin", "ulm"] {
        let mut node = Node::new(1, settings());
        let mut own = allow(Action::Publish, "p/${site}/#");
        own.conditions.sources = mast_core::authz::Network::parse("192.0.2.0/24").into_iter().collect();
        node.set_rules(rules(vec![own, allow(Action::Subscribe, "#")]));
        let attributes = [("site".into(), site.into())];
        node.claims = Claims {
            attributes: Some(Arc::new(attributes.into())),
            source: "192.0.2.1".parse().ok(),
            ..Claims::default()
        };
        node.will = Some(WillSpec { topic: format!("p/{site}/will"), qos: 1, delay: 5 });
        let client = connect(&mut node, "c", 100);
        node.drop_socket(client);
        node.crash();
        node.will = None;
        node.claims = Claims::default();
        let reader = connect(&mut node, "reader", 0);
        node.subscribe(reader, "#", 0);
        node.advance_ms(6000);
        assert_eq!(node.messages(reader), ["will"], "{site}");
    }
}

#[test]
fn retained_messages_are_withheld_from_clients_without_read_permission() {
    let mut node = Node::new(2, settings());
    let client = connect(&mut node, "c", 0);
    node.publish_with(client, 0x33, "p/x", b"secret");
    node.publish_with(client, 0x33, "q", b"open");
    node.set_rules(rules(vec![deny(Action::Receive, "p/#"), allow(Action::All, "#")]));
    node.send(client, &packet(0x82, &[&[0, 1, 0], &[0, 1], b"#", &[1]]));
    assert_eq!(node.messages(client), ["open"]);
}

#[test]
fn queued_messages_are_dropped_when_read_permission_is_revoked() {
    let mut node = Node::new(2, settings());
    let reader = connect(&mut node, "reader", 0);
    node.subscribe(reader, "#", 1);
    let writer = connect(&mut node, "writer", 0);
    for (topic, text) in [("q", "1"), ("p/x", "2"), ("p/y", "3"), ("q", "4")] {
        node.publish(writer, topic, text.as_bytes(), 1);
    }
    // One is in flight, the others wait for its acknowledgement.
    let (3, before) = queued(&mut node, "reader") else { panic!("three messages should be queued") };
    node.set_rules(deny_private_topics());
    let (left, after) = queued(&mut node, "reader");
    assert!(left == 1 && after < before, "{left} messages, {after} of {before} bytes");
    assert_eq!(node.messages(reader), ["1", "4"]);
    assert_eq!(withheld(&node), 2);
}

#[test]
fn dropped_retained_messages_are_not_delivered_after_a_crash_even_if_permission_is_restored() {
    let mut node = Node::new(1, settings());
    let writer = connect(&mut node, "writer", 0);
    node.publish_with(writer, 0x33, "a", b"open");
    node.publish_with(writer, 0x33, "p/x", b"secret");
    let reader = connect(&mut node, "reader", 1000);
    node.subscribe(reader, "none", 1);
    node.send(reader, &packet(0x82, &[&[0, 1, 0], &[0, 1], b"#", &[1]]));
    assert_eq!(queued(&mut node, "reader").0, 1);
    node.set_rules(deny_private_topics());
    assert_eq!((queued(&mut node, "reader").0, withheld(&node)), (0, 1));
    node.advance_ms(3000);
    node.tenancy.rules = Rules::default();
    node.crash();
    let reader = connect(&mut node, "reader", 1000);
    assert_eq!(node.messages(reader), ["open"]);
}

#[test]
fn an_offline_backlog_is_authorized_against_the_reconnecting_identity() {
    for (group, expected) in [(true, vec!["1", "2"]), (false, vec!["2"])] {
        let mut node = Node::new(2, settings());
        let mut friends = allow(Action::All, "p/#");
        friends.conditions.groups = vec![Template::parse("friends").expect("a template")];
        node.set_rules(rules(vec![friends, deny(Action::Subscribe, "p/#"), allow(Action::All, "#")]));
        let friends = Claims { groups: Some([Box::from("friends")].into()), ..Claims::default() };
        node.claims = friends.clone();
        let reader = connect(&mut node, "reader", 100);
        node.subscribe(reader, "p/x", 1);
        node.subscribe(reader, "q", 1);
        node.drop_socket(reader);
        let writer = connect(&mut node, "writer", 0);
        node.publish(writer, "p/x", b"1", 1);
        node.publish(writer, "q", b"2", 1);
        node.claims = if group { friends } else { Claims::default() };
        let reader = connect(&mut node, "reader", 100);
        assert_eq!(node.messages(reader), expected);
        // New messages for the restored subscription are checked in the same way.
        node.publish(writer, "p/x", b"3", 1);
        assert_eq!(node.messages(reader).len(), usize::from(group));
    }
}

#[test]
fn in_flight_messages_are_not_resent_after_read_permission_is_revoked() {
    for qos in [1, 2] {
        let mut node = Node::new(1, settings());
        let reader = connect(&mut node, "reader", 100);
        node.subscribe(reader, "p/x", qos);
        let writer = connect(&mut node, "writer", 0);
        node.publish(writer, "p/x", b"1", qos);
        let sent = node.take(reader);
        assert_eq!(sent.len(), 1);
        node.drop_socket(reader);
        // Let all pending state be stored.
        node.advance_ms(5000);
        node.set_rules(deny_private_topics());
        let reader = connect(&mut node, "reader", 100);
        let got = node.take(reader);
        if qos == 1 {
            assert!(got.is_empty(), "{got:02x?}");
        } else {
            // The client may already have the packet ID, so a PUBREL completes the exchange.
            assert_eq!(got.iter().map(|p| p[0]).collect::<Vec<_>>(), [0x62]);
        }
        assert_eq!(withheld(&node), 1);
        // The message is not resent even after a crash and with the permission restored.
        node.advance_ms(2000);
        node.crash();
        node.set_rules(Rules::default());
        let reader = connect(&mut node, "reader", 100);
        assert!(node.messages(reader).is_empty());
    }
}

#[test]
fn a_shared_group_skips_a_member_whose_read_permission_was_revoked() {
    let mut node = Node::new(2, Settings { max_inflight_out: 10, ..Settings::default() });
    let mut bob = deny(Action::All, "p/#");
    bob.conditions.users = vec![Template::parse("bob").expect("a template")];
    node.user = Some("bob".into());
    let b = connect(&mut node, "b", 0);
    node.subscribe(b, "$share/g/p/#", 1);
    node.user = Some("ann".into());
    let a = connect(&mut node, "a", 0);
    node.subscribe(a, "$share/g/p/#", 1);
    node.set_rules(rules(vec![bob, allow(Action::All, "#")]));
    let writer = connect(&mut node, "writer", 0);
    for n in 0..8 {
        node.publish(writer, "p/x", n.to_string().as_bytes(), 0);
    }
    assert_eq!(node.messages(a).len(), 8);
    assert!(node.messages(b).is_empty());
}

#[test]
fn node_rules_apply_to_superusers_but_tenant_rules_do_not() {
    let mut node = Node::new(1, settings());
    let mut both = rules(vec![deny(Action::All, "t/#")]);
    both.set_node(Some(Arc::new(RuleList::new(vec![deny(Action::Publish, "n/#")]))));
    node.set_rules(both);
    node.claims = Claims { superuser: true, ..Claims::default() };
    let root = connect(&mut node, "root", 0);
    assert_eq!(node.publish(root, "n/x", b"1", 1), [[0x40, 3, 0, 7, DENIED]]);
    assert_eq!(node.publish(root, "t/x", b"1", 1)[0].get(4), Some(&0x10));
}

#[test]
fn denied_attempts_are_counted_by_client_action_and_topic() {
    let mut node = Node::new(2, Settings { denials_kept: 2, ..settings() });
    node.set_rules(deny_private_topics());
    let client = connect(&mut node, "c", 0);
    for _ in 0..3 {
        node.publish(client, "p/x", b"1", 0);
    }
    subscribe(&mut node, client, "$share/g/p/x", 0);
    let why = "rule all p/#".to_owned();
    assert_eq!(
        node.denials(),
        [
            ("c".into(), "publish", "p/x".into(), 3, why.clone()),
            ("c".into(), "subscribe", "$share/g/p/x".into(), 1, why),
        ]
    );
    for n in 0..100 {
        node.publish(client, &format!("p/{n}"), b"1", 0);
    }
    assert_eq!(node.denials().len(), 2);
}

/// A Reason String is sent only if the client requested problem information [MQTT-3.1.2-29].
#[test]
fn a_denial_has_a_reason_string_only_if_the_client_requested_problem_information() {
    for (problem_information, explained) in [(0u8, false), (1, true)] {
        let mut node = Node::new(1, Settings { explain_denials: true, ..settings() });
        node.set_rules(deny_private_topics());
        node.connect_props = vec![0x17, problem_information];
        let client = connect(&mut node, "c", 0);
        let got = node.publish(client, "p/x", b"no", 1);
        assert_eq!((got.len(), got[0][0], got[0][4]), (1, 0x40, DENIED), "{got:02x?}");
        assert_eq!(got[0].len() > 6, explained, "{got:02x?}");
    }
}

/// A session whose permissions are recomputed notifies its group leaders, so the test counts inter-shard messages.
#[test]
fn changing_one_tenants_rules_does_not_recompute_the_permissions_of_another() {
    let mut node = Node::new(2, settings());
    node.tenancy.registry = node.tenancy.registry.with_placed("b", true).expect("a valid tenant name");
    let tenants = [TenantId(0), node.tenancy.registry.id("b").expect("b")];
    let lists = |denied: [&str; 2]| {
        let mut rules = Rules::default();
        for (tenant, denied) in tenants.into_iter().zip(denied) {
            let list = vec![deny(Action::Publish, denied), allow(Action::All, "#")];
            rules.give_ordered(tenant, Arc::new(RuleList::new(list)));
        }
        rules
    };
    node.set_rules(lists(["x", "x"]));
    node.tenant = tenants[1];
    let members: Vec<Client> = (0..9).map(|n| connect(&mut node, &format!("m{n}"), 0)).collect();
    assert!((0..2).all(|shard| members.iter().any(|m| m.shard == shard)), "members on both shards");
    for member in members {
        subscribe(&mut node, member, "$share/g/t", 1);
    }
    let mut peer_messages_after = |rules: Rules| {
        (0..2).for_each(|shard| node.pause_mailbox(shard));
        node.set_rules(rules);
        let peer_messages_after: usize = (0..2).map(|shard| node.mailbox_len(shard)).sum();
        (0..2).for_each(|shard| node.resume_mailbox(shard));
        peer_messages_after
    };
    assert_eq!(peer_messages_after(lists(["y", "x"])), 0);
    assert!(peer_messages_after(lists(["y", "y"])) > 0);
}

#[test]
fn a_denied_message_does_not_follow_a_later_one_after_a_crash() {
    let mut node = Node::new(1, settings());
    let reader = connect(&mut node, "reader", 1000);
    node.subscribe(reader, "#", 1);
    node.set_rules(rules(vec![deny(Action::Receive, "p/#"), allow(Action::All, "#")]));
    let writer = connect(&mut node, "writer", 0);
    node.publish(writer, "p/x", b"denied", 1);
    node.set_rules(rules(vec![allow(Action::All, "#")]));
    node.publish(writer, "p/x", b"later", 1);
    assert_eq!(node.messages(reader), ["later"]);
    node.crash();
    let reader = connect(&mut node, "reader", 1000);
    assert!(node.messages(reader).iter().all(|text| text == "later"));
}
