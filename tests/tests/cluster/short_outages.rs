//! Outages that end before any lease does.

use crate::support::{edge, subscribe};
use mast_tests::nats::Servers;
use mast_tests::{Connect, Reason};
use rustix::process::Signal;

#[test]
fn a_subscription_that_may_be_stored_is_not_reported_as_refused() {
    let servers = Servers::start(1);
    let edge = edge(&servers, "a", 8, "");
    let mut client = Connect::v5("device").persistent().open(&edge);
    servers.freeze(0);
    client.send_bytes(&subscribe("a", 1, 1));
    let response = client.recv();
    assert_eq!(response.ty(), mast_core::codec::PacketType::Disconnect, "{response:?}");
}

#[test]
fn a_connection_is_closed_although_its_edge_missed_the_takeover() {
    let servers = Servers::start(1);
    let [first, second] = ["a", "b"].map(|name| edge(&servers, name, 8, "lease = '40s'"));
    let mut old = first.client("device");
    first.signal(Signal::STOP);
    servers.kill(0);
    servers.run(0);
    second.until("the store", || second.client("probe").publish("a", "", 1) == 0);
    let mut new = second.client("device");
    // The claim has left the edge once a later message is stored.
    assert_eq!(new.publish("a", "", 1), 0);
    first.signal(Signal::CONT);
    old.expect_end(Reason::SESSION_TAKEN_OVER.0);
    new.ping();
}
