//! Draining an edge, cluster-wide API responses, and rolling restarts under load. `MAST_CLUSTER_ROUNDS` sets the number
//! of rolling restarts.

use mast_tests::cluster::Cluster;
use mast_tests::cluster_kill::{Failure, run};
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::{Value, json};

fn node(status: &Value, name: &str) -> Value {
    let nodes = status["nodes"].as_array().expect("nodes");
    nodes.iter().find(|node| node["name"] == name).cloned().unwrap_or_else(|| panic!("{name}: {status}"))
}

/// Asserts that the connection closes with 0x9C (use another server) and the address of `other`.
fn expect_redirect_to(client: &mut Client, other: &Broker) {
    let seen = client.expect_closed();
    let last = seen.last().expect("a DISCONNECT");
    assert_eq!(last.reason(), 0x9C, "{last:?}");
    assert_eq!(last.props().server_reference(), Some(other.address().to_string().as_str()));
}

#[test]
fn a_drained_edge_redirects_its_clients_without_publishing_their_wills() {
    // A client that does not reconnect within 7 s (lease plus grace) has its will published.
    let cluster = Cluster::with("lease = \"5s\"\ngrace = \"2s\"");
    let edges = &cluster.edges;
    let (one, two) = (&edges[0], &edges[1]);
    let [_, api] = cluster.apis();
    check_cluster_wide_listing(&cluster, &api);

    let mut watcher = two.client("watcher");
    watcher.subscribe("will/#", 1);
    let persistent_with_will =
        |connect: Connect, name: &str| connect.persistent().will(&format!("will/{name}"), name, 1, false);
    let (v5, v311) =
        (persistent_with_will(Connect::v5("v5"), "v5"), persistent_with_will(Connect::v311("v311"), "v311"));
    let brief = Connect::v5("brief").will("will/brief", "brief", 1, false);
    let mut stay = [v5.open(one), v311.open(one)];
    stay.iter_mut().for_each(|client| assert_eq!(client.subscribe("s/#", 2), 2));
    let mut clean_client = brief.open(one);
    let mut lost = Connect::v5("lost").will("will/lost", "lost", 1, false).open(one);

    api.run(&["drain", "edge1", "--rate", "1000", "--wait"]);
    for client in [&mut stay[0], &mut clean_client, &mut lost] {
        expect_redirect_to(client, two);
    }
    assert!(stay[1].expect_closed().is_empty());
    assert_eq!(one.http("/readyz").map(|(status, _)| status), Some(503));
    let refused = Connect::v5("late").attempt(one).1;
    assert_eq!(refused.reason(), 0x9C);
    assert_eq!(refused.props().server_reference(), Some(two.address().to_string().as_str()));
    Connect::v311("late").expect_refusal(one, 3);
    let status = api.get("/api/v1/cluster").ok();
    let drained = node(&status, "edge1");
    assert_eq!((&drained["state"], &drained["clients"]), (&json!("draining"), &json!(0)), "{status}");

    api.send("POST", "/api/v1/cluster/nodes/edge2/drain", "", b"").is(409, "last_edge");

    let mut publisher = two.client("publisher");
    assert_eq!(publisher.publish("s/1", "while away", 2), 0);
    let mut back = [v5.open(two), v311.open(two)];
    let _back = brief.open(two);
    for client in &mut back {
        assert!(client.connack().session_present());
        assert_eq!(client.message().text(), "while away");
    }
    // By the time this will arrives, the other clients' wills would also have been published.
    assert_eq!(watcher.message().text(), "lost");
    watcher.assert_quiet();

    api.run(&["drain", "edge1", "--undo"]);
    one.until("the edge to accept clients", || Connect::v5("late").attempt(one).1.reason() == 0);
    assert_eq!(one.http("/readyz").map(|(status, _)| status), Some(200));

    // With `--force`, the last edge can be drained although its clients have nowhere to go.
    api.run(&["drain", "edge1"]);
    api.run(&["drain", "edge2", "--force", "--wait"]);
    assert_eq!(two.http("/readyz").map(|(status, _)| status), Some(503));
    for edge in ["edge1", "edge2"] {
        api.run(&["drain", edge, "--undo"]);
    }
    for edge in [one, two] {
        edge.until("the edge to be ready", || edge.http("/readyz").is_some_and(|(status, _)| status == 200));
    }
}

/// Checks that one edge's API reports the nodes and sessions of the whole cluster.
fn check_cluster_wide_listing(cluster: &Cluster, api: &Api) {
    let edges = &cluster.edges;
    let mut status = Value::Null;
    edges[1].until("all nodes to be listed", || {
        status = api.get("/api/v1/cluster").ok();
        // A core checks once a second whether the new stream has a leader.
        status["nodes"].as_array().is_some_and(|nodes| nodes.len() == 5) && status["problems"] == json!([])
    });
    for name in ["core1", "core2", "core3", "edge1", "edge2"] {
        assert_eq!(node(&status, name)["state"], "ready", "{status}");
    }
    assert!(status["stream"]["leader"].is_string() && status["problems"] == json!([]), "{status}");
    assert_eq!(status["stream"]["replicas"].as_array().map(Vec::len), Some(2), "{status}");
    assert!(api.run(&["cluster", "status"]).contains("edge1"));

    let mut clients: Vec<Client> =
        (0..6).map(|n| Connect::v5(&format!("c{n}")).persistent().open(&edges[n % 2])).collect();
    let sessions = "/api/v1/tenants/default/sessions";
    let sorted = |mut names: Vec<String>| {
        names.sort();
        names
    };
    let all: Vec<String> = (0..6).map(|n| format!("c{n}")).collect();
    assert_eq!(sorted(api.get(sessions).items("client")), all);
    let (mut seen, mut after) = (Vec::new(), String::new());
    loop {
        let page = api.get(&format!("{sessions}?limit=2{after}"));
        seen.extend(page.items("client"));
        match page.json()["next"].as_str() {
            Some(next) => after = format!("&after={next}"),
            None => break,
        }
    }
    assert_eq!(sorted(seen), all, "pagination lists each session once");
    assert_eq!(api.get("/api/v1/tenants/default/usage").ok()["connections"], 6);

    assert_eq!(api.get(&format!("{sessions}/c0")).ok()["node"], "edge1");
    assert_eq!(api.get(&format!("{sessions}/c1")).ok()["node"], "edge2");
    api.get(&format!("{sessions}/nobody")).is(404, "missing");
    api.run(&["session", "disconnect", "c0"]);
    clients.remove(0).expect_end(0x98);
    edges[0]
        .until("the offline session to be deleted", || api.delete(&format!("{sessions}/c0")).status == 204);
    assert_eq!(sorted(api.get(sessions).items("client")), all[1..]);
    clients.into_iter().for_each(Client::disconnect);
}

#[test]
fn a_rolling_restart_under_load_loses_no_messages() {
    let rounds = std::env::var("MAST_CLUSTER_ROUNDS").ok().and_then(|n| n.parse().ok()).unwrap_or(1);
    let report = run(rounds, &[Failure::RollingRestart], |_, _| {});
    println!("{report:?}");
    assert!(report.acknowledged > 0, "{report:?}");
    assert!(report.is_clean(), "{report:?}");
}
