//! Webhooks and NATS: formats, outages of the target, and the death of the connector's owner.

use crate::support::*;
use base64::Engine;
use mast_tests::http::{Response, Server};
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Connect, Property, client::Out};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

pub const PATH: &str = "/api/v1/tenants/default/connectors/c";
const TOPICS: usize = 3;
const STEP: usize = 300;

pub fn create(api: &Api, mut settings: Value) {
    (settings["retry_min"], settings["retry_max"]) = (json!("20ms"), json!("200ms"));
    api.put(PATH, &json!({ "settings": settings })).ok();
}

pub fn envelopes(body: &str) -> Vec<Value> {
    serde_json::from_str(body).expect("an array")
}

/// Waits until the connector is connected, and returns 0 if it runs on the edge `a`, or 1 for `b`.
pub fn connected_owner(broker: &Broker, api: &Api) -> usize {
    let mut view = Value::Null;
    broker.until("the connection", || {
        view = api.get(PATH).json();
        view["state"] == "connected"
    });
    usize::from(view["node"] == "b")
}

/// Runs a connector through an outage of its target and the loss of its edge, and checks that every message arrives in
/// order. `received` returns the ID and payload of each message that the target has stored.
pub fn survives(mut settings: Value, set_down: impl Fn(bool), received: impl Fn() -> Vec<(String, String)>) {
    let servers = Servers::start(1);
    let mut edges = Vec::from(["a", "b"].map(|name| edge(&servers, name, 8, "lease = '5s'")));
    let apis = mast_tests::cluster::apis([&edges[0], &edges[1]]);
    (settings["topics"], settings["timeout"]) = (json!(["t/#"]), json!("2s"));
    create(&apis[0], settings);
    let owner = connected_owner(&edges[0], &apis[0]);
    let (api, mut owner, other) = (&apis[1 - owner], edges.swap_remove(owner), &edges[0]);
    let mut writer = other.client("");
    let mut send = |step: usize| {
        publish_many(&mut writer, STEP, |n, id| {
            publish(&format!("t/{}", n % TOPICS), id, &(step * STEP + n).to_string())
        })
    };

    send(0);
    other.until("the first deliveries", || api.get(PATH).ok()["delivered"].as_u64() >= Some(STEP as u64));
    set_down(true);
    send(1);
    other.until("the failure", || api.get(PATH).ok()["state"] == "retrying");
    owner.kill();
    send(2);
    set_down(false);
    other.until("all messages", || {
        received().iter().map(|(id, _)| id).collect::<std::collections::BTreeSet<_>>().len() >= 3 * STEP
    });

    let (mut next, mut ids): ([usize; TOPICS], _) = (std::array::from_fn(|topic| topic), BTreeMap::new());
    for (id, payload) in received() {
        let number: usize = payload.parse().expect("a number");
        let next = &mut next[number % TOPICS];
        assert!(number <= *next, "{number} arrived before {next}");
        *next = (*next).max(number + TOPICS);
        assert_eq!(*ids.entry(number).or_insert(id.clone()), id, "a repeated message keeps its ID");
    }
    assert_eq!(ids.len(), 3 * STEP);
}

#[test]
fn a_webhook_connector_survives_an_outage_and_the_loss_of_its_edge() {
    let (down, stored) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Vec::new())));
    let (is_down, store) = (Arc::clone(&down), Arc::clone(&stored));
    let server = Server::start(move |request| {
        // Record refused requests too, so that the IDs of retried messages are compared.
        let text = |envelope: &Value, field: &str| envelope[field].as_str().expect("text").to_owned();
        store.lock().expect("a lock").extend(
            envelopes(&request.body).iter().map(|envelope| (text(envelope, "id"), text(envelope, "payload"))),
        );
        Response::with(if is_down.load(Ordering::SeqCst) { 503 } else { 204 }, "")
    });
    survives(
        json!({ "url": [server.url("/hook")] }),
        |on| down.store(on, Ordering::SeqCst),
        || stored.lock().expect("a lock").clone(),
    );
}

/// The subject, headers and payload of each message in the stream `s`.
pub fn stream_messages(servers: &Servers) -> Vec<(String, String, String)> {
    let get = |seq: usize| {
        let answer = servers.tell(0, "STREAM.MSG.GET.s", &json!({ "seq": seq }).to_string())?;
        let message = answer.get("message")?;
        let decode = |field: &str| {
            String::from_utf8(
                base64::engine::general_purpose::STANDARD.decode(message[field].as_str()?).ok()?,
            )
            .ok()
        };
        Some((message["subject"].as_str()?.to_owned(), decode("hdrs")?, decode("data")?))
    };
    (1..).map_while(get).collect()
}

pub fn with_stream(subjects: &str) -> Servers {
    let servers = Servers::start(1);
    let config = json!({ "name": "s", "subjects": [subjects] }).to_string();
    let created = (0..600).any(|_| {
        std::thread::sleep(std::time::Duration::from_millis(50));
        servers.tell(0, "STREAM.CREATE.s", &config).is_some_and(|answer| answer.get("error").is_none())
    });
    assert!(created);
    servers
}

#[test]
fn a_jetstream_connector_survives_an_outage_and_the_loss_of_its_edge() {
    let target = with_stream("t.>");
    let received = || {
        stream_messages(&target)
            .into_iter()
            .map(|(_, headers, payload)| {
                (headers.split_once("Mast-Id: ").expect("an ID").1[..32].to_owned(), payload)
            })
            .collect()
    };
    survives(
        json!({ "url": target.urls(), "jetstream": true }),
        |down| if down { target.kill(0) } else { target.run(0) },
        received,
    );
}

#[test]
fn a_nats_connector_forwards_both_ways_and_escapes_topics_and_properties() {
    let target = with_stream("out.>");
    let brokers = [(); 3].map(|()| Broker::start());
    let settings = [
        json!({ "url": target.urls(), "topics": ["# both 1 a/ out/"] }),
        json!({ "url": target.urls(), "topics": ["out/# in"] }),
        json!({ "url": target.urls(), "topics": ["out/# in"], "jetstream": true, "stream": "s" }),
    ];
    let mut readers = Vec::new();
    for (broker, settings) in brokers.iter().zip(settings) {
        create(&Api::bootstrap(broker), settings);
        broker.until("the connection", || Api::bootstrap(broker).get(PATH).ok()["state"] == "connected");
        readers.push_mut(broker.client("")).subscribe("#", 1);
    }
    let props = [Property::UserProperty("x: 1 Nats-Rollup", "all")];
    brokers[0].client("").publish_out(&Out {
        topic: "a/$JS.API/> *",
        payload: b"x",
        qos: 1,
        retain: false,
        dup: false,
        id: 0,
        props: &props,
    });
    for (reader, topic) in readers.iter_mut().zip(["a/$JS.API/> *", "out/$JS.API/> *", "out/$JS.API/> *"]) {
        let message = reader.message();
        assert_eq!((&*message.topic, &*message.props.user[0].0), (topic, "x: 1 Nats-Rollup"));
        reader.assert_quiet();
    }
    let [(subject, headers, _)] = &stream_messages(&target)[..] else { panic!("one message") };
    assert!(
        subject == "out.%24JS%2EAPI.%3E%20%2A" && !headers.contains("\nNats-Rollup"),
        "{subject} {headers}"
    );

    Api::bootstrap(&brokers[2]).patch(PATH, &json!({ "settings": { "enabled": false } })).ok();
    publish_many(&mut brokers[0].client(""), 100, |n, id| publish("a/n", id, &n.to_string()));
    sh(&brokers[2], "mast connector enable c");
    crate::connectors::bridges::expect_numbers(&mut readers[2], 100);
}

#[test]
fn a_webhook_is_signed_and_a_rejected_message_becomes_a_dead_letter() {
    let server =
        Server::start(|request| Response::with(if request.body.contains("poison") { 422 } else { 200 }, ""));
    let broker = Broker::start();
    let url = server.url("/hook");
    sh(
        &broker,
        &format!(
            "mast connector create c url={url} 'topics=t/#' hmac_secret=key dead_letter_topic=dead enabled=false"
        ),
    );
    let mut client = broker.client("");
    client.subscribe("dead", 1);
    publish_many(&mut client, 9, |n, id| publish("t/a", id, if n == 4 { "poison" } else { "fine" }));
    sh(&broker, "mast connector test c; mast connector enable c");
    assert_eq!(client.message().text(), "poison");
    broker.until("the counts", || {
        let view = Api::bootstrap(&broker).get(PATH).ok();
        [&view["delivered"], &view["dead_lettered"], &view["backlog"]] == [8, 1, 0]
    });
    let first = &server.seen()[0];
    assert_eq!(envelopes(&first.body).len(), 9);
    let (time, signature) = first
        .head
        .split_once("mast-signature: t=")
        .and_then(|(_, rest)| rest.split_once(",v1="))
        .expect("a signature");
    broker.write("signed", &format!("{time}.{}", first.body));
    assert_contains(&sh(&broker, "openssl dgst -sha256 -hmac key signed"), &[&signature[..64]]);
}

#[test]
fn client_events_reach_a_webhook_in_order() {
    for broker in node_and_cluster("") {
        let server = Server::start(|_| Response::ok(""));
        let api = Api::bootstrap(&broker);
        create(&api, json!({ "url": [server.url("/")], "events": ["connect", "subscribe", "disconnect"] }));
        let events = |client: &str| {
            server
                .seen()
                .iter()
                .flat_map(|request| envelopes(&request.body))
                .filter(|event| event["client_id"] == client)
                .collect::<Vec<_>>()
        };
        // Consecutive connections go to different edges, and both must know the connector.
        for probe in ["probe1", "probe2"] {
            broker.until("an event", || {
                (0..2).all(|_| {
                    broker.client(probe).disconnect();
                    !events(probe).is_empty()
                })
            });
        }
        let mut client = Connect::v5("dev").open(&broker);
        client.subscribe("#", 1);
        broker.client("other").disconnect();
        client.assert_quiet();
        client.disconnect();
        broker.until("three events", || events("dev").len() == 3);
        let events = events("dev");
        assert!(
            events.iter().map(|event| &event["type"]).eq(["connect", "subscribe", "disconnect"]),
            "{events:?}"
        );
        assert!(
            events
                .iter()
                .all(|event| event["connection"].is_u64() && event["connection"] == events[0]["connection"]),
            "{events:?}"
        );
    }
}

#[test]
fn the_clients_of_a_killed_node_or_edge_get_one_disconnect_event() {
    let (server, servers) = (Server::start(|_| Response::ok("")), Servers::start(1));
    let settings = json!({ "url": [server.url("/")], "events": ["disconnect"] });
    let reasons = |client: &str| {
        let events = Vec::from_iter(server.seen().iter().flat_map(|request| envelopes(&request.body)));
        let own = events.iter().filter(|event| event["client_id"] == client);
        let by_id =
            BTreeMap::from_iter(own.map(|event| (event["id"].to_string(), event["reason"].to_string())));
        Vec::from_iter(by_id.into_values())
    };
    let expect = |broker: &Broker, prefix: &str| {
        let clients = ["clean", "persistent"].map(|kind| format!("{prefix}-{kind}"));
        broker.until("the events", || clients.iter().all(|client| !reasons(client).is_empty()));
        let marker = format!("{prefix}-{}", server.seen().len());
        broker.client(&marker).disconnect();
        broker.until("a later event", || !reasons(&marker).is_empty());
        clients.iter().for_each(|client| assert_eq!(reasons(client), ["\"broker failure\""], "{client}"));
    };
    let connect = |broker: &Broker, prefix: &str| {
        [Connect::v5(&format!("{prefix}-clean")), Connect::v5(&format!("{prefix}-persistent")).persistent()]
            .map(|connect| connect.open(broker))
    };

    let mut node = Broker::start();
    create(&Api::bootstrap(&node), settings.clone());
    let _clients = connect(&node, "node");
    for _ in 0..2 {
        node.crash();
        expect(&node, "node");
    }

    let [a, mut b] = ["a", "b"].map(|name| edge(&servers, name, 8, "lease = '5s'\ngrace = '1s'"));
    create(&mast_tests::cluster::apis([&a, &b])[0], settings);
    let _clients = connect(&b, "edge");
    b.kill();
    expect(&a, "edge");
}

#[test]
fn a_tenant_connector_reaches_only_allowed_destinations_and_never_exposes_secrets() {
    let (allowed, other) = (Server::start(|_| Response::ok("")), Server::start(|_| Response::ok("")));
    let port = allowed.url("").rsplit(':').next().expect("a port").to_owned();
    // A host name allows only public addresses, so `localhost` grants nothing.
    let broker = Broker::with(&format!("[connectors]\nallow = ['localhost', '127.0.0.1:{port}']"));
    let api = Api::bootstrap(&broker).for_tenant("default");
    let put = |settings: Value| api.put(PATH, &json!({ "settings": settings }));
    let works = || api.post(&format!("{PATH}/test"), &json!({})).ok()["ok"] == true;
    if put(json!({ "url": [other.url("/")], "topics": ["t"] })).status < 300 {
        broker.client("").publish("t", "x", 1);
        broker.until("the refusal", || api.get(PATH).ok()["last_error"].to_string().contains("not allowed"));
        assert!(!works());
    }
    assert_eq!(put(json!({ "url": ["https://localhost"], "topics": ["t"], "ca_file": broker.dir().join("mast.toml") })).status, 422);
    put(json!({ "url": [allowed.url("/")], "topics": ["t"], "token": "hunter2", "headers": ["x-key: hunter3"] })).ok();
    assert!(works());
    let elsewhere = json!({ "settings": { "url": [allowed.url("/other")] } }).to_string();
    assert_eq!(
        api.send("PATCH", PATH, "", elsewhere.as_bytes()).status,
        422,
        "a secret does not follow a new target"
    );
    assert_eq!(api.send("PATCH", PATH, "If-Match: \"0\"\r\n", elsewhere.as_bytes()).status, 412);
    broker.client("").publish("t", "x", 1);
    broker.until("a request", || {
        allowed
            .seen()
            .iter()
            .any(|request| request.head.contains("hunter2") && request.head.contains("hunter3"))
    });
    let shown = [api.get(PATH).text, api.get("/api/v1/audit").text, broker.log()].concat();
    assert!(!shown.contains("hunter") && other.seen().is_empty(), "{shown}");
    assert_ne!(
        Connect::v5("$connector/c").attempt(&broker).1.reason(),
        0,
        "no client can take over its session"
    );
}

#[test]
fn no_connector_reaches_the_clusters_own_subjects() {
    let servers = Servers::start(1);
    let broker = edge(&servers, "a", 2, "[connectors]\nallow = ['127.0.0.0/8']");
    let api = Api::bootstrap(&broker).for_tenant("default");
    create(
        &api,
        json!({ "url": servers.urls(), "topics": ["# both 1 bus/ \"\""], "dead_letter_topic": "dead" }),
    );
    broker.until("the connection", || api.get(PATH).ok()["state"] == "connected");
    let mut spy = broker.client("");
    spy.subscribe("bus/#", 1);
    Connect::v5("stored").persistent().open(&broker).retain("traffic", "x", 1);
    spy.assert_quiet();
    spy.unsubscribe(&["bus/#"]);
    spy.subscribe("dead", 1);
    broker.client("").publish("bus/mast/forged", "x", 1);
    assert_eq!(spy.message().topic, "dead");
}
