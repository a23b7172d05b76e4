//! One node's wrong clock expires nothing. nats-server does not use the C library, so only mast sees the wrong time.

use super::fleet::{Fleet, files, kill, make_leader, status, wait_for_problem};
use crate::support::{assert_contains, logged, set_clock, use_fake_clock};
use mast_core::codec::Property;
use mast_tests::broker::fresh_ip;
use mast_tests::cluster::{Cluster, core_config, member};
use mast_tests::{Broker, Connect};
use std::time::Duration;

#[test]
fn the_node_that_trims_deletes_nothing_by_a_clock_that_is_ahead() {
    let mut cluster = Cluster::prepared("trim_interval = '1s'");
    use_fake_clock(&mut cluster.cores[0]);
    let cluster = cluster.launched();
    make_leader(&cluster, 0);
    let mut fleet = Fleet::with_commands(&cluster.edges[0]);
    cluster.cores[0].until("a trim", || logged(&cluster.apis()[0]) < 50);
    set_clock(&cluster.cores[0], 8 * 86_400);
    std::thread::sleep(Duration::from_secs(5));
    fleet.check(&cluster.edges[1]);
    wait_for_problem(&cluster, &["core1", "8 days ahead"]);
    assert_contains(&cluster.apis()[0].get("/api/v1/alarms").text, &["core core1: clock"]);
    set_clock(&cluster.cores[0], 0);
    cluster.cores[0]
        .until("the end of the alarm", || !status(&cluster)["problems"].to_string().contains("clock"));
}

#[test]
fn an_edge_that_starts_hours_ahead_keeps_the_sessions_that_it_inherits() {
    let mut cluster = Cluster::prepared("");
    use_fake_clock(&mut cluster.edges[0]);
    set_clock(&cluster.edges[0], 7200);
    let mut cluster = cluster.launched();
    let connect = |n| Connect::v5(&format!("device{n}")).resume().prop(Property::SessionExpiry(3600));
    (0..10).for_each(|n| connect(n).open(&cluster.edges[1]).disconnect());
    cluster.edges[1].terminate();
    assert!((0..10).all(|n| connect(n).open(&cluster.edges[0]).connack().session_present()));
    wait_for_problem(&cluster, &["edge1", "2 hours ahead"]);
}

/// Three unstarted nodes of the role `core,edge`. The second has a fake clock.
fn combined_nodes() -> [Broker; 3] {
    let ip = fresh_ip();
    let mut nodes = [1, 2, 3].map(|number| {
        let config = core_config(number, 3, ip).replace("'core'", "'core,edge'");
        member(&format!("{config}\ntrim_interval = '1s'"), ip)
    });
    use_fake_clock(&mut nodes[1]);
    nodes
}

#[test]
fn a_slow_clock_does_not_spread_while_the_third_node_is_late() {
    let mut nodes = combined_nodes();
    nodes.iter_mut().for_each(Broker::spawn);
    nodes.iter_mut().for_each(Broker::wait_ready);
    let mut fleet = Fleet::with_commands(&nodes[0]);
    for node in &nodes[..2] {
        node.until("a stored time", || {
            files(&node.data_dir()).iter().any(|file| file.ends_with("agreed-time"))
        });
    }
    nodes.iter_mut().for_each(kill);
    set_clock(&nodes[1], -8 * 86_400);
    nodes[..2].iter_mut().for_each(Broker::spawn);
    nodes[..2].iter_mut().for_each(Broker::wait_ready);
    nodes[1].until("the alarm on the slow node", || nodes[1].log().contains("8 days behind"));
    fleet.send(&nodes[1]);
    nodes[2].launch();
    fleet.check(&nodes[2]);
    assert!(!nodes[0].log().contains("8 days ahead"));
}

#[test]
fn two_nodes_that_cannot_tell_whose_clock_is_wrong_wait_for_the_third() {
    let mut nodes = combined_nodes();
    nodes.iter_mut().for_each(Broker::spawn);
    nodes.iter_mut().for_each(Broker::wait_ready);
    nodes.iter_mut().for_each(kill);
    // The cluster may also have been down for that long.
    set_clock(&nodes[1], 8 * 86_400);
    nodes[..2].iter_mut().for_each(Broker::spawn);
    nodes[0].until("the reason for the wait", || {
        nodes[0]
            .http("/readyz")
            .is_some_and(|(status, text)| status != 200 && text.contains("clocks disagree"))
    });
    nodes[2].spawn();
    nodes.iter_mut().for_each(Broker::wait_ready);
    nodes[1].until("the alarm on the fast node", || nodes[1].log().contains("8 days ahead"));
}

#[test]
fn three_clocks_that_all_disagree_set_no_time_until_one_is_corrected() {
    let mut nodes = combined_nodes();
    use_fake_clock(&mut nodes[2]);
    set_clock(&nodes[1], 8 * 86_400);
    set_clock(&nodes[2], 16 * 86_400);
    nodes.iter_mut().for_each(Broker::spawn);
    for node in &nodes {
        node.until("the reason for the wait", || node.log().contains("clocks disagree"));
    }
    set_clock(&nodes[1], 0);
    nodes.iter_mut().for_each(Broker::wait_ready);
    nodes[2].until("the alarm on the fast node", || nodes[2].log().contains("16 days ahead"));
    assert!(!nodes[0].log().contains("days behind"));
}
