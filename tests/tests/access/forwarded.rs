//! WebSocket clients behind an HTTP proxy.

use crate::support::*;
use mast_tests::ws::{self, Ws};
use mast_tests::{Broker, Connect};
use std::net::TcpStream;

fn start(trusted: &str) -> Broker {
    Broker::with(&format!(
        "[listener.main]\nkind = 'ws'\nbind = ['{{ip}}']\nport = 1883\n[auth]\ntrusted_proxies = [{trusted}]"
    ))
}

fn open(broker: &Broker, headers: &str) -> Option<Ws<TcpStream>> {
    let mut tcp = broker.tcp();
    let head = ws::upgrade(&mut tcp, "/mqtt", &format!("Sec-WebSocket-Protocol: mqtt\r\n{headers}\r\n"));
    head.starts_with("HTTP/1.1 101").then(|| Ws::upgraded(tcp, usize::MAX))
}

fn session_with(broker: &Broker, headers: &str) -> String {
    let _client = Connect::v5("web").open_on(open(broker, headers).expect("an upgrade"));
    sh(broker, "mast session show web")
}

#[test]
fn only_a_trusted_proxy_names_its_client() {
    let broker = start("'127.0.0.0/8', '10.0.0.0/8'");
    for (headers, address) in [
        ("X-Forwarded-For: 192.0.2.7", "192.0.2.7:0"),
        ("x-forwarded-for: invented, 198.51.100.1, 192.0.2.7:4711, 10.1.1.1", "192.0.2.7:0"),
        ("X-Forwarded-For: 198.51.100.1\r\nX-Forwarded-For: 2001:db8::1", "[2001:db8::1]:0"),
        ("Forwarded: for=198.51.100.1, proto=https;For=\"[2001:db8::1]:4711\"", "[2001:db8::1]:0"),
        ("X-Forwarded-For: 192.0.2.7\r\nForwarded: proto=https;host=example.com", "192.0.2.7:0"),
        ("Forwarded: for=\"192.0.2.7:_p1\"", "192.0.2.7:0"),
        ("Forwarded: for=\"[2001:db8::1]:_p1\"", "[2001:db8::1]:0"),
        ("Forwarded: for=198.51.100.1, proto=https", "address: 127."),
        ("Accept: */*", "address: 127."),
    ] {
        assert_contains(&session_with(&broker, headers), &[address]);
    }
    assert!(open(&broker, "X-Forwarded-For: 192.0.2.7\r\nForwarded: for=198.51.100.1").is_none());
    sh(&broker, "mast ban add --source 192.0.2.7");
    for (address, code) in [("192.0.2.7", 0x8A), ("192.0.2.8", 0)] {
        let socket = open(&broker, &format!("X-Forwarded-For: {address}")).expect("an upgrade");
        assert_eq!(Connect::v5("web").attempt_on(socket).1.reason(), code);
    }
    assert_contains(&session_with(&start("'10.0.0.0/8'"), "X-Forwarded-For: 192.0.2.7"), &["address: 127."]);
}
