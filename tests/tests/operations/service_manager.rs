//! What mast tells a service manager, and passes on to nats-server.

use crate::support::{assert_contains, sh};
use mast_tests::Broker;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

#[test]
fn readiness_reaches_an_abstract_socket() {
    let mut broker = Broker::prepared();
    let name = format!("mast-test-{}", broker.admin());
    let socket =
        UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).expect("a name")).expect("a socket");
    socket.set_read_timeout(Some(mast_tests::broker::DEADLINE)).expect("a timeout");
    broker.env("NOTIFY_SOCKET", &format!("@{name}"));
    broker.launch();
    let mut text = [0; 64];
    let length = socket.recv(&mut text).expect("a notification");
    assert_eq!(&text[..length], b"READY=1\n");
}

#[test]
fn the_supervised_server_gets_a_memory_limit() {
    let broker = Broker::of_cluster("");
    let script = format!(
        "for child in $(cat /proc/{}/task/*/children); do grep -z ^GOMEMLIMIT /proc/$child/environ; done",
        broker.id()
    );
    assert_contains(&sh(&broker, &script), &["GOMEMLIMIT="]);
}
