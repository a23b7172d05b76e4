//! Devices that reconnect: what that writes, and a whole fleet at once.

use crate::support::{publish, publish_many};
use mast_core::codec::PacketType;
use mast_tests::cluster::Cluster;
use mast_tests::nats_client::NatsClient;
use mast_tests::{Broker, Client, Connect, Property, SubOptions};
use serde_json::{Value, json};

/// The revision of the latest matching key in the state bucket.
fn revision(core: &Broker, keys: &str) -> u64 {
    let request = json!({ "last_by_subj": format!("$KV.mast_state.{keys}") }).to_string();
    let response =
        NatsClient::to(core).expect("a server").request("$JS.API.STREAM.MSG.GET.KV_mast_state", &request);
    let response: Value = serde_json::from_str(&response.expect("a response")).expect("JSON");
    response["message"]["seq"].as_u64().expect("a key")
}

#[test]
fn a_device_that_returns_rewrites_neither_its_owner_nor_an_unchanged_subscription() {
    let cluster = Cluster::start();
    let visit = |qos| {
        let mut device = Connect::v5("device").persistent().open(&cluster.edges[0]);
        assert_eq!(device.subscribe("command", qos), qos);
        device.disconnect();
        ["owners.>", "clients.default.device.filter.*"].map(|keys| revision(&cluster.cores[0], keys))
    };
    let first = visit(1);
    assert_eq!(visit(1), first);
    assert!(visit(2)[1] > first[1]);
}

#[test]
fn a_repeated_subscription_still_guarantees_its_retained_messages_across_a_crash() {
    let mut broker = Broker::of_cluster("");
    let mut publisher = broker.client("publisher");
    for topic in ["config/1", "config/2"] {
        publisher.retain(topic, topic, 1);
    }
    let connect = Connect::v5("device").persistent().prop(Property::ReceiveMaximum(1));
    let options = SubOptions::new(mast_tests::client::qos(1));
    let filters = [("command", options), ("config/+", options)];
    let mut device = connect.open(&broker);
    device.subscribe_all(&filters, &[]);
    device.messages(2);
    device.disconnect();
    let mut device = connect.open(&broker);
    device.subscribe_all(&filters, &[]);
    broker.crash();
    let received = connect.open(&broker).messages(2);
    assert_eq!(Vec::from_iter(received.iter().map(|message| message.text())), ["config/1", "config/2"]);
}

/// More than an edge takes over at a time.
const FLEET: usize = 900;

fn connect_all(edge: &Broker, is_resumed: bool) -> Vec<Client> {
    let start = |n| Connect::v5(&format!("device{n}")).persistent().start_on(edge.tcp());
    let mut devices = Vec::from_iter((0..FLEET).map(start));
    for device in &mut devices {
        let connack = device.expect(PacketType::ConnAck);
        assert_eq!(connack.reason(), 0);
        assert_eq!(connack.session_present(), is_resumed);
    }
    devices
}

#[test]
fn the_fleet_of_a_killed_edge_resumes_elsewhere_at_once_and_each_device_gets_its_own_commands() {
    let mut cluster = Cluster::start();
    let mut devices = connect_all(&cluster.edges[0], false);
    let options = SubOptions::new(mast_tests::client::qos(1));
    for (n, device) in devices.iter_mut().enumerate() {
        device.send_subscribe(&[(&format!("command/{n}"), options)], &[]);
    }
    for device in &mut devices {
        device.expect(PacketType::SubAck);
    }
    cluster.edges[0].kill();
    drop(devices);
    publish_many(&mut cluster.edges[1].client("service"), 2 * FLEET, |n, id| {
        publish(&format!("command/{}", n % FLEET), id, &n.to_string())
    });
    for (n, device) in connect_all(&cluster.edges[1], true).iter_mut().enumerate() {
        for expected in [n, n + FLEET] {
            assert_eq!(device.message().text(), expected.to_string());
        }
    }
}

/// The number of messages in a stream, by matching subject.
fn subjects(core: &Broker, stream: &str, filter: &str) -> serde_json::Map<String, Value> {
    let request = json!({ "subjects_filter": filter }).to_string();
    let response =
        NatsClient::to(core).expect("a server").request(&format!("$JS.API.STREAM.INFO.{stream}"), &request);
    let response: Value = serde_json::from_str(&response.expect("a response")).expect("JSON");
    response["state"]["subjects"].as_object().cloned().unwrap_or_default()
}

#[test]
fn the_progress_of_a_broadcast_takes_few_writes_and_survives_its_edge() {
    let mut cluster = Cluster::start();
    let mut devices = connect_all(&cluster.edges[0], false);
    for device in &mut devices {
        device.send_subscribe(&[("all", SubOptions::new(mast_tests::client::qos(1)))], &[]);
    }
    for device in &mut devices {
        device.expect(PacketType::SubAck);
    }
    let mut service = cluster.edges[1].client("service");
    let keys =
        |filter| subjects(&cluster.cores[0], "KV_mast_state", &format!("$KV.mast_state.{filter}")).len();
    // A shard ends one flush before it begins the next, so later rounds show that the first is stored.
    let rounds = 6;
    for round in 0..rounds {
        let before = revision(&cluster.cores[0], "owners.>");
        service.publish("all", round.to_string(), 1);
        for device in &mut devices {
            assert_eq!(device.message().text(), round.to_string());
        }
        cluster.edges[0].until("a page is written", || revision(&cluster.cores[0], "owners.>") > before);
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
    assert!(keys("clients.*.*.cursor") + keys("owners.*.cursors.>") < FLEET / 2);
    cluster.edges[0].kill();
    drop(devices);
    service.publish("all", "last", 1);
    for device in &mut connect_all(&cluster.edges[1], true) {
        loop {
            match device.message().text() {
                "0" => panic!("the first broadcast is repeated"),
                "last" => break,
                _ => {}
            }
        }
    }
}

#[test]
fn a_deeper_partition_key_spreads_a_fleet_and_keeps_each_backlog() {
    let cluster = Cluster::start();
    let [api, _] = cluster.apis();
    let filters = [("acme/dev/7/state", 1), ("acme/dev/7/#", 1), ("acme/dev/#", 200)];
    for (filter, _) in filters {
        let mut reader = Connect::v5(filter).persistent().open(&cluster.edges[1]);
        reader.subscribe(filter, 1);
        reader.disconnect();
    }
    let mut fleet = cluster.edges[0].client("fleet");
    api.put("/api/v1/cluster/partitions", &json!({ "count": 4, "levels": 1 })).is(422, "invalid");
    for levels in ["2", "3"] {
        api.run(&["cluster", "partitions", "4", "--levels", levels]);
        publish_many(&mut fleet, 200, |n, id| publish(&format!("acme/dev/{n}/state"), id, levels));
    }
    let streams = api.get("/api/v1/cluster").ok()["streams"].take();
    for stream in streams.as_array().unwrap().iter().rev().take(4) {
        let topics = subjects(&cluster.cores[0], stream["name"].as_str().unwrap(), "mast.part.*.msg.>").len();
        assert!((1..100).contains(&topics), "{topics} in {stream}");
    }
    for (filter, count) in filters {
        let mut reader = Connect::v5(filter).persistent().open(&cluster.edges[1]);
        for levels in ["2", "3"] {
            assert!(reader.messages(count).iter().all(|message| message.text() == levels));
        }
    }
}

#[test]
fn offline_sessions_follow_the_restarts_of_their_edge_without_a_write() {
    let mut cluster = Cluster::with("trim_interval = \"1s\"");
    let apis = cluster.apis();
    let path = "/api/v1/tenants/default/sessions";
    let names = Vec::from_iter((10..40).map(|n| format!("device{n}")));
    for name in &names {
        crate::support::subscribe_and_leave(&cluster.edges[0], name, "command");
    }
    let wait_for_sessions = |cluster: &Cluster, edge: usize, count: usize| {
        cluster.edges[edge].until("each session is listed once", || {
            let response = apis[edge].get(path);
            response.status == 200
                && response.ok()["items"].as_array().is_some_and(|items| items.len() == count)
        });
    };
    let owners = revision(&cluster.cores[0], "owners.>");
    cluster.edges[0].terminate();
    let records = revision(&cluster.cores[0], "sessions.>");
    wait_for_sessions(&cluster, 1, names.len());
    cluster.edges[0].launch();
    wait_for_sessions(&cluster, 0, names.len());
    cluster.edges[0].crash();
    wait_for_sessions(&cluster, 1, names.len());
    assert_eq!(revision(&cluster.cores[0], "sessions.>"), records);
    assert_eq!(revision(&cluster.cores[0], "owners.>"), owners);

    // A deletion and a return on either edge must leave each session with exactly one owner.
    assert!(apis[1].delete(&format!("{path}/{}", names[0])).status < 300);
    for (edge, name) in cluster.edges.iter().zip(&names[1..]) {
        Connect::v5(name).persistent().open(edge).disconnect();
    }
    cluster.edges[0].terminate();
    cluster.edges[1].restart();
    wait_for_sessions(&cluster, 1, names.len() - 1);
    cluster.edges[1].client("service").publish("command", "wake", 1);
    for name in &names[1..] {
        assert_eq!(Connect::v5(name).persistent().open(&cluster.edges[1]).message().text(), "wake");
    }
}
