//! What a cluster writes for offline queues and receives for backlogs does not grow with the number of filters. These tests
//! count bytes on the in-memory model of JetStream.

use async_nats::{Client, HeaderMap, Message};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use mast_core::ids::{OpId, ShardIx};
use mast_core::store::key::{Key, Space};
use mast_core::store::partitioned::{Measured, Query, Response};
use mast_core::store::port::{CommitResult, Durability, Expect, LogRead, Read, ReadResult, Write};
use mast_core::store::position::Position;
use mast_core::time::Wall;
use mast_nats::{LogSettings, NatsClient, NatsOptions, Transport, open_in_memory};
use mast_sim::jetstream::{Change, Model};
use mast_tests::contract::{ACME, StoreEvent, TENANTS, log_read, logged, message};
use mast_tests::store::{EventCollector, registry};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::mpsc::{Receiver, channel};
use tokio::time::sleep;

const TRIM_INTERVAL: Duration = Duration::from_secs(60);
const OP: OpId = OpId { idx: 0, generation: 0 };
/// Almost the model's largest message.
const LARGE: usize = 900_000;

/// Counts the payload bytes that a connection receives.
#[derive(Debug)]
struct Metered(Arc<dyn Transport>, Arc<AtomicUsize>);

impl Transport for Metered {
    fn new_inbox(&self) -> String {
        self.0.new_inbox()
    }

    fn max_payload(&self) -> usize {
        self.0.max_payload()
    }

    fn publish(
        &self,
        subject: String,
        reply: Option<String>,
        headers: HeaderMap,
        body: Bytes,
    ) -> BoxFuture<'_, ()> {
        self.0.publish(subject, reply, headers, body)
    }

    fn subscribe(&self, subject: String) -> Receiver<Message> {
        let (mut inner, received, (sender, receiver)) =
            (self.0.subscribe(subject), self.1.clone(), channel(1));
        tokio::spawn(async move {
            while let Some(Some(message)) =
                tokio::select! { biased; () = sender.closed() => None, next = inner.recv() => Some(next) }
            {
                received.fetch_add(message.payload.len(), Relaxed);
                drop(sender.send(message).await);
            }
        });
        receiver
    }

    fn closed_client(&self) -> Client {
        self.0.closed_client()
    }
}

struct Edge {
    model: Model,
    store: NatsClient,
    events: EventCollector,
    /// The bytes written to the queue bucket.
    written: Arc<AtomicUsize>,
    received: Arc<AtomicUsize>,
}

/// What a reader got.
#[derive(Debug, PartialEq, Eq)]
struct Backlog {
    /// The number in each message, in the order of delivery.
    numbers: Vec<usize>,
    lost: usize,
}

impl Backlog {
    fn of(numbers: impl Iterator<Item = usize>) -> Backlog {
        Backlog { numbers: numbers.collect(), lost: 0 }
    }
}

fn read_of(filters: &[String]) -> LogRead {
    let filters = Vec::from_iter(filters.iter().map(String::as_str));
    LogRead { max_entries: 256, max_bytes: 1 << 20, ..log_read(&filters, 0) }
}

impl Edge {
    /// `level` is the format level, or 0 for the newest.
    async fn open(level: u64, log_bytes: u64) -> Edge {
        let (model, events) = (Model::spawn(0), EventCollector::default());
        let (written, received): (Arc<AtomicUsize>, Arc<AtomicUsize>) = Default::default();
        let (link, counter) = (model.edit().add_link(), written.clone());
        model.edit().observe(move |_, change| {
            if let Change::Stored(message) = change
                && message.subject.starts_with("$KV.mast_queues.")
            {
                counter.fetch_add(message.subject.len() + message.body.len(), Relaxed);
            }
        });
        let transport: Arc<dyn Transport> = Arc::new(Metered(model.connect(link), received.clone()));
        let options = NatsOptions {
            replicas: 1,
            tenant_bytes: log_bytes,
            ring_bytes: 0,
            ..NatsOptions::new(&[], "a", Arc::new(|| Wall(1)))
        };
        let settings = LogSettings {
            partitions: 1,
            trim_interval: TRIM_INTERVAL,
            max_format_level: level,
            ..LogSettings::default()
        };
        let opened = open_in_memory(
            [transport.clone(), transport],
            options,
            settings,
            |_| Ok(registry()),
            events.sinks(),
        );
        Edge { store: opened.await.expect("the store opens").0, model, events, written, received }
    }

    async fn completion(&self) -> StoreEvent {
        for _ in 0..30_000 {
            sleep(Duration::from_millis(1)).await;
            let mut events = self.events.take(ShardIx(0)).into_iter();
            if let Some(event) = events.find(|event| !matches!(event, StoreEvent::Committed(_))) {
                return event;
            }
        }
        panic!("the store did not respond");
    }

    async fn commit(&self, write: Write) {
        self.store.commit(ShardIx(0), OP, vec![write], Durability::Synced).expect("the queue has room");
        assert!(matches!(self.completion().await, StoreEvent::Commit(_, CommitResult::Done { .. })));
    }

    async fn query(&self, query: Query) -> Response {
        self.store.read(ShardIx(0), OP, query.into()).expect("the store is open");
        match self.completion().await {
            StoreEvent::Read(_, ReadResult::Partitioned(response)) => *response,
            other => panic!("{other:?}"),
        }
    }

    /// Stores a session. The store keeps every message for records that it cannot decode.
    async fn subscribe(&self, filters: &[String]) {
        let session = Key::new(Space::Session, TENANTS[0], &[b"client"]);
        for key in filters.iter().map(|filter| filter_key(filter)).chain([session]) {
            self.commit(Write::Put { key, value: Bytes::from_static(b"?"), expect: Expect::Any }).await;
        }
    }

    async fn unsubscribe(&self, filters: &[String]) {
        for filter in filters {
            self.commit(Write::Delete { key: filter_key(filter), expect: Expect::Any }).await;
        }
    }

    /// Publishes numbered messages of `size` bytes.
    async fn publish(&self, count: usize, size: usize, topic: impl Fn(usize) -> String) {
        for n in 0..count {
            let payload = [&n.to_be_bytes()[..], &vec![0; size - 8]].concat();
            self.commit(logged(message(ACME, &topic(n), &payload))).await;
        }
        // No shard here is interested in the messages, so the edge's position has not passed them yet.
        self.store.read(ShardIx(0), OP, Read::Barrier).expect("the store is open");
        assert!(matches!(self.completion().await, StoreEvent::Read(_, ReadResult::Barrier { .. })));
    }

    async fn trim(&self) {
        sleep(TRIM_INTERVAL + Duration::from_secs(5)).await;
    }

    /// Reads a backlog, and returns it with the bytes received for it.
    async fn backlog(&self, filters: &[String]) -> (Backlog, usize) {
        let (mut backlog, mut from, before) =
            (Backlog::of(0..0), Position::start(), self.received.load(Relaxed));
        loop {
            let page = self.query(Query::Log { read: read_of(filters), from, stored: true }).await;
            let Response::Log { entries, upto, trimmed } = page else { panic!("{page:?}") };
            let numbers = entries.iter().filter_map(|entry| entry.message.payload().first_chunk().copied());
            backlog.numbers.extend(numbers.map(usize::from_be_bytes));
            backlog.lost += trimmed as usize;
            if entries.is_empty() {
                return (backlog, self.received.load(Relaxed) - before);
            }
            from = upto;
        }
    }

    /// Measures a backlog against limits that it meets, and returns the result with the bytes received for it.
    async fn measure(&self, filters: &[String]) -> (Measured, usize) {
        let (read, from, before) = (read_of(filters), Position::start(), self.received.load(Relaxed));
        match self.query(Query::Bound { read, from, max_count: 100_000, max_bytes: 100 << 20 }).await {
            Response::Bound(measured) => (measured, self.received.load(Relaxed) - before),
            other => panic!("{other:?}"),
        }
    }

    /// The number of the tenant's keys in the queue bucket.
    fn queue_keys(&self) -> usize {
        let server = self.model.read();
        let keys = server.streams()["KV_mast_queues"].messages(0).map(|(_, key)| key);
        keys.filter(|key| !key.is_tombstone() && key.subject.contains(TENANTS[0])).count()
    }
}

fn filter_key(filter: &str) -> Key {
    Key::new(Space::Filter, TENANTS[0], &[b"client", filter.as_bytes()])
}

fn simulate<T>(level: u64, log_bytes: u64, test: impl AsyncFnOnce(Edge) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(async { test(Edge::open(level, log_bytes).await).await })
}

fn common_topic(_: usize) -> String {
    "t/x/x/x/x/x/x".to_owned()
}

/// Up to 64 filters that match [`common_topic`].
fn overlapping(count: usize) -> Vec<String> {
    let filter = |n: usize| String::from_iter((0..6).map(|bit| if n >> bit & 1 == 1 { "/+" } else { "/x" }));
    (0..count).map(|n| format!("t{}", filter(n))).collect()
}

fn disjoint(count: usize) -> Vec<String> {
    (0..count).map(|n| format!("t/{n}/#")).collect()
}

#[test]
fn overlapping_filters_store_and_load_a_message_once_until_the_last_of_them_is_gone() {
    simulate(0, u64::MAX, async |edge| {
        let filters = overlapping(64);
        edge.subscribe(&filters).await;
        edge.publish(100, 20_000, common_topic).await;
        edge.trim().await;
        let written = edge.written.load(Relaxed);
        assert!((2_000_000..2_400_000).contains(&written), "{written}");
        assert!(edge.store.log_of(ACME).0 < 2_400_000);
        let (backlog, received) = edge.backlog(&filters).await;
        assert_eq!(backlog, Backlog::of(0..100));
        assert!(received < 2_400_000, "{received}");

        edge.unsubscribe(&filters[..63]).await;
        edge.trim().await;
        assert_eq!(edge.backlog(&filters[63..]).await.0, Backlog::of(0..100));
        edge.unsubscribe(&filters[63..]).await;
        edge.trim().await;
        assert_eq!(edge.queue_keys(), 0);
    });
}

#[test]
fn a_reader_of_overlapping_filters_counts_each_message_that_a_limit_deleted_once() {
    simulate(0, 200_000, async |edge| {
        let filters = overlapping(4);
        edge.subscribe(&filters).await;
        // Enough trims for the deleted chunks' index keys to be merged.
        for _ in 0..8 {
            edge.publish(20, 6000, common_topic).await;
            edge.trim().await;
        }
        for filters in [&filters[..], &filters[3..]] {
            let Backlog { numbers, lost } = edge.backlog(filters).await.0;
            assert_eq!((numbers.len(), numbers.last(), lost), (26, Some(&19), 134));
        }
        edge.unsubscribe(&filters).await;
        edge.trim().await;
        assert_eq!(edge.queue_keys(), 0);
    });
}

#[test]
fn at_format_level_3_no_chunk_is_shared_and_copies_beyond_the_tenants_limit_are_not_written() {
    simulate(3, 2_000_000, async |edge| {
        let filters = overlapping(16);
        edge.subscribe(&filters).await;
        edge.publish(50, 20_000, common_topic).await;
        edge.trim().await;
        let written = edge.written.load(Relaxed);
        assert!((1_500_000..2_200_000).contains(&written), "{written}");
        let Backlog { numbers, lost } = edge.backlog(&filters[..1]).await.0;
        assert!(lost > 40);
        assert_eq!(numbers, Vec::from_iter(lost..50));
        let server = edge.model.read();
        assert!(
            server.streams()["KV_mast_queues"].messages(0).all(|(_, key)| !key.subject.contains("shared"))
        );
    });
}

#[test]
fn each_reader_gets_only_its_own_messages_from_chunks_that_mix_many_filters() {
    simulate(0, u64::MAX, async |edge| {
        let filters = overlapping(64);
        let level = |n: usize, bit: usize| if n >> bit & 1 == 1 { "/y" } else { "/x" };
        edge.subscribe(&filters).await;
        edge.publish(128, 4000, |n| format!("t{}", String::from_iter((0..6).map(|bit| level(n, bit))))).await;
        edge.trim().await;
        let written = edge.written.load(Relaxed);
        assert!(written < 3 * 128 * 4000, "{written}");
        for wildcards in [0, 5, 30, 63] {
            let expected = Backlog::of((0..128).filter(|n| (n % 64) & !wildcards == 0));
            assert_eq!(edge.backlog(&filters[wildcards..=wildcards]).await.0, expected);
        }
    });
}

#[test]
fn large_messages_are_received_about_once_however_many_filters_read_them() {
    let own_topic: fn(usize) -> String = |n| format!("t/{n}");
    for (filters, topic) in
        [(overlapping(24), common_topic as fn(usize) -> String), (disjoint(24), own_topic)]
    {
        simulate(0, u64::MAX, async |edge| {
            edge.publish(24, LARGE, topic).await;
            let (measured, to_measure) = edge.measure(&filters).await;
            assert_eq!((measured.kept, measured.dropped), (24, 0));
            let (backlog, to_read) = edge.backlog(&filters).await;
            assert_eq!(backlog, Backlog::of(0..24));
            assert!(to_measure + to_read < 44 * LARGE, "{to_measure} + {to_read}");
        });
    }
}

#[test]
fn large_messages_of_many_filters_arrive_in_order_among_those_of_other_topics() {
    simulate(0, u64::MAX, async |edge| {
        // Most messages match no filter, so one subject that covers all filters wastes more than it saves.
        let topic =
            |n: usize| if n.is_multiple_of(3) { format!("t/{}", n / 3) } else { "t/other".to_owned() };
        edge.publish(48, LARGE, topic).await;
        let (backlog, received) = edge.backlog(&disjoint(16)).await;
        assert_eq!(backlog, Backlog::of((0..48).step_by(3)));
        assert!(received < 56 * LARGE, "{received}");
    });
}

#[test]
fn a_backlog_that_was_measured_is_not_received_again() {
    simulate(0, u64::MAX, async |edge| {
        edge.publish(100, 20_000, common_topic).await;
        assert_eq!(edge.measure(&overlapping(1)).await.0.kept, 100);
        let (backlog, received) = edge.backlog(&overlapping(1)).await;
        assert_eq!(backlog, Backlog::of(0..100));
        assert!(received < 100_000, "{received}");
    });
}
