//! The state that the store's threads and clients share: queues, index, event sinks and health.

use super::damage::DamageTracker;
use super::downtime::DowntimeFile;
use super::files::{File, Files};
use super::index::Index;
use super::options::StoreOptions;
use super::stats::{Counters, set};
use super::steady_clock::SteadyClock;
use crate::read_queue::ReadQueue;
use arc_swap::ArcSwap;
use mast_base::sync::lock;
use mast_core::ids::{OpId, ShardIx};
use mast_core::store::key::Key;
use mast_core::store::notice::StoreNotice;
use mast_core::store::port::{CommitResult, Committed, Durability, Refusal, Write};
use mast_core::store::read::{Read, ReadResult};
use mast_core::tenant::registry::Registry;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The approximate memory that a commit uses until it is acknowledged, in bytes, excluding its data.
const COMMIT_MEMORY: usize = 512;

/// An event that the store delivers to a shard.
#[derive(Clone, Debug)]
pub enum Event {
    /// Notices of the store, in order with the announcements.
    Notices(Vec<StoreNotice>),
    /// A commit completed.
    CommitDone {
        /// The operation, as given with the commit.
        op: OpId,
        /// The commit's outcome.
        result: CommitResult,
    },
    /// A read completed.
    ReadDone {
        /// The operation, as given with the read.
        op: OpId,
        /// What was read.
        result: ReadResult,
    },
    /// Messages were committed. Every shard receives all announcements, in sequence order, and receives a message's
    /// announcement before the result of the commit that stored it.
    Committed(Arc<Committed>),
}

/// Receives a shard's events. It is called from the store's threads, never concurrently, and must not block or call the
/// store.
pub trait Sink: Send {
    /// Takes events, in order.
    fn deliver(&mut self, events: Vec<Event>);

    /// Like [`Sink::deliver`], but the shard need not learn of the events before [`Sink::wake`] is called on all sinks.
    fn enqueue(&mut self, events: Vec<Event>) {
        self.deliver(events);
    }

    fn wake(&mut self) {}

    /// Lets a store that supports backpressure wait before it announces commits made by others.
    fn room(&self) -> Room {
        Box::pin(std::future::ready(()))
    }
}

/// Resolves once a shard has caught up enough to receive more announcements.
pub type Room = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A shard's sink, and the last sequence announced to it.
pub struct SinkState {
    pub(super) sink: Box<dyn Sink>,
    pub(super) announced: u64,
}

/// The store's health.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreHealth {
    /// Whether the store accepts commits.
    pub writable: bool,
    /// The store is out of space. New data is refused, but reads continue.
    pub full: bool,
    /// A human-readable description of the current problem.
    pub reason: Option<String>,
    /// The file and offset of damage found while reading. Cleared when the segment is freed.
    pub damaged: Option<String>,
    /// Free bytes on the file system at the last check.
    pub free_bytes: u64,
    /// Tenants that have data on disk but were not in the registry at startup, each with its number of messages and keys.
    pub unknown_tenants: Vec<(String, u64)>,
}

/// A queued commit.
pub struct CommitRequest {
    pub(super) shard: ShardIx,
    pub(super) op: OpId,
    pub(super) writes: Vec<Write>,
    pub(super) condition: Option<crate::retained_check::NoNewerRetained>,
    pub(super) class: Durability,
    pub(super) bytes: usize,
}

/// A queued read.
pub struct ReadRequest {
    pub(super) shard: ShardIx,
    pub(super) op: OpId,
    pub(super) read: Read,
}

/// A record to be moved: its sequence and body.
pub type MovedRecord = (u64, Vec<u8>);

/// A request to the writer thread.
pub enum Request {
    /// A commit.
    Commit(CommitRequest),
    /// Takes the changes for a checkpoint. The response is `None` if there are none.
    Changes(SyncSender<Option<super::state::Changes>>),
    /// Copies records out of a segment that is being compacted.
    Move {
        /// The segment that holds the records.
        from: u64,
        /// The records.
        records: Vec<MovedRecord>,
        /// Receives whether the copy succeeded.
        reply: SyncSender<bool>,
    },
    /// Sync the journal, or try to become writable again.
    Recover,
    /// Lists all keys of a tenant, in order.
    KeysOf {
        /// The tenant's name.
        tenant: String,
        /// Receives the keys.
        reply: tokio::sync::oneshot::Sender<Vec<Key>>,
    },
}

#[derive(Default)]
struct QueueState {
    requests: VecDeque<Request>,
    commits: usize,
    bytes: usize,
    closed: bool,
    sleeping: bool,
}

/// The writer thread's bounded request queue.
pub struct Queue {
    state: Mutex<QueueState>,
    condvar: Condvar,
    max_count: usize,
    max_bytes: usize,
    congestion_bytes: usize,
    congested: AtomicBool,
    crowded: AtomicBool,
}

impl Queue {
    /// An empty queue.
    #[must_use]
    pub fn new(max_count: usize, max_bytes: usize) -> Queue {
        Queue {
            state: Mutex::new(QueueState::default()),
            condvar: Condvar::new(),
            max_count,
            max_bytes,
            congestion_bytes: usize::MAX,
            congested: AtomicBool::new(false),
            crowded: AtomicBool::new(false),
        }
    }

    /// Also counts as congested while the waiting commits take `bytes` of memory.
    pub(super) fn congested_at(self, bytes: usize) -> Queue {
        Queue { congestion_bytes: bytes, ..self }
    }

    /// Whether the queue is more than half full or over its memory threshold. Reading from publishers should then
    /// pause.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.congested.load(Ordering::Relaxed)
    }

    /// Whether the queue is more than three quarters full. Reading from all clients should then pause.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.crowded.load(Ordering::Relaxed)
    }

    fn update_pressure(&self, state: &QueueState) {
        let less_free_than_one_in = |part: usize| {
            self.max_count.saturating_sub(state.commits) < self.max_count / part
                || self.max_bytes.saturating_sub(state.bytes) < self.max_bytes / part
        };
        let memory = state.bytes + state.commits * COMMIT_MEMORY;
        self.congested.store(less_free_than_one_in(2) || memory >= self.congestion_bytes, Ordering::Relaxed);
        self.crowded.store(less_free_than_one_in(4), Ordering::Relaxed);
    }

    /// Adds a commit.
    ///
    /// # Errors
    /// `Full` if a limit would be exceeded, although an empty queue accepts any commit. `Unavailable` after shutdown.
    pub fn push(&self, commit: CommitRequest) -> Result<(), Refusal> {
        self.push_all(std::iter::once(commit)).pop().map_or(Ok(()), |(_, refusal)| Err(refusal))
    }

    /// Like [`Queue::push`] for each commit, with one lock and at most one wakeup. Returns those that were refused.
    pub(super) fn push_all(&self, commits: impl Iterator<Item = CommitRequest>) -> Vec<(OpId, Refusal)> {
        self.push_or_divert(commits, |_| {})
    }

    /// Like [`Queue::push_all`]. If the writer has nothing else to do, `divert` can take all of the commits instead.
    pub(super) fn push_or_divert(
        &self,
        commits: impl Iterator<Item = CommitRequest>,
        divert: impl FnOnce(&mut VecDeque<Request>),
    ) -> Vec<(OpId, Refusal)> {
        let mut refused = Vec::new();
        let mut state = lock(&self.state);
        for commit in commits {
            let op = commit.op;
            if let Err(refusal) = self.enqueue(&mut state, commit) {
                refused.push((op, refusal));
            }
        }
        if state.sleeping && !state.closed {
            divert(&mut state.requests);
            if state.requests.is_empty() {
                state.commits = 0;
                state.bytes = 0;
                return refused;
            }
        }
        self.update_pressure(&state);
        let wake = std::mem::take(&mut state.sleeping);
        drop(state);
        if wake {
            self.condvar.notify_one();
        }
        refused
    }

    #[inline]
    fn enqueue(&self, state: &mut QueueState, commit: CommitRequest) -> Result<(), Refusal> {
        if state.closed {
            return Err(Refusal::Unavailable);
        }
        let over = state.commits >= self.max_count || state.bytes + commit.bytes > self.max_bytes;
        if over && state.commits > 0 {
            return Err(Refusal::Full);
        }
        state.commits += 1;
        state.bytes += commit.bytes;
        state.requests.push_back(Request::Commit(commit));
        Ok(())
    }

    /// Adds an internal request, which does not count towards the limits. Returns false after shutdown.
    pub fn push_own(&self, request: Request) -> bool {
        let mut state = lock(&self.state);
        if state.closed {
            return false;
        }
        state.requests.push_back(request);
        state.sleeping = false;
        drop(state);
        self.condvar.notify_one();
        true
    }

    /// Rejects all further requests.
    pub fn close(&self) {
        lock(&self.state).closed = true;
        self.condvar.notify_all();
    }

    fn drain(&self, state: &mut QueueState, into: &mut VecDeque<Request>) {
        into.append(&mut state.requests);
        state.commits = 0;
        state.bytes = 0;
        self.update_pressure(state);
    }

    /// Takes all queued requests without blocking.
    pub fn take(&self, into: &mut VecDeque<Request>) {
        let mut state = lock(&self.state);
        self.drain(&mut state, into);
    }

    /// Waits for requests and takes all; false once the queue is closed and empty.
    pub fn wait(&self, into: &mut VecDeque<Request>) -> bool {
        let mut state = lock(&self.state);
        while state.requests.is_empty() {
            if state.closed {
                return false;
            }
            state.sleeping = true;
            state = self.condvar.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state.sleeping = false;
        self.drain(&mut state, into);
        true
    }

    /// The bytes of the queued commits.
    #[must_use]
    pub fn bytes(&self) -> usize {
        lock(&self.state).bytes
    }
}

/// Wakes the maintenance thread.
#[derive(Default)]
pub struct WakeSignal {
    /// Whether a wakeup is pending, and whether the signal is closed.
    state: Mutex<(bool, bool)>,
    condvar: Condvar,
}

impl WakeSignal {
    /// Wakes the maintenance thread.
    pub fn ring(&self) {
        lock(&self.state).0 = true;
        self.condvar.notify_one();
    }

    /// Tells the maintenance thread to stop.
    pub fn close(&self) {
        lock(&self.state).1 = true;
        self.condvar.notify_one();
    }

    /// Waits up to `timeout` for a wakeup. Returns false once the signal is closed.
    pub fn wait(&self, timeout: Duration) -> bool {
        let mut state = lock(&self.state);
        if !state.0 && !state.1 {
            let waited = self.condvar.wait_timeout(state, timeout);
            state = waited.map_or_else(|e| e.into_inner().0, |w| w.0);
        }
        state.0 = false;
        !state.1
    }
}

/// A preallocated file that becomes the next segment.
pub struct Spare {
    /// Its name.
    pub name: String,
    /// The open file.
    pub file: Arc<dyn File>,
    /// Its size.
    pub bytes: u64,
}

/// The state shared by the store's threads and clients.
pub struct Shared {
    pub(super) options: StoreOptions,
    /// The active maximum age. `options` has the initial one.
    pub(super) max_age: Mutex<Duration>,
    pub(super) files: Arc<dyn Files>,
    /// The tenants that are served now.
    pub(super) registry: ArcSwap<Registry>,
    pub(super) queue: Queue,
    pub(super) reads: ReadQueue,
    pub(super) maintenance_signal: WakeSignal,
    pub(super) sinks: Vec<Mutex<SinkState>>,
    pub(super) index: Mutex<Index>,
    /// The preallocated file for the next segment, if one is ready.
    pub(super) spare: Mutex<Option<Spare>>,
    pub(super) health: Mutex<StoreHealth>,
    pub(super) damage: DamageTracker,
    /// No space for new data.
    pub(super) low_space: AtomicBool,
    pub(super) space: super::admission::Space,
    /// The journal cannot be written.
    pub(super) broken: AtomicBool,
    /// The changes since the last checkpoint exceed `checkpoint_bytes`.
    pub(super) checkpoint_overdue: AtomicBool,
    /// They exceed twice that, although the tenants that cause them are paused.
    pub(super) checkpoint_far_behind: AtomicBool,
    /// The last checkpoint covers the journal up to here.
    pub(super) covers: AtomicU64,
    /// Last sequence that was announced to all shards, or that the store was opened with.
    pub(super) head: AtomicU64,
    pub(super) counters: Arc<Counters>,
    pub(super) checkpoint: super::checkpoint::Checkpoint,
    pub(super) recent_retained: super::retained::Recent,
    /// The number of checkpoints that backups have requested.
    pub(super) checkpoints_requested: AtomicU64,
    /// The number of the last such request that a checkpoint has fulfilled.
    pub(super) checkpoints_served: AtomicU64,
    /// Why the last failed checkpoint failed.
    pub(super) checkpoint_failure: ArcSwap<String>,
    pub(super) clock: Mutex<SteadyClock>,
    pub(super) downtime_file: Mutex<DowntimeFile>,
    pub(super) needs: super::release::Reports,
    pub(super) erasing: super::erasing::Requests,
    pub(super) engine: super::shared_engine::SharedEngine,
    /// The number of journal writes that were direct.
    pub(super) direct_writes: AtomicU64,
}

impl Shared {
    /// Locks the index. Hold it for less than a millisecond.
    pub(super) fn index(&self) -> MutexGuard<'_, Index> {
        lock(&self.index)
    }

    /// Locks a shard's sink.
    pub(super) fn sink(&self, shard: ShardIx) -> Option<MutexGuard<'_, SinkState>> {
        self.sinks.get(shard.0 as usize).map(lock)
    }

    pub(super) fn spare(&self) -> MutexGuard<'_, Option<Spare>> {
        lock(&self.spare)
    }

    pub(super) fn health(&self) -> MutexGuard<'_, StoreHealth> {
        lock(&self.health)
    }

    pub(super) fn clock(&self) -> MutexGuard<'_, SteadyClock> {
        lock(&self.clock)
    }

    /// Stores new steps of the system clock. The next call repeats a failed attempt.
    pub(super) fn save_clock(&self) {
        let Some(timeline) = self.clock().unsaved() else { return };
        match super::steady_clock::write(&*self.files, timeline.periods()) {
            Ok(()) => self.clock().mark_saved(&timeline),
            Err(error) => self.health().reason = Some(format!("storing a step of the clock: {error}")),
        }
    }

    /// Stores new downtime, and that the store is still open if that was last stored `interval_ms` ago. The next call
    /// repeats a failed attempt.
    pub(super) fn save_downtime(&self, interval_ms: u64) {
        let timeline = self.clock().timeline();
        let now = (self.options.clock)();
        let saved = lock(&self.downtime_file).renew(&*self.files, timeline.downtime(), now, interval_ms);
        if let Err(error) = saved {
            self.health().reason = Some(format!("storing the downtime: {error}"));
        }
    }

    /// Delivers events to one shard.
    pub(super) fn deliver(&self, shard: ShardIx, events: Vec<Event>) {
        if let Some(mut state) = self.sink(shard) {
            state.sink.deliver(events);
        }
    }

    /// Refreshes the gauges among the counters.
    pub(super) fn update_gauges(&self) {
        let index = self.index();
        set(&self.counters.segments, index.segments.len() as u64);
        set(&self.counters.log_entries, index.tenants.iter().map(|t| t.count).sum());
        set(&self.counters.index_bytes, (index.blocks.memory() + index.tenants.memory()) as u64);
        drop(index);
        set(&self.counters.queue_bytes, self.queue.bytes() as u64);
    }
}

/// Held by each store thread. If the thread panics, the store stops accepting work and reports why. Everything that was
/// acknowledged is in the journal, so a restart recovers.
pub struct PanicGuard<'a>(pub &'a Shared);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.queue.close();
            self.0.reads.close();
            let mut health = self.0.health();
            health.writable = false;
            health.reason = Some("a store thread panicked; restart the broker".to_owned());
        }
    }
}
