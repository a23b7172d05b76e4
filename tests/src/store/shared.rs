//! Adapts a node of the cluster store to the contract.
//!
//! [`Node`] does what shards do: it declares its interest in topics, responds to low-water requests, and reads the sessions and
//! retained messages that opening does not return. Its log has one partition, so that a position is a single sequence.

use super::EventCollector;
use crate::contract::page_read;
use crate::contract::shared::SharedStore;
use crate::contract::{ACME, SHARDS, StoreEvent, StoreUnderTest, TENANTS, ZETA, log_read};
use crate::nats::Servers;
use mast_core::ids::{OpId, SessionUid, ShardIx, TenantId};
use mast_core::store::key::Space;
use mast_core::store::notice::StoreNotice;
use mast_core::store::partitioned::ALL_TOPICS;
use mast_core::store::port::{CommitResult, Durability, Refusal, Restored, Write};
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::store::read::{LogEntry, LogPage, LogRead, Read, ReadResult};
use mast_core::time::Wall;
use mast_core::topic::Shapes;
use mast_nats::{LogSettings, NatsClient, NatsOptions, NatsStore};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The partition that holds the messages of a [`Node`]. Partition 0 orders its keys.
pub const LOG_PARTITION: Partition = Partition(1);
/// The `OpId::generation` of the reads that a [`Node`] submits by itself. It tells their results from the test's.
const INTERNAL: u32 = u32::MAX;
/// A session for which no message was *spilled*, that is, stored for specific sessions only.
const OTHER_SESSION: SessionUid = SessionUid(u64::MAX);
/// A trim interval that no test reaches.
const NEVER: Duration = Duration::from_secs(3600);

/// The wall-clock time.
#[must_use]
pub fn now() -> Wall {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Wall(since.as_millis() as u64)
}

/// A subject root that no other test uses, so that each test has its own streams.
#[must_use]
pub fn fresh_root() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("t{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Options for a node that keeps one replica on each of `servers`.
#[must_use]
pub fn options(servers: &Servers, root: &str, node: &str) -> NatsOptions {
    let urls = servers.urls();
    let urls: Vec<&str> = urls.iter().map(String::as_str).collect();
    let mut options = NatsOptions::new(&urls, node, Arc::new(now));
    options.root = root.to_owned();
    options.replicas = urls.len() as u8;
    options.max_bytes = 64 << 20;
    options.start_timeout = Duration::from_secs(60);
    options
}

/// Settings for a log with one partition, which is trimmed only when it is large.
#[must_use]
pub fn log_settings() -> LogSettings {
    LogSettings { partitions: 1, shards: SHARDS.into(), trim_interval: NEVER, ..LogSettings::default() }
}

/// The names of the streams that a [`Node`] writes commits to: its log partition and the state bucket.
#[must_use]
pub fn commit_streams(root: &str) -> [String; 2] {
    [format!("{}_LOG_{}", root.to_ascii_uppercase(), LOG_PARTITION.0), format!("KV_{root}_state")]
}

/// One node's cluster store.
pub struct Node {
    options: NatsOptions,
    running: Option<(NatsStore, NatsClient)>,
    /// Collects the events that the store sends to the shards.
    pub collector: EventCollector,
    /// The number of operations that were submitted, and of those whose results were collected.
    submitted: u64,
    completed: u64,
    /// The collected events of each shard that the test has not taken yet.
    pending: Vec<Vec<StoreEvent>>,
    /// The result of the latest internal read.
    internal_result: Option<ReadResult>,
    /// How far the log partition has been announced.
    head: Seq,
    /// The low-water marks. A shard without an entry needs all messages of the tenant.
    floors: BTreeMap<(ShardIx, TenantId), Option<Position>>,
    low_water_requests: BTreeSet<u64>,
    /// Keeps the servers running. Declared last, so that the store closes first.
    _servers: Arc<Servers>,
}

impl Node {
    /// Opens the store.
    #[must_use]
    pub fn open(servers: &Arc<Servers>, options: NatsOptions) -> Node {
        let mut node = Node {
            options,
            running: None,
            collector: EventCollector::default(),
            submitted: 0,
            completed: 0,
            pending: vec![Vec::new(); SHARDS.into()],
            internal_result: None,
            head: Seq(0),
            floors: BTreeMap::new(),
            low_water_requests: BTreeSet::new(),
            _servers: servers.clone(),
        };
        node.restart(NEVER);
        node
    }

    /// The handle of the running store.
    #[must_use]
    pub fn client(&self) -> &NatsClient {
        &self.running.as_ref().expect("the store is open").1
    }

    /// Waits until one more operation has completed, and returns the events of all shards.
    pub fn next_events(&mut self) -> Vec<StoreEvent> {
        self.collect(self.completed + 1);
        self.pending.iter_mut().flat_map(std::mem::take).collect()
    }

    /// Closes the store if it is open, opens it, and returns the records that opening restores.
    fn restart(&mut self, trim_interval: Duration) -> Vec<Restored> {
        if let Some((store, _)) = self.running.take() {
            self.collect(self.submitted);
            store.shutdown();
        }
        let (options, sinks) = (self.options.clone(), self.collector.sinks());
        let settings = LogSettings { trim_interval, ..log_settings() };
        let opened = NatsStore::open(options, settings, &mut |_| Ok(super::registry()), sinks);
        let (store, restored) = opened.unwrap_or_else(|e| panic!("the store does not open: {e}"));
        let client = store.client();
        client.log().set_listening();
        if let Some(Restored::End { head }) = restored.last() {
            self.head = head.get(LOG_PARTITION);
            for tenant in [ACME, ZETA] {
                client.set_interest(ShardIx(0), tenant, Shapes::from_iter(["#"]));
            }
        }
        self.running = Some((store, client));
        restored
    }

    /// Waits until `count` operations have completed in total, and moves the events that concern the test to `pending`.
    fn collect(&mut self, count: u64) {
        self.collector.wait(count);
        for shard in (0..SHARDS).map(ShardIx) {
            for event in self.collector.take(shard) {
                self.completed += u64::from(matches!(event, StoreEvent::Commit(..) | StoreEvent::Read(..)));
                match event {
                    StoreEvent::Read(OpId { generation: INTERNAL, idx: 0 }, result) => {
                        self.internal_result = Some(result);
                    }
                    StoreEvent::Read(OpId { generation: INTERNAL, .. }, _) => {}
                    StoreEvent::Notices(notices) => {
                        for notice in notices {
                            if let StoreNotice::ReportLowWater { request } = notice {
                                self.report_low_water(shard, request);
                            }
                        }
                    }
                    event => {
                        if let StoreEvent::Committed(committed) = &event
                            && committed.partition == LOG_PARTITION
                        {
                            self.head = self.head.max(committed.upto);
                        }
                        self.pending[usize::from(shard.0)].push(event);
                    }
                }
            }
        }
    }

    fn report_low_water(&mut self, shard: ShardIx, request: u64) {
        // A store that is closing needs no reply.
        let Some((_, client)) = &self.running else { return };
        let floor_of = |tenant| self.floors.get(&(shard, tenant)).cloned().unwrap_or(Some(Position::start()));
        let floors = [ACME, ZETA].map(|tenant| Some(((tenant, ALL_TOPICS.into()), floor_of(tenant)?)));
        let query = Read::LowWater { request, floors: floors.into_iter().flatten().collect() };
        client.read(shard, OpId { idx: 1, generation: INTERNAL }, query).expect("the store is open");
        self.submitted += 1;
        self.low_water_requests.insert(request);
    }

    fn submit_read(&mut self, shard: ShardIx, op: OpId, read: Read) {
        self.submitted += 1;
        self.client().read(shard, op, read).expect("the store is open");
    }

    /// Sends a read to the store as it is, and waits for the result.
    ///
    /// # Errors
    /// The store could not read.
    pub fn read_and_wait(&mut self, read: Read) -> Result<ReadResult, Refusal> {
        self.submit_read(ShardIx(0), OpId { idx: 0, generation: INTERNAL }, read);
        self.collect(self.submitted);
        match self.internal_result.take().expect("every read has a result") {
            ReadResult::Failed(refusal) => Err(refusal),
            result => Ok(result),
        }
    }

    /// A slow read ends its page early, so this continues up to a limit or the head.
    fn read_page(&mut self, read: LogRead) -> Result<ReadResult, Refusal> {
        let mut page = LogPage::default();
        let (mut read, head) = (for_session(read), self.head);
        loop {
            let LogPage { entries, upto, .. } =
                self.read_and_wait(page_read(read.clone()))?.into_page().expect("a page");
            let (count, bytes) =
                (entries.len() as u32, entries.iter().map(|e| e.message.size() as u32).sum::<u32>());
            page.entries.extend(entries);
            page.upto = upto.get(LOG_PARTITION).into();
            if upto.covers(LOG_PARTITION, head) || count >= read.max_entries.max(1) || bytes > read.max_bytes
            {
                return Ok(ReadResult::Page(page));
            }
            read.after = page.upto.clone();
            read.max_entries -= count;
            read.max_bytes -= bytes;
        }
    }

    /// [`Read::At`] for all tenants, as on a single node.
    fn read_at(&mut self, seqs: &[Seq]) -> Result<ReadResult, Refusal> {
        let mut page = LogPage::default();
        for tenant in [ACME, ZETA] {
            let read = LogRead { tenant, now: Wall(0), ..log_read(&["#"], 0) };
            let ReadResult::Page(found) = self.read_and_wait(Read::At { read, seqs: seqs.to_vec() })? else {
                panic!("expected a page")
            };
            page.entries.extend(found.entries);
        }
        page.entries.sort_by_key(|entry| entry.seq);
        Ok(ReadResult::Page(page))
    }

    /// The session records of a tenant, in key order.
    fn stored_sessions(&mut self, tenant: TenantId) -> Vec<Restored> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let keys = runtime.block_on(self.client().keys_of(TENANTS[tenant.0 as usize]));
        let mut sessions = Vec::new();
        for key in BTreeSet::from_iter(keys.expect("the keys can be listed")) {
            let Some((Space::Session, _, client)) = key.split() else { continue };
            let read =
                Read::Client { tenant, client: String::from_utf8_lossy(client).into(), at_least: Seq(0) };
            let Ok(ReadResult::Client { records }) = self.read_and_wait(read) else {
                panic!("cannot read the records of {key:?}")
            };
            let session = records.into_iter().filter(|(found, ..)| *found == key);
            sessions.extend(session.map(|(key, value, revision)| Restored::Key { key, value, revision }));
        }
        sessions
    }

    /// The retained messages of a tenant, in topic order.
    fn retained_messages(&mut self, tenant: TenantId) -> Vec<Restored> {
        let (mut updates, mut after) = (Vec::<LogEntry>::new(), None);
        loop {
            let response = self.read_and_wait(Read::Retained { tenant, filter: ALL_TOPICS.into(), after });
            let Ok(ReadResult::Retained { entries, next }) = response else {
                panic!("expected retained messages, got {response:?}")
            };
            updates.extend(entries);
            after = next.map(|next| next.place);
            if after.is_none() {
                break;
            }
        }
        // The highest sequence of a topic applies, and an empty payload is a deletion.
        updates.sort_by_key(|entry| entry.seq);
        let latest = BTreeMap::from_iter(updates.into_iter().map(|e| (e.message.topic().to_owned(), e)));
        let kept = latest.into_values().filter(|entry| !entry.message.payload().is_empty());
        kept.map(|e| Restored::Retained { partition: LOG_PARTITION, seq: e.seq, message: e.message })
            .collect()
    }
}

/// Names a session in a read. Without one, the partitioned store returns the spilled messages of all sessions.
fn for_session(read: LogRead) -> LogRead {
    LogRead { spill_of: read.spill_of.or(Some(OTHER_SESSION)), ..read }
}

impl StoreUnderTest for Node {
    fn commit(&mut self, shard: ShardIx, op: OpId, writes: Vec<Write>, class: Durability) {
        match self.client().commit(shard, op, writes, class) {
            Ok(()) => self.submitted += 1,
            // No event follows an immediate refusal.
            Err(refusal) => self.pending[usize::from(shard.0)]
                .push(StoreEvent::Commit(op, CommitResult::Refused(refusal))),
        }
    }

    fn read(&mut self, shard: ShardIx, op: OpId, read: Read) {
        let result = match read {
            Read::Log { read, .. } => self.read_page(read),
            Read::At { seqs, .. } => self.read_at(&seqs),
            Read::Bound { read, scope, measurement, exempt } => {
                self.read_and_wait(Read::Bound { read: for_session(read), scope, measurement, exempt })
            }
            read => return self.submit_read(shard, op, read),
        };
        self.pending[usize::from(shard.0)]
            .push(StoreEvent::Read(op, result.unwrap_or_else(ReadResult::Failed)));
    }

    fn set_floor(&mut self, shard: ShardIx, tenant: TenantId, floor: Option<Position>) {
        self.floors.insert((shard, tenant), floor);
    }

    /// The store's trimming task cannot be started on request, so the store runs with a short trim interval for a
    /// while.
    fn trim(&mut self) {
        self.restart(Duration::ZERO);
        self.low_water_requests.clear();
        // The only sign of a trim is that it asks the shards twice for their low-water marks (how much of the log they
        // still need). Wait for four requests: one that may be left from an earlier trim, two from a whole trim, and
        // one from the next, which shows that the whole one has finished.
        let started = Instant::now();
        while self.low_water_requests.len() < 4 {
            assert!(started.elapsed() < crate::broker::DEADLINE, "the log was not trimmed");
            std::thread::sleep(Duration::from_millis(5));
            self.collect(self.submitted);
        }
        self.restart(NEVER);
    }

    fn take_events(&mut self, shard: ShardIx) -> Vec<StoreEvent> {
        self.collect(self.submitted);
        std::mem::take(&mut self.pending[usize::from(shard.0)])
    }

    fn reopen(&mut self) -> Vec<Restored> {
        let mut restored = self.restart(NEVER);
        let end = restored.pop();
        // The store keeps its own totals of retained messages under `Space::Watermark`. The test did not write
        // those keys, so hide them.
        restored.retain(|record| !matches!(record, Restored::Key { key, .. } if matches!(key.split(), Some((Space::Watermark, ..)))));
        restored.extend([ACME, ZETA].into_iter().flat_map(|tenant| self.stored_sessions(tenant)));
        restored.extend([ACME, ZETA].into_iter().flat_map(|tenant| self.retained_messages(tenant)));
        restored.extend(end);
        restored
    }
}

/// A cluster store that several nodes can open.
pub struct Nodes {
    servers: Arc<Servers>,
    root: String,
}

impl Nodes {
    /// An empty store on the given number of shared servers.
    #[must_use]
    pub fn on(servers: usize) -> Nodes {
        Nodes { servers: Servers::common(servers), root: fresh_root() }
    }
}

impl SharedStore for Nodes {
    type Node = Node;

    fn join(&mut self, name: &str) -> Node {
        Node::open(&self.servers, options(&self.servers, &self.root, name))
    }
}
