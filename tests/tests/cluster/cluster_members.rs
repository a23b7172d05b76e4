//! Who counts as a member of a cluster: cores and edges whose names change or are given twice.

use mast_tests::cluster::{Cluster, example, member};
use mast_tests::{Api, Broker};
use serde_json::{Value, json};

/// Waits for a status of the cluster.
fn until(edge: &Broker, api: &Api, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let mut status = Value::Null;
    edge.until(what, || {
        status = api.get("/api/v1/cluster").ok();
        holds(&status)
    });
    status
}

#[test]
fn a_core_with_a_new_name_is_one_too_many_until_the_old_one_is_removed() {
    let mut cluster = Cluster::start();
    let [api, _] = cluster.apis();
    let ip = cluster.ip;
    // For a moment after its start a cluster may have no leader who could say.
    cluster.edges[0].until("a leader", || api.delete("/api/v1/cluster/nodes/core3").status != 503);
    api.delete("/api/v1/cluster/nodes/core3").is(409, "not_away");
    api.post("/api/v1/cluster/nodes/core3/drain", &json!({})).is(409, "core");

    // The machine of the one that leads dies and is replaced, and nobody sets the name. Its successor never hears of it.
    let leads =
        |n: &usize| cluster.cores[0].log().contains(&format!("accepts messages leader=\"core{}\"", n + 1));
    let old = (0..3).find(leads).expect("one leads");
    cluster.cores.remove(old).kill();
    let old = format!("core{}", old + 1);
    let config = example(&format!("{old}.toml"));
    let mut new = member(&config.replace(&format!("\"{old}\""), "\"core4\""), ip);
    new.launch();
    let edge = &cluster.edges[0];
    let says = |status: &Value, word: &str| status["problems"].to_string().contains(word);
    let status = until(edge, &api, "a warning", |status| says(status, "mast cluster remove"));
    assert!(says(&status, "4 cores count") && says(&status, "does not run"), "{status}");

    edge.until("the removal", || {
        let (done, _, error) = api.command(&["cluster", "remove", &old], "");
        assert!(done || error.contains("changing"), "{error}");
        done
    });
    let is_well = |status: &Value| {
        let nodes = status["nodes"].as_array().expect("nodes");
        let copies = status["stream"]["replicas"].as_array().cloned().unwrap_or_default();
        status["problems"] == json!([])
            && nodes.iter().all(|node| node["name"] != old.as_str() && node["state"] == "ready")
            && copies.len() == 2
            && copies.iter().all(|copy| copy["current"] == true)
    };
    until(edge, &api, "three cores and three copies", is_well);
    // Two of three are a majority again; of four they were none.
    let mut goes = cluster.cores.pop().expect("two cores");
    goes.kill();
    let mut client = edge.client("c");
    edge.until("an acknowledgement", || client.publish("t", "x", 1) < 0x80);
}

#[test]
fn an_edge_waits_while_another_one_has_its_name() {
    const SAYS: &str = "another edge is called edge1 and is running";
    let mut cluster = Cluster::start();
    let mut twin = member(&example("edge2.toml").replace("\"edge2\"", "\"edge1\""), cluster.ip);
    twin.env("MAST__CLUSTER__CLIENT_PORT", "4399");
    twin.spawn();
    twin.until("what it waits for", || {
        twin.http("/readyz").is_some_and(|(status, text)| status == 503 && text.contains(SAYS))
    });
    let mut first = cluster.edges.remove(0);
    assert!(!first.log().contains("another process"), "{}", first.log());
    first.kill();
    twin.wait_ready();

    // Both at once: one waits, or ends if both were there before either could ask.
    let mut both = [first, twin];
    both[1].kill();
    let said = both.each_ref().map(|edge| edge.log().len());
    both.iter_mut().for_each(Broker::spawn);
    let mut gone = None;
    cluster.edges[0].until("the end of one of them", || {
        gone = both.iter().zip(said).position(|(edge, said)| edge.log()[said..].contains(SAYS));
        gone.is_some()
    });
    both[1 - gone.expect("just seen")].wait_ready();
}
