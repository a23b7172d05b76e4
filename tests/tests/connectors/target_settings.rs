//! InfluxDB, NATS and OAuth servers with settings or data that a clean setup does not have.

use crate::connectors::faults::{dead_letters, send_numbers, started, until_counts};
use crate::connectors::integrations::{PATH, create, with_stream};
use crate::support::*;
use mast_tests::certs::{self, Authority};
use mast_tests::http::{Response, Server};
use mast_tests::influx::Influx;
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Client};
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

#[test]
fn an_influx_url_without_a_database_keeps_the_backlog_and_the_log_has_the_reason_of_a_rejection() {
    let influx = Influx::start();
    let url = influx.write_url();
    let (broker, api) =
        started(json!({ "url": [url.replace("?db=iot", "")], "format": "influx", "topics": ["t"] }));
    assert_contains(&sh_fails(&broker, "mast connector test c"), &["needs the parameter db"]);
    publish_many(&mut broker.client(""), 50, |n, id| publish("t", id, &n.to_string()));
    broker.until("the error", || api.get(PATH).ok()["last_error"].to_string().contains("parameter db"));
    assert_contains(
        &sh_fails(&broker, &format!("mast connector set c 'url={url}x'; mast connector test c")),
        &["404"],
    );
    sh(&broker, &format!("mast connector set c 'url={url}'; mast connector test c"));
    until_counts(&broker, &api, 50, 0);
    broker.client("").publish("t", "true", 1);
    until_counts(&broker, &api, 50, 1);
    broker.until("the reason", || broker.log().contains("field type conflict"));
    assert!(!dead_letters(&api)[0].to_string().contains("conflict"));
}

/// Stores one message for each block of headers, and returns a subscriber of a broker that reads them.
fn read_stream(servers: &Servers, blocks: &[&[u8]]) -> (Broker, Client) {
    let mut server =
        TcpStream::connect(servers.urls()[0].trim_start_matches("nats://")).expect("a connection");
    server.write_all(b"CONNECT {\"headers\":true}\r\n").expect("a write");
    for (number, block) in blocks.iter().enumerate() {
        let line = format!("HPUB in.{number} {0} {0}\r\n", block.len());
        server.write_all(&[line.as_bytes(), block, b"\r\n"].concat()).expect("a write");
    }
    server.write_all(b"PING\r\n").expect("a write");
    assert!(BufReader::new(server).lines().map_while(Result::ok).any(|line| line == "PONG"));
    let broker = Broker::start();
    let mut reader = broker.client("");
    reader.subscribe("in/#", 1);
    create(
        &Api::bootstrap(&broker),
        json!({ "url": servers.urls(), "topics": ["in/# in"], "jetstream": true, "stream": "s" }),
    );
    (broker, reader)
}

#[test]
fn messages_with_malformed_nats_headers_arrive() {
    let servers = with_stream("in.>");
    let blocks: [&[u8]; 4] = [
        b"NATS/1.0\r\nplace: K\xf6ln\r\n\r\n",
        "NATS/1.0\r\nno colon\r\n more\r\nnä me: 1\r\nplace: Köln\r\n\r\n".as_bytes(),
        "NATS/1.0 none\r\nplace: Köln\rx\r\n\r\n".as_bytes(),
        "place: Köln".as_bytes(),
    ];
    let (_broker, mut reader) = read_stream(&servers, &blocks);
    for number in 0..blocks.len() {
        let message = reader.message();
        assert_eq!(message.topic, format!("in/{number}"));
        assert_eq!(message.props.user, [("place".to_owned(), "Köln".to_owned())]);
    }
}

#[test]
fn a_stream_is_read_within_the_limits_of_its_server() {
    let limits = "jetstream { limits { max_ack_pending: 50, max_request_batch: 20 },";
    let servers = Servers::configured(1, |_, _, text| text.replace("jetstream {", limits));
    let config = json!({ "name": "s", "subjects": ["in.>"] }).to_string();
    Broker::prepared().until("the stream", || servers.tell(0, "STREAM.CREATE.s", &config).is_some());
    let (_broker, mut reader) = read_stream(&servers, &[&b"NATS/1.0\r\n\r\n"[..]; 120]);
    (0..120).for_each(|number| assert_eq!(reader.message().topic, format!("in/{number}")));
}

#[test]
fn a_nats_server_can_start_with_the_tls_handshake_or_with_its_info() {
    for is_first in [true, false] {
        let authority = Authority::new("ca");
        let servers = Servers::configured(1, |dir, ip, text| {
            let certs::Pair { cert, key, .. } = authority.server(ip.into());
            let file = dir.join("server.pem");
            std::fs::write(&file, cert + &key).expect("a file");
            format!("{text}tls {{ cert_file: {file:?}, key_file: {file:?}, handshake_first: {is_first} }}\n")
        });
        let url = servers.urls()[0].replace("nats:", "natss:");
        let (broker, api) = started(json!({ "url": [url], "ca": authority.pem, "topics": ["t"] }));
        broker.client("").publish("t", "x", 1);
        until_counts(&broker, &api, 1, 0);
    }
}

#[test]
fn an_oauth_endpoint_gets_a_user_agent_and_the_pause_that_it_asks_for() {
    let issuer = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}/", issuer.local_addr().expect("an address"));
    let (broker, api) = started(json!({
        "url": [url], "topics": ["t"], "oauth_token_url": url, "oauth_client_id": "a", "oauth_client_secret": "b",
    }));
    let (mut connection, _) = issuer.accept().expect("a request");
    let head = String::from_iter(
        BufReader::new(&connection).lines().map_while(Result::ok).take_while(|line| !line.is_empty()),
    );
    assert_contains(&head, &["user-agent: mast/"]);
    connection
        .write_all(b"HTTP/1.1 429 X\r\nretry-after: 3000\r\ncontent-length: 0\r\n\r\n")
        .expect("a write");
    broker.until("the next attempt", || api.get(PATH).ok()["last_error"].to_string().contains("Retry-After"));
    issuer.set_nonblocking(true).expect("a mode");
    assert!(issuer.accept().is_err());
}

#[test]
fn requests_outgrow_the_default_window_while_influxdb_acknowledges_slowly() {
    let server = Server::start(|_| Response { after: Duration::from_millis(800), ..Response::ok("") });
    let url = server.url("/api/v3/write_lp?db=iot");
    let (broker, api) =
        started(json!({ "url": [url], "format": "influx", "topics": ["t"], "enabled": false }));
    send_numbers(&broker, 8000, |_| "t".into());
    sh(&broker, "mast connector enable c");
    until_counts(&broker, &api, 8000, 0);
    let sizes = Vec::from_iter(server.seen().iter().map(|request| request.body.lines().count()));
    assert_eq!(sizes.iter().sum::<usize>(), 8000);
    assert!(sizes.iter().any(|points| *points > 1000), "{sizes:?}");
}

#[test]
fn a_test_fails_without_a_stream_or_a_database_login_and_while_a_broker_refuses_messages() {
    let servers = Servers::start(1);
    let (broker, api) = started(json!({ "url": servers.urls(), "jetstream": true, "topics": ["t"] }));
    assert_contains(&sh_fails(&broker, "mast connector test c --topic t"), &["no stream has the subject t"]);
    sh(&broker, "mast connector test c");
    broker.client("").publish("t", "1", 1);
    broker.until("the error", || api.get(PATH).ok()["state"] == "retrying");
    broker.until("the failed test", || {
        try_sh(&broker, "mast connector test c").1.contains("has not recovered")
    });

    let server = Server::start(|_| Response::with(401, ""));
    sh(&broker, &format!("mast connector create rows url={} format=jsoneachrow topics=r", server.url("/")));
    assert_contains(&sh_fails(&broker, "mast connector test rows"), &["401"]);
}
