//! A session's purge is confirmed only if a crash cannot bring its messages back.

use crate::shard_support::Node;
use mast_core::admin_request::inspect::{Inspected, Inspection};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::codec::Version;
use mast_core::settings::Settings;
use mast_core::store::key::Space;
use std::assert_matches;

/// The session `reader` has five messages. If it is online, the first is in flight.
fn node_with_backlog(is_online: bool) -> Node {
    let mut node = Node::new(1, Settings::default());
    // Receive Maximum 1.
    node.connect_props = vec![0x21, 0, 1];
    let reader = node.connect(Version::V5, "reader", 60);
    node.connect_props.clear();
    node.subscribe(reader, "m", 1);
    if !is_online {
        node.drop_socket(reader);
    }
    let writer = node.connect(Version::V5, "writer", 0);
    for payload in ["a", "b", "c", "d", "e"] {
        node.publish(writer, "m", payload.as_bytes(), 1);
    }
    node
}

fn purge(node: &mut Node) -> AdminResponse {
    node.request(0, AdminRequest::Inspect(Inspection::Purge { tenant: node.tenant, client: "reader".into() }))
}

#[test]
fn a_purge_fails_until_its_cursor_can_be_stored() {
    for (is_online, survivors) in [(true, &["a"][..]), (false, &[])] {
        let mut node = node_with_backlog(is_online);
        node.refused_space = Some(Space::Cursor);
        assert_matches!(purge(&mut node), AdminResponse::Failed(_), "online: {is_online}");
        node.refused_space = None;
        assert_matches!(purge(&mut node), AdminResponse::Inspected(Inspected::Count(0)));
        node.crash();
        let reader = node.connect(Version::V5, "reader", 60);
        assert_eq!(node.messages(reader), survivors);
    }
}
