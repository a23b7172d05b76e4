//! Every outbound client closes its connection at a stated limit, and names it.

use crate::support::*;
use mast_tests::{Api, Broker};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc;

const NATS_INFO: &str = "INFO {\"max_payload\":1048576,\"headers\":true}\r\n";
/// A server stops after this much, so that a broker without a limit cannot exhaust the machine.
const MAX_FLOOD_BYTES: usize = 48 << 20;

/// Serves one connection: sends `greeting`, waits for a request unless `response` is empty, sends `response`, and repeats
/// `filler`. The channel reports whether the client has closed the connection before the flood ended.
fn flooding_server(greeting: &str, response: &[u8], filler: &[u8]) -> (SocketAddr, mpsc::Receiver<bool>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let (address, (report, closed)) = (listener.local_addr().expect("an address"), mpsc::sync_channel(1));
    let (greeting, response, block) =
        (greeting.to_owned(), response.to_vec(), filler.repeat((64 << 10) / filler.len()));
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a connection");
        stream.write_all(greeting.as_bytes()).expect("the greeting");
        if !response.is_empty() {
            assert!(stream.read(&mut [0; 4096]).expect("a request") > 0);
            stream.write_all(&response).expect("the response");
        }
        let is_closed = (0..MAX_FLOOD_BYTES / block.len()).any(|_| stream.write_all(&block).is_err());
        report.send(is_closed).unwrap_or_default();
    });
    (address, closed)
}

#[test]
fn a_connector_closes_the_connection_to_a_flooding_target_at_a_limit() {
    let broker = Broker::with("[limits]\nmemory_budget = '256MiB'\n[connectors]\nallow = ['127.0.0.1']");
    let api = Api::bootstrap(&broker).for_tenant("default");
    type Case = (&'static str, &'static str, &'static [u8], &'static [u8], &'static str);
    let cases: [Case; 8] = [
        ("nats", "INFO {", b"", b" ", "limit of 65536 bytes"),
        ("nats", NATS_INFO, b"PONG\r\nMSG t 1 2000000000\r\n", b"x", "limit of 67108864 bytes"),
        ("nats", NATS_INFO, b"PONG\r\nMSG ", b"x", "limit of 65536 bytes"),
        ("nats", NATS_INFO, b"PONG\r\n", b"PING\r\n", "limit of 1000 pings"),
        ("kafka", "", b"\x7f\0\0\0", b"x", "limit of 1048576 bytes"),
        ("http", "", b"HTTP/1.1 200 OK\r\nx: ", b"x", "limit of 65536 bytes"),
        ("ws", "", b"HTTP/1.1 101 OK\r\nx: ", b"x", "limit of 16384 bytes"),
        ("mqtt", "", b"\x20\x03\0\0\0", b"\x62\x02\0\x01", "more than 131072 acknowledgements"),
    ];
    for (n, (scheme, greeting, response, filler, error)) in cases.into_iter().enumerate() {
        let (address, closed) = flooding_server(greeting, response, filler);
        let mut settings = json!({ "url": [format!("{scheme}://{address}")], "topics": ["t"], "retry_min": "1h", "retry_max": "1h" });
        settings["kafka_topic"] = if scheme == "kafka" { json!("k") } else { Value::Null };
        let path = format!("/api/v1/tenants/default/connectors/c{n}");
        api.put(&path, &json!({ "settings": settings })).ok();
        broker.client("").publish("t", "x", 1);
        assert!(
            closed.recv().expect("a report"),
            "{scheme}: the whole flood was read, in spite of the {error}"
        );
        broker.until("an error", || api.get(&path).ok()["last_error"].is_string());
        assert_contains(&api.get(&path).text, &[error]);
    }
}

#[test]
fn an_authenticator_closes_the_connection_to_a_flooding_server_at_a_limit() {
    let responses: [(&[u8], &str); 2] = [
        (b"HTTP/1.1 200 OK\r\nx: ", "the response headers exceed the limit of 65536 bytes"),
        (
            b"HTTP/1.1 200 OK\r\ncontent-encoding: gzip\r\ncontent-length: 2000000000\r\n\r\n",
            "the response exceeds the limit of",
        ),
    ];
    for (response, error) in responses {
        let (address, closed) = flooding_server("", response, b"x");
        let broker = Broker::with(&format!("[http_auth]\nurl = 'http://{address}'\nwire = 'status'"));
        assert_ne!(login(&broker, "ann", "secret"), 0);
        assert!(closed.recv().expect("a report"));
        broker.until(error, || broker.log().contains(error));
    }
}

/// A Kafka broker that supports only SASL, and asks for two billion SCRAM iterations.
fn expensive_scram_server() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let respond = |request: &[u8]| match request[1] {
        // ApiVersions 3: SaslHandshake 1 and SaslAuthenticate 0.
        18 => b"\0\0\x03\0\x11\0\x01\0\x01\0\0\x24\0\0\0\0\0\0\0\0\0\0".to_vec(),
        17 => b"\0\0\0\0\0\x01\0\x0dSCRAM-SHA-256".to_vec(),
        _ => {
            let nonce = String::from_utf8_lossy(request).split_once(",r=").expect("a nonce").1.to_owned();
            let challenge = format!("r={nonce}x,s=c2FsdA==,i=2000000000");
            [b"\0\0\xff\xff", &(challenge.len() as u32).to_be_bytes(), challenge.as_bytes()].concat()
        }
    };
    std::thread::spawn(move || {
        let ((mut stream, _), mut size) = (listener.accept().expect("a connection"), [0; 4]);
        while stream.read_exact(&mut size).is_ok() {
            let mut request = vec![0; u32::from_be_bytes(size) as usize];
            stream.read_exact(&mut request).expect("a request");
            let body = respond(&request);
            let response = [&(4 + body.len() as u32).to_be_bytes(), &request[4..8], &body].concat();
            stream.write_all(&response).expect("a response");
        }
    });
    address
}

#[test]
fn a_tenants_kafka_connector_refuses_an_expensive_login() {
    let broker = Broker::with("[connectors]\nallow = ['127.0.0.0/8']");
    let api = Api::bootstrap(&broker).for_tenant("default");
    let path = "/api/v1/tenants/default/connectors/c";
    let settings = json!({
        "url": [format!("kafka://{}", expensive_scram_server())], "topics": ["t"], "kafka_topic": "k",
        "username": "u", "password": "p", "sasl": "scram-sha-256", "retry_min": "1h", "retry_max": "1h",
    });
    api.put(path, &json!({ "settings": settings })).ok();
    broker.until("an error", || api.get(path).ok()["last_error"].is_string());
    assert_contains(&api.get(path).text, &["limit of 65536 iterations"]);
}
