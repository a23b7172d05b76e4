//! State shared by the store's tasks and its clients: the commit queues, the shards' event sinks, the position announced to
//! the shards, and the store's health.

use super::api::Api;
use super::deletions::Deletions;
use super::lane::MESSAGE_OVERHEAD;
use super::log::Log;
use super::options::NatsOptions;
use super::pace::Pace;
use super::peers::Peers;
use super::room::{FreeSpace, Mark};
use super::subjects::Subjects;
use arc_swap::ArcSwap;
use bytes::Bytes;
use mast_base::sync::lock;
use mast_core::ids::{OpId, ShardIx, TenantId};
use mast_core::store::key::Space;
use mast_core::store::notice::StoreNotice;
use mast_core::store::port::{CommitResult, Committed, Expect, Refusal, Write};
use mast_core::store::position::{Partition, Seq};
use mast_core::store::read::ReadResult;
use mast_core::tenant::registry::{OWN, Registry};
use mast_store::{Event, Sink, StoreHealth};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use tokio::sync::{Notify, Semaphore, oneshot, watch};

/// The most concurrent reads. Further reads wait.
const MAX_CONCURRENT_READS: usize = 64;

/// Identifies a commit: where its result goes, and its position in the commit queue.
#[derive(Clone, Copy, Debug)]
pub struct CommitOrigin {
    /// The requesting shard.
    pub shard: ShardIx,
    /// The shard's operation ID.
    pub op: OpId,
    /// The size that the commit counts against the queue's byte limit.
    pub bytes: usize,
    /// The commit's position in its lane, which orders the responses.
    pub place: u64,
    /// This is a portion of a commit that was too long for one batch, and more portions follow. Only the last portion
    /// is responded to.
    pub more: bool,
}

/// A queued commit.
#[derive(Debug)]
pub struct Request {
    /// Where the result goes.
    pub asker: CommitOrigin,
    /// The writes to apply atomically.
    pub writes: Vec<Write>,
}

/// The commits that a lane has not picked up yet.
#[derive(Debug, Default)]
pub struct Waiting {
    /// Each commit with the tenant for which it creates a key, if any.
    queue: Mutex<VecDeque<(Request, Option<TenantId>)>>,
    notify: Notify,
}

impl Waiting {
    /// Removes and returns all queued commits.
    pub fn take(&self) -> VecDeque<Request> {
        self.take_with_tenants().into_iter().map(|(request, _)| request).collect()
    }

    pub(super) fn take_with_tenants(&self) -> VecDeque<(Request, Option<TenantId>)> {
        std::mem::take(&mut *lock(&self.queue))
    }

    /// Waits until a commit is queued. Returns immediately if one was queued since the last call.
    pub async fn notified(&self) {
        self.notify.notified().await;
    }
}

/// The result of a commit, which is held back until the shards have seen the commit's writes.
#[derive(Debug)]
pub struct CommitResponse {
    /// Where the result goes.
    pub asker: CommitOrigin,
    /// The commit's outcome.
    pub result: CommitResult,
    /// The sequence that must be announced to all shards before the result is delivered; 0 for none.
    pub behind: u64,
}

/// The last sequence announced to all shards, and the responses that wait for later sequences.
#[derive(Default)]
struct Announced {
    upto: u64,
    parked: BTreeMap<u64, Vec<CommitResponse>>,
}

/// The barrier requests that wait for this edge to write a fence message and read it back. Each receives the fence's
/// sequence.
pub type Fences = Vec<oneshot::Sender<u64>>;

/// The shared state of a running store.
pub struct Shared {
    /// The store's settings.
    pub options: NatsOptions,
    /// Maps keys to subjects and back.
    pub subjects: Subjects,
    /// A unique ID of this run of the store. It distinguishes this run's markers from late ones of an earlier process.
    pub life: String,
    /// The connection for writes.
    pub api: Api,
    /// The connection for the feed and reads. It is separate so that reads do not delay acknowledgements.
    pub feed: Api,
    /// The tenants that are served now.
    pub registry: ArcSwap<Registry>,
    /// Notified when `registry` changes.
    pub registered: Notify,
    /// The queued commits of each lane.
    pub lanes: Vec<Waiting>,
    /// Limits concurrent reads.
    pub reads: Semaphore,
    /// Throttles long backlog reads.
    pub pace: Pace,
    /// The highest sequence that this node has seen from any source. A replica that is behind it is too stale to read from.
    pub known: AtomicU64,
    /// The space left for messages, excluding the reserve for keys.
    free_space: FreeSpace,
    /// The number and sequence of the last fence that this node wrote and read back.
    pub fence: watch::Sender<(u64, u64)>,
    /// The name of the edge's own core node, on the connection that the feeds use.
    pub(super) home: watch::Sender<Option<String>>,
    /// Set to true to stop the tasks.
    pub closed: watch::Sender<bool>,
    pub(super) deletions: Mutex<Deletions>,
    /// Takes the results of commits that include an outbox entry.
    pub(super) log: OnceLock<Weak<Log>>,
    pub(super) peers: Mutex<Peers>,
    /// Notified when there is something new to tell the other edges, such as a change of this edge's interest.
    pub(super) notices_due: Notify,
    fences: Mutex<Fences>,
    fence_requested: Notify,
    /// The event queue of each shard, by shard index.
    sinks: Vec<Mutex<Box<dyn Sink>>>,
    announced: Mutex<Announced>,
    /// The number of accepted commits that have no result yet.
    count: AtomicUsize,
    /// The total size of those commits.
    bytes: AtomicUsize,
    health: Mutex<StoreHealth>,
    /// The current fault of each failing component.
    faults: Mutex<BTreeMap<String, String>>,
}

impl Shared {
    /// Creates the state for shards that start at the sequence `head`.
    pub(super) fn new(
        options: NatsOptions,
        (api, feed): (Api, Api),
        registry: Registry,
        sinks: Vec<Box<dyn Sink>>,
        head: u64,
    ) -> Shared {
        let life = api.connection().unique_id();
        Shared {
            deletions: Mutex::default(),
            log: OnceLock::new(),
            peers: Mutex::new(Peers::new(crc32fast::hash(life.as_bytes()).into())),
            notices_due: Notify::new(),
            life,
            subjects: Subjects::in_bucket(&options.root, options.max_subject),
            api,
            feed,
            registry: ArcSwap::from_pointee(registry),
            registered: Notify::new(),
            lanes: (0..options.lanes).map(|_| Waiting::default()).collect(),
            reads: Semaphore::new(MAX_CONCURRENT_READS),
            pace: Pace::default(),
            known: AtomicU64::new(head),
            free_space: FreeSpace::new(),
            fence: watch::Sender::new((0, head)),
            home: watch::Sender::new(None),
            closed: watch::Sender::new(false),
            fences: Mutex::default(),
            fence_requested: Notify::new(),
            sinks: sinks.into_iter().map(Mutex::new).collect(),
            announced: Mutex::new(Announced { upto: head, parked: BTreeMap::new() }),
            count: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            health: Mutex::new(StoreHealth { writable: true, ..StoreHealth::default() }),
            faults: Mutex::default(),
            options,
        }
    }

    /// Queues a commit on its shard's lane.
    ///
    /// # Errors
    /// `Full` if a queue limit is exceeded. `Unavailable` if the store is closed or the shard has no sink.
    pub fn push(&self, request: Request) -> Result<(), Refusal> {
        let shard = usize::from(request.asker.shard.0);
        if shard >= self.sinks.len() {
            return Err(Refusal::Unavailable);
        }
        let tenant = self.tenant_of_new_key(&request.writes)?;
        self.reserve(request.asker.bytes)?;
        let lane = &self.lanes[shard % self.lanes.len()];
        lock(&lane.queue).push_back((request, tenant));
        lane.notify.notify_one();
        Ok(())
    }

    /// The tenant for which a commit creates a key. Keys hold the tenant's name, so it has to be resolved on submission: by the
    /// time that the commit is sent, another tenant may have that name.
    fn tenant_of_new_key(&self, writes: &[Write]) -> Result<Option<TenantId>, Refusal> {
        let name = writes.iter().find_map(|write| match write {
            Write::Put { key, expect: Expect::Absent, .. } => key
                .split()
                .filter(|(space, name, _)| *space != Space::Admin && *name != OWN)
                .map(|(_, name, _)| name),
            _ => None,
        });
        let Some(name) = name else { return Ok(None) };
        match self.registry.load().id(name) {
            None if lock(&self.deletions).includes_name(name) => Err(Refusal::Unavailable),
            tenant => Ok(tenant),
        }
    }

    /// Counts a commit against the queue's bounds, until [`Shared::release`].
    pub(super) fn reserve(&self, bytes: usize) -> Result<(), Refusal> {
        if *self.closed.borrow() {
            return Err(Refusal::Unavailable);
        }
        let count = self.count.fetch_add(1, Ordering::Relaxed);
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let over = count >= self.options.queue_count || before + bytes > self.options.queue_bytes;
        // An empty queue accepts a commit of any size.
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

    /// Whether the queue is above half of its count or byte limit.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.has_less_free_than(2)
    }

    /// Whether the queue is above three quarters of its count or byte limit.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.has_less_free_than(4)
    }

    /// Whether less than `1 / divisor` of the count or byte limit is free.
    fn has_less_free_than(&self, divisor: usize) -> bool {
        let count = self.options.queue_count;
        let bytes = self.options.queue_bytes;
        count.saturating_sub(self.count.load(Ordering::Relaxed)) < count / divisor
            || bytes.saturating_sub(self.bytes.load(Ordering::Relaxed)) < bytes / divisor
    }

    /// Whether this edge's link is slow, so that its traffic is paced.
    pub(super) fn is_paced(&self) -> bool {
        self.api.link().is_some_and(|link| link.is_paced())
    }

    /// Records that the stream has reached `seq`.
    pub fn advance_known(&self, seq: u64) {
        self.known.fetch_max(seq, Ordering::AcqRel);
    }

    /// Sends an announcement to all shards, without advancing the state bucket's announced position.
    pub(super) fn broadcast(&self, committed: Committed) {
        let committed = Arc::new(committed);
        for sink in &self.sinks {
            lock(sink).deliver(vec![Event::Committed(Arc::clone(&committed))]);
        }
    }

    pub(super) fn notify(&self, notice: StoreNotice) {
        for sink in &self.sinks {
            lock(sink).deliver(vec![Event::Notices(vec![notice.clone()])]);
        }
    }

    pub(super) fn deliver(&self, shard: ShardIx, events: Vec<Event>) {
        if let Some(sink) = self.sinks.get(usize::from(shard.0)) {
            lock(sink).deliver(events);
        }
    }

    /// Frees the commits' queue space and delivers their results. A commit with an outbox entry is completed by the log
    /// instead.
    fn deliver_responses(&self, responses: Vec<CommitResponse>) {
        let mut by_shard: BTreeMap<ShardIx, Vec<Event>> = BTreeMap::new();
        let log = self.log.get().and_then(Weak::upgrade);
        for CommitResponse { asker: asker @ CommitOrigin { shard, op, bytes, .. }, result, .. } in responses {
            self.release(bytes);
            if log.as_ref().is_some_and(|log| log.keys_stored(asker, &result)) {
                continue;
            }
            by_shard.entry(shard).or_default().push(Event::CommitDone { op, result });
        }
        by_shard.into_iter().for_each(|(shard, events)| self.deliver(shard, events));
    }

    /// Reports commit results, each once its [`CommitResponse::behind`] has been announced to all shards. Results that wait for the
    /// same sequence keep their order.
    pub fn report(&self, responses: Vec<CommitResponse>) {
        let mut announced = lock(&self.announced);
        let mut ready = Vec::with_capacity(responses.len());
        for response in responses {
            if response.behind <= announced.upto {
                ready.push(response);
            } else if *self.closed.borrow() {
                // No more announcements will follow.
                ready.push(unknown_outcome(response.asker));
            } else {
                announced.parked.entry(response.behind).or_default().push(response);
            }
        }
        // Still under the lock, so that these cannot overtake the responses that `announce` releases.
        self.deliver_responses(ready);
    }

    /// Waits until every shard's sink can take more announcements.
    pub async fn wait_for_sinks(&self) {
        for sink in &self.sinks {
            let ready = lock(sink).room();
            ready.await;
        }
    }

    /// Announces committed writes to all shards, then delivers the responses that waited for them.
    pub fn announce(&self, committed: Committed) {
        let upto = committed.upto.0;
        self.advance_known(upto);
        let records = committed.records.iter().map(|record| record.value.as_ref().map_or(0, Bytes::len));
        self.spend(records.map(|size| (size + MESSAGE_OVERHEAD) as u64).sum());
        for record in committed.records.iter().filter(|record| record.key.space() == Some(Space::Node)) {
            lock(&self.peers).record_seen(&record.key, record.value.is_some());
        }
        self.broadcast(committed);
        let mut announced = lock(&self.announced);
        announced.upto = upto;
        let later = announced.parked.split_off(&(upto + 1));
        let ready = std::mem::replace(&mut announced.parked, later);
        self.deliver_responses(ready.into_values().flatten().collect());
    }

    /// The last sequence announced to all shards.
    #[must_use]
    pub fn announced(&self) -> u64 {
        lock(&self.announced).upto
    }

    /// Delivers the result of a read.
    pub fn complete_read(&self, shard: ShardIx, op: OpId, result: ReadResult) {
        self.deliver(shard, vec![Event::ReadDone { op, result }]);
    }

    /// Waits until every commit that any node acknowledged before this call has been announced to all shards. Returns a
    /// sequence after those commits, or `None` if the store is closed.
    pub async fn barrier(&self) -> Option<u64> {
        let announced = self.announced();
        let fence = self.pass_fence().await?;
        // An erasure may have moved unread keys past the fence before the feed got to them. Those precede a second fence.
        if fence > announced + 1 {
            self.pass_fence().await?;
        }
        Some(fence)
    }

    /// Waits until the feed has read a fence that was written after this call, and returns its sequence.
    pub(crate) async fn pass_fence(&self) -> Option<u64> {
        let (sender, passed) = oneshot::channel();
        lock(&self.fences).push(sender);
        self.fence_requested.notify_one();
        passed.await.ok()
    }

    /// Waits for barrier requests, then removes and returns them.
    pub async fn fences(&self) -> Fences {
        loop {
            let waiting = std::mem::take(&mut *lock(&self.fences));
            if !waiting.is_empty() {
                return waiting;
            }
            self.fence_requested.notified().await;
        }
    }

    /// Stops accepting commits, and reports all waiting ones as unknown.
    pub fn close(&self) {
        self.closed.send_replace(true);
        let parked = std::mem::take(&mut lock(&self.announced).parked);
        // These are stored, but have not been announced to every shard.
        self.deliver_responses(parked.into_values().flatten().map(|a| unknown_outcome(a.asker)).collect());
        for lane in &self.lanes {
            let waiting = lane.take().into_iter();
            self.deliver_responses(waiting.map(|r| unknown_outcome(r.asker)).collect());
        }
        lock(&self.fences).clear();
    }

    /// Sets the fault of the component `part`, or clears it with `None`. The store is writable while no component has a
    /// fault.
    pub fn set_fault(&self, part: &str, what: Option<String>) {
        let mut faults = lock(&self.faults);
        let changed = match &what {
            Some(what) => faults.insert(part.to_owned(), what.clone()).is_none(),
            None => faults.remove(part).is_some(),
        };
        if changed {
            match &what {
                Some(what) => mast_base::warn!(part, what, "store: trouble"),
                None => mast_base::info!(part, "store: recovered"),
            }
        }
        let mut health = lock(&self.health);
        health.writable = faults.is_empty();
        health.reason = faults.iter().next().map(|(part, what)| format!("{part}: {what}"));
    }

    /// Starts a measurement. Call it before requesting the size of the streams.
    pub(super) fn measuring(&self) -> Mark {
        self.free_space.mark()
    }

    /// Records the streams' free bytes, of which `reserve` are reserved for keys. Also counts what was written since the request.
    pub(super) fn measured(&self, requested: Mark, free: u64, reserve: u64) {
        lock(&self.health).free_bytes = free;
        self.free_space.measured(requested, free.saturating_sub(reserve));
    }

    /// Deducts written bytes from the free space, until the next measurement.
    pub fn spend(&self, bytes: u64) {
        self.free_space.spend(bytes);
    }

    /// True if messages are refused.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.free_space.is_used_up()
    }

    /// The store's current health.
    #[must_use]
    pub fn health(&self) -> StoreHealth {
        let mut health = lock(&self.health).clone();
        health.full = self.is_full();
        if health.full && health.reason.is_none() {
            let text = "the log is full, so QoS 1 and 2 messages are refused: raise cluster.max_bytes, or limit \
                 a tenant's log usage (`mast limit set log_bytes`)";
            health.reason =
                Some(self.log.get().and_then(Weak::upgrade).map_or(text, |log| log.why_full()).to_owned());
        }
        health
    }
}

/// The response for a commit whose outcome is unknown.
#[must_use]
pub fn unknown_outcome(asker: CommitOrigin) -> CommitResponse {
    CommitResponse { asker, result: CommitResult::Unknown, behind: 0 }
}

/// An announcement without messages or keys, which only advances the position to `upto`.
#[must_use]
pub fn empty_announcement(upto: u64) -> Committed {
    Committed { partition: Partition(0), entries: Vec::new(), records: Vec::new(), upto: Seq(upto) }
}
