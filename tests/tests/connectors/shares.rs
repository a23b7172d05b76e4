//! Connectors stay within the memory budget and the limit on open files, and leave a share for other tenants.

use crate::support::*;
use mast_tests::certs::Authority;
use mast_tests::http::{Response, Server};
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::{Value, json};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

const TWO_TENANTS: &str = "[limits]\nmemory_budget = '256MiB'\n[tenant.default]\n[tenant.b]\n\
    [listener.main]\nbind = ['{ip}']\nport = 1883\n[listener.b]\nbind = ['{ip}']\nport = 1884\ntenant = 'b'\n";
/// With its topic and header, a message of this size is just below `mqtt.max_packet_size`.
const LARGEST: usize = (4 << 20) - 32;

fn create(api: &Api, tenant: &str, name: &str, mut settings: Value) {
    (settings["retry_min"], settings["retry_max"]) = (json!("100ms"), json!("500ms"));
    api.put(&format!("/api/v1/tenants/{tenant}/connectors/{name}"), &json!({ "settings": settings })).ok();
}

fn connectors(api: &Api) -> Vec<Value> {
    api.get("/api/v1/tenants/default/connectors").ok()["items"].as_array().expect("a list").clone()
}

fn client_of_b(broker: &Broker) -> Client {
    Connect::v5("").open_on(TcpStream::connect(broker.at(1884)).expect("a connection"))
}

/// A server that completes the TCP handshake and never reads, and its URL.
fn silent_server() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    (listener, url)
}

fn peak_mib(broker: &Broker) -> usize {
    let status = broker.proc("status");
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
    kib.expect("VmHWM").parse::<usize>().expect("a number") >> 10
}

#[test]
fn stuck_webhooks_leave_their_backlog_in_the_store_even_after_a_restart() {
    let ((_listener, silent), failing) = (silent_server(), Server::start(|_| Response::with(503, "")));
    let mut broker = Broker::with(TWO_TENANTS);
    let api = Api::bootstrap(&broker);
    for n in 0..20 {
        let url = if n % 3 == 0 { failing.url("/") } else { silent.clone() };
        create(
            &api,
            "default",
            &format!("c{n}"),
            json!({ "url": [url], "topics": ["t"], "enabled": n % 3 != 1 }),
        );
    }
    let (before, payload) = (peak_mib(&broker), "x".repeat(128 << 10));
    publish_many(&mut broker.client(""), 96, |_, id| publish("t", id, &payload));
    for restart in [false, true] {
        if restart {
            broker.restart();
        }
        broker.until("every connector to see its backlog", || {
            connectors(&api).iter().all(|view| view["oldest"].is_u64() && view["backlog"] == 96)
        });
        assert!(client_of_b(&broker).publish("t", "x", 1) < 0x80);
        // One copy of the backlog for each connector would be 240 MiB.
        assert!(peak_mib(&broker) < before + 100, "{} MiB, from {before}", peak_mib(&broker));
    }
}

#[test]
fn the_largest_message_passes_while_another_tenants_connectors_wait_for_their_share() {
    let ((_listener, silent), working) = (silent_server(), Server::start(|_| Response::ok("")));
    let broker = Broker::with(TWO_TENANTS);
    let api = Api::bootstrap(&broker);
    for name in ["c1", "c2", "c3"] {
        create(
            &api,
            "default",
            name,
            json!({ "url": [silent], "topics": ["t"], "timeout": "1h", "format": "raw" }),
        );
    }
    create(&api, "b", "c", json!({ "url": [working.url("/")], "topics": ["t"], "format": "raw" }));
    broker.client("").publish("t", vec![b'x'; LARGEST], 1);
    broker.until("two waiting connectors", || {
        connectors(&api).iter().filter(|view| view["waiting_for"] == "connector_memory").count() == 2
    });
    let mut client = client_of_b(&broker);
    let sizes = [LARGEST, 1, LARGEST, 100_000];
    sizes.iter().for_each(|size| assert_eq!(client.publish("t", vec![b'x'; *size], 1), 0));
    broker.until("the deliveries", || working.seen().len() == sizes.len());
    assert!(working.seen().iter().map(|request| request.body.len()).eq(sizes));
}

#[test]
fn a_backlog_that_was_returned_to_the_store_is_delivered_once_and_in_order() {
    for broker in node_and_cluster("") {
        let (down, stored) = (Arc::new(AtomicBool::new(true)), Arc::new(Mutex::new(Vec::new())));
        let (is_down, store) = (Arc::clone(&down), Arc::clone(&stored));
        let server = Server::start(move |request| {
            if is_down.load(Ordering::SeqCst) {
                return Response::with(503, "");
            }
            let (mut stored, envelopes) =
                (store.lock().expect("a lock"), serde_json::from_str::<Vec<Value>>(&request.body));
            let number = |envelope: &Value| envelope["payload"].as_str()?.trim().parse::<usize>().ok();
            let before = stored.len();
            stored.extend(envelopes.expect("an array").iter().filter_map(number));
            // The target fails again in the middle of the backlog, when the connector has read far ahead.
            is_down.store((before..stored.len()).contains(&200), Ordering::SeqCst);
            Response::ok("")
        });
        let api = Api::bootstrap(&broker);
        create(&api, "default", "c", json!({ "url": [server.url("/")], "topics": ["t"], "batch": 50 }));
        let size = |n: usize| if n % 100 == 50 { 100_000 } else { 2000 };
        publish_many(&mut broker.client(""), 1200, |n, id| {
            publish("t", id, &format!("{n}{}", " ".repeat(size(n))))
        });
        // Enough failed attempts for the session to be paused.
        broker.until("an outage", || server.seen().len() >= 5);
        down.store(false, Ordering::SeqCst);
        broker.until("a second outage", || {
            down.load(Ordering::SeqCst) && connectors(&api)[0]["state"] == "retrying"
        });
        down.store(false, Ordering::SeqCst);
        broker.until("the backlog", || stored.lock().expect("a lock").last() == Some(&1199));
        assert_eq!(*stored.lock().expect("a lock"), Vec::from_iter(0..1200));
        assert_eq!(connectors(&api)[0]["dropped"], 0);
    }
}

#[test]
fn large_messages_cross_a_bridge_in_both_directions_with_a_small_budget() {
    let (hub, site) = (Broker::start(), Broker::with(TWO_TENANTS));
    let settings = json!({ "url": [format!("mqtt://{}", hub.address())], "topics": ["up out", "down in"] });
    create(&Api::bootstrap(&site), "default", "c", settings);
    site.until("the connection", || connectors(&Api::bootstrap(&site))[0]["state"] == "connected");
    let sizes = [LARGEST - 32, 10, LARGEST - 32, 100_000];
    let readers = [(&hub, "up"), (&site, "down")].map(|(broker, topic)| {
        let mut reader = broker.client("");
        reader.subscribe(topic, 1);
        reader
    });
    for size in sizes {
        site.client("").publish("up", vec![b'x'; size], 1);
        hub.client("").publish("down", vec![b'x'; size], 1);
    }
    for mut reader in readers {
        assert!(reader.messages(sizes.len()).iter().map(|message| message.payload.len()).eq(sizes));
    }
}

#[test]
fn a_nats_connector_over_tls_carries_a_burst_and_drops_only_an_oversized_message() {
    let authority = Authority::new("NATS");
    let servers = Servers::configured(1, |dir, ip, text| {
        mast_tests::certs::write(dir, "server", &authority.server(ip.into()));
        let dir = dir.display();
        format!("{text}\ntls {{ cert_file: '{dir}/server.crt', key_file: '{dir}/server.key' }}\n")
    });
    let url = servers.urls()[0].replace("nats://", "natss://");
    let brokers = [Broker::start(), Broker::with("[mqtt]\nmax_packet_size = '512KiB'")];
    for (broker, route) in brokers.iter().zip(["t out", "t in"]) {
        let api = Api::bootstrap(broker);
        create(&api, "default", "c", json!({ "url": [url], "topics": [route], "ca": authority.pem }));
        broker.until("the connection", || connectors(&api)[0]["state"] == "connected");
    }
    let mut reader = brokers[1].client("");
    reader.subscribe("t", 1);
    let size = |n: usize| {
        if n == 7 {
            600_000
        } else if n % 300 == 9 {
            400_000
        } else {
            1000 + n
        }
    };
    publish_many(&mut brokers[0].client(""), 1000, |n, id| publish("t", id, &"x".repeat(size(n))));
    let expected = (0..1000).filter(|n| *n != 7).map(size);
    assert!(reader.messages(999).iter().map(|message| message.payload.len()).eq(expected));
    assert_eq!(connectors(&Api::bootstrap(&brokers[1]))[0]["dropped"], 1);
}

#[test]
fn webhooks_cannot_use_up_the_descriptors() {
    let ((_listener, silent), working) = (silent_server(), Server::start(|_| Response::ok("")));
    let mut broker = Broker::prepared();
    broker.configure(&format!("[node]\nshards = 2\n{TWO_TENANTS}"));
    broker.limit_files(200);
    broker.launch();
    let api = Api::bootstrap(&broker);
    for n in 0..16 {
        let settings = json!({ "url": [silent], "topics": ["t/#"], "concurrency": 16, "timeout": "1h" });
        create(&api, "default", &format!("c{n}"), settings);
    }
    publish_many(&mut broker.client(""), 64, |n, id| publish(&format!("t/{n}"), id, "x"));
    broker.until("a connector without sockets", || {
        connectors(&api).iter().any(|view| view["waiting_for"] == "connector_sockets")
    });
    create(&api, "b", "c", json!({ "url": [working.url("/")], "topics": ["t"] }));
    client_of_b(&broker).publish("t", "x", 1);
    broker.until("the other tenant's delivery", || working.seen().len() == 1);
}
