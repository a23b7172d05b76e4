//! A feed's consumer moves to the edge's own core node, and leaves it when the edge does.

use super::model_cluster::{Cluster, Edge, FAST, simulate};
use mast_core::ids::ShardIx;
use mast_core::topic::Shapes;
use mast_tests::contract::{ACME, logged, message};
use std::time::Duration;
use tokio::time::sleep;

async fn edge_with_home(cluster: &Cluster) -> Edge {
    let edge = cluster.edge("edge", FAST).await;
    cluster.model.edit().set_home(edge.link, true);
    edge.store.set_interest(ShardIx(0), ACME, Shapes::from_iter(["t/#"]));
    sleep(Duration::from_secs(30)).await;
    edge
}

fn send(service: &Edge, payload: &str) {
    service.submit(logged(message(ACME, "t/a", payload.as_bytes()))).unwrap();
}

#[test]
fn a_feed_moves_home_without_a_gap_or_a_repeat() {
    simulate(async |cluster| {
        let service = cluster.edge("service", FAST).await;
        let edge = edge_with_home(&cluster).await;
        let mut moved = 0;
        for round in 0..8 {
            // A new interest needs a new consumer, which starts to move a second later.
            let other = format!("other{round}/#");
            edge.store.set_interest(ShardIx(0), ACME, Shapes::from_iter(["t/#", other.as_str()]));
            sleep(Duration::from_millis(950)).await;
            moved += cluster.model.read().remote_consumers();
            let payloads = Vec::from_iter((0..60).map(|number| format!("{round}/{number}")));
            for payload in &payloads {
                send(&service, payload);
                sleep(Duration::from_millis(2)).await;
            }
            sleep(Duration::from_millis(500)).await;
            assert_eq!(edge.take_payloads(), payloads);
            sleep(Duration::from_secs(10)).await;
            assert_eq!(cluster.model.read().remote_consumers(), 0);
        }
        assert!(moved > 0);
    });
}

#[test]
fn a_feed_does_not_wait_for_the_heartbeats_of_a_lost_home() {
    simulate(async |cluster| {
        let service = cluster.edge("service", FAST).await;
        let edge = edge_with_home(&cluster).await;
        let streams = Vec::from_iter(cluster.model.read().streams().keys().cloned());
        for stream in streams {
            cluster.model.edit().change_leader(&stream, cluster.model.now(), true);
        }
        cluster.model.edit().set_home(edge.link, false);
        send(&service, "after");
        sleep(Duration::from_millis(500)).await;
        assert_eq!(edge.take_payloads(), ["after"]);
    });
}
