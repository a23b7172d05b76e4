//! Which node trims a cluster's log, and how often.

use crate::cluster_store::model_cluster::{Cluster, Edge, FAST, SLOW, simulate};
use mast_core::time::Wall;
use mast_sim::jetstream::{CoreNode, LinkId, LinkState};
use mast_tests::contract::{ACME, logged, message, retained};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const QUEUES: &str = "$KV.mast_queues.";
const SECOND: Duration = Duration::from_secs(1);

/// Starts a core. Returns it with the link over which it trims.
fn start_core(cluster: &Cluster) -> (CoreNode, usize) {
    let links = [(); 2].map(|()| cluster.model.edit().add_link());
    (CoreNode::start(&cluster.model, links, Arc::new(|| Wall(1))), links[1].0)
}

/// The links over which the log is trimmed during three seconds, after `delay`.
async fn janitors_after(cluster: &Cluster, delay: Duration) -> BTreeSet<usize> {
    sleep(delay).await;
    cluster.take_writers(QUEUES);
    sleep(3 * SECOND).await;
    cluster.take_writers(QUEUES)
}

#[test]
fn a_core_trims_and_copies_retained_messages_while_an_idle_slow_edge_delays_no_publisher() {
    simulate(async |cluster| {
        let (_core, core_link) = start_core(&cluster);
        let (_slow, mut fast) = (cluster.edge("a", SLOW).await, cluster.edge("b", FAST).await);
        sleep(3 * SECOND).await;
        cluster.take_writers("$KV.");
        assert!(fast.stores(retained(message(ACME, "state", b"on"))).await);
        sleep(SECOND).await;
        assert_eq!(cluster.take_writers("$KV.mast_retained.acme."), [core_link].into());
        // A sixth of the store per second, until the offline queues take half of it.
        assert_eq!(fast.refused_of(ACME, 128, Duration::from_millis(24)).await, 0);
        // The core copies partitions over its other link.
        assert_eq!(cluster.take_writers(QUEUES), [core_link - 1, core_link].into());
    });
}

#[test]
fn without_a_core_the_best_connected_edge_trims_and_copies_retained_messages() {
    simulate(async |mut cluster| {
        cluster.trim_interval = SECOND;
        let (mut slow, fast) = (cluster.edge("a", SLOW).await, cluster.edge("b", FAST).await);
        assert_eq!(janitors_after(&cluster, 3 * SECOND).await, [fast.link.0].into());
        cluster.take_writers("$KV.");
        assert!(slow.stores(retained(message(ACME, "state", b"on"))).await);
        sleep(2 * SECOND).await;
        assert_eq!(cluster.take_writers("$KV.mast_retained."), [fast.link.0].into());
    });
}

#[test]
fn an_edge_replaces_a_killed_core_until_a_core_responds_again() {
    simulate(async |mut cluster| {
        cluster.trim_interval = SECOND;
        let ((core, core_link), edge) = (start_core(&cluster), cluster.edge("a", FAST).await);
        assert_eq!(janitors_after(&cluster, 3 * SECOND).await, [core_link].into());
        drop(core);
        assert_eq!(janitors_after(&cluster, 3 * SECOND).await, [edge.link.0].into());
        let (_core, core_link) = start_core(&cluster);
        assert_eq!(janitors_after(&cluster, 3 * SECOND).await, [core_link].into());
    });
}

#[test]
fn a_core_stops_trimming_and_disconnects_when_no_edge_runs() {
    simulate(async |mut cluster| {
        cluster.trim_interval = SECOND;
        let ((_core, core_link), edge) = (start_core(&cluster), cluster.edge("a", FAST).await);
        assert_eq!(janitors_after(&cluster, 3 * SECOND).await, [core_link].into());
        cluster.model.edit().kill(edge.link);
        sleep(20 * SECOND).await;
        cluster.take_writers("");
        sleep(20 * SECOND).await;
        assert_eq!(cluster.take_writers(""), [].into());
    });
}

#[test]
fn waiting_for_an_edge_does_not_lengthen_the_pause_after_a_trim() {
    simulate(async |mut cluster| {
        cluster.trim_interval = SECOND;
        let (janitor, other) = (cluster.edge("a", FAST).await, cluster.edge("b", FAST).await);
        cluster.model.edit().set_link(other.link, LinkState::Stalled);
        sleep(20 * SECOND).await;
        cluster.model.edit().set_link(other.link, FAST);
        assert_eq!(janitors_after(&cluster, 10 * SECOND).await, [janitor.link.0].into());
    });
}

const ACME_QUEUES: &str = "$KV.mast_queues.acme.";

/// Logs 16 messages, which reach both partitions.
async fn log_messages(edge: &mut Edge) {
    for n in 0..16 {
        assert!(edge.stores(logged(message(ACME, &format!("t/{n}"), b"x"))).await);
    }
}

/// The number of messages that the queues' index lists.
fn queued(cluster: &Cluster) -> u64 {
    let server = cluster.model.read();
    let keys = server.streams()["KV_mast_queues"].messages(0).map(|(_, key)| key);
    let index = keys.filter(|key| key.subject.contains(".index.") && !key.is_tombstone());
    index
        .map(|key| serde_json::from_slice::<serde_json::Value>(&key.body).unwrap()["count"].as_u64().unwrap())
        .sum()
}

#[test]
fn without_a_core_the_best_connected_edges_copy_one_partition_each() {
    simulate(async |mut cluster| {
        cluster.trim_interval = SECOND;
        let _slow = cluster.edge("a", SLOW).await;
        let (mut first, second) = (cluster.edge("b", FAST).await, cluster.edge("c", FAST).await);
        sleep(3 * SECOND).await;
        log_messages(&mut first).await;
        sleep(5 * SECOND).await;
        let writers =
            [1, 2].map(|partition| cluster.take_writers(&format!("{ACME_QUEUES}all.data.{partition}.")));
        assert_eq!(writers, [[first.link.0].into(), [second.link.0].into()]);
        assert_eq!((queued(&cluster), first.store.log_of(ACME).1), (16, 16));
    });
}

#[test]
fn the_janitor_replaces_a_silent_worker_whose_late_job_then_writes_nothing() {
    simulate(async |mut cluster| {
        cluster.trim_interval = SECOND;
        let ((_core, janitor), mut edge) = (start_core(&cluster), cluster.edge("a", FAST).await);
        let worker = LinkId(janitor - 1);
        sleep(3 * SECOND).await;
        log_messages(&mut edge).await;
        sleep(3 * SECOND).await;
        assert_eq!(cluster.take_writers(ACME_QUEUES), [worker.0].into());

        cluster.model.edit().set_link(worker, LinkState::Stalled);
        log_messages(&mut edge).await;
        sleep(8 * SECOND).await;
        assert_eq!((cluster.take_writers(ACME_QUEUES), queued(&cluster)), ([janitor].into(), 32));
        cluster.take_writers(QUEUES);
        cluster.model.edit().set_link(worker, FAST);
        sleep(70 * SECOND).await;
        assert_eq!(cluster.take_writers(QUEUES), [janitor].into());

        log_messages(&mut edge).await;
        sleep(3 * SECOND).await;
        assert_eq!((cluster.take_writers(ACME_QUEUES), queued(&cluster)), ([worker.0].into(), 48));
    });
}

/// A rewound group reads such a queue beside the history.
#[test]
fn a_queue_that_is_released_during_a_read_is_not_reported_as_lost() {
    simulate(async |mut cluster| {
        cluster.trim_interval = SECOND;
        let mut edge = cluster.edge("a", FAST).await;
        for _ in 0..30 {
            assert!(edge.stores(logged(message(ACME, "t", &[7; 32 << 10]))).await);
        }
        sleep(5 * SECOND).await;
        let mut position = mast_core::store::position::Position::start();
        assert_eq!(edge.read_one(&mut position).await, (true, 0));
        edge.release_queue();
        sleep(4 * SECOND).await;
        assert!(cluster.bytes_of("queues") < 32 << 10);
        for _ in 0..30 {
            assert_eq!(edge.read_one(&mut position).await.1, 0);
        }
    });
}
