//! Hardening cases H1 to H5 and H18 to H20: limits on connections that have not yet completed CONNECT.

use std::{
    io::{Read, Write},
    time::Duration,
};

use mast_tests::{
    Broker, Client, Connect, Version,
    certs::{self, Authority},
    client::Event,
    raw,
    two_tenants::runs_once,
    ws::{self, Ws},
};
use std::assert_matches;

#[test]
fn h01_memory_before_connack_depends_on_bytes_received_not_on_the_announced_length() {
    runs_once("it measures the whole broker's memory");
    let broker = Broker::with("[limits]\nmax_unauthenticated_percent = 100\n");
    broker.client("warm").ping();
    let before = broker.rss();
    let held: Vec<Client> = (0..500)
        .map(|_| {
            let mut c = Client::on(broker.tcp(), Version::V5);
            // A CONNECT that announces 100,000 bytes but sends only 100.
            c.send_bytes(&raw::cat(&[
                &[0x10],
                &raw::varint(100_000),
                &raw::field("MQTT"),
                &[5, 2, 0, 60],
                &[0; 90],
            ]));
            c
        })
        .collect();
    broker.until("500 sockets", || broker.metric_sum("mast_connections_open") >= 500.0);
    let grown = broker.rss().saturating_sub(before);
    assert!(grown < 500 * 16 * 1024, "{grown} bytes for 500 sockets");
    drop(held);
}

#[test]
fn h02_connect_and_later_packets_have_a_maximum_size() {
    runs_once("it reads broker-wide metrics");
    let broker = Broker::start();
    let mut c = Client::on(broker.tcp(), Version::V5);
    c.send_bytes(&raw::cat(&[&[0x10], &raw::varint(129 * 1024), &raw::field("MQTT"), &[5, 2]]));
    assert!(c.expect_closed().iter().all(|g| g.reason() == 0x95));
    let mut c = broker.client("c");
    c.send_bytes(&raw::cat(&[&[0x30], &raw::varint(4 << 20)]));
    c.expect_end(0x95);
    let count = |metric: &str| broker.metric(metric);
    broker.until("both counted", || {
        count("mast_handshakes_failed_total{reason=\"violation\"}") == 1.0
            && count("mast_violations_total") == 1.0
    });
}

#[test]
fn h03_incomplete_connects_handshakes_and_packets_time_out() {
    runs_once("it reads broker-wide metrics");
    let mut broker = Broker::prepared();
    let authority = Authority::new("ca");
    certs::write(broker.dir(), "s", &authority.server(broker.address().ip()));
    broker.configure(
        "[mqtt]\nkeep_alive_off = true\n[limits]\nconnect_timeout = \"1s\"\nhandshake_timeout = \"1s\"\npacket_timeout = \"2s\"\n\
         [listener.main]\nbind = [\"{ip}\"]\nport = 1883\n\
         [listener.ws]\nkind = \"ws\"\nbind = [\"{ip}\"]\nport = 8083\n\
         [listener.tls]\nbind = [\"{ip}\"]\nport = 8883\n\
         [listener.tls.tls]\ncert = \"{dir}/s.crt\"\nkey = \"{dir}/s.key\"\n\
         [listener.proxied]\nbind = [\"{ip}\"]\nport = 1884\n\
         [listener.proxied.proxy]\nmode = \"required\"\ntrusted = [\"127.0.0.0/8\"]\n",
    );
    broker.launch();
    for (port, start) in [
        (1883, &b""[..]),
        (1883, b"\x10\x20\0\x04MQ"),
        (8083, b"GET /mqtt HTTP/1.1\r\n"),
        (8883, b"\x16\x03\x01"),
        (1884, b"PROXY TCP4 1"),
    ] {
        let mut tcp = ws::tcp(broker.at(port));
        tcp.write_all(start).expect("sent");
        raw::until_closed(&mut tcp);
    }
    // An incomplete packet on a connection without keep alive. Otherwise the keep alive would close it first.
    let mut c = Connect::v5("c").keep_alive(0).open(&broker);
    c.send_bytes(&raw::cat(&[&[0x30], &raw::varint(1000), &raw::field("t"), &[0]]));
    c.expect_closed();
    let timeout_metric = "mast_connections_cut_total{reason=\"packet_timeout\"}";
    broker.until("the count", || broker.metric(timeout_metric) == 1.0);
    broker.until("counted handshakes", || {
        broker.metric("mast_handshakes_failed_total{reason=\"timeout\"}") >= 5.0
    });
}

#[test]
fn h04_connections_are_limited_in_total_per_source_and_by_rate() {
    runs_once("it exhausts node-wide connection limits");
    for (config, limit, per_second) in [
        ("max_connections = 5", 5, 0),
        ("max_connections_per_source = 3", 3, 0),
        ("accept_rate_per_source = 2", 6, 2),
        ("accept_rate = 2\naccept_burst = 4", 9, 2),
    ] {
        let broker = Broker::with(&format!("[limits]\n{config}\n"));
        let start = std::time::Instant::now();
        let mut open = Vec::new();
        for n in 0..30 {
            let mut c = Connect::v311(&format!("c{n}")).start_on(broker.tcp());
            match c.read(Duration::from_secs(1)) {
                Event::Packet(_) => open.push(c),
                Event::Closed | Event::Nothing => {}
            }
            if open.len() + 5 < n {
                break;
            }
        }
        let allowed = limit + 2 + per_second * start.elapsed().as_secs() as usize;
        assert!(!open.is_empty() && open.len() <= allowed, "{config}: {} connections", open.len());
        assert!(broker.metric_sum("mast_connections_refused_total") > 0.0, "{config}");
        open.iter_mut().for_each(Client::ping);
    }
}

#[test]
fn h05_unauthenticated_sockets_are_limited_and_the_oldest_is_closed_first() {
    runs_once("it exhausts the node-wide handshake limit");
    // Both settings allow 10 sockets: 1% of 1,000 open files is 10.
    for (bound, value) in [("max_unauthenticated_percent", 1), ("max_handshakes", 10)] {
        let mut broker = Broker::prepared();
        broker.limit_files(1000);
        broker.configure(&format!("[limits]\n{bound} = {value}\nconnect_timeout = \"60s\"\n"));
        broker.launch();
        let mut idle: Vec<_> = (0..30).map(|_| ws::tcp(broker.address())).collect();
        broker.client("real").ping();
        raw::until_closed(&mut idle[0]);
        let evicted_metric = format!("mast_connections_refused_total{{reason=\"{bound}\"}}");
        broker.until("the count", || broker.metric(&evicted_metric) >= 1.0);
        let last = &mut idle[29];
        last.set_read_timeout(Some(Duration::from_millis(300))).expect("a timeout");
        let error_kind = last.read(&mut [0]).expect_err("the newest is still open").kind();
        assert_matches!(error_kind, std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut);
    }
}

#[test]
fn h18_client_certificates_are_checked_the_same_way_on_tls_and_wss() {
    runs_once("each process generates its own certificates");
    let mut broker = Broker::prepared();
    let (authority, untrusted) = (Authority::new("ca"), Authority::new("other"));
    certs::write(broker.dir(), "s", &authority.server(broker.address().ip()));
    broker.write("ca.crt", &authority.pem);
    broker.write("acl", "user device\ntopic readwrite #\n");
    broker.configure(
        "[auth]\nacl_file = \"{dir}/acl\"\n[tls]\ncert = \"{dir}/s.crt\"\nkey = \"{dir}/s.key\"\n\
         client_ca = \"{dir}/ca.crt\"\nusername_from = \"cn\"\n\
         [listener.tls]\nbind = [\"{ip}\"]\nport = 8883\nsecure = true\n\
         [listener.wss]\nkind = \"ws\"\nbind = [\"{ip}\"]\nport = 8084\nsecure = true\n",
    );
    broker.launch();
    let tls = |port, identity: Option<&certs::Pair>| {
        certs::connect(&certs::client_config(&authority.pem, identity), ws::tcp(broker.at(port)))
    };
    let good = authority.client("device");
    let mut c = Connect::v5("c").open_on(tls(8883, Some(&good)));
    assert!(c.publish("t", "x", 1) < 0x80);
    let mut c = Connect::v5("c").open_on(Ws::open(tls(8084, Some(&good)), "/mqtt"));
    assert!(c.publish("t", "x", 1) < 0x80);
    for port in [8883, 8084] {
        for identity in [None, Some(untrusted.client("device"))] {
            let mut stream = tls(port, identity.as_ref());
            // The refusal arrives during the handshake or, in TLS 1.3, right after it.
            let sent = stream.write_all(&Connect::v5("c").bytes()).and_then(|()| stream.flush());
            let got = sent.and_then(|()| stream.read(&mut [0; 64]));
            assert!(!matches!(got, Ok(n) if n > 0), "port {port}: {got:?}");
        }
        // A TLS 1.1 ClientHello gets an alert or a close.
        let mut tcp = ws::tcp(broker.at(port));
        let hello = raw::cat(&[&[0x16, 3, 1, 0, 45, 1, 0, 0, 41, 3, 2], &[7; 32], &[0, 0, 2, 0, 0x2F, 1, 0]]);
        tcp.write_all(&hello).expect("sent");
        let answer = raw::until_closed(&mut tcp);
        assert!(answer.is_empty() || answer[0] == 0x15, "{answer:02x?}");
    }
}

#[test]
fn h19_websocket_upgrades_and_frames_are_bounded() {
    let broker = Broker::with(
        "[mqtt]\nmax_packet_size = \"4KiB\"\n[listener.ws]\nkind = \"ws\"\nbind = [\"{ip}\"]\nport = 8083\n\
         origins = [\"https://good.example\"]\npath = \"/mqtt\"\n",
    );
    let upgrade_with = |headers: &str| {
        let mut tcp = ws::tcp(broker.at(8083));
        ws::upgrade(&mut tcp, "/mqtt", &format!("Sec-WebSocket-Protocol: mqtt\r\n{headers}"))
    };
    let offered =
        upgrade_with("Sec-WebSocket-Extensions: permessage-deflate\r\nOrigin: https://good.example\r\n");
    assert!(
        offered.starts_with("HTTP/1.1 101") && !offered.to_lowercase().contains("extensions"),
        "{offered}"
    );
    assert!(upgrade_with("Origin: https://evil.example\r\n").starts_with("HTTP/1.1 403"));
    let huge = format!("X-Filler: {}\r\n", "x".repeat(9000));
    assert!(!upgrade_with(&huge).starts_with("HTTP/1.1 101"));
    let mut wrong = ws::tcp(broker.at(8083));
    assert!(
        ws::upgrade(&mut wrong, "/other", "Sec-WebSocket-Protocol: mqtt\r\n").starts_with("HTTP/1.1 404")
    );
    // A frame that announces more than the maximum packet size closes the connection as soon as its header arrives.
    let mut tcp = ws::tcp(broker.at(8083));
    let origin = "Sec-WebSocket-Protocol: mqtt\r\nOrigin: https://good.example\r\n";
    assert!(ws::upgrade(&mut tcp, "/mqtt", origin).starts_with("HTTP/1.1 101"));
    let mut c = Connect::v5("c").start_on(Ws::upgraded(tcp, usize::MAX));
    assert_eq!(c.recv().reason(), 0);
    c.send_bytes(&vec![0x30; 100_000]);
    c.expect_closed();
}

#[test]
fn h20_proxy_headers_must_come_from_a_trusted_network_and_have_a_size_limit() {
    let broker = Broker::with(
        "[limits]\nhandshake_timeout = \"1s\"\n[listener.main]\nbind = [\"{ip}\"]\nport = 1883\n\
         [listener.strange]\nbind = [\"{ip}\"]\nport = 1884\n\
         [listener.strange.proxy]\nmode = \"required\"\ntrusted = [\"192.0.2.0/24\"]\n\
         [listener.trusted]\nbind = [\"{ip}\"]\nport = 1885\n\
         [listener.trusted.proxy]\nmode = \"required\"\ntrusted = [\"127.0.0.0/8\"]\n",
    );
    let header = b"PROXY TCP4 192.0.2.1 192.0.2.2 4096 1883\r\n";
    let connect = Connect::v5("c").bytes();
    let long = raw::cat(&[b"\r\n\r\n\0\r\nQUIT\n\x21\x11", &600u16.to_be_bytes(), &[1; 600]]);
    for (port, bytes) in [
        (1884, raw::cat(&[header, &connect])),
        (1885, connect.clone()),
        (1885, long),
        (1885, b"PROXY TCP4 192.0.2.1".to_vec()),
        (1883, raw::cat(&[header, &connect])),
    ] {
        let mut tcp = ws::tcp(broker.at(port));
        tcp.write_all(&bytes).expect("sent");
        assert!(raw::until_closed(&mut tcp).is_empty(), "port {port}: {bytes:02x?}");
    }
}

#[test]
fn h20_per_source_limits_apply_to_the_client_address_not_the_proxy() {
    runs_once("it chooses its clients' source addresses");
    let broker = Broker::with(
        "[limits]\naccept_rate_per_source = 2\nmax_connections_per_source = 6\n\
         [listener.main]\nbind = [\"{ip}\"]\nport = 1883\n\
         [listener.main.proxy]\nmode = \"required\"\ntrusted = [\"127.0.0.0/8\"]\n",
    );
    let from = |n: usize, id: usize| {
        let mut tcp = ws::tcp(broker.address());
        tcp.write_all(format!("PROXY TCP4 192.0.2.{n} 192.0.2.200 4096 1883\r\n").as_bytes()).expect("sent");
        Connect::v5(&format!("c{id}")).start_on(tcp)
    };
    let mut clients: Vec<Client> = (1..=30).map(|n| from(n, n)).collect();
    assert!(clients.iter_mut().all(|c| c.recv().reason() == 0));
    let rest: Vec<Client> = (0..30).map(|id| from(99, 100 + id)).collect();
    let accepted = rest.into_iter().map(|mut c| c.read(mast_tests::broker::DEADLINE));
    let accepted = accepted.filter(|event| matches!(event, Event::Packet(_))).count();
    assert!((1..30).contains(&accepted), "{accepted} of 30 clients of one address");
    assert!(broker.metric("mast_connections_refused_total{reason=\"accept_rate_per_source\"}") > 0.0);
}
