//! What the tasks of the store and its clients share: the queues, the sinks, how far all was told, the health.

use super::api::Api;
use super::deletions::Deletions;
use super::format1::{shelf::Shelf, usage::Usage};
use super::lane::MESSAGE_OVERHEAD;
use super::log::Log;
use super::options::NatsOptions;
use super::pace::Pace;
use super::peers::Peers;
use super::plan::BatchFormat;
use super::ring::Ring;
use super::room::{Mark, Room};
use super::subjects::Subjects;
use crate::store::{Event, Sink, StoreHealth};
use arc_swap::ArcSwap;
use bytes::Bytes;
use mast_core::ids::{OpId, ShardIx};
use mast_core::store::key::Space;
use mast_core::store::port::{CommitResult, Committed, ReadResult, Refusal, Write};
use mast_core::store::position::{Partition, Seq};
use mast_core::tenant::registry::Registry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::sync::{OnceLock, Weak};
use tokio::sync::{Notify, Semaphore, oneshot, watch};

/// Reads under way at once. More wait.
const READS: usize = 64;

/// Who asked for a commit.
#[derive(Clone, Copy, Debug)]
pub struct Asker {
    /// The shard.
    pub shard: ShardIx,
    /// Its operation.
    pub op: OpId,
    /// What the commit counts in the queue.
    pub bytes: usize,
    /// Place of the commit in its lane.
    pub place: u64,
    /// It is a portion of the commit, and not the last one: the end of that answers for all.
    pub more: bool,
}

/// A commit that waits.
#[derive(Debug)]
pub struct Request {
    /// Who asks.
    pub asker: Asker,
    /// What.
    pub writes: Vec<Write>,
}

/// The commits that wait for a lane.
#[derive(Debug, Default)]
pub struct Waiting {
    queue: Mutex<VecDeque<Request>>,
    bell: Notify,
}

impl Waiting {
    /// Takes all that wait, without waiting.
    pub fn take(&self) -> VecDeque<Request> {
        std::mem::take(&mut *lock(&self.queue))
    }

    /// Returns once something came, or at once if it came before.
    pub async fn rung(&self) {
        self.bell.notified().await;
    }
}

/// An answer, and how far all shards have to be told before it may leave.
#[derive(Debug)]
pub struct Answer {
    /// Who asked.
    pub asker: Asker,
    /// The answer.
    pub result: CommitResult,
    /// 0 = it may leave at once.
    pub behind: u64,
}

/// How far all shards were told, and the answers that wait for it.
#[derive(Default)]
struct Told {
    upto: u64,
    parked: BTreeMap<u64, Vec<Answer>>,
}

/// Those who wait for a fence.
pub type Fences = Vec<oneshot::Sender<u64>>;

/// Everything shared.
pub struct Shared {
    /// The settings.
    pub options: NatsOptions,
    /// The subjects.
    pub subjects: Subjects,
    /// Names this life of the node's store: what a former one sent late is not taken for its own.
    pub life: String,
    /// The stream, for writing.
    pub api: Api,
    /// The stream, for the feed and for reads: what is read does not hold up acknowledgements.
    pub feed: Api,
    /// The tenants that are served now.
    pub registry: ArcSwap<Registry>,
    /// Rung when the tenants changed.
    pub registered: Notify,
    /// What waits, by lane.
    pub lanes: Vec<Waiting>,
    /// Reads that may begin.
    pub reads: Semaphore,
    /// The latest messages. Released field that only format 1 uses.
    pub ring: Mutex<Ring>,
    /// How fast long replays go.
    pub pace: Pace,
    /// Paused scans. Released field that only format 1 uses.
    pub scans: Mutex<Shelf>,
    /// Log usage by tenant. Released field that only format 1 uses.
    pub usage: Mutex<Usage>,
    /// Everything that this node was told of, by whatever way, lies at or below this.
    pub known: AtomicU64,
    /// What messages may still take of the stream. What is left beyond it is for keys.
    room: Room,
    /// Messages below this sequence have aged out. Released field that only format 1 uses.
    pub first: AtomicU64,
    /// Number and sequence of this node's last fence that came back.
    pub fence: watch::Sender<(u64, u64)>,
    /// Ends the tasks.
    pub closed: watch::Sender<bool>,
    pub(super) format: &'static dyn BatchFormat,
    pub(super) deletions: Mutex<Deletions>,
    /// Takes the results of commits that include an outbox entry.
    pub(super) log: OnceLock<Weak<Log>>,
    pub(super) peers: Mutex<Peers>,
    pub(super) notices_due: Notify,
    fences: Mutex<Fences>,
    fences_bell: Notify,
    sinks: Vec<Mutex<Box<dyn Sink>>>,
    told: Mutex<Told>,
    count: AtomicUsize,
    bytes: AtomicUsize,
    health: Mutex<StoreHealth>,
    trouble: Mutex<BTreeMap<String, String>>,
}

/// Locks. What a panic left half-done is of no weight here: each value is whole after each step.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    /// The sinks' shards start at the sequence `head`.
    pub(super) fn with_format(
        options: NatsOptions,
        (api, feed): (Api, Api),
        registry: Registry,
        sinks: Vec<Box<dyn Sink>>,
        head: u64,
        (subjects, format): (Subjects, &'static dyn BatchFormat),
    ) -> Shared {
        let life = api.connection().unique_id();
        Shared {
            deletions: Mutex::default(),
            log: OnceLock::new(),
            peers: Mutex::new(Peers::new(crc32fast::hash(life.as_bytes()).into())),
            notices_due: Notify::new(),
            life,
            subjects,
            format,
            api,
            feed,
            registry: ArcSwap::from_pointee(registry),
            registered: Notify::new(),
            lanes: (0..options.lanes).map(|_| Waiting::default()).collect(),
            reads: Semaphore::new(READS),
            ring: Mutex::new(Ring::new(options.ring_bytes, head)),
            pace: Pace::default(),
            scans: Mutex::default(),
            usage: Mutex::new(Usage::new(options.max_age, (options.tenant_bytes, options.max_bytes), &[])),
            known: AtomicU64::new(head),
            room: Room::new(),
            first: AtomicU64::new(0),
            fence: watch::Sender::new((0, head)),
            closed: watch::Sender::new(false),
            fences: Mutex::default(),
            fences_bell: Notify::new(),
            sinks: sinks.into_iter().map(Mutex::new).collect(),
            told: Mutex::new(Told { upto: head, parked: BTreeMap::new() }),
            count: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            health: Mutex::new(StoreHealth { writable: true, ..StoreHealth::default() }),
            trouble: Mutex::default(),
            options,
        }
    }

    /// Takes a commit.
    ///
    /// # Errors
    /// `Full` above a bound, `Unavailable` after the end and for a shard that has no sink.
    pub fn push(&self, request: Request) -> Result<(), Refusal> {
        let shard = usize::from(request.asker.shard.0);
        if shard >= self.sinks.len() {
            return Err(Refusal::Unavailable);
        }
        self.reserve(request.asker.bytes)?;
        let lane = &self.lanes[shard % self.lanes.len()];
        lock(&lane.queue).push_back(request);
        lane.bell.notify_one();
        Ok(())
    }

    /// Counts a commit against the queue's bounds, until [`Shared::release`].
    pub(super) fn reserve(&self, bytes: usize) -> Result<(), Refusal> {
        if *self.closed.borrow() {
            return Err(Refusal::Unavailable);
        }
        let count = self.count.fetch_add(1, Ordering::Relaxed);
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let over = count >= self.options.queue_count || before + bytes > self.options.queue_bytes;
        if over && count > 0 {
            self.release(bytes);
            return Err(Refusal::Full);
        }
        Ok(())
    }

    pub(super) fn release(&self, bytes: usize) {
        self.count.fetch_sub(1, Ordering::Relaxed);
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// True above half of a bound.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.has_left_less(2)
    }

    /// True above three quarters of a bound.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.has_left_less(4)
    }

    /// Whether less than this part of a bound is free.
    fn has_left_less(&self, part: usize) -> bool {
        let (count, bytes) = (self.options.queue_count, self.options.queue_bytes);
        count.saturating_sub(self.count.load(Ordering::Relaxed)) < count / part
            || bytes.saturating_sub(self.bytes.load(Ordering::Relaxed)) < bytes / part
    }

    /// Learns that the stream has reached `seq`.
    pub fn learn(&self, seq: u64) {
        self.known.fetch_max(seq, Ordering::AcqRel);
    }

    pub(super) fn broadcast(&self, committed: Committed) {
        let committed = Arc::new(committed);
        for sink in &self.sinks {
            lock(sink).deliver(vec![Event::Committed(Arc::clone(&committed))]);
        }
    }

    pub(super) fn deliver(&self, shard: ShardIx, events: Vec<Event>) {
        if let Some(sink) = self.sinks.get(usize::from(shard.0)) {
            lock(sink).deliver(events);
        }
    }

    fn leave(&self, answers: Vec<Answer>) {
        let mut by_shard: BTreeMap<ShardIx, Vec<Event>> = BTreeMap::new();
        let log = self.log.get().and_then(Weak::upgrade);
        for Answer { asker: asker @ Asker { shard, op, bytes, .. }, result, .. } in answers {
            self.release(bytes);
            if log.as_ref().is_some_and(|log| log.keys_stored(asker, &result)) {
                continue;
            }
            by_shard.entry(shard).or_default().push(Event::CommitDone { op, result });
        }
        by_shard.into_iter().for_each(|(shard, events)| self.deliver(shard, events));
    }

    /// Reports how commits ended, each once all shards have been told what they have to know first. Answers that wait
    /// for the same leave in their order.
    pub fn report(&self, answers: Vec<Answer>) {
        let mut told = lock(&self.told);
        let mut now = Vec::with_capacity(answers.len());
        for answer in answers {
            if answer.behind <= told.upto {
                now.push(answer);
            } else if *self.closed.borrow() {
                // Nobody will be told any more.
                now.push(unknown_of(answer.asker));
            } else {
                told.parked.entry(answer.behind).or_default().push(answer);
            }
        }
        // Under the lock, so that none overtakes those that the feed lets go.
        self.leave(now);
    }

    /// Returns once all shards can be told of more commits.
    pub async fn room(&self) {
        for sink in &self.sinks {
            let room = lock(sink).room();
            room.await;
        }
    }

    /// Tells all shards what was committed, and whoever waited for that.
    pub fn announce(&self, committed: Committed) {
        let upto = committed.upto.0;
        self.learn(upto);
        let records = committed.records.iter().map(|record| record.value.as_ref().map_or(0, Bytes::len));
        self.spend(records.map(|size| (size + MESSAGE_OVERHEAD) as u64).sum());
        for record in committed.records.iter().filter(|record| record.key.space() == Some(Space::Node)) {
            lock(&self.peers).record_seen(&record.key, record.value.is_some());
        }
        self.broadcast(committed);
        let mut told = lock(&self.told);
        told.upto = upto;
        let later = told.parked.split_off(&(upto + 1));
        let now = std::mem::replace(&mut told.parked, later);
        self.leave(now.into_values().flatten().collect());
    }

    /// How far all shards were told.
    #[must_use]
    pub fn told(&self) -> u64 {
        lock(&self.told).upto
    }

    /// Answers a read.
    pub fn answer(&self, shard: ShardIx, op: OpId, result: ReadResult) {
        self.deliver(shard, vec![Event::ReadDone { op, result }]);
    }

    /// Waits until all shards were told of everything that any node had reported as done before this was asked, and
    /// returns a place behind all that; `None` once the store is closed.
    pub async fn barrier(&self) -> Option<u64> {
        let (sender, passed) = oneshot::channel();
        lock(&self.fences).push(sender);
        self.fences_bell.notify_one();
        passed.await.ok()
    }

    /// Those who wait for a fence, once there are any.
    pub async fn fences(&self) -> Fences {
        loop {
            let waiting = std::mem::take(&mut *lock(&self.fences));
            if !waiting.is_empty() {
                return waiting;
            }
            self.fences_bell.notified().await;
        }
    }

    /// Takes no more; those who still wait hear that it is unknown how their commits end.
    pub fn close(&self) {
        self.closed.send_replace(true);
        let parked = std::mem::take(&mut lock(&self.told).parked);
        // These are stored, but not every shard knows it.
        self.leave(parked.into_values().flatten().map(|a| unknown_of(a.asker)).collect());
        for lane in &self.lanes {
            let waiting = lane.take().into_iter();
            self.leave(waiting.map(|r| unknown_of(r.asker)).collect());
        }
        lock(&self.fences).clear();
    }

    /// Says what is wrong with a part of the store, or that it works again.
    pub fn trouble(&self, part: &str, what: Option<String>) {
        let mut trouble = lock(&self.trouble);
        let changed = match &what {
            Some(what) => trouble.insert(part.to_owned(), what.clone()).is_none(),
            None => trouble.remove(part).is_some(),
        };
        if changed {
            match &what {
                Some(what) => tracing::warn!(part, what, "store: trouble"),
                None => tracing::info!(part, "store: recovered"),
            }
        }
        let mut health = lock(&self.health);
        health.writable = trouble.is_empty();
        health.reason = trouble.iter().next().map(|(part, what)| format!("{part}: {what}"));
    }

    /// Notes what is free of the stream, and how much of that is kept for keys.
    pub fn space(&self, free: u64, reserve: u64) {
        self.measured(self.measuring(), free, reserve);
    }

    /// To be called before the size of the streams is requested.
    pub(super) fn measuring(&self) -> Mark {
        self.room.mark()
    }

    /// Like [`Shared::space`], but also counts what was written since the request.
    pub(super) fn measured(&self, requested: Mark, free: u64, reserve: u64) {
        lock(&self.health).free_bytes = free;
        self.room.measured(requested, free.saturating_sub(reserve));
    }

    /// Counts writes until the stream is looked at again.
    pub fn spend(&self, bytes: u64) {
        self.room.spend(bytes);
    }

    /// True if messages are refused.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.room.is_used_up()
    }

    /// How the store is.
    #[must_use]
    pub fn health(&self) -> StoreHealth {
        let mut health = lock(&self.health).clone();
        health.full = self.is_full();
        if health.full && health.reason.is_none() {
            let text = "the log is full, so QoS 1 and 2 messages are refused: raise cluster.max_bytes, or limit \
                 a tenant's log usage (`mast limit set log_bytes`)";
            health.reason = Some(text.to_owned());
        }
        health
    }
}

/// The answer to a commit whose end is not known.
#[must_use]
pub fn unknown_of(asker: Asker) -> Answer {
    Answer { asker, result: CommitResult::Unknown, behind: 0 }
}

/// An event without messages and keys.
#[must_use]
pub fn nothing_upto(upto: u64) -> Committed {
    Committed { partition: Partition(0), entries: Vec::new(), records: Vec::new(), upto: Seq(upto) }
}
