//! One cause raises one alarm, which names it. The clusters have three `core,edge` nodes.

use crate::cluster::fleet::kill;
use crate::support::assert_contains;
use mast_tests::broker::fresh_ip;
use mast_tests::cluster::{core_config, member};
use mast_tests::http::{Response, Server};
use mast_tests::nats_client::NatsClient;
use mast_tests::paths::assert_qos_0_crosses_no_route;
use mast_tests::{Api, Broker};
use serde_json::{Value, json};

/// Starts the nodes `core1` to `core3`, and returns them with a client for the first one's API.
pub fn three_hosts() -> (Vec<Broker>, Api) {
    let ip = fresh_ip();
    let host = |number| member(&core_config(number, 3, ip).replace("'core'", "'core,edge'"), ip);
    let mut nodes = Vec::from_iter((1..=3).map(host));
    nodes.iter_mut().for_each(Broker::spawn);
    nodes.iter_mut().for_each(Broker::wait_ready);
    let has_token = |node: &&Broker| node.data_dir().join("bootstrap-token").exists();
    let api = Api::at(&nodes[0], Api::bootstrap(nodes.iter().find(has_token).expect("a token")).token());
    until_healthy(&nodes[0], &api, 6);
    (nodes, api)
}

/// Waits until the cluster has this number of members, and no problem or alarm.
pub fn until_healthy(node: &Broker, api: &Api, members: usize) {
    node.until("a healthy cluster", || {
        let status = api.get("/api/v1/cluster").ok();
        status["nodes"].as_array().is_some_and(|nodes| nodes.len() == members)
            && status["problems"] == json!([])
            && subjects(api).is_empty()
    });
}

fn subjects(api: &Api) -> Vec<String> {
    api.get("/api/v1/alarms").items("subject")
}

fn state(status: &Value, name: &str, role: &str) -> Value {
    let mut nodes = status["nodes"].as_array().into_iter().flatten();
    nodes
        .find(|node| node["name"] == name && node["role"] == role)
        .map_or(Value::Null, |node| node["state"].clone())
}

/// Whether each node hosts a feed of a stream. A node whose link is paced leaves its feeds where they are.
fn are_feeds_at_home(nodes: &[Broker], stream: &str) -> bool {
    let subject = format!("$JS.API.CONSUMER.LIST.{stream}");
    let response = NatsClient::to(&nodes[0]).and_then(|mut server| server.request(&subject, ""));
    let list: Value = serde_json::from_str(&response.unwrap_or_default()).unwrap_or_default();
    nodes.iter().zip(["core1", "core2", "core3"]).all(|(node, name)| {
        let mut consumers = list["consumers"].as_array().into_iter().flatten();
        consumers.any(|consumer| consumer["push_bound"] == true && consumer["cluster"]["leader"] == name)
            || node.metric("mast_link_paced") == 1.0
    })
}

#[test]
fn a_drain_is_not_a_problem_of_the_nodes_core() {
    let (nodes, api) = three_hosts();
    assert_qos_0_crosses_no_route(&nodes, &nodes[0], &nodes[2]);

    api.run(&["drain", "core2", "--wait"]);
    let mut status = Value::Null;
    nodes[0].until("both roles to respond", || {
        status = api.get("/api/v1/cluster").ok();
        state(&status, "core2", "edge") == "draining" && state(&status, "core2", "core") != "cut_off"
    });
    assert!(!status["problems"].to_string().contains("core core2: clients"), "{status}");
    assert_contains(&status["problems"].to_string(), &["edge core2: clients: draining"]);
    nodes[0].until("one alarm, and a core that is ready", || {
        subjects(&api) == ["core2/drain"]
            && state(&api.get("/api/v1/cluster").ok(), "core2", "core") == "ready"
    });
    api.run(&["drain", "core2", "--undo"]);
    until_healthy(&nodes[0], &api, 6);

    let _clients = Vec::from_iter((0..100).map(|number| nodes[1].client(&format!("c{number}"))));
    let (is_done, _, error) =
        api.command(&["drain", "core2", "--rate", "1", "--wait", "--timeout", "1s"], "");
    assert!(!is_done);
    assert_contains(&error, &["core2"]);
    assert!(error.contains("clients left") || error.contains("did not report"), "{error}");
}

#[test]
fn a_dead_host_sends_one_message_and_one_when_it_is_back() {
    let chat = Server::start(|_| Response::ok(""));
    let (mut nodes, api) = three_hosts();
    let url = format!("url={}", chat.url("/"));
    api.run(&["connector", "create", "chat", &url, "format=raw", "topics=$SYS-alarms"]);
    let messages = || {
        let events = chat.seen().into_iter().map(|request| serde_json::from_str::<Value>(&request.body));
        Vec::from_iter(events.map(|event| event.expect("JSON")["text"].as_str().expect("text").to_owned()))
    };
    for stream in ["KV_mast_state", "MAST_LOG_1"] {
        nodes[0].until("a feed on each node", || are_feeds_at_home(&nodes, stream));
    }

    kill(&mut nodes[2]);
    nodes[0].until("the election", || {
        api.get("/api/v1/cluster").ok()["streams"].as_array().is_some_and(|streams| streams.len() == 4)
    });
    nodes[0].until("a recorded alarm", || !api.get("/api/v1/alarm-history").items("subject").is_empty());
    nodes[0].until("a message", || !messages().is_empty());
    assert!(messages()[0].starts_with("Warning: core3: the node core3 is unavailable"), "{:#?}", messages());
    nodes[0].until("one alarm", || subjects(&api) == ["core3"]);
    assert_eq!(api.get("/api/v1/alarms").items("cause"), ["core3"]);
    assert_contains(&api.run(&["cluster", "status"]), &["core core3: last seen", "edge core3: last seen"]);

    nodes[2].launch();
    until_healthy(&nodes[0], &api, 6);
    nodes[0].until("the end of the alarm", || messages().len() > 1);
    let all = messages();
    assert_eq!(all[1..], [all[0].replacen("Warning", "Cleared", 1)], "{all:#?}");
}

#[test]
fn a_dead_node_keeps_its_name_when_the_others_restart() {
    let (mut nodes, api) = three_hosts();
    nodes.iter_mut().rev().for_each(kill);
    nodes[..2].iter_mut().for_each(Broker::spawn);
    nodes[..2].iter_mut().for_each(Broker::wait_ready);
    let mut status = Value::Null;
    nodes[0].until("the missing replica", || {
        status = api.get("/api/v1/cluster").ok();
        status["problems"].to_string().contains("cannot be reached")
            && ["core1", "core2"].iter().all(|name| state(&status, name, "core") == "ready")
    });
    assert_eq!(state(&status, "core3", "core"), "cut_off", "{status}");
    assert_contains(&status["problems"].to_string(), &["the stream replica on core3 cannot be reached"]);
    nodes[0].until("one alarm", || subjects(&api) == ["core3"]);
}
