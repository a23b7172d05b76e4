//! The store on JetStream as a store under test.
//!
//! Its stream holds more than the parts of commits, and others write there too, so numbers are skipped: the rules' numbers, which
//! count parts alone, are translated. And it lets messages expire by the clock of its servers: the rules' times count from an hour
//! after the start.

use super::ears::Ears;
use crate::contract::shared::SharedStore;
use crate::contract::{SHARDS, StoreUnderTest, TENANTS, Told};
use crate::nats::Servers;
use mast::nats::{NatsClient, NatsOptions, NatsStore};
use mast_core::ids::{OpId, ShardIx, TenantId};
use mast_core::message::{Message, MessageParts};
use mast_core::store::port::{
    Append, CommitResult, Committed, Durability, Expect, LogFilter, LogPage, LogRead, Read, ReadResult,
    Refusal, Restored, Write,
};
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The time.
#[must_use]
pub fn now() -> Wall {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Wall(since.as_millis() as u64)
}

/// A root that no other test has, so that each has a stream of its own.
#[must_use]
pub fn fresh_root() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("t{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Options for tests.
#[must_use]
pub fn options(servers: &Servers, root: &str, node: &str) -> NatsOptions {
    let urls = servers.urls();
    let urls: Vec<&str> = urls.iter().map(String::as_str).collect();
    let mut options = NatsOptions::new(&urls, node, Arc::new(now));
    options.root = root.to_owned();
    options.replicas = urls.len() as u8;
    options.max_bytes = 64 << 20;
    options.start_patience = Duration::from_secs(60);
    options
}

/// A node of the store.
pub struct Node {
    running: Option<(NatsStore, NatsClient)>,
    /// What its shards hear.
    pub ears: Ears,
    asked: u64,
    options: NatsOptions,
    servers: Arc<Servers>,
}

impl Node {
    /// Opens the store; returns what it held as well.
    #[must_use]
    pub fn open(servers: &Arc<Servers>, options: NatsOptions) -> (Node, Vec<Restored>) {
        let ears = Ears::default();
        let mut node = Node { running: None, ears, asked: 0, options, servers: servers.clone() };
        let restored = node.reopen();
        (node, restored)
    }

    /// A handle to it.
    #[must_use]
    pub fn client(&self) -> &NatsClient {
        &self.running.as_ref().expect("it runs").1
    }

    /// Its servers.
    #[must_use]
    pub fn servers(&self) -> &Servers {
        &self.servers
    }
}

impl StoreUnderTest for Node {
    fn commit(&mut self, shard: ShardIx, op: OpId, writes: Vec<Write>, class: Durability) {
        self.asked += 1;
        self.client().commit(shard, op, writes, class).expect("the queue has room");
    }

    fn read(&mut self, shard: ShardIx, op: OpId, read: Read) {
        self.asked += 1;
        self.client().read(shard, op, read).expect("the store runs");
    }

    fn set_floor(&mut self, _: ShardIx, _: TenantId, _: Option<Position>) {
        // Messages leave by age alone.
    }

    fn trim(&mut self) {}

    fn told(&mut self, shard: ShardIx) -> Vec<Told> {
        self.ears.wait(self.asked);
        self.ears.take(shard)
    }

    fn reopen(&mut self) -> Vec<Restored> {
        if let Some((store, _)) = self.running.take() {
            store.shutdown();
        }
        let registry = Registry::new(&TENANTS).expect("the names are good");
        let opened = NatsStore::open(self.options.clone(), &mut |_| Ok(registry.clone()), self.ears.sinks());
        let (store, restored) = opened.unwrap_or_else(|e| panic!("the store does not open: {e}"));
        let client = store.client();
        self.running = Some((store, client));
        restored
    }
}

/// Nodes on one stream.
pub struct Nodes {
    servers: Arc<Servers>,
    root: String,
}

impl Nodes {
    /// On a stream of their own.
    #[must_use]
    pub fn on(servers: usize) -> Nodes {
        Nodes { servers: Servers::common(servers), root: fresh_root() }
    }
}

impl SharedStore for Nodes {
    type Node = Node;

    fn join(&mut self, name: &str) -> Node {
        Node::open(&self.servers, options(&self.servers, &self.root, name)).0
    }
}

/// The store on JetStream, with the numbers and times of the rules.
pub struct Relative {
    node: Node,
    /// The stream's number of each part, by the rules' number less one.
    numbers: Vec<u64>,
    /// Parts of the commits whose end was not heard yet.
    parts: HashMap<OpId, u64>,
    told: Vec<VecDeque<Told>>,
    epoch: u64,
}

impl Relative {
    /// On a stream of its own, with one lane: then commits of all shards apply in the order in which they came.
    #[must_use]
    pub fn start(servers: usize) -> Relative {
        let servers = Servers::common(servers);
        let mut options = options(&servers, &fresh_root(), "a");
        options.lanes = 1;
        options.ring_bytes = 4 << 10;
        Relative {
            node: Node::open(&servers, options).0,
            numbers: Vec::new(),
            parts: HashMap::new(),
            told: (0..SHARDS).map(|_| VecDeque::new()).collect(),
            epoch: now().0 + 3_600_000,
        }
    }

    fn stream_number(&self, seq: Seq) -> Seq {
        match seq.0 {
            0 => Seq(0),
            n => Seq(self.numbers.get(n as usize - 1).copied().unwrap_or(u64::MAX / 2 + n)),
        }
    }

    /// The number of the last part that is not above `seq`.
    fn rule_number(&self, seq: Seq) -> Seq {
        if seq.0 > u64::MAX / 2 {
            return Seq(seq.0 - u64::MAX / 2);
        }
        Seq(self.numbers.partition_point(|n| *n <= seq.0) as u64)
    }

    fn shifted(message: &Arc<Message>, by: impl Fn(u64) -> u64) -> Arc<Message> {
        Message::new(&MessageParts {
            tenant: message.tenant,
            qos: message.qos,
            retain: message.retain,
            expires: message.expires.map(|at| Wall(by(at.0))),
            publisher: message.publisher,
            topic: message.topic(),
            props: message.props(),
            payload: message.payload(),
        })
    }

    fn later(&self, message: &Arc<Message>) -> Arc<Message> {
        Relative::shifted(message, |at| at + self.epoch)
    }

    fn earlier(&self, message: &Arc<Message>) -> Arc<Message> {
        Relative::shifted(message, |at| at - self.epoch)
    }

    fn expect(&self, expect: Expect) -> Expect {
        match expect {
            Expect::Revision(seq) => Expect::Revision(self.stream_number(seq)),
            Expect::Any | Expect::Absent => expect,
        }
    }

    fn write(&self, write: Write) -> Write {
        match write {
            Write::Append(append) => Write::Append(Append { message: self.later(&append.message), ..append }),
            Write::Put { key, value, expect } => Write::Put { key, value, expect: self.expect(expect) },
            Write::Delete { key, expect } => Write::Delete { key, expect: self.expect(expect) },
            Write::Check { key, expect } => Write::Check { key, expect: self.expect(expect) },
        }
    }

    fn log_read(&self, read: LogRead) -> LogRead {
        let filter = |f: &LogFilter| {
            let start = self.stream_number(f.start.get(Partition(0)));
            LogFilter { filter: f.filter.clone(), start: Position::at(Partition(0), start) }
        };
        LogRead {
            filters: read.filters.iter().map(filter).collect(),
            after: self.stream_number(read.after),
            now: Wall(read.now.0 + self.epoch),
            ..read
        }
    }

    fn page(&self, page: LogPage) -> LogPage {
        let entry = |mut entry: mast_core::store::port::LogEntry| {
            entry.seq = self.rule_number(entry.seq);
            entry.message = self.earlier(&entry.message);
            entry
        };
        LogPage {
            entries: page.entries.into_iter().map(entry).collect(),
            upto: self.rule_number(page.upto),
            first: self.rule_number(page.first),
            ..page
        }
    }

    fn result(&self, result: ReadResult) -> ReadResult {
        match result {
            ReadResult::Page(page) => ReadResult::Page(self.page(page)),
            ReadResult::Bound { floor, dropped, dropped_bytes, kept, kept_bytes, upto } => {
                let (floor, upto) = (self.rule_number(floor), self.rule_number(upto));
                ReadResult::Bound { floor, dropped, dropped_bytes, kept, kept_bytes, upto }
            }
            ReadResult::Client { records } => {
                let record = |(key, value, seq)| (key, value, self.rule_number(seq));
                ReadResult::Client { records: records.into_iter().map(record).collect() }
            }
            ReadResult::Barrier { at } => ReadResult::Barrier { at: self.rule_number(at) },
            other @ (ReadResult::Failed(_) | ReadResult::Partitioned(_)) => other,
        }
    }

    fn heard(&self, told: Told) -> Told {
        match told {
            Told::Commit(op, CommitResult::Done { last }) => {
                Told::Commit(op, CommitResult::Done { last: self.rule_number(last) })
            }
            Told::Commit(op, CommitResult::Refused(Refusal::Conflict { part, current })) => {
                let current = current.map(|seq| self.rule_number(seq));
                Told::Commit(op, CommitResult::Refused(Refusal::Conflict { part, current }))
            }
            Told::Commit(op, result) => Told::Commit(op, result),
            Told::Read(op, result) => Told::Read(op, self.result(result)),
            Told::Committed(committed) => {
                let mut committed = Committed::clone(&committed);
                for entry in &mut committed.entries {
                    entry.seq = self.rule_number(entry.seq);
                    entry.append.message = self.earlier(&entry.append.message);
                }
                for record in &mut committed.records {
                    record.seq = self.rule_number(record.seq);
                }
                committed.upto = self.rule_number(committed.upto);
                Told::Committed(Arc::new(committed))
            }
        }
    }

    /// Waits for all answers, and learns the numbers of what was done.
    fn settle(&mut self) {
        let mut done: BTreeMap<u64, u64> = BTreeMap::new();
        for shard in 0..SHARDS {
            for told in self.node.told(ShardIx(shard)) {
                if let Told::Commit(op, result) = &told {
                    let parts = self.parts.remove(op).unwrap_or(0);
                    if let (CommitResult::Done { last }, true) = (result, parts > 0) {
                        done.insert(last.0, parts);
                    }
                }
                self.told[shard as usize].push_back(told);
            }
        }
        for (last, parts) in done {
            self.numbers.extend(last + 1 - parts..=last);
        }
    }
}

impl StoreUnderTest for Relative {
    fn commit(&mut self, shard: ShardIx, op: OpId, writes: Vec<Write>, class: Durability) {
        let parts = writes.iter().filter(|w| !matches!(w, Write::Check { .. })).count();
        self.parts.insert(op, parts as u64);
        let writes = writes.into_iter().map(|w| self.write(w)).collect();
        self.node.commit(shard, op, writes, class);
    }

    fn read(&mut self, shard: ShardIx, op: OpId, read: Read) {
        let read = match read {
            Read::Log(read) => Read::Log(self.log_read(read)),
            Read::At { partition, seqs } => {
                Read::At { partition, seqs: seqs.into_iter().map(|seq| self.stream_number(seq)).collect() }
            }
            Read::Bound { read, max_count, max_bytes } => {
                Read::Bound { read: self.log_read(read), max_count, max_bytes }
            }
            Read::Client { tenant, client, at_least } => {
                Read::Client { tenant, client, at_least: self.stream_number(at_least) }
            }
            other @ (Read::Barrier | Read::Partitioned(_)) => other,
        };
        self.node.read(shard, op, read);
    }

    fn set_floor(&mut self, _: ShardIx, _: TenantId, _: Option<Position>) {
        // Messages leave by age alone.
    }

    fn trim(&mut self) {}

    fn told(&mut self, shard: ShardIx) -> Vec<Told> {
        self.settle();
        let told = std::mem::take(&mut self.told[shard.0 as usize]);
        told.into_iter().map(|told| self.heard(told)).collect()
    }

    fn reopen(&mut self) -> Vec<Restored> {
        self.settle();
        let restored = self.node.reopen();
        let restored = restored.into_iter().map(|restored| match restored {
            Restored::Key { key, value, revision } => {
                Restored::Key { key, value, revision: self.rule_number(revision) }
            }
            Restored::Retained { partition, seq, message } => {
                let (seq, message) = (self.rule_number(seq), self.earlier(&message));
                Restored::Retained { partition, seq, message }
            }
            Restored::End { head } => {
                let head = self.rule_number(head.get(Partition(0)));
                Restored::End { head: Position::at(Partition(0), head) }
            }
        });
        restored.collect()
    }
}
