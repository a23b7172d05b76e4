//! A tenant's HTTP service that authorizes publishes and subscriptions.

use crate::support::*;
use mast_core::codec::PacketType;
use mast_tests::http::{Request, Response, Server};
use mast_tests::{Api, Broker, Connect};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

fn use_service(broker: &Broker, service: &Server, settings: &str) {
    sh(
        broker,
        &format!(
            "mast tenant create acme; echo pw | mast user create -t acme ann
         mast identity set -t acme authorization url={} {settings}",
            service.url("/acl")
        ),
    );
}

fn ann(connect: Connect) -> Connect {
    connect.login("acme:ann", "pw")
}

fn body(request: &Request) -> Value {
    serde_json::from_str(&request.body).expect("JSON")
}

/// Responds in EMQX's format with the first level of the topic. It is slow for topics that contain `slow`.
fn emqx_service() -> Server {
    Server::start(|request| {
        let topic = body(request)["topic"].as_str().expect("a topic").to_owned();
        let after = Duration::from_millis(if topic.contains("slow") { 200 } else { 0 });
        Response { after, ..Response::ok(json!({ "result": topic.split('/').next() })) }
    })
}

/// Allows everything, but only while nobody holds the gate.
fn service_behind(gate: Arc<RwLock<()>>) -> Server {
    Server::start(move |_| gate.read().map(|_| Response::with(204, "")).expect("an open gate"))
}

#[test]
fn pipelined_packets_keep_their_order_and_each_decision_is_requested_once() {
    for broker in node_and_cluster("") {
        let service = emqx_service();
        use_service(&broker, &service, "wire=emqx");
        let mut client = ann(Connect::v5("device")).open(&broker);
        let steps = [
            ("allow/slow", 0),
            ("deny/a", 0x87),
            ("allow/a", 0),
            ("ignore", 0x87),
            ("allow/slow", 0),
            ("deny/a", 0x87),
        ];
        let publishes = (2..).zip(steps).flat_map(|(id, (topic, _))| publish(topic, id, &id.to_string()));
        client.send_bytes(&Vec::from_iter(subscribe("allow/slow", 1, 0).into_iter().chain(publishes)));
        client.expect(PacketType::SubAck);
        for (id, (_, reason)) in (2..).zip(steps) {
            // 0x10 says that nobody has subscribed.
            assert_eq!(client.finish_publish(id, 1) & !0x10, reason, "packet {id}");
        }
        assert_eq!([client.message().text(), client.message().text()], ["2", "6"]);
        assert_eq!(service.seen().len(), 5);
        let request = body(&service.seen()[1]);
        assert_eq!(
            ["clientid", "username", "action", "qos", "retain"].map(|key| &request[key]),
            ["device", "ann", "publish", "1", "false"]
        );
        sh(&broker, "mast stream create -t acme s '#'");
        for filter in ["deny/#", "$share/allow/deny/#", "$since/earliest/deny/#"] {
            assert_eq!(client.subscribe(filter, 1), 0x87, "{filter}");
        }
        assert_eq!(client.subscribe("$share/g/allow/#", 1), 1);
        ann(Connect::v5("")).will("deny/will", "", 0, false).expect_refusal(&broker, 0x87);
        ann(Connect::v5("")).will("allow/will", "", 0, false).open(&broker).ping();
    }
}

#[test]
fn a_client_that_publishes_and_disconnects_at_once_loses_nothing() {
    let broker = Broker::with("");
    let service = emqx_service();
    use_service(&broker, &service, "wire=emqx");
    let mut reader = ann(Connect::v5("reader")).open(&broker);
    reader.subscribe("allow/#", 0);
    let mut writer = ann(Connect::v311("writer")).open(&broker);
    writer.publish("allow/slow", "first", 0);
    writer.publish("allow/other", "second", 0);
    writer.send_bytes(&[0xE0, 0]);
    drop(writer);
    assert_eq!([reader.message().text(), reader.message().text()], ["first", "second"]);
}

#[test]
fn a_reconnect_to_the_same_node_keeps_the_last_publishes_of_the_previous_connection() {
    for broker in node_and_cluster("") {
        let service = emqx_service();
        use_service(&broker, &service, "wire=emqx");
        let mut reader = ann(Connect::v5("reader")).open(&broker);
        reader.subscribe("allow/#", 0);
        let node = broker.address();
        let endings: [&[u8]; 4] = [&[0xE0, 0], &[], &[0xE0, 0], &[]];
        for (number, ending) in endings.into_iter().enumerate() {
            let mut writer = ann(Connect::v311("writer")).open_on(mast_tests::ws::tcp(node));
            writer.publish("allow/slow", number.to_string(), 0);
            writer.send_bytes(ending);
        }
        assert_eq!(
            Vec::from_iter(reader.messages(4).iter().map(|message| message.text())),
            ["0", "1", "2", "3"]
        );
        assert_eq!(broker.dropped("connection_closed"), 0.0);
    }
}

#[test]
fn a_reconnect_keeps_a_burst_whose_disconnect_is_still_unread() {
    let broker = Broker::start();
    let service = emqx_service();
    use_service(&broker, &service, "wire=emqx");
    let mut reader = ann(Connect::v5("reader")).open(&broker);
    reader.subscribe("allow/#", 0);
    let mut first = ann(Connect::v311("writer")).will("allow/will", "", 0, false).open(&broker);
    for _ in 0..60 {
        first.publish("allow/slow", "x".repeat(1000), 0);
    }
    first.send_bytes(&[0xE0, 0]);
    ann(Connect::v311("writer")).open(&broker).publish("allow/last", "", 0);
    let topics = Vec::from_iter(reader.messages(61).into_iter().map(|message| message.topic));
    assert_eq!(topics, [&["allow/slow"; 60][..], &["allow/last"]].concat());
}

#[test]
fn a_reconnect_inherits_the_publishes_that_wait_for_the_service() {
    let gate = Arc::new(RwLock::new(()));
    let service = service_behind(Arc::clone(&gate));
    let broker = Broker::start();
    use_service(&broker, &service, "wire=status timeout=10s");
    let mut reader = ann(Connect::v5("reader")).open(&broker);
    reader.subscribe("t/#", 0);
    let closed = gate.write().expect("the gate");
    let mut first = ann(Connect::v311("writer")).open(&broker);
    let topics = Vec::from_iter((0..60).map(|number| format!("t/{number}")));
    for topic in &topics {
        first.publish(topic, "x", 0);
    }
    first.send_bytes(&[0xE0, 0]);
    broker.until("the request", || service.seen().len() == 2);
    let _second = ann(Connect::v311("writer")).open(&broker);
    drop(closed);
    assert_eq!(Vec::from_iter(reader.messages(60).into_iter().map(|message| message.topic)), topics);
}

#[test]
fn a_silent_service_delays_a_reconnect_only_briefly() {
    let gate = Arc::new(RwLock::new(()));
    let service = service_behind(Arc::clone(&gate));
    let broker = Broker::start();
    use_service(&broker, &service, "wire=status timeout=10s");
    let _closed = gate.write().expect("the gate");
    let mut first = ann(Connect::v5("device")).open(&broker);
    first.publish("a", "x", 0);
    broker.until("the request", || service.seen().len() == 1);
    ann(Connect::v5("device")).open(&broker).ping();
    // A timeout of the service would give 0x89.
    assert_eq!(first.recv().bytes[..3], [0xE0, 1, 0x8E]);
    broker.until("the drop counter", || broker.dropped("connection_closed") == 1.0);
}

#[test]
fn a_decision_expires() {
    let broker = Broker::with("");
    let is_first = AtomicBool::new(true);
    let service =
        Server::start(move |_| Response::ok(json!({ "allow": is_first.swap(false, Ordering::Relaxed) })));
    use_service(&broker, &service, "wire=mast cache_ttl=1s");
    let mut client = ann(Connect::v5("device")).open(&broker);
    assert!(client.publish("a", "", 1) < 0x80);
    let request = body(&service.seen()[0]);
    assert_eq!(
        ["tenant", "client_id", "topic", "action"].map(|key| &request[key]),
        ["acme", "device", "a", "publish"]
    );
    broker.until("the expiry", || client.publish("a", "", 1) == 0x87);
}

#[test]
fn a_short_outage_of_the_service_only_delays_a_client() {
    let broker = Broker::with("");
    let requests = AtomicUsize::new(0);
    let service = Server::start(move |_| {
        Response::with(if requests.fetch_add(1, Ordering::Relaxed) < 2 { 502 } else { 204 }, "")
    });
    use_service(&broker, &service, "wire=emqx");
    assert_eq!(ann(Connect::v5("device")).open(&broker).subscribe("a", 1), 1);
    assert_eq!(service.seen().len(), 3);
}

#[test]
fn a_lasting_outage_of_the_service_disconnects_without_an_acknowledgement() {
    let broker = Broker::with("");
    let service = Server::start(|_| Response::with(502, ""));
    use_service(&broker, &service, "wire=emqx timeout=400ms no_match=allow");
    for (connect, packet) in [
        (Connect::v5("a"), subscribe("a", 1, 1)),
        (Connect::v5("b"), publish("a", 1, "")),
        (Connect::v311("c"), vec![0x82, 6, 0, 1, 0, 1, b'a', 1]),
        (Connect::v311("d"), vec![0x32, 5, 0, 1, b'a', 0, 1]),
        (Connect::v311("e"), vec![0x30, 3, 0, 1, b'a']),
    ] {
        let mut client = ann(connect).open(&broker);
        client.send_bytes(&packet);
        assert!(client.expect_end(0x89).is_empty(), "{packet:?}");
    }
    sh(&broker, &format!("mast identity set -t acme authorization 'url={}'", service.url("/${topic}")));
    ann(Connect::v5("f")).will("will", "", 0, false).expect_refusal(&broker, 0x88);
    // No URL can hold this topic. Its denial does not end the alarm.
    assert_eq!(ann(Connect::v5("g")).open(&broker).publish("..", "", 1), 0x87);
    let alarms = Api::bootstrap(&broker).get("/api/v1/alarms").items("kind");
    assert!(alarms.contains(&"authorization".to_owned()));
}

#[test]
fn a_fleet_waits_beyond_the_timeout_while_the_service_keeps_responding() {
    let broker = Broker::with("[limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n");
    let service = Server::start(|_| Response { after: Duration::from_secs(1), ..Response::with(204, "") });
    use_service(&broker, &service, "wire=emqx timeout=5s");
    // Seven rounds of 64 requests.
    let mut fleet = Vec::from_iter((0..400).map(|_| ann(Connect::v5("")).open(&broker)));
    for client in &mut fleet {
        client.send_bytes(&subscribe("a", 1, 1));
    }
    for client in &mut fleet {
        assert_eq!(client.expect(PacketType::SubAck).codes()[0], 1);
    }
}

#[test]
fn a_closed_connection_gives_up_its_request() {
    let broker = Broker::with("[limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n");
    let gate = Arc::new(RwLock::new(()));
    let closed = gate.write().unwrap();
    let service = service_behind(Arc::clone(&gate));
    use_service(&broker, &service, "wire=emqx timeout=10s");
    // Each connection takes over from the previous one. There are more of them than request slots.
    for count in 1..=70 {
        let mut client = ann(Connect::v5("device")).open(&broker);
        client.send_bytes(&subscribe("a", 1, 1));
        broker.until("the request", || service.seen().len() >= count);
    }
    let alarms = Api::bootstrap(&broker).get("/api/v1/alarms").items("kind");
    assert!(!alarms.contains(&"authorization".to_owned()), "a request has timed out");
    drop(closed);
}

#[test]
fn a_changed_service_applies_to_connected_clients_and_the_cache_is_bounded() {
    let broker = Broker::with("");
    let service = emqx_service();
    use_service(&broker, &service, "wire=emqx cache_ttl=10m");
    let mut client = ann(Connect::v5("device")).open(&broker);
    assert_eq!(client.publish("ignore", "", 1), 0x87);
    sh(&broker, "mast identity set -t acme authorization no_match=allow");
    assert!(client.publish("ignore", "", 1) < 0x80);
    for number in (0..200).chain(0..200) {
        assert!(client.publish(&format!("allow/{number:0>400}"), "", 1) < 0x80);
    }
    assert!(service.seen().len() > 300);
}

#[test]
fn a_silent_service_delays_only_its_own_tenant() {
    let broker =
        Broker::with("[node]\nshards = 1\n[limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n");
    let gate = Arc::new(RwLock::new(()));
    let closed = gate.write().unwrap();
    let silent = service_behind(Arc::clone(&gate));
    use_service(&broker, &silent, "wire=emqx timeout=10s");
    let healthy = emqx_service();
    sh(&broker, &format!("mast identity set -t default authorization wire=emqx url={}", healthy.url("/")));
    let mut waiting = Vec::from_iter((0..100).map(|_| ann(Connect::v5("")).open(&broker)));
    waiting.iter_mut().for_each(|client| client.send_bytes(&publish("a", 1, "")));
    broker.until("a request", || !silent.seen().is_empty());
    let mut neighbour = broker.client("");
    assert_eq!(["allow", "deny"].map(|filter| neighbour.subscribe(filter, 1)), [1, 0x87]);
    drop(closed);
    waiting.iter_mut().for_each(|client| assert!(client.finish_publish(1, 1) < 0x80));
}

#[test]
fn a_connect_that_waits_for_the_service_does_not_escape_a_suspension() {
    let broker = Broker::with("");
    let gate = Arc::new(RwLock::new(()));
    let closed = gate.write().unwrap();
    let service = service_behind(Arc::clone(&gate));
    use_service(&broker, &service, "wire=emqx timeout=10s");
    let mut client = ann(Connect::v5("device")).will("will", "", 0, false).start_on(broker.tcp());
    broker.until("the request", || !service.seen().is_empty());
    sh(&broker, "mast tenant suspend acme");
    drop(closed);
    assert_eq!(client.expect(PacketType::ConnAck).reason(), 0x8A);
}

#[test]
fn a_connect_that_waits_for_its_predecessor_does_not_escape_a_ban() {
    let gate = Arc::new(RwLock::new(()));
    let service = service_behind(Arc::clone(&gate));
    let broker = Broker::start();
    use_service(&broker, &service, "wire=status timeout=10s");
    let _closed = gate.write().expect("the gate");
    let mut first = ann(Connect::v5("device")).open(&broker);
    first.publish("a", "x", 0);
    broker.until("the request", || service.seen().len() == 1);

    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("a socket");
    socket.bind(&std::net::SocketAddr::from(([127, 0, 0, 77], 0)).into()).expect("bind");
    socket.connect(&broker.address().into()).expect("connect");
    let mut second = ann(Connect::v5("device")).start_on(std::net::TcpStream::from(socket));
    // On a slow machine, the wait is over before this is seen.
    broker.until("the admission", || {
        broker.metric_sum("mast_tenant_connections") == 2.0 || broker.metric("mast_takeovers_total") == 1.0
    });
    sh(&broker, "mast ban add -t acme --source 127.0.0.77");
    let reasons = Vec::from_iter(second.expect_closed().iter().map(|packet| packet.reason()));
    std::assert_matches!(reasons[..], [0x8A] | [0, 0x98]);
}

#[test]
fn a_namesake_does_not_inherit_the_subscriptions_of_a_superuser() {
    let broker = start_after(
        "mast passwd -c -b guests ann other",
        "[listener.main]\nbind = ['{ip}']\nport = 1883\n\
         [listener.guest]\nbind = ['{ip}']\nport = 18831\npassword_file = '{dir}/guests'",
    );
    let service = emqx_service();
    sh(&broker, "echo pw | mast user create ann --superuser true");
    sh(&broker, &format!("mast identity set -t default authorization url={} wire=emqx", service.url("/acl")));
    let connect = |password: &str| Connect::v5("device").persistent().login("ann", password);
    let mut superuser = connect("pw").open(&broker);
    assert_eq!(superuser.subscribe("deny/#", 1), 1);
    superuser.disconnect();
    let guest = connect("other").open_on(mast_tests::ws::tcp(broker.at(18831)));
    assert!(!guest.connack().session_present());
}

#[test]
fn a_recreated_user_does_not_inherit_the_decisions_for_its_predecessor() {
    for mut broker in node_and_cluster("") {
        let service = emqx_service();
        use_service(&broker, &service, "wire=emqx");
        let connect = ann(Connect::v5("device").persistent());
        let mut client = connect.open(&broker);
        assert_eq!(client.subscribe("allow/#", 1), 1);
        client.disconnect();
        sh(&broker, "mast user delete -t acme ann; echo pw | mast user create -t acme ann");
        broker.restart();
        for is_resumed in [false, true] {
            let client = connect.open(&broker);
            assert_eq!(client.connack().session_present(), is_resumed);
            client.disconnect();
        }
    }
}

#[test]
fn status_401_denies_one_topic_and_is_not_an_outage() {
    for wire in ["mast", "emqx"] {
        let service = Server::start(|request| match body(request)["topic"].as_str() {
            Some("closed") => Response::with(401, ""),
            _ => Response::ok(json!({ "result": "allow" })),
        });
        let broker = Broker::start();
        use_service(&broker, &service, &format!("wire={wire}"));
        let mut client = ann(Connect::v5("c")).open(&broker);
        assert_eq!(client.publish("closed", "x", 1), 0x87, "{wire}");
        assert!(client.publish("open", "x", 1) < 0x80, "{wire}");
        assert_eq!(client.subscribe("closed", 1), 0x87, "{wire}");
        let alarms = Api::bootstrap(&broker).get("/api/v1/alarms").items("kind");
        assert!(!alarms.contains(&"authorization".to_owned()), "{wire}");
    }
}

#[test]
fn a_ping_overtakes_the_publishes_that_wait_for_the_service() {
    let gate = Arc::new(RwLock::new(()));
    let service = service_behind(Arc::clone(&gate));
    let broker = Broker::start();
    use_service(&broker, &service, "wire=status timeout=10s");
    let mut client = ann(Connect::v5("device")).open(&broker);
    let closed = gate.write().expect("the gate");
    client.send_bytes(&[publish("a", 1, &"x".repeat(20_000)), vec![0xC0, 0], publish("b", 2, "x")].concat());
    assert_eq!(client.recv().bytes[0], 0xD0);
    client.send_bytes(&[vec![0xC0, 0], publish("c", 3, "x")].concat());
    assert_eq!(client.recv().bytes[0], 0xD0);
    drop(closed);
    for id in 1..=3 {
        assert!(client.finish_publish(id, 1) < 0x80);
    }
}
