//! Sessions and shared groups of an edge that stops. The lease and grace periods outlast the tests, so they pass only
//! if the edge hands over.

use crate::support::edge;
use mast_tests::cluster::Cluster;
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Connect};
use std::collections::BTreeSet;

const NO_EXPIRY: &str = "lease = '30m'\ngrace = '30m'\nmax_bytes = '64MiB'\n";

#[test]
fn offline_sessions_are_listed_and_counted_once_a_restarted_edge_is_ready() {
    let servers = Servers::start(1);
    let config = format!("{NO_EXPIRY}[tenant_limits]\npersistent_sessions = 20");
    let mut first = edge(&servers, "first", 8, &config);
    let api = Api::bootstrap(&first);
    (0..20).for_each(|n| Connect::v5(&format!("d{n}")).persistent().open(&first).disconnect());
    let check = |edge: &Broker| {
        assert_eq!(api.get("/api/v1/tenants/default/sessions").items("client").len(), 20);
        Connect::v5("extra").persistent().expect_refusal(edge, 0x97);
    };
    first.restart();
    check(&first);
    first.crash();
    check(&first);
    let _second = edge(&servers, "second", 8, &config);
    first.restart();
    check(&first);
    assert_eq!(api.delete("/api/v1/tenants/default/sessions/d7").status, 204);
}

#[test]
fn a_shared_group_moves_when_its_leader_stops_and_every_member_gets_a_share() {
    let servers = Servers::start(3);
    let mut edges = ["a", "b", "c"].map(|name| edge(&servers, name, 8, NO_EXPIRY));
    let mut members: Vec<_> =
        (0..6).map(|n| Connect::v5(&format!("m{n}")).persistent().open(&edges[n / 2])).collect();
    // The first subscriber's edge leads the group.
    members.iter_mut().for_each(|member| assert_eq!(member.subscribe("$share/g/jobs", 1), 1));
    let mut members = members.split_off(2);
    let mut writer = edges[1].client("writer");
    let stopped = std::time::Instant::now();
    assert!(edges[0].terminate().success());
    let (mut pending, mut served, mut jobs) = (BTreeSet::new(), BTreeSet::new(), 0..);
    edges[1].until("a share for every member, and every job", || {
        if served.len() < members.len() {
            let job = jobs.next().expect("endless").to_string();
            assert_eq!(writer.publish("jobs", &job, 1), 0);
            pending.insert(job);
        }
        for (n, member) in members.iter_mut().enumerate() {
            member.ping();
            for job in member.take_publishes() {
                member.acknowledge(&job);
                pending.remove(job.text());
                served.insert(n);
            }
        }
        served.len() == members.len() && pending.is_empty()
    });
    println!("handover took {:?}", stopped.elapsed());
}

#[test]
fn jetstream_consumers_move_off_a_core_before_it_stops() {
    let mut cluster = Cluster::start();
    let mut reader = Connect::v5("reader").persistent().open(&cluster.edges[0]);
    reader.subscribe("t", 1);
    for core in &mut cluster.cores {
        core.restart();
    }
    assert!(cluster.edges.iter().all(|edge| edge.log().contains("the consumer moves")));
    assert_eq!(cluster.edges[1].client("writer").publish("t", "after", 1), 0);
    assert_eq!(reader.message().text(), "after");
}
