//! Admin requests to a shard: listing and removing sessions and retained messages, usage counters, and tenant deletion.

use crate::shard_support::{Client, Node};
use mast_core::admin_request::{AdminRequest, AdminResponse, SessionFilter};
use mast_core::codec::{Reason, Version};
use mast_core::ids::TenantId;
use mast_core::settings::Settings;
use mast_core::topic::RetainedCursor;
use std::assert_matches;

const A: TenantId = TenantId(0);
const B: TenantId = TenantId(1);

fn node(shards: u16) -> Node {
    let mut node = Node::new(shards, Settings::default());
    node.tenancy.registry = node.tenancy.registry.with("b").expect("a valid tenant name");
    node.reconfigure(node.settings.clone());
    node
}

fn connect_as(node: &mut Node, tenant: TenantId, id: &str, expiry: u32) -> Client {
    node.tenant = tenant;
    node.connect(Version::V5, id, expiry)
}

fn clients(node: &mut Node, tenant: TenantId, filter: &SessionFilter, max: u32) -> Vec<String> {
    let (mut from, mut names) = (0, Vec::new());
    loop {
        let request = AdminRequest::Sessions { tenant, from, max, filter: filter.clone() };
        let AdminResponse::Sessions { sessions, next } = node.request(0, request) else {
            panic!("no sessions")
        };
        assert!(sessions.len() <= max as usize);
        names.extend(sessions.iter().map(|s| s.client.to_string()));
        match next {
            Some(next) => from = next,
            None => return names,
        }
    }
}

#[test]
fn sessions_are_listed_in_pages_and_only_for_the_requested_tenant() {
    let mut node = node(1);
    for n in 0..7 {
        let client = connect_as(&mut node, A, &format!("a{n}"), 100);
        connect_as(&mut node, B, &format!("b{n}"), 100);
        if n % 2 == 0 {
            node.drop_socket(client);
        }
    }
    let all = SessionFilter::default();
    assert_eq!(clients(&mut node, A, &all, 2), ["a0", "a1", "a2", "a3", "a4", "a5", "a6"]);
    let away = SessionFilter { connected: Some(false), ..SessionFilter::default() };
    assert_eq!(clients(&mut node, A, &away, 3), ["a0", "a2", "a4", "a6"]);
    let named = SessionFilter { client_prefix: "a3".into(), ..SessionFilter::default() };
    assert_eq!(clients(&mut node, A, &named, 3), ["a3"]);
    let foreign = SessionFilter { client_prefix: "b".into(), ..SessionFilter::default() };
    assert!(clients(&mut node, A, &foreign, 3).is_empty());
    let missing = node.request(0, AdminRequest::Session { tenant: A, client: "b1".into() });
    assert_matches!(missing, AdminResponse::Missing);
}

#[test]
fn a_session_can_be_inspected_disconnected_and_deleted() {
    let mut node = node(1);
    let client = connect_as(&mut node, A, "c", 60);
    for filter in ["x/1", "x/2", "x/3"] {
        node.subscribe(client, filter, 1);
    }
    let AdminResponse::Session(info) =
        node.request(0, AdminRequest::Session { tenant: A, client: "c".into() })
    else {
        panic!("no session")
    };
    assert_eq!((info.subscriptions, info.expiry_secs, info.epoch), (3, 60, 1));
    assert!(info.connection.is_some_and(|c| c.version == Version::V5) && info.away_since.is_none());
    let mut page = |after: Option<&str>| {
        let request = AdminRequest::Subscriptions {
            tenant: A,
            client: "c".into(),
            after: after.map(Into::into),
            max: 2,
        };
        let AdminResponse::Subscriptions { subscriptions, more } = node.request(0, request) else {
            panic!("none")
        };
        (subscriptions.iter().map(|s| s.filter.to_string()).collect::<Vec<_>>(), more)
    };
    assert_eq!(page(None), (vec!["x/1".into(), "x/2".into()], true));
    assert_eq!(page(Some("x/2")), (vec!["x/3".into()], false));
    let disconnect = |client: &str| AdminRequest::Disconnect {
        tenant: A,
        client: client.into(),
        reason: Reason::ADMINISTRATIVE_ACTION,
    };
    let end = || AdminRequest::EndSession { tenant: A, client: "c".into() };
    assert_matches!(node.request(0, end()), AdminResponse::Busy, "only an offline session can be deleted");
    node.take(client);
    assert_matches!(node.request(0, disconnect("c")), AdminResponse::Done);
    assert_eq!(node.take(client), [vec![0xE0, 1, 0x98]]);
    assert_matches!(node.request(0, disconnect("c")), AdminResponse::Missing);
    assert!(node.key_count() > 0);
    assert_matches!(node.request(0, end()), AdminResponse::Done);
    assert_matches!(
        node.request(0, AdminRequest::Session { tenant: A, client: "c".into() }),
        AdminResponse::Missing
    );
    assert_eq!(node.key_count(), 0);
}

#[test]
fn retained_messages_are_listed_by_filter_and_removed_by_topic() {
    let mut node = node(1);
    let (a, b) = (connect_as(&mut node, A, "p", 0), connect_as(&mut node, B, "p", 0));
    for topic in ["r/1", "r/2", "r/3", "s/1"] {
        node.publish_with(a, 0x33, topic, topic.as_bytes());
    }
    node.publish_with(b, 0x33, "r/foreign", b"x");
    let topics = |node: &mut Node| {
        let (mut cursor, mut topics) = (Box::new(RetainedCursor::new("r/+")), Vec::new());
        loop {
            let AdminResponse::Retained { messages, next } =
                node.request(0, AdminRequest::Retained { tenant: A, cursor, max: 2 })
            else {
                panic!("none")
            };
            topics.extend(messages.iter().map(|m| m.topic().to_owned()));
            match next {
                Some(next) => cursor = next,
                None => return topics,
            }
        }
    };
    assert_eq!(topics(&mut node), ["r/1", "r/2", "r/3"]);
    let remove = |topic: &str| AdminRequest::RemoveRetained { tenant: A, topic: topic.into() };
    assert_matches!(node.request(0, remove("r/2")), AdminResponse::Done);
    assert_matches!(node.request(0, remove("r/2")), AdminResponse::Missing);
    assert_matches!(node.request(0, remove("r/foreign")), AdminResponse::Missing);
    assert_eq!(topics(&mut node), ["r/1", "r/3"]);
}

#[test]
fn message_and_byte_counts_are_kept_per_tenant() {
    let mut node = node(1);
    let receiver = connect_as(&mut node, A, "receiver", 0);
    node.subscribe(receiver, "#", 1);
    for (tenant, payload) in [(A, "one"), (B, "three"), (A, "four")] {
        let sender = connect_as(&mut node, tenant, payload, 0);
        node.publish(sender, "t", payload.as_bytes(), 1);
    }
    for (tenant, received, bytes, sent) in [(A, 2, 7, 2), (B, 1, 5, 0)] {
        let AdminResponse::Usage(usage) = node.request(0, AdminRequest::Usage { tenant }) else {
            panic!("no usage")
        };
        assert_eq!((usage.publish_in, usage.publish_bytes_in, usage.publish_out), (received, bytes, sent));
    }
}

#[test]
fn deleting_a_tenant_removes_its_sessions_groups_and_retained_messages() {
    for shards in [1, 3] {
        let mut node = node(shards);
        let other = connect_as(&mut node, A, "c1", 100);
        node.subscribe(other, "#", 1);
        node.publish_with(other, 0x33, "kept", b"of a");
        let kept = node.key_count();
        let mut gone = Vec::new();
        for n in 0..9 {
            let client = connect_as(&mut node, B, &format!("c{n}"), 100);
            node.subscribe(client, "$share/g/t/#", 1);
            node.subscribe(client, "u/#", 1);
            node.publish_with(client, 0x33, &format!("kept/{n}"), b"of b");
            gone.push(client);
        }
        node.drop_socket(gone[0]);
        node.tenancy.registry = node.tenancy.registry.without(B);
        node.reconfigure(node.settings.clone());
        for shard in 0..shards {
            let mut rounds = 0;
            while !matches!(
                node.request(shard, AdminRequest::EndTenant { tenant: B }),
                AdminResponse::Left { count: 0 }
            ) {
                rounds += 1;
                assert!(rounds < 20, "the deletion does not finish");
            }
        }
        for shard in 0..shards {
            assert_matches!(
                node.request(shard, AdminRequest::ForgetTenant { tenant: B }),
                AdminResponse::Done
            );
        }
        assert!(gone.iter().all(|client| !node.is_open(*client)));
        assert!(node.is_open(other) && node.key_count() == kept, "{} keys, {kept} before", node.key_count());
        let AdminResponse::Session(info) =
            node.request(other.shard, AdminRequest::Session { tenant: A, client: "c1".into() })
        else {
            panic!("the other tenant's session is gone")
        };
        assert_eq!(info.subscriptions, 1);
        let late = node.tenancy.registry.with("b").expect("a valid tenant name");
        node.tenancy.registry = late;
        node.reconfigure(node.settings.clone());
        let client = connect_as(&mut node, TenantId(2), "c1", 100);
        node.subscribe(client, "#", 1);
        assert!(node.messages(client).is_empty(), "a new tenant with the same name starts empty");
    }
}

#[test]
fn a_backlog_count_is_exact_while_messages_move_between_the_queue_and_the_log() {
    let mut node = Node::new(1, Settings { queue_messages: 10, ..Settings::default() });
    // Receive Maximum 2.
    node.connect_props = vec![0x21, 0, 2];
    let reader = connect_as(&mut node, A, "reader", 100);
    node.subscribe(reader, "t", 1);
    let publisher = connect_as(&mut node, A, "publisher", 0);
    for _ in 0..40 {
        node.publish(publisher, "t", b"x", 1);
    }
    let mut count_around = |meanwhile: &dyn Fn(&mut Node)| {
        let request = AdminRequest::SessionWithBacklog { tenant: A, client: "reader".into() };
        let AdminResponse::Session(info) = node.request_around(0, request, meanwhile) else {
            panic!("no session")
        };
        info.inflight + info.queued
    };
    let while_leaving = count_around(&|node| node.drop_socket(reader));
    let while_returning = count_around(&|node| _ = node.try_connect(Version::V5, "reader", 100));
    assert_eq!([while_leaving, while_returning], [40, 40]);
}
