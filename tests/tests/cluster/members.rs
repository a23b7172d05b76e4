//! Cluster membership when a core is renamed or two edges have the same name.

mod alarms;
mod shrinking;

use mast_tests::cluster::{Cluster, example, member};
use mast_tests::{Api, Broker};
use serde_json::{Value, json};

/// Polls the cluster status until `holds` is true, and returns that status.
fn until(edge: &Broker, api: &Api, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let mut status = Value::Null;
    edge.until(what, || {
        status = api.get("/api/v1/cluster").ok();
        holds(&status)
    });
    status
}

#[test]
fn a_core_replaced_under_a_new_name_causes_a_warning_until_the_old_one_is_removed() {
    let mut cluster = Cluster::start();
    let [api, _] = cluster.apis();
    let ip = cluster.ip;
    // Just after startup, the cluster may not have a leader to answer this request.
    cluster.edges[0].until("a leader", || api.delete("/api/v1/cluster/nodes/core3").status != 503);
    api.delete("/api/v1/cluster/nodes/core3").is(409, "not_away");
    api.post("/api/v1/cluster/nodes/core3/drain", &json!({})).is(409, "core");

    // Kill the leader and replace it with a core that has a different name and no record of the old one.
    let leads =
        |n: &usize| cluster.cores[0].log().contains(&format!("accepts messages leader=\"core{}\"", n + 1));
    let old = (0..3).find(leads).expect("a leader");
    cluster.cores.remove(old).kill();
    let old = format!("core{}", old + 1);
    let config = example(&format!("{old}.toml"));
    let mut new = member(&config.replace(&format!("\"{old}\""), "\"core4\""), ip);
    new.launch();
    let edge = &cluster.edges[0];
    let reports = |status: &Value, word: &str| status["problems"].to_string().contains(word);
    let status = until(edge, &api, "a warning", |status| reports(status, "mast cluster remove"));
    assert!(reports(&status, "4 cores count") && reports(&status, "does not run"), "{status}");

    edge.until("the removal", || {
        let (done, _, error) = api.command(&["cluster", "remove", &old], "");
        assert!(done || error.contains("changing"), "{error}");
        done
    });
    let is_healthy = |status: &Value| {
        let nodes = status["nodes"].as_array().expect("nodes");
        let copies = status["stream"]["replicas"].as_array().cloned().unwrap_or_default();
        status["problems"] == json!([])
            && nodes.iter().all(|node| node["name"] != old.as_str() && node["state"] == "ready")
            && copies.len() == 2
            && copies.iter().all(|copy| copy["current"] == true)
    };
    until(edge, &api, "three cores and three copies", is_healthy);
    // Two of three cores form a majority again; two of four did not.
    let mut stopped = cluster.cores.pop().expect("two cores");
    stopped.kill();
    let mut client = edge.client("c");
    edge.until("an acknowledgement", || client.publish("t", "x", 1) < 0x80);
}

#[test]
fn an_edge_waits_while_another_running_edge_has_the_same_name() {
    const NAME_CONFLICT: &str = "another edge is called edge1 and is running";
    let mut cluster = Cluster::start();
    let mut duplicate = member(&example("edge2.toml").replace("\"edge2\"", "\"edge1\""), cluster.ip);
    duplicate.spawn();
    duplicate.until("/readyz to report the name conflict", || {
        duplicate.http("/readyz").is_some_and(|(status, text)| status == 503 && text.contains(NAME_CONFLICT))
    });
    let mut first = cluster.edges.remove(0);
    assert!(!first.log().contains("another process"), "{}", first.log());
    first.kill();
    duplicate.wait_ready();

    // Start both at once. One waits, or exits if both registered before either could check.
    let mut both = [first, duplicate];
    both[1].kill();
    let log_offset = both.each_ref().map(|edge| edge.log().len());
    both.iter_mut().for_each(Broker::spawn);
    let mut loser = None;
    cluster.edges[0].until("one edge to report the name conflict", || {
        loser = both
            .iter()
            .zip(log_offset)
            .position(|(edge, log_offset)| edge.log()[log_offset..].contains(NAME_CONFLICT));
        loser.is_some()
    });
    both[1 - loser.expect("just seen")].wait_ready();
}
