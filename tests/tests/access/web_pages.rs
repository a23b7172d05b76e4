//! Which web pages can use a WebSocket listener without a login.

use crate::support::sh;
use mast_tests::ws::{self, Ws};
use mast_tests::{Broker, Connect};

const LISTENER: &str = "[limits]\nlogin_rate_per_source = 0\n[tenant.acme]\n[listener.ws]\nkind = 'ws'\nbind = ['{ip}']\nport = 8083";

fn reason_from(broker: &Broker, origin: &str, connect: &Connect) -> u8 {
    let mut tcp = ws::tcp(broker.at(8083));
    let head = ws::upgrade(&mut tcp, "/", &format!("Sec-WebSocket-Protocol: mqtt\r\nOrigin: {origin}\r\n"));
    assert!(head.starts_with("HTTP/1.1 101"), "{origin}: {head}");
    connect.attempt_on(Ws::upgraded(tcp, usize::MAX)).1.reason()
}

#[test]
fn an_anonymous_page_needs_a_local_origin() {
    let broker = Broker::with(LISTENER);
    let anonymous = Connect::v5("page");
    for origin in ["http://localhost:3000", "http://app.localhost", "https://127.0.0.1", "http://[::1]:80"] {
        assert_eq!(reason_from(&broker, origin, &anonymous), 0, "{origin}");
    }
    // `broker` is the request's own host name.
    for origin in [
        "https://site.example",
        "null",
        "http://localhost.example",
        "http://127.0.0.1.example",
        "http://broker",
    ] {
        assert_eq!(reason_from(&broker, origin, &anonymous), 0x87, "{origin}");
    }
    broker.until("the cause", || broker.log().contains("web page of another site"));
    assert_eq!(reason_from(&broker, "https://site.example", &Connect::v5("page").login("ann", "pw")), 0x87);
    sh(&broker, "echo pw | mast user create -t acme ann");
    assert_eq!(reason_from(&broker, "https://site.example", &Connect::v5("page").login("ann", "pw")), 0);
}

#[test]
fn a_page_that_the_origins_name_needs_no_login() {
    for origins in ["https://site.example", "*"] {
        let broker = Broker::with(&format!("{LISTENER}\norigins = ['{origins}']"));
        assert_eq!(reason_from(&broker, "https://site.example", &Connect::v5("page")), 0);
    }
}
