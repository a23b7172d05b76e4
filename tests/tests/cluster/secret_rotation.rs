//! Changes the secret of a running cluster.

use crate::support::{assert_contains, sh_fails};
use mast_tests::Broker;
use mast_tests::broker::fresh_ip;
use mast_tests::cluster::{Cluster, core_config, member};
use mast_tests::cluster_kill::under_load;

const OLD: &str = "the old secret\nhas two lines";
const NEW: &str = "the new secret of a test";

fn set_secret(node: &mut Broker, text: &str) {
    let path = node.write("secret", text);
    node.env("MAST__CLUSTER__SECRET_FILE", &path.to_string_lossy());
}

#[test]
fn every_node_rejoins_at_each_step_under_load() {
    let mut cluster = Cluster::prepared("");
    for node in cluster.cores.iter_mut().chain(&mut cluster.edges) {
        set_secret(node, OLD);
    }
    let report = under_load(cluster.launched(), |cluster, wait_for_progress| {
        for text in [format!("{OLD}\nalso: {NEW}\n"), format!("{NEW}\nalso: {OLD}\n"), NEW.to_owned()] {
            // One edge changes before the core nodes, and one after them.
            let (early, late) = cluster.edges.split_at_mut(1);
            for node in early.iter_mut().chain(&mut cluster.cores).chain(late) {
                set_secret(node, &text);
                node.restart();
                wait_for_progress();
            }
        }
    });
    assert!(report.is_clean() && report.acknowledged > 0, "{report:?}");
}

#[test]
fn a_new_cluster_forms_with_two_secrets_and_admits_an_edge_of_the_previous_step() {
    let ip = fresh_ip();
    let mut cores = [1, 2, 3].map(|number| member(&core_config(number, 3, ip), ip));
    for core in &mut cores {
        set_secret(core, &format!("{NEW}\nalso: {OLD}"));
        core.spawn();
    }
    cores.iter_mut().for_each(Broker::wait_ready);
    let mut edge = member("[cluster]\nrole = 'edge'\njoin = ['127.0.0.1:7421']", ip);
    set_secret(&mut edge, OLD);
    edge.spawn();
    edge.until("the refusal", || edge.log().contains("has a different secret"));
    edge.kill();
    set_secret(&mut edge, &format!("{OLD}\nalso: {NEW}"));
    edge.launch();

    set_secret(&mut edge, NEW);
    assert!(edge.reload());
    assert_contains(&edge.log(), &["the cluster's secret require a restart"]);
}

#[test]
fn a_malformed_second_secret_is_refused() {
    let scratch = Broker::prepared();
    for (text, problem) in [
        (format!("{OLD}\nalso: short"), "at least 16"),
        (format!("also: {NEW}"), "at least 16"),
        (format!("{NEW}\nalso: {NEW}"), "are the same"),
        (format!("{OLD}\nalso: {NEW}\nalso: {NEW}"), "only once"),
    ] {
        scratch.write("secret", &text);
        let output = sh_fails(
            &scratch,
            "MAST__CLUSTER__SECRET_FILE=$PWD/secret mast config check --role core -c /dev/null",
        );
        assert_contains(&output, &["cluster.secret_file", problem]);
    }
}
