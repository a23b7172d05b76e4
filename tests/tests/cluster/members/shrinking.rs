//! Removing core nodes leaves a healthy cluster, or is refused with the reason.

use super::alarms::{three_hosts, until_healthy};
use crate::cluster::fleet::{Fleet, kill};
use crate::support::assert_contains;
use mast_tests::broker::fresh_ip;
use mast_tests::cluster::{Cluster, core_config, member};
use mast_tests::{Api, Broker};
use serde_json::json;

/// Repeats a request while it meets an election or a node that is not yet seen as offline, and returns its final response's text.
fn settled(node: &Broker, api: &Api, method: &str, path: &str) -> String {
    let mut text = String::new();
    node.until("a final response", || {
        let response = api.send(method, &format!("/api/v1/cluster/{path}"), "", b"");
        text = format!("{} {}", response.status, response.text);
        response.status != 503
            && !["not_away", "changing", "waiting for"].iter().any(|word| text.contains(word))
    });
    text
}

/// Runs a command that must fail, and returns its error.
fn refused(api: &Api, args: &[&str]) -> String {
    let (is_done, output, error) = api.command(args, "");
    assert!(!is_done, "{args:?}: {output}");
    error
}

#[test]
fn one_of_three_core_nodes_is_removed_only_by_force() {
    let (mut nodes, api) = three_hosts();
    kill(&mut nodes[2]);
    let refusal = settled(&nodes[0], &api, "DELETE", "nodes/core3");
    assert_contains(&refusal, &["409", "too_few_cores", "need 3 replicas", "--force"]);
    nodes[0].until("the reason why rebalancing cannot end", || {
        refused(&api, &["cluster", "rebalance", "--timeout", "0"])
            .contains("the replicas on core3 cannot be reached")
    });

    api.run(&["cluster", "remove", "core3", "--force"]);
    nodes[0].until("only the missing replica to be reported", || {
        api.get("/api/v1/alarms").items("subject") == ["cluster/replicas"]
    });
    for command in [&["rebalance"][..], &["partitions", "2"]] {
        let args = [&["cluster"], command, &["--timeout", "0"]].concat();
        nodes[0].until("the refusal", || refused(&api, &args).contains("start or add a core node"));
    }
}

#[test]
fn five_replicas_on_five_core_nodes_shrink_to_three() {
    let ip = fresh_ip();
    let core = |number, replicas| format!("{}\nreplicas = {replicas}", core_config(number, 5, ip));
    let edge = |replicas| {
        format!(
            "[node]\nname = 'edge1'\n[cluster]\nrole = 'edge'\njoin = ['{ip}:7422']\nreplicas = {replicas}"
        )
    };
    let cores = (1..=5).map(|number| member(&core(number, if number == 1 { 5 } else { 0 }), ip)).collect();
    let edges = vec![member(&edge(5), ip)];
    let Cluster { mut cores, mut edges, .. } = Cluster { cores, edges, ip, network: None }.launched();
    let api = Api::bootstrap(&edges[0]);
    let mut fleet = Fleet::with_commands(&edges[0]);
    // The first partition is closed by this, and keeps its messages.
    api.run(&["cluster", "partitions", "2"]);
    until_healthy(&edges[0], &api, 6);

    assert!(cores[4].terminate().success());
    let refusal = settled(&edges[0], &api, "DELETE", "nodes/core5");
    assert_contains(&refusal, &["too_few_cores", "need 5 replicas", "set cluster.replicas = 3 on"]);
    api.run(&["cluster", "remove", "core5", "--force"]);

    edges[0].configure(&edge(3));
    edges[0].restart();
    edges[0].until("the node that still asks for five", || {
        let response = api.send("POST", "/api/v1/cluster/rebalance", "", b"");
        assert!(!response.text.contains("lowering"), "{}", response.text);
        response.text.contains("set cluster.replicas = 3 on core1,")
    });
    cores[0].configure(&core(1, 3));
    cores[0].restart();
    assert_contains(&api.run(&["cluster", "rebalance"]), &["lowering MAST_LOG_1 from 5 to 3 replicas"]);

    kill(&mut cores[3]);
    edges[0].until("the removal", || api.command(&["cluster", "remove", "core4"], "").0);
    api.run(&["cluster", "rebalance"]);
    api.run(&["cluster", "partitions", "3"]);
    until_healthy(&edges[0], &api, 4);
    for stream in api.get("/api/v1/cluster").ok()["streams"].as_array().expect("streams") {
        assert_eq!(stream["wanted"], json!(3), "{stream}");
    }
    fleet.check(&edges[0]);
}
