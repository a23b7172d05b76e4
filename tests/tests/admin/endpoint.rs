//! The administration endpoint under clients that hold connections open.

use std::{
    io::{Read, Write},
    net::TcpStream,
    time::Duration,
};

use crate::support::assert_contains;
use mast_tests::{Api, Broker, broker::DEADLINE};

const ADMIN: u16 = 18083;

fn open(broker: &Broker) -> TcpStream {
    let stream = TcpStream::connect(broker.at(ADMIN)).expect("connects");
    stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    stream
}

/// Reads until the peer closes or resets the connection.
fn read_until_closed(stream: &mut TcpStream) -> String {
    let mut all = Vec::new();
    match stream.read_to_end(&mut all) {
        Ok(_) => {}
        Err(e) if e.kind() == std::io::ErrorKind::ConnectionReset => {}
        Err(e) => panic!("still open: {e}"),
    }
    String::from_utf8_lossy(&all).into_owned()
}

#[test]
fn incomplete_requests_and_idle_connections_time_out() {
    let broker = Broker::with("[limits]\nadmin_timeout = \"3s\"\n");
    let mut silent = open(&broker);
    let mut half = open(&broker);
    half.write_all(b"GET /livez HTTP/1.1\r\nHost: x\r\n").expect("sent");
    let mut idle = open(&broker);
    idle.write_all(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n").expect("sent");
    assert!(read_until_closed(&mut idle).starts_with("HTTP/1.1 200"), "answered, then closed");
    assert!(!read_until_closed(&mut half).contains("200"));
    assert!(!read_until_closed(&mut silent).contains("200"));
    let timeouts = || broker.metric("mast_admin_connections_cut_total{reason=\"timeout\"}");
    broker.until("they are counted", || timeouts() >= 2.0);
}

#[test]
fn many_incomplete_requests_do_not_block_a_health_check() {
    let broker = Broker::with("[limits]\nadmin_timeout = \"5m\"\nmax_admin_connections = 4\n");
    let mut held: Vec<TcpStream> = (0..140).map(|_| open(&broker)).collect();
    for stream in &mut held {
        // The broker has already closed some of them.
        stream.write_all(b"GET /livez HTTP/1.1\r\n").unwrap_or_default();
    }
    for _ in 0..3 {
        let (status, _) = broker.http("/livez").expect("an answer");
        assert_eq!(status, 200);
    }
    assert!(broker.metric("mast_admin_connections_cut_total{reason=\"full\"}") >= 136.0);
    // The oldest connections were closed; the newest are still open.
    assert!(!read_until_closed(&mut held[0]).contains("200"));
    let last = held.last_mut().expect("one");
    last.set_read_timeout(Some(Duration::from_millis(200))).expect("a timeout");
    assert!(last.read(&mut [0]).is_err(), "the newest connection is still open");
}

/// Sends the head of a publish, and returns its body.
fn start_publish(broker: &Broker, stream: &mut TcpStream) -> &'static str {
    let body = r#"{"topic": "t", "payload": "x", "qos": 1}"#;
    let head = format!(
        "POST /api/v1/tenants/default/publish HTTP/1.1\r\nHost: test\r\nConnection: close\r\nExpect: 100-continue\r\n\
         Authorization: Bearer {}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        Api::bootstrap(broker).token(),
        body.len()
    );
    stream.write_all(head.as_bytes()).expect("the broker reads");
    let mut interim = [0; "HTTP/1.1 100 Continue\r\n\r\n".len()];
    stream.read_exact(&mut interim).expect("the request has started");
    body
}

#[test]
fn a_client_that_closes_its_side_after_the_request_gets_the_response() {
    let broker = Broker::start();
    let mut stream = open(&broker);
    let body = start_publish(&broker, &mut stream);
    stream.write_all(body.as_bytes()).expect("the broker reads");
    stream.shutdown(std::net::Shutdown::Write).expect("it is open");
    assert_contains(&read_until_closed(&mut stream), &["HTTP/1.1 204"]);
}

#[test]
fn a_request_in_progress_is_answered_when_the_broker_stops() {
    let mut broker = Broker::start();
    let mut stream = open(&broker);
    start_publish(&broker, &mut stream);
    assert!(broker.terminate().success());
    assert_contains(&read_until_closed(&mut stream), &["HTTP/1.1 503", "\"code\":\"stopping\""]);
}

#[test]
fn a_request_that_takes_too_long_is_told_that_it_may_still_be_applied() {
    let broker = Broker::start();
    let mut stream = open(&broker);
    start_publish(&broker, &mut stream);
    assert_contains(&read_until_closed(&mut stream), &["HTTP/1.1 503", "\"code\":\"slow\""]);
}

#[test]
fn a_tenants_idle_connections_after_streamed_responses_do_not_use_up_the_requests() {
    let broker = Broker::with("[limits]\nadmin_timeout = \"5m\"\nmax_admin_connections = 8\n");
    let global = Api::bootstrap(&broker);
    let token = global.for_tenant("default").token().to_owned();
    let mut idle = Vec::new();
    for _ in 0..24 {
        let mut stream = open(&broker);
        let request =
            format!("GET /api/v1/usage.csv HTTP/1.1\r\nHost: test\r\nAuthorization: Bearer {token}\r\n\r\n");
        stream.write_all(request.as_bytes()).expect("the broker reads");
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n0\r\n\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte).expect("a chunked response");
            response.push(byte[0]);
            assert!(!response.starts_with(b"HTTP/1.1 4"), "request {} was refused", idle.len());
        }
        idle.push(stream);
    }
    global.get("/api/v1/tenants").ok();
}
