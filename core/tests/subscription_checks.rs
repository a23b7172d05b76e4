//! The subscriptions that an authorization service is asked about again.

use crate::shard_support::Node;
use mast_core::admin_request::inspect::{Inspected, Inspection};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::codec::Version;
use mast_core::settings::Settings;
use mast_core::time::Wall;
use std::net::IpAddr;

/// The address in each request that a check would send now.
fn addresses(node: &mut Node) -> Vec<Option<IpAddr>> {
    let page = Inspection::Subscribers { tenant: node.tenant, since: Wall(0), from: 0 };
    let response = node.request(0, AdminRequest::Inspect(page));
    let AdminResponse::Inspected(Inspected::Subscribers(subscribers, None)) = response else {
        panic!("expected one page of subscribers")
    };
    let requests = subscribers.iter().flat_map(|subscriber| &subscriber.requests);
    requests.map(|(_, request)| request.claims.source).collect()
}

#[test]
fn a_session_that_was_stored_without_its_address_is_checked_once_it_reconnects() {
    let address = Some(IpAddr::from([192, 0, 2, 1]));
    let mut node = Node::new(1, Settings::default());
    node.claims.source = address;
    let client = node.connect(Version::V5, "reader", 1000);
    node.subscribe(client, "t", 1);
    node.drop_socket(client);
    assert_eq!(addresses(&mut node), [address]);
    node.crash();
    assert_eq!(addresses(&mut node).len(), 0);
    node.connect(Version::V5, "reader", 1000);
    assert_eq!(addresses(&mut node), [address]);
}

#[test]
fn an_offline_session_whose_connection_had_no_address_is_checked() {
    let mut node = Node::new(1, Settings::default());
    node.claims.source = None;
    let client = node.connect(Version::V5, "reader", 1000);
    node.subscribe(client, "t", 1);
    node.drop_socket(client);
    assert_eq!(addresses(&mut node), [None]);
}
