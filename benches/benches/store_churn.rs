//! Benchmarks session churn in the embedded store, in a temporary directory. Each session stores its record and a
//! subscription, appends a message, updates its cursor and deletes its keys. Many sessions run concurrently, so that
//! commits are batched. The `synced` variant includes the disk sync and the `stored` variant does not.

use bytes::Bytes;
use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use mast_core::ids::{OpId, SessionUid, ShardIx, TenantId};
use mast_core::message::{Message, MessageParts, QoS};
use mast_core::store::key::{Key, Space};
use mast_core::store::port::{Append, CommitResult, Durability, Expect, Write};
use mast_core::store::position::Partition;
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use mast_store::files::os::OsFiles;
use mast_store::{Event, Sink, Store, StoreClient, StoreOptions};
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, PoisonError};

const TENANT: &str = "bench";
/// The number of concurrent sessions.
const SESSIONS: u64 = 256;

/// Counts successful and failed commits.
#[derive(Clone, Default)]
struct CommitCounter(Arc<(Mutex<(u64, u64)>, Condvar)>);

impl Sink for CommitCounter {
    fn deliver(&mut self, events: Vec<Event>) {
        let mut counts = self.0.0.lock().unwrap_or_else(PoisonError::into_inner);
        for event in events {
            match event {
                Event::CommitDone { result: CommitResult::Done { .. }, .. } => counts.0 += 1,
                Event::CommitDone { .. } => counts.1 += 1,
                Event::ReadDone { .. } | Event::Committed(_) | Event::Notices(_) => {}
            }
        }
        drop(counts);
        self.0.1.notify_one();
    }
}

impl CommitCounter {
    /// Waits for `count` results, asserts that all succeeded and resets the counts.
    fn take(&self, count: u64) {
        let mut counts = self.0.0.lock().unwrap_or_else(PoisonError::into_inner);
        while counts.0 + counts.1 < count {
            counts = self.0.1.wait(counts).unwrap_or_else(PoisonError::into_inner);
        }
        assert_eq!(*counts, (count, 0), "commits failed");
        *counts = (0, 0);
    }
}

/// A store in a temporary directory, which is removed on drop.
struct TempStore {
    dir: PathBuf,
    store: Option<Store>,
    client: StoreClient,
    results: CommitCounter,
}

impl TempStore {
    fn new(name: &str) -> TempStore {
        let dir = std::env::temp_dir().join(format!("mast-store-churn-{name}-{}", std::process::id()));
        let results = CommitCounter::default();
        let mut options = StoreOptions::new(Arc::new(|| Wall(1)), 1);
        // Small enough for segments to be freed and reused during the run.
        options.trim.retention_bytes = 64 << 20;
        let files = OsFiles::new(&dir).expect("the directory can be used");
        let registry = Registry::new(&[TENANT]).expect("a valid tenant name");
        let sinks: Vec<Box<dyn Sink>> = vec![Box::new(results.clone())];
        let (store, _) = Store::open(options, Arc::new(files), registry, sinks).expect("the store opens");
        let client = store.client();
        TempStore { dir, store: Some(store), client, results }
    }

    fn commit(&self, session: u64, writes: Vec<Write>, class: Durability) {
        let op = OpId { idx: session as u32, generation: 0 };
        self.client.commit(ShardIx(0), op, writes, class).expect("the queue has room");
    }

    /// Submits one commit per session and waits for all of them.
    fn step(&self, class: Durability, writes: impl Fn(u64) -> Vec<Write>) {
        for session in 0..SESSIONS {
            self.commit(session, writes(session), class);
        }
        self.results.take(SESSIONS);
    }
}

impl Drop for TempStore {
    fn drop(&mut self) {
        if let Some(store) = self.store.take() {
            store.shutdown();
        }
        std::fs::remove_dir_all(&self.dir).expect("the directory can be removed");
    }
}

fn key(space: Space, session: u64, rest: &[&[u8]]) -> Key {
    let name = format!("client-{session:06}");
    let parts: Vec<&[u8]> = std::iter::once(name.as_bytes()).chain(rest.iter().copied()).collect();
    Key::new(space, TENANT, &parts)
}

fn put(key: Key, len: usize) -> Write {
    Write::Put { key, value: Bytes::from(vec![0; len]), expect: Expect::Any }
}

fn append(session: u64) -> Write {
    let message = Message::new(&MessageParts {
        tenant: TenantId(0),
        qos: QoS::AtLeastOnce,
        retain: false,
        expires: None,
        publisher: SessionUid(session + 1),
        topic: "site/7/line/3/state",
        props: &[],
        payload: &[0x5A; 64],
    });
    Write::Append(Append { message, partition: Partition(0), log: true, retain: false, spill: None })
}

fn run_session_lifecycles(temp: &TempStore, class: Durability) {
    let filter: &[&[u8]] = &[b"site/+/line/#"];
    temp.step(class, |s| vec![put(key(Space::Session, s, &[]), 100), put(key(Space::Filter, s, filter), 16)]);
    temp.step(class, |s| vec![append(s)]);
    temp.step(class, |s| vec![put(key(Space::Cursor, s, &[]), 40)]);
    temp.step(class, |s| {
        [key(Space::Filter, s, filter), key(Space::Cursor, s, &[]), key(Space::Session, s, &[])]
            .map(|key| Write::Delete { key, expect: Expect::Any })
            .to_vec()
    });
}

fn churn(c: &mut Criterion) {
    let mut group = c.benchmark_group("store_churn");
    group.throughput(Throughput::Elements(SESSIONS)).sample_size(20);
    for (name, class) in [("stored", Durability::Stored), ("synced", Durability::Synced)] {
        group.bench_function(BenchmarkId::new("256_sessions_open_commit_end", name), |b| {
            let temp = TempStore::new(name);
            b.iter(|| run_session_lifecycles(&temp, class));
        });
    }
    group.finish();
}

criterion_group!(benches, churn);
criterion_main!(benches);
