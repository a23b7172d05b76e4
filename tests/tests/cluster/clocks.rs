//! One node's wrong clock expires nothing. nats-server does not use the C library, so only mast sees the wrong time.

use super::fleet::{Fleet, make_leader, status, wait_for_problem};
use crate::support::{assert_contains, logged, set_clock, use_fake_clock};
use mast_core::codec::Property;
use mast_tests::Connect;
use mast_tests::cluster::Cluster;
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
