//! One edge's store on the in-memory model of JetStream, with counts of the bytes that it writes and receives.

use async_nats::HeaderMap;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use mast_core::ids::{OpId, ShardIx};
use mast_core::store::key::{Key, Space};
use mast_core::store::port::{CommitResult, Durability, Expect, Write};
use mast_core::store::position::{Position, Seq};
use mast_core::store::read::{BacklogScope, LogPage, LogRead, Measured, Measurement, Read, ReadResult};
use mast_core::time::Wall;
use mast_nats::{LogSettings, NatsClient, NatsOptions, Subscription, Transport, open_in_memory};
use mast_sim::jetstream::{Change, Model};
use mast_tests::contract::{ACME, StoreEvent, TENANTS, log_read, logged, message};
use mast_tests::store::{EventCollector, registry};
use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::mpsc::channel;
use tokio::time::sleep;

const TRIM_INTERVAL: Duration = Duration::from_secs(60);
const OP: OpId = OpId { idx: 0, generation: 0 };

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

    fn subscribe(&self, subject: String) -> Subscription {
        let (mut inner, received, (sender, mut receiver)) =
            (self.0.subscribe(subject), self.1.clone(), channel(1));
        tokio::spawn(async move {
            while let Some(Some(message)) =
                tokio::select! { biased; () = sender.closed() => None, next = inner.next() => Some(next) }
            {
                received.fetch_add(message.payload.len(), Relaxed);
                drop(sender.send(message).await);
            }
        });
        Box::pin(futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx)))
    }
}

pub struct Edge {
    pub model: Model,
    pub store: NatsClient,
    events: EventCollector,
    /// The bytes written to the queue bucket.
    pub written: Arc<AtomicUsize>,
    received: Arc<AtomicUsize>,
}

/// What a reader got.
#[derive(Debug, PartialEq, Eq)]
pub struct Backlog {
    /// The number in each message, in the order of delivery.
    pub numbers: Vec<usize>,
    pub lost: usize,
}

impl Backlog {
    pub fn of(numbers: impl Iterator<Item = usize>) -> Backlog {
        Backlog { numbers: numbers.collect(), lost: 0 }
    }
}

pub fn read_of(filters: &[String]) -> LogRead {
    let filters = Vec::from_iter(filters.iter().map(String::as_str));
    LogRead { max_entries: 256, max_bytes: 1 << 20, ..log_read(&filters, 0) }
}

impl Edge {
    async fn open(log_bytes: u64) -> Edge {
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
        let settings = LogSettings { partitions: 1, trim_interval: TRIM_INTERVAL, ..LogSettings::default() };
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
            if let Some(event) =
                events.find(|event| matches!(event, StoreEvent::Commit(..) | StoreEvent::Read(..)))
            {
                return event;
            }
        }
        panic!("the store did not respond");
    }

    async fn commit(&self, write: Write) {
        self.store.commit(ShardIx(0), OP, vec![write], Durability::Synced).expect("the queue has room");
        assert_matches!(self.completion().await, StoreEvent::Commit(_, CommitResult::Done { .. }));
    }

    pub async fn query(&self, query: Read) -> ReadResult {
        self.store.read(ShardIx(0), OP, query).expect("the store is open");
        match self.completion().await {
            StoreEvent::Read(_, result) if !matches!(result, ReadResult::Failed(_)) => result,
            other => panic!("{other:?}"),
        }
    }

    /// Stores a session. The store keeps every message for records that it cannot decode.
    pub async fn subscribe(&self, filters: &[String]) {
        let session = Key::new(Space::Session, TENANTS[0], &[b"client"]);
        for key in filters.iter().map(|filter| filter_key(filter)).chain([session]) {
            self.commit(Write::Put { key, value: Bytes::from_static(b"?"), expect: Expect::Any }).await;
        }
    }

    pub async fn unsubscribe(&self, filters: &[String]) {
        for filter in filters {
            self.commit(Write::Delete { key: filter_key(filter), expect: Expect::Any }).await;
        }
    }

    /// Publishes numbered messages of `size` bytes.
    pub async fn publish(&self, count: usize, size: usize, topic: impl Fn(usize) -> String) {
        for n in 0..count {
            let payload = [&n.to_be_bytes()[..], &vec![0; size - 8]].concat();
            self.commit(logged(message(ACME, &topic(n), &payload))).await;
        }
        self.catch_up().await;
    }

    /// Commits all messages at once, so that they share batches. Returns their sequences.
    pub async fn publish_together(&self, messages: Vec<Write>) -> Vec<Seq> {
        let count = messages.len();
        for write in messages {
            self.store.commit(ShardIx(0), OP, vec![write], Durability::Synced).expect("the queue has room");
        }
        let mut sequences = Vec::new();
        for _ in 0..30_000 {
            sleep(Duration::from_millis(1)).await;
            for event in self.events.take(ShardIx(0)) {
                match event {
                    StoreEvent::Commit(_, CommitResult::Done { last }) => sequences.push(last),
                    StoreEvent::Commit(_, failure) => panic!("{failure:?}"),
                    _ => {}
                }
            }
            if sequences.len() == count {
                self.catch_up().await;
                return sequences;
            }
        }
        panic!("the store did not respond");
    }

    /// No shard here is interested in the messages, so the edge's position passes them only at a barrier.
    async fn catch_up(&self) {
        self.store.read(ShardIx(0), OP, Read::Barrier).expect("the store is open");
        assert_matches!(self.completion().await, StoreEvent::Read(_, ReadResult::Barrier { .. }));
    }

    pub async fn trim(&self) {
        sleep(TRIM_INTERVAL + Duration::from_secs(5)).await;
    }

    /// Reads a backlog, and returns it with the bytes received for it.
    pub async fn backlog(&self, filters: &[String]) -> (Backlog, usize) {
        let (mut backlog, mut from, before) =
            (Backlog::of(0..0), Position::start(), self.received.load(Relaxed));
        loop {
            let page = self
                .query(Read::Log {
                    read: LogRead { after: from, ..read_of(filters) },
                    scope: BacklogScope::All,
                    stored: true,
                })
                .await;
            let ReadResult::Page(LogPage { entries, upto, trimmed, .. }) = page else { panic!("{page:?}") };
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
    pub async fn measure(&self, filters: &[String]) -> (Measured, usize) {
        let before = self.received.load(Relaxed);
        let measurement = Measurement::Limit { max_count: 100_000, max_bytes: 100 << 20 };
        let read = Read::Bound {
            read: read_of(filters),
            scope: BacklogScope::All,
            measurement,
            exempt: Box::default(),
        };
        match self.query(read).await {
            ReadResult::Bound(measured) => (measured, self.received.load(Relaxed) - before),
            other => panic!("{other:?}"),
        }
    }

    /// The number of the tenant's keys in the queue bucket.
    pub fn queue_keys(&self) -> usize {
        let server = self.model.read();
        let keys = server.streams()["KV_mast_queues"].messages(0).map(|(_, key)| key);
        keys.filter(|key| !key.is_tombstone() && key.subject.contains(TENANTS[0])).count()
    }
}

fn filter_key(filter: &str) -> Key {
    Key::new(Space::Filter, TENANTS[0], &[b"client", filter.as_bytes()])
}

pub fn simulate<T>(log_bytes: u64, test: impl AsyncFnOnce(Edge) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(async { test(Edge::open(log_bytes).await).await })
}
