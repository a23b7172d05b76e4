//! A session's purge includes its messages in flight, and is confirmed only if a crash cannot bring them back.

use crate::shard_support::{Client, Node, packet};
use mast_core::admin_request::inspect::{Inspected, Inspection, PurgeCounts};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::codec::Version;
use mast_core::settings::Settings;
use mast_core::store::key::Space;
use mast_core::sys::Drop;
use std::assert_matches;

/// The connected client `reader` has five messages, of which the first is in flight.
fn node_with_backlog() -> (Node, Client) {
    let mut node = Node::new(1, Settings::default());
    // Receive Maximum 1.
    node.connect_props = vec![0x21, 0, 1];
    let reader = node.connect(Version::V5, "reader", 60);
    node.connect_props.clear();
    node.subscribe(reader, "m", 1);
    let writer = node.connect(Version::V5, "writer", 0);
    for payload in ["a", "b", "c", "d", "e"] {
        node.publish(writer, "m", payload.as_bytes(), 1);
    }
    (node, reader)
}

fn purge(node: &mut Node) -> AdminResponse {
    node.request(0, AdminRequest::Inspect(Inspection::Purge { tenant: node.tenant, client: "reader".into() }))
}

fn counts_of_purge(node: &mut Node) -> PurgeCounts {
    match purge(node) {
        AdminResponse::Inspected(Inspected::Purged(counts)) => counts,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_purge_fails_until_its_cursor_can_be_stored() {
    for is_online in [true, false] {
        let (mut node, reader) = node_with_backlog();
        if !is_online {
            node.drop_socket(reader);
        }
        node.refused_space = Some(Space::Cursor);
        assert_matches!(purge(&mut node), AdminResponse::Failed(_), "online: {is_online}");
        node.refused_space = None;
        assert_eq!(counts_of_purge(&mut node).dropped, 0);
        node.crash();
        let reader = node.connect(Version::V5, "reader", 60);
        assert!(node.messages(reader).is_empty(), "online: {is_online}");
    }
}

#[test]
fn a_purged_message_in_flight_is_not_sent_again() {
    for is_disconnect_noticed in [true, false] {
        let (mut node, reader) = node_with_backlog();
        if is_disconnect_noticed {
            node.drop_socket(reader);
        }
        let inflight = u64::from(!is_disconnect_noticed);
        assert_eq!(counts_of_purge(&mut node), PurgeCounts { dropped: 5, inflight });
        assert_eq!(node.counters()[0].drops[Drop::Purged as usize], 5);
        let reader = node.connect(Version::V5, "reader", 60);
        let writer = node.connect(Version::V5, "another writer", 0);
        node.publish(writer, "m", b"later", 1);
        assert_eq!(node.messages(reader), ["later"]);
    }
}

#[test]
fn a_purged_message_keeps_its_place_in_the_window_of_its_connection() {
    let (mut node, reader) = node_with_backlog();
    counts_of_purge(&mut node);
    let writer = node.connect(Version::V5, "another writer", 0);
    node.publish(writer, "m", b"later", 1);
    assert_eq!(node.take(reader).len(), 1, "only the purged message was sent");
    node.send(reader, &packet(0x40, &[&[0, 1]]));
    assert_eq!(node.messages(reader), ["later"]);
}

#[test]
fn a_purged_qos_2_exchange_ends_with_a_pubrel() {
    for (is_online, crashes) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut node = Node::new(1, Settings::default());
        let reader = node.connect(Version::V5, "reader", 60);
        node.subscribe(reader, "m", 2);
        let writer = node.connect(Version::V5, "writer", 0);
        node.publish(writer, "m", b"a", 2);
        assert_eq!(node.take(reader).len(), 1);
        if !is_online {
            node.drop_socket(reader);
        }
        assert_eq!(counts_of_purge(&mut node), PurgeCounts { dropped: 1, inflight: 1 });
        if crashes {
            node.crash();
        }
        let reader = node.connect(Version::V5, "reader", 60);
        let first_bytes = Vec::from_iter(node.take(reader).iter().map(|packet| packet[0]));
        assert_eq!(first_bytes, [0x62], "online: {is_online}, crash: {crashes}");
        assert_eq!(counts_of_purge(&mut node), PurgeCounts { dropped: 0, inflight: 1 });
        node.send(reader, &packet(0x70, &[&[0, 1]]));
        assert_eq!(counts_of_purge(&mut node), PurgeCounts { dropped: 0, inflight: 0 });
    }
}
