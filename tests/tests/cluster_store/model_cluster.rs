//! Edges' stores on the JetStream model, in simulated time.

use mast_core::ids::{OpId, ShardIx, TenantId};
use mast_core::message::Message;
use mast_core::store::notice::StoreNotice;
use mast_core::store::port::{CommitResult, Durability, Refusal, Write};
use mast_core::store::position::Position;
use mast_core::store::read::{LogFilter, LogPage, LogRead, Read, ReadResult};
use mast_core::time::Wall;
use mast_nats::{LogSettings, NatsClient, NatsOptions, open_in_memory};
use mast_sim::jetstream::{Change, LinkId, LinkState, Model};
use mast_tests::contract::page_read;
use mast_tests::contract::{ACME, StoreEvent};
use mast_tests::store::{EventCollector, registry};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::sleep;

/// The store's size limit.
pub const LIMIT: u64 = 8 << 20;
/// A link with a round trip of 2 ms.
pub const FAST: LinkState = LinkState::Up { delay_us: 1_000, kbit_per_sec: 0 };
/// A link with 4 Mbit/s and a round trip of 80 ms.
pub const SLOW: LinkState = LinkState::Up { delay_us: 40_000, kbit_per_sec: 4_000 };

const SHARD: ShardIx = ShardIx(0);
const OP: OpId = OpId { idx: 0, generation: 0 };

pub struct Cluster {
    pub model: Model,
    /// The settings of the edges that start from now on.
    pub trim_interval: Duration,
    /// The subjects of the stored messages, each with the link that it came from.
    writes: Arc<Mutex<Vec<(LinkId, String)>>>,
}

/// Runs a test on a new cluster.
pub fn simulate(test: impl AsyncFnOnce(Cluster)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(async {
        let cluster = Cluster {
            model: Model::spawn(0),
            trim_interval: Duration::from_secs(3600),
            writes: Arc::default(),
        };
        let writes = Arc::clone(&cluster.writes);
        cluster.model.edit().observe(move |link, change| {
            if let Change::Stored(message) = change {
                writes.lock().unwrap().push((link, message.subject.clone()));
            }
        });
        test(cluster).await;
    });
}

impl Cluster {
    pub fn link(&self, state: LinkState) -> LinkId {
        let link = self.model.edit().add_link();
        self.model.edit().set_link(link, state);
        link
    }

    /// Starts an edge. Its shard needs all logged messages of [`ACME`], as if it had an offline session.
    pub async fn edge(&self, name: &str, state: LinkState) -> Edge {
        let (link, collector) = (self.link(state), EventCollector::default());
        let options = NatsOptions {
            replicas: 1,
            max_bytes: LIMIT,
            ..NatsOptions::new(&[], name, Arc::new(|| Wall(1)))
        };
        let settings = LogSettings {
            partitions: 2,
            shards: 1,
            trim_interval: self.trim_interval,
            ..LogSettings::default()
        };
        let (transports, mut sinks) = ([(); 2].map(|()| self.model.connect(link)), collector.sinks());
        sinks.truncate(1);
        let opened = open_in_memory(transports, options, settings, |_| Ok(registry()), sinks).await;
        let (store, (sender, results)) = (opened.expect("the store opens").0, mpsc::channel(1 << 16));
        let shard = Arc::default();
        tokio::spawn(run_shard(store.clone(), collector, sender, Arc::clone(&shard)));
        Edge { store, link, results, shard }
    }

    /// The links over which subjects with this prefix were written, since the last call.
    pub fn take_writers(&self, prefix: &str) -> BTreeSet<usize> {
        let mut writes = self.writes.lock().unwrap();
        writes.extract_if(.., |(_, subject)| subject.starts_with(prefix)).map(|(link, _)| link.0).collect()
    }

    /// The size of a bucket.
    pub fn bytes_of(&self, bucket: &str) -> u64 {
        self.model.read().streams()[&format!("KV_mast_{bucket}")].bytes()
    }
}

#[derive(Default)]
struct ShardState {
    announced: Vec<Arc<Message>>,
    needs_nothing: bool,
    page: Option<LogPage>,
}

async fn run_shard(
    store: NatsClient,
    collector: EventCollector,
    results: mpsc::Sender<CommitResult>,
    shard: Arc<Mutex<ShardState>>,
) {
    loop {
        sleep(Duration::from_millis(2)).await;
        for event in collector.take(SHARD) {
            match event {
                StoreEvent::Commit(_, result) => drop(results.try_send(result)),
                StoreEvent::Committed(committed) => {
                    let messages = committed.entries.iter().map(|entry| Arc::clone(&entry.append.message));
                    shard.lock().unwrap().announced.extend(messages);
                }
                StoreEvent::Notices(notices) => {
                    for notice in notices {
                        let StoreNotice::ReportLowWater { request } = notice else { continue };
                        let floors = if shard.lock().unwrap().needs_nothing {
                            Vec::new()
                        } else {
                            vec![((ACME, "".into()), Position::start())]
                        };
                        store.read(SHARD, OP, Read::LowWater { request, floors }).expect("the store is open");
                    }
                }
                StoreEvent::Read(_, ReadResult::Page(page)) => {
                    shard.lock().unwrap().page = Some(page);
                }
                StoreEvent::Read(..) => {}
            }
        }
    }
}

pub struct Edge {
    pub store: NatsClient,
    pub link: LinkId,
    results: mpsc::Receiver<CommitResult>,
    shard: Arc<Mutex<ShardState>>,
}

impl Edge {
    /// The topics of the messages that have reached the shard.
    pub fn take_announced(&self) -> Vec<String> {
        self.shard.lock().unwrap().announced.drain(..).map(|message| message.topic().to_owned()).collect()
    }

    /// The payloads of the messages that have reached the shard.
    pub fn take_payloads(&self) -> Vec<String> {
        self.shard
            .lock()
            .unwrap()
            .announced
            .drain(..)
            .map(|message| String::from_utf8_lossy(message.payload()).into_owned())
            .collect()
    }

    pub async fn commit(&mut self, writes: Vec<Write>) -> CommitResult {
        match self.store.commit(SHARD, OP, writes, Durability::Synced) {
            Ok(()) => self.results.recv().await.expect("the shard runs"),
            Err(refusal) => CommitResult::Refused(refusal),
        }
    }

    /// Lets the next trim delete the tenant-wide queue.
    pub fn release_queue(&self) {
        self.shard.lock().unwrap().needs_nothing = true;
    }

    /// Reads the next message of [`ACME`]. Returns whether there was one, and how many are reported as lost.
    pub async fn read_one(&self, from: &mut Position) -> (bool, u64) {
        let read = LogRead {
            tenant: ACME,
            filters: [LogFilter { filter: "#".into(), start: Position::start() }].into(),
            spill_of: None,
            after: from.clone(),
            max_entries: 1,
            max_bytes: 1,
            now: Wall(0),
        };
        self.store.read(SHARD, OP, page_read(read)).expect("the store is open");
        sleep(Duration::from_secs(1)).await;
        let Some(LogPage { entries, upto, trimmed, .. }) = self.shard.lock().unwrap().page.take() else {
            panic!("no page")
        };
        *from = upto;
        (!entries.is_empty(), trimmed)
    }

    /// Queues a commit without waiting for its result.
    pub fn submit(&self, write: Write) -> Result<(), Refusal> {
        self.store.commit(SHARD, OP, vec![write], Durability::Synced)
    }

    /// Commits and waits. Returns false if the store has no room.
    pub async fn stores(&mut self, write: Write) -> bool {
        match self.commit(vec![write]).await {
            CommitResult::Done { .. } => true,
            CommitResult::Refused(Refusal::Full) => false,
            other => panic!("{other:?}"),
        }
    }

    /// The results that have arrived.
    pub fn take_results(&mut self) -> Vec<CommitResult> {
        std::iter::from_fn(|| self.results.try_recv().ok()).collect()
    }

    /// Logs `count` messages of 32 KiB, one per `interval`. Returns how many were refused.
    pub async fn refused_of(&mut self, tenant: TenantId, count: usize, interval: Duration) -> usize {
        let (mut refused, mut ticks) = (0, tokio::time::interval(interval));
        for n in 0..count {
            ticks.tick().await;
            let message = mast_tests::contract::message(tenant, &format!("t/{}", n % 8), &[7; 32 << 10]);
            refused += usize::from(!self.stores(mast_tests::contract::logged(message)).await);
        }
        refused
    }
}
