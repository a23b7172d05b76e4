//! How the cluster store pages through a large set of retained messages, on the JetStream model.

use mast_core::ids::{OpId, ShardIx};
use mast_core::store::port::{Append, CommitResult, Durability, Write};
use mast_core::store::position::{Partition, Seq};
use mast_core::store::read::{LogEntry, Read, ReadResult};
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use mast_nats::{LogSettings, NatsClient, NatsOptions, open_on_current_runtime};
use mast_tests::contract::{ACME, StoreEvent, TENANTS, message};
use mast_tests::jetstream;
use mast_tests::store::EventCollector;
use std::assert_matches;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const OP: OpId = OpId { idx: 1, generation: 1 };
/// Longer than it takes to copy retained updates to their bucket.
const COPY_TIME: Duration = Duration::from_secs(2);

struct Edge {
    store: NatsClient,
    events: EventCollector,
    /// The latest payload of each topic.
    written: BTreeMap<String, Vec<u8>>,
}

impl Edge {
    async fn open() -> Edge {
        let url = jetstream::spawn().await;
        let options = NatsOptions { replicas: 1, ..NatsOptions::new(&[&url], "a", Arc::new(|| Wall(1))) };
        let log = LogSettings { partitions: 2, shards: 1, ..LogSettings::default() };
        let (events, registry) = (EventCollector::default(), Registry::new(&TENANTS).unwrap());
        let store = open_on_current_runtime(options, log, registry, events.sinks()).await.unwrap();
        Edge { store, events, written: BTreeMap::new() }
    }

    async fn wait_for<T>(&self, mut pick: impl FnMut(StoreEvent) -> Option<T>) -> T {
        for _ in 0..30_000 {
            tokio::time::sleep(Duration::from_millis(1)).await;
            if let Some(found) = self.events.take(ShardIx(0)).into_iter().find_map(&mut pick) {
                return found;
            }
        }
        panic!("the store did not respond");
    }

    /// Retains `payload` on every `step`th topic of `numbers`.
    async fn retain(&mut self, numbers: Range<usize>, step: usize, payload: &[u8]) {
        let mut commits = 0;
        for number in numbers.step_by(step) {
            let topic = format!("{}/{number}", number % 7);
            let mut message = message(ACME, &topic, payload);
            Arc::make_mut(&mut message).retain = true;
            let append = Append { message, partition: Partition(0), log: true, retain: true, spill: None };
            let op = OpId { idx: number as u32, ..OP };
            self.store.commit(ShardIx(0), op, vec![Write::Append(append)], Durability::Synced).unwrap();
            self.written.insert(topic, payload.to_vec());
            commits += 1;
        }
        self.wait_for(|event| {
            if let StoreEvent::Commit(_, result) = event {
                assert_matches!(result, CommitResult::Done { .. });
                commits -= 1;
            }
            (commits == 0).then_some(())
        })
        .await;
    }

    async fn read(&self, read: Read) -> ReadResult {
        self.store.read(ShardIx(0), OP, read).unwrap();
        self.wait_for(|event| if let StoreEvent::Read(_, result) = event { Some(result) } else { None }).await
    }

    /// Reads all pages and checks their sizes and values. Returns the number of topics in current pages.
    async fn check_pages(&self) -> usize {
        self.read(Read::Barrier).await;
        let (mut all, mut current, mut after) = (Vec::new(), BTreeMap::new(), None::<Seq>);
        loop {
            let result = self.read(Read::Retained { tenant: ACME, filter: "#".into(), after }).await;
            let ReadResult::Retained { entries, next } = result else { panic!("{result:?}") };
            let bytes: usize = entries.iter().map(|entry| entry.message.payload().len()).sum();
            assert!(bytes <= if after.is_none() { 512 << 10 } else { 3 << 20 }, "a page of {bytes} bytes");
            if next.is_some_and(|next| next.is_current) {
                for (topic, payload) in latest(entries.clone()) {
                    assert!(payload == self.written[&topic], "a current page has an old value of {topic}");
                    current.insert(topic, payload);
                }
            }
            all.extend(entries);
            after = next.map(|next| next.place);
            if after.is_none() {
                break;
            }
        }
        assert!(latest(all) == self.written, "a message is missing or old");
        current.len()
    }
}

fn latest(mut entries: Vec<LogEntry>) -> BTreeMap<String, Vec<u8>> {
    entries.sort_by_key(|entry| entry.seq);
    entries.iter().map(|entry| (entry.message.topic().to_owned(), entry.message.payload().to_vec())).collect()
}

#[tokio::test(start_paused = true)]
async fn updates_that_are_only_in_the_log_come_in_bounded_pages_with_their_latest_values() {
    let mut edge = Edge::open().await;
    edge.retain(0..1200, 1, &[1; 1000]).await;
    edge.retain(0..1200, 5, &[2; 1000]).await;
    edge.retain(0..1200, 11, &[]).await;
    assert!(edge.check_pages().await > 300);
}

#[tokio::test(start_paused = true)]
async fn a_current_page_of_the_bucket_includes_the_updates_that_are_only_in_the_log() {
    // The smaller number of topics is first read as a snapshot.
    for topics in [600, 1500] {
        let mut edge = Edge::open().await;
        edge.retain(0..topics, 1, &[1; 1000]).await;
        tokio::time::sleep(COPY_TIME).await;
        edge.retain(0..topics, 5, &[2; 1000]).await;
        edge.retain(0..topics, 11, &[]).await;
        assert!(edge.check_pages().await > 300);
    }
}

#[tokio::test(start_paused = true)]
async fn pages_stay_bounded_if_small_values_were_replaced_by_large_ones() {
    let mut edge = Edge::open().await;
    edge.retain(0..1200, 1, &[1; 10]).await;
    edge.retain(0..200, 1, &[2; 20_000]).await;
    edge.check_pages().await;
}
