//! The relay omits other edges' commands from a feed, and never one that the edge needs.

use super::model_cluster::{Cluster, Edge, FAST, SLOW, simulate};
use mast_core::cluster::FilterReport;
use mast_core::ids::ShardIx;
use mast_core::topic::Shapes;
use mast_sim::jetstream::{LinkId, LinkState};
use mast_tests::contract::{ACME, logged, message};
use std::time::Duration;
use tokio::time::sleep;

const DEVICES: usize = 100;

struct Fleet {
    relay: LinkId,
    service: Edge,
    edge: Edge,
}

fn topic(device: usize) -> String {
    format!("dev/{device}/cmd")
}

impl Fleet {
    /// Device 0 is on the edge, and the relay has begun to filter.
    async fn start(cluster: &Cluster, link: LinkState) -> Fleet {
        let relay = cluster.link(FAST);
        tokio::spawn(mast_nats::serve_relay_in_memory(cluster.model.connect(relay), "mast".to_owned()));
        sleep(Duration::from_secs(1)).await;
        let fleet = Fleet {
            relay,
            service: cluster.edge("service", FAST).await,
            edge: cluster.edge("edge", link).await,
        };
        fleet.subscribe(0);
        fleet.edge.store.set_interest(ShardIx(0), ACME, Shapes::from_iter(["dev/+/cmd"]));
        for _ in 0..8 {
            assert!(fleet.round(1).await.contains(&topic(0)));
        }
        assert_eq!(fleet.round(1).await, [topic(0)]);
        fleet
    }

    fn subscribe(&self, device: usize) {
        let mut report = FilterReport::default();
        report.filters.push((ACME, topic(device).into()));
        self.edge.store.log().report_filters(ShardIx(0), &report);
    }

    fn send(&self, device: usize) {
        self.service.submit(logged(message(ACME, &topic(device), &[7; 64]))).unwrap();
    }

    async fn round(&self, seconds: u64) -> Vec<String> {
        (0..DEVICES).for_each(|device| self.send(device));
        sleep(Duration::from_secs(seconds)).await;
        self.edge.take_announced()
    }
}

#[test]
fn a_new_subscription_gets_its_commands_and_no_others() {
    for link in [FAST, SLOW] {
        simulate(async |cluster| {
            let fleet = Fleet::start(&cluster, link).await;
            sleep(Duration::from_secs(6)).await;
            fleet.subscribe(7);
            sleep(Duration::from_secs(1)).await;
            let mut received = fleet.round(1).await;
            received.sort();
            assert_eq!(received, [topic(0), topic(7)]);
        });
    }
}

#[test]
fn a_command_that_passes_the_relay_before_its_subscription_still_arrives() {
    simulate(async |cluster| {
        let fleet = Fleet::start(&cluster, SLOW).await;
        sleep(Duration::from_secs(6)).await;
        fleet.subscribe(7);
        fleet.send(7);
        sleep(Duration::from_secs(3)).await;
        assert_eq!(fleet.edge.take_announced(), [topic(7)]);
    });
}

#[test]
fn the_feed_continues_without_a_relay_that_has_frozen() {
    simulate(async |cluster| {
        let fleet = Fleet::start(&cluster, FAST).await;
        cluster.model.edit().set_link(fleet.relay, LinkState::Stalled);
        for _ in 0..5 {
            assert_eq!(fleet.round(8).await.iter().filter(|own| **own == topic(0)).count(), 1);
        }
    });
}
