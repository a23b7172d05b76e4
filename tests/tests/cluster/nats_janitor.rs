//! Which node trims a cluster's log, and how often.

use crate::model_cluster::{Cluster, FAST, SLOW, simulate};
use async_nats::HeaderMap;
use mast_core::time::Wall;
use mast_sim::jetstream::{CoreNode, LinkState};
use mast_tests::contract::{ACME, message, retained};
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
        // A sixth of the store per second, until the offline queues have overflowed.
        assert_eq!(fast.refused_of(ACME, 400, Duration::from_millis(24)).await, 0);
        assert_eq!(cluster.take_writers(QUEUES), [core_link].into());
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
fn nobody_else_trims_while_the_first_edge_has_an_older_version() {
    simulate(async |mut cluster| {
        cluster.trim_interval = SECOND;
        let ((_core, core_link), _edge) = (start_core(&cluster), cluster.edge("b", FAST).await);
        assert_eq!(janitors_after(&cluster, 3 * SECOND).await, [core_link].into());
        let older = cluster.model.connect(cluster.link(FAST));
        let register = |stopped: bool| {
            let report = serde_json::json!({
                "run": "1", "stopped": stopped, "level": 3, "acknowledged": u64::MAX, "floors": {}, "written": {},
            });
            let subject = "$KV.mast_state.cluster._sys.reader.a".to_owned();
            older.publish(subject, None, HeaderMap::new(), report.to_string().into())
        };
        register(false).await;
        assert_eq!(janitors_after(&cluster, SECOND).await, [].into());
        register(true).await;
        assert_eq!(janitors_after(&cluster, SECOND).await, [core_link].into());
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
