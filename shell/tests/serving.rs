//! Black-box tests of a running broker: accepting clients, limits, reload and shutdown.

use std::io::Write;

use mast_core::{
    codec::{Disconnect, Packet, Props, Reason},
    message::QoS,
};
use rustix::process::Signal;

use crate::support::{Broker, ConnectOptions, run, text};

fn dir() -> tempfile::TempDir {
    tempfile::tempdir().expect("temporary directory")
}

fn options(id: &str) -> ConnectOptions<'_> {
    ConnectOptions { id, ..ConnectOptions::default() }
}

#[test]
fn protocol_versions_and_empty_client_ids_can_be_disabled_also_by_a_reload() {
    let dir = dir();
    let broker = Broker::start(dir.path(), "[mqtt]\naccept_v3 = false\nassign_client_id = false\n");
    let v3 = ConnectOptions { v3: true, ..options("old") };
    assert_eq!(broker.client().connack(&v3), 1);
    assert_eq!(broker.client().connack(&options("new")), 0);
    assert_eq!(broker.client().connack(&options("")), 0x85);
    broker.reload("[mqtt]\naccept_v5 = false\n");
    broker.until("the reload", || broker.client().connack(&v3) == 0);
    assert_eq!(broker.client().connack(&options("new")), 0x84);
}

#[test]
fn a_will_over_its_limit_is_refused() {
    let dir = dir();
    let broker = Broker::start(dir.path(), "[limits]\nmax_will_size = \"1KiB\"\n");
    let (small, large) = (vec![b'x'; 1000], vec![b'x'; 1024]);
    assert_eq!(broker.client().connack(&ConnectOptions { will: Some(&small), ..options("small") }), 0);
    assert_eq!(broker.client().connack(&ConnectOptions { will: Some(&large), ..options("large") }), 0x95);
}

#[test]
fn a_tenants_connection_limit_is_enforced_and_a_disconnect_frees_a_slot() {
    let dir = dir();
    let broker = Broker::start(dir.path(), "[limits]\nmax_connections_per_tenant = 1\n");
    let mut first = broker.client();
    assert_eq!(first.connack(&options("a")), 0);
    assert_eq!(broker.client().connack(&options("b")), 0x97);
    let hits = "mast_tenant_limit_hits_total{tenant=\"default\",limit=\"connections\",mode=\"enforced\"}";
    broker.until("the refusal is counted", || broker.metric(hits) >= 1.0);
    drop(first);
    broker.until("the slot is free", || broker.client().connack(&options("b")) == 0);
    broker.until("all connections are closed", || {
        broker.metric("mast_connections_open{listener=\"mqtt\"}") == 0.0
    });
    assert_eq!(broker.metric("mast_handshakes_open"), 0.0);
}

#[test]
fn an_unauthenticated_user_name_is_treated_as_anonymous_by_the_acl() {
    let dir = dir();
    std::fs::write(dir.path().join("acl"), "topic open\nuser admin\ntopic #\n").expect("write");
    let broker = Broker::start(dir.path(), "[auth]\nacl_file = \"acl\"\nallow_anonymous = true\n");
    let mut client = broker.client();
    assert_eq!(client.connack(&ConnectOptions { user: Some("admin"), ..options("a") }), 0);
    client.publish("secret", b"x", QoS::AtLeastOnce);
    assert_eq!(client.packet().expect("PUBACK")[4], 0x87);
    client.publish("open", b"x", QoS::AtLeastOnce);
    let allowed = client.packet().expect("PUBACK");
    assert!(allowed.get(4).is_none_or(|reason| *reason < 0x80), "{allowed:x?}");
}

#[test]
fn an_incomplete_packet_closes_the_connection_after_the_packet_timeout() {
    let dir = dir();
    let config = "[mqtt]\nkeep_alive_off = true\n[limits]\npacket_timeout = \"1s\"\n";
    let broker = Broker::start(dir.path(), config);
    for keep_alive in [0, 1000] {
        let mut client = broker.client();
        assert_eq!(client.connack(&ConnectOptions { keep_alive, ..options("slow") }), 0);
        client.socket.write_all(&[0x30, 0x20, 0x00]).expect("write");
        let disconnect = client.packet().expect("DISCONNECT");
        assert_eq!((disconnect[0], disconnect[2]), (0xE0, 0x8D));
        assert_eq!(client.packet(), None);
    }
}

/// Publishes at QoS 0 and 1 while a persistent session is offline, and returns the QoS and payload of each message that
/// it receives on reconnecting.
fn received_after_reconnect(keep_qos0: bool) -> Vec<(u8, Vec<u8>)> {
    let dir = dir();
    let broker = Broker::start(dir.path(), &format!("[offline]\nkeep_qos0 = {keep_qos0}\n"));
    let returning = ConnectOptions { keep_session: true, ..options("away") };
    let mut offline = broker.client();
    assert_eq!(offline.connack(&returning), 0);
    offline.subscribe("t/#", QoS::AtLeastOnce);
    let reason = Reason::NORMAL_DISCONNECTION;
    offline.send(&Packet::Disconnect(Disconnect { reason, props: Props::EMPTY }));
    assert_eq!(offline.packet(), None);
    let mut publisher = broker.client();
    assert_eq!(publisher.connack(&options("publisher")), 0);
    publisher.publish("t/a", b"first", QoS::AtMostOnce);
    publisher.publish("t/a", b"second", QoS::AtLeastOnce);
    assert_eq!(publisher.packet().expect("PUBACK")[0], 0x40);
    publisher.publish("t/a", b"third", QoS::AtMostOnce);
    publisher.publish("t/a", b"last", QoS::AtLeastOnce);
    assert_eq!(publisher.packet().expect("PUBACK")[0], 0x40);
    let mut reconnected = broker.client();
    assert_eq!(reconnected.connack(&returning), 0);
    let mut got = Vec::new();
    loop {
        let packet = reconnected.packet().expect("PUBLISH");
        let qos = packet[0] >> 1 & 3;
        // Skip the fixed header, topic, packet id and empty properties.
        let payload = packet[2 + 5 + if qos > 0 { 2 } else { 0 } + 1..].to_vec();
        let last = payload == b"last";
        got.push((qos, payload));
        if last {
            return got;
        }
    }
}

#[test]
fn qos_0_messages_are_stored_for_an_offline_session_only_with_keep_qos0() {
    let got = received_after_reconnect(true);
    let mut texts: Vec<_> = got.iter().map(|(qos, payload)| (*qos, payload.as_slice())).collect();
    texts.sort_unstable();
    // Order is guaranteed only within a QoS, so the messages were sorted.
    let all: [(u8, &[u8]); 4] = [(0, b"first"), (0, b"third"), (1, b"last"), (1, b"second")];
    assert_eq!(texts, all);
    let texts = received_after_reconnect(false);
    assert_eq!(texts, [(1, b"second".to_vec()), (1, b"last".to_vec())]);
}

#[test]
fn a_client_that_half_closes_still_receives_its_responses() {
    let dir = dir();
    let broker = Broker::start(dir.path(), "");
    let mut client = broker.client();
    assert_eq!(client.connack(&options("half")), 0);
    client.send(&Packet::PingReq);
    client.half_close();
    assert_eq!(client.packet(), Some(vec![0xD0, 0]));
    assert_eq!(client.packet(), None);
}

#[test]
fn client_ids_in_the_log_are_escaped_and_truncated() {
    let dir = dir();
    let broker = Broker::start(dir.path(), "[limits]\nmax_log_text = 16\n");
    let mut client = broker.client();
    let id = format!("a\u{202e}b{}", "x".repeat(50));
    assert_eq!(client.connack(&options(&id)), 0);
    // A second CONNECT is a protocol error, which is logged with the client id.
    client.send(&Packet::PingReq);
    assert_eq!(client.packet(), Some(vec![0xD0, 0]));
    let disconnect = client.connect(&options("again"));
    assert_eq!((disconnect[0], disconnect[2]), (0xE0, 0x82));
    broker.until("the line", || broker.log().contains("second CONNECT"));
    let log = broker.log();
    let line = log.lines().find(|l| l.contains("second CONNECT")).unwrap_or_default();
    assert!(line.contains("u{202e}") && line.contains("bytes)") && !line.contains(&"x".repeat(20)), "{line}");
}

#[test]
fn connections_are_refused_while_the_memory_budget_is_exceeded() {
    let dir = dir();
    let broker = Broker::start(dir.path(), "[limits]\nmemory_budget = \"1MiB\"\n");
    broker.until("pressure", || broker.metric("mast_memory_pressure") == 3.0);
    assert_eq!(broker.client().connack(&options("a")), 0x89);
    assert!(broker.metric("mast_connections_refused_total{reason=\"memory_refuse_percent\"}") >= 1.0);
    broker.reload("");
    broker.until("connections are accepted again", || broker.client().connack(&options("a")) == 0);
    assert_eq!(broker.metric("mast_memory_pressure"), 0.0);
}

#[test]
fn memory_pressure_pauses_publishers_without_disconnecting_them_and_serves_other_clients() {
    let dir = dir();
    let broker = Broker::start(dir.path(), "");
    let (mut publisher, mut other) = (broker.client(), broker.client());
    assert_eq!(publisher.connack(&ConnectOptions { keep_alive: 1, ..options("publisher") }), 0);
    assert_eq!(other.connack(&options("other")), 0);
    publisher.publish("a", b"x", QoS::AtLeastOnce);
    assert_eq!(publisher.packet().expect("PUBACK")[0], 0x40);
    broker.reload("[limits]\nmemory_budget = \"1MiB\"\n");
    broker.until("pressure", || broker.metric("mast_memory_pressure") == 3.0);
    publisher.publish("a", b"x", QoS::AtLeastOnce);
    for _ in 0..4 {
        // In total, this loop outlasts the publisher's keep alive.
        other.send(&Packet::PingReq);
        assert_eq!(other.packet(), Some(vec![0xD0, 0]));
        std::thread::sleep(std::time::Duration::from_millis(500));
    }
    broker.reload("");
    assert_eq!(publisher.packet().expect("PUBACK")[0], 0x40);
}

#[test]
fn the_data_directory_is_locked_and_sigterm_sends_disconnect_and_exits_with_0() {
    let dir = dir();
    let mut broker = Broker::start(dir.path(), "");
    assert!(broker.get("/readyz").contains("shards: ready"));
    let second = run(dir.path(), &["-c", "mast.toml", "--port", "0"]);
    // This fails on the admin address, which is bound before the data directory is locked.
    assert_eq!(second.status.code(), Some(1));
    std::fs::write(dir.path().join("second.toml"), "[admin]\nbind = []\n[node]\ndata_dir = \"data\"\n")
        .expect("write");
    let second = run(dir.path(), &["-c", "second.toml", "--port", "0"]);
    assert_eq!(second.status.code(), Some(1));
    assert!(text(&second.stderr).contains("in use by another process"), "{}", text(&second.stderr));
    let mut client = broker.client();
    assert_eq!(client.connack(&options("a")), 0);
    broker.signal(Signal::TERM);
    let disconnect = client.packet().expect("DISCONNECT");
    assert_eq!((disconnect[0], disconnect[2]), (0xE0, 0x8B));
    drop(client);
    assert_eq!(broker.wait().code(), Some(0), "{}", broker.log());
}

#[test]
fn the_user_signals_do_not_end_the_broker() {
    let dir = dir();
    let mut broker = Broker::start(dir.path(), "");
    broker.signal(Signal::USR1);
    broker.signal(Signal::USR2);
    assert_eq!(broker.client().connack(&options("a")), 0);
    broker.signal(Signal::TERM);
    assert!(broker.wait().success());
}
