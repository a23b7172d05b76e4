//! Simulates the cluster store on the JetStream model. `MAST_NATS_SEEDS=500..1500` selects other seeds.

use mast_core::ids::{OpId, ShardIx};
use mast_core::store::port::{Append, CommitResult, Durability, Write};
use mast_core::store::position::Partition;
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use mast_nats::{LogSettings, NatsOptions, open_on_current_runtime};
use mast_tests::contract::{ACME, StoreEvent, TENANTS, message};
use mast_tests::jetstream::{self, simulation::run};
use mast_tests::store::EventCollector;
use std::sync::Arc;
use std::time::Duration;

#[test]
fn store_writes_notifications_and_reads_stay_correct_under_random_nats_faults() {
    let seeds = std::env::var("MAST_NATS_SEEDS").unwrap_or_else(|_| "0..25".to_owned());
    let (first, end) = seeds.split_once("..").expect("a range");
    let failures: Vec<_> = (first.parse().unwrap()..end.parse().unwrap())
        .filter_map(|seed| Some((seed, run(seed, false).err()?)))
        .collect();
    assert_eq!(failures, []);
}

#[test]
fn the_simulation_detects_a_write_lost_to_colliding_batch_ids() {
    assert!((0..1000).any(|seed| run(seed, true).is_err_and(|violation| violation.contains("is lost"))));
}

#[tokio::test(start_paused = true)]
async fn edges_fence_the_log_after_a_write_and_then_leave_it_idle() {
    let [earlier, later] = jetstream::simulation::subjects_after_the_last_batch().await;
    for fence in [".node.a.fence", ".node.b.fence"] {
        assert!(earlier.iter().any(|subject| subject.ends_with(fence)), "{earlier:?}");
    }
    assert_eq!(earlier, later);
}

/// Whether a store with 1 MiB for messages reports that it is full after one message of 600 kB, before it measures its
/// streams again.
async fn fills_the_log(retain: bool) -> bool {
    let url = jetstream::spawn().await;
    let options = NatsOptions {
        replicas: 1,
        max_bytes: 2 << 20,
        reserve: 50,
        ..NatsOptions::new(&[&url], "a", Arc::new(|| Wall(1)))
    };
    let (log, collector) =
        (LogSettings { partitions: 1, shards: 1, ..LogSettings::default() }, EventCollector::default());
    let registry = Registry::new(&TENANTS).unwrap();
    let store = open_on_current_runtime(options, log, registry, collector.sinks()).await.unwrap();
    // Lets the tasks that measure at startup finish.
    tokio::time::sleep(Duration::from_millis(500)).await;
    let mut message = message(ACME, "t", &vec![7; 600_000]);
    Arc::make_mut(&mut message).retain = retain;
    let append = Append { message, partition: Partition(0), log: true, retain, spill: None };
    store
        .commit(ShardIx(0), OpId { idx: 1, generation: 1 }, vec![Write::Append(append)], Durability::Synced)
        .unwrap();
    for _ in 0..1000 {
        tokio::time::sleep(Duration::from_millis(1)).await;
        if collector
            .take(ShardIx(0))
            .iter()
            .any(|event| matches!(event, StoreEvent::Commit(_, CommitResult::Done { .. })))
        {
            return store.health().full;
        }
    }
    panic!("the message was not stored");
}

#[test]
fn a_retained_message_takes_space_in_the_log_and_in_the_bucket() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    assert_eq!([false, true].map(|retain| runtime.block_on(fills_the_log(retain))), [false, true]);
}
