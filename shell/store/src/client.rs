//! The shards' handle to the store.

use super::index::tenants::{Floor, Loading};
use super::release::Holder;
use super::retained_check::NoNewerRetained;
use super::shared::{CommitRequest, ReadRequest, Request, Shared, StoreHealth};
use super::shared_engine;
use super::stats::StoreStats;
use mast_base::clock::Clock;
use mast_base::model::declared::{HistoryUse, StreamObject};
use mast_base::sync::lock;
use mast_core::ids::{OpId, ShardIx, TenantId};
use mast_core::store::key::Key;
use mast_core::store::needs::LogNeeds;
use mast_core::store::port::{Append, Durability, Refusal, Write};
use mast_core::store::position::Seq;
use mast_core::store::position::{Partition, Position};
use mast_core::store::read::{LogEntry, LogRead, Read};
use mast_core::tenant::limits::Limits;
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use mast_core::timeline::{Downtime, Timeline};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Approximate memory of a request in bytes, excluding its messages, keys and values.
const REQUEST_OVERHEAD: usize = 128;

/// A tenant's log usage.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogUse {
    /// Total size of the tenant's messages.
    pub bytes: u64,
    /// How often the tenant's oldest messages were deleted to enforce its limit.
    pub enforced: u64,
    /// How often the tenant exceeded a limit that is only observed.
    pub observed: u64,
}

impl LogUse {
    const fn of(tenant: &super::index::tenants::Tenant) -> LogUse {
        LogUse { bytes: tenant.bytes, enforced: tenant.hits.0, observed: tenant.hits.1 }
    }
}

/// The shards' handle to a store. No call blocks on the disk.
#[derive(Clone)]
pub struct StoreClient {
    pub(super) shared: Arc<Shared>,
}

pub fn bytes_of(writes: &[Write]) -> usize {
    let each = writes.iter().map(|write| match write {
        Write::Append(append) => append.message.stored_size(),
        Write::Put { key, value, .. } => key.as_bytes().len() + value.len(),
        Write::Delete { key, .. } | Write::Check { key, .. } => key.as_bytes().len(),
    });
    each.sum::<usize>() + REQUEST_OVERHEAD
}

impl StoreClient {
    pub(super) fn new(shared: Arc<Shared>) -> StoreClient {
        StoreClient { shared }
    }

    /// Removes erased messages from all files. Their sessions and retained messages must have been deleted.
    pub async fn erase(&self, objects: &[mast_base::model::erasure::ErasureObject]) -> Result<(), String> {
        let result = self.shared.erasing.add(objects);
        self.shared.maintenance_signal.ring();
        result.await.map_err(|_| "the store has stopped")?
    }

    /// Queues a commit. The result is delivered to the sink of `shard`, tagged with `op`.
    ///
    /// # Errors
    /// The queue is full or the store is shut down. The commit is then refused and no event follows. Callers avoid a
    /// full queue by checking [`StoreClient::is_congested`].
    pub fn commit(
        &self,
        shard: ShardIx,
        op: OpId,
        writes: Vec<Write>,
        class: Durability,
    ) -> Result<(), Refusal> {
        let bytes = bytes_of(&writes);
        self.shared.queue.push(CommitRequest { shard, op, writes, condition: None, class, bytes })
    }

    /// Like [`StoreClient::commit`] for each, but the writer gets them together. Returns those that were refused.
    pub fn commit_all(
        &self,
        shard: ShardIx,
        commits: impl Iterator<Item = (OpId, Vec<Write>, Durability)>,
    ) -> Vec<(OpId, Refusal)> {
        let requests = commits.map(|(op, writes, class)| {
            let bytes = bytes_of(&writes);
            CommitRequest { shard, op, writes, condition: None, class, bytes }
        });
        shared_engine::commit_all(&self.shared, requests)
    }

    /// Lets [`StoreClient::commit_all`] start small writes on the calling thread, if the system supports that. The thread must
    /// then call [`StoreClient::poll_direct_write`] each time that the returned descriptor becomes readable.
    pub fn allow_direct_writes(&self) -> Option<std::os::fd::OwnedFd> {
        shared_engine::borrow(&self.shared)
    }

    /// Undoes [`StoreClient::allow_direct_writes`], before any commit of the calling thread.
    pub fn forbid_direct_writes(&self) {
        shared_engine::give_back(&self.shared);
    }

    pub fn poll_direct_write(&self) {
        shared_engine::poll(&self.shared);
    }

    /// The number of journal writes that were direct.
    pub fn direct_writes(&self) -> u64 {
        self.shared.direct_writes.load(Ordering::Relaxed)
    }

    /// Like [`StoreClient::commit`], for a retained update that conflicts if its topic has got another after `since`.
    pub fn retain_unless_updated(
        &self,
        shard: ShardIx,
        op: OpId,
        append: Append,
        since: Seq,
    ) -> Result<(), Refusal> {
        let condition = Some(NoNewerRetained::new(&append, since.0));
        let writes = vec![Write::Append(append)];
        let bytes = bytes_of(&writes);
        self.shared.queue.push(CommitRequest {
            shard,
            op,
            writes,
            condition,
            class: Durability::Synced,
            bytes,
        })
    }

    /// Queues a read. The result is delivered to the sink of `shard`, tagged with `op`.
    ///
    /// # Errors
    /// The store is shut down: no event will come.
    pub fn read(&self, shard: ShardIx, op: OpId, read: Read) -> Result<(), Refusal> {
        let queued = self.shared.reads.push(ReadRequest { shard, op, read });
        if queued { Ok(()) } else { Err(Refusal::Unavailable) }
    }

    /// Sets a shard's low-water mark for a tenant's log: the lowest cursor among its sessions that read the log,
    /// including those with spilled messages, or `None` if there are none. Until every shard has reported once, the
    /// tenant's log is trimmed only by age and size limits.
    pub fn set_floor(&self, shard: ShardIx, tenant: TenantId, floor: Option<Position>) {
        let mut index = self.shared.index();
        let Some(slot) = index.tenants.slot_of(tenant) else { return };
        if let Some(entry) = index.tenants.get_mut(slot).floors.get_mut(shard.0 as usize) {
            *entry = match floor {
                Some(position) => Floor::Above(position.get(Partition(0)).0),
                None => Floor::Nothing,
            };
        }
    }

    /// Makes size limits wait for [`StoreClient::report_needs`], so that they count only needed messages.
    pub fn expect_needs(&self) {
        self.shared.index().expects_needs = true;
    }

    /// Once every shard has reported, the messages that none of them needs are removed.
    pub fn report_needs(&self, shard: ShardIx, needs: LogNeeds) {
        self.shared.needs.add(shard, needs);
    }

    /// The readers and streams that hold the most space, largest first.
    pub fn holders(&self) -> Vec<Holder> {
        self.shared.needs.holders()
    }

    /// The bytes that the journal can still grow by.
    pub fn space_left(&self) -> u64 {
        let used = self.shared.index().segments.len() as u64 * self.shared.options.segment_bytes;
        self.shared.space.capacity().saturating_sub(used).min(self.health().free_bytes)
    }

    /// Records the steps of a clock. The store's own clock must be its [`Clock::without_steps`].
    pub fn watch_clock(&self, clock: Clock) {
        self.shared.clock().watch(clock);
    }

    pub fn timeline(&self) -> Arc<Timeline> {
        self.shared.clock().timeline()
    }

    /// Records that exactly these tenants are suspended, which pauses their retention. The next maintenance round stores it.
    pub fn set_suspended(&self, tenants: &BTreeSet<String>) {
        let now = (self.shared.options.clock)();
        self.change_downtime(|downtime| downtime.set_suspended(tenants, now));
    }

    /// Forgets when a deleted tenant was suspended.
    pub fn forget_suspensions(&self, tenant: &str) {
        self.change_downtime(|downtime| downtime.forget_tenant(tenant));
    }

    fn change_downtime(&self, change: impl FnOnce(&mut Downtime)) {
        let mut clock = self.shared.clock();
        let mut downtime = clock.downtime().clone();
        change(&mut downtime);
        if downtime != *clock.downtime() {
            clock.set_downtime(downtime);
        }
    }

    /// The position up to which [`StoreClient::peek_log`] reads.
    pub fn log_end(&self) -> Position {
        Position::at(Partition(0), Seq(self.head()))
    }

    /// One page of the log and the position at which it ends; `None` on failure. It blocks on the disk.
    pub fn peek_log(&self, read: &LogRead) -> Option<(Vec<LogEntry>, Position)> {
        let (entries, _, upto) = super::reader::page(&self.shared, read, self.head(), None).ok()?;
        if self.shared.index().has_failed() {
            return None;
        }
        Some((entries, Position::at(Partition(0), Seq(upto))))
    }

    /// Replaces the set of tenants. Call this before notifying the shards of new tenants, and after notifying them of
    /// removed ones. A commit with a message for an unregistered tenant is refused.
    pub fn set_tenants(&self, registry: &Registry) {
        self.shared.index().tenants.register(registry);
        self.shared.registry.store(Arc::new(registry.clone()));
    }

    /// All keys that are stored under a tenant's name.
    ///
    /// # Errors
    /// The store is shut down.
    pub async fn keys_of(&self, tenant: &str) -> Result<Vec<Key>, Refusal> {
        let (reply, keys) = tokio::sync::oneshot::channel();
        let queued = self.shared.queue.push_own(Request::KeysOf { tenant: tenant.to_owned(), reply });
        if !queued {
            return Err(Refusal::Unavailable);
        }
        keys.await.map_err(|_| Refusal::Unavailable)
    }

    /// Marks a deleted tenant's log for removal. Its messages are never read again, even if a new tenant reuses the
    /// name.
    pub fn end_log(&self, tenant: &str) {
        let mut index = self.shared.index();
        let slot = index.tenants.slot(tenant);
        let tenant = index.tenants.get_mut(slot);
        tenant.ended = true;
        tenant.is_unloaded = false;
        tenant.loading = None;
        // Its trim mark may be at the head already, while its streams still hold messages.
        index.needs_sweep = true;
        drop(index);
        self.shared.maintenance_signal.ring();
    }

    /// Keeps all messages of a tenant whose sessions the shards do not have yet.
    pub fn begin_loading(&self, tenant: TenantId) {
        self.set_loading(tenant, Loading::Writing);
    }

    /// Lets the store trim the tenant's log again. Every shard must have its sessions.
    pub fn end_loading(&self, tenant: TenantId) {
        self.set_loading(tenant, Loading::HandedOver);
    }

    fn set_loading(&self, tenant: TenantId, loading: Loading) {
        let tenants = &mut self.shared.index().tenants;
        if let Some(slot) = tenants.slot_of(tenant) {
            tenants.get_mut(slot).loading = Some(loading);
        }
    }

    /// Returns the bytes and the number of a tenant's messages in the log.
    #[must_use]
    pub fn log_of(&self, tenant: TenantId) -> (u64, u64) {
        let index = self.shared.index();
        let slot = index.tenants.slot_of(tenant);
        slot.map_or((0, 0), |slot| (index.tenants.get(slot).bytes, index.tenants.get(slot).count))
    }

    /// Applies the tenants' log size limits, starting with the next trim.
    pub fn set_log_limits(&self, registry: &Registry, limits: &Limits) {
        self.shared.index().tenants.set_limits(registry, limits);
    }

    /// Sets the age at which queued messages are deleted, starting with the next trim.
    pub fn set_max_age(&self, max_age: Duration) {
        *lock(&self.shared.max_age) = max_age;
    }

    /// The last sequence that was announced to all shards.
    #[must_use]
    pub fn head(&self) -> u64 {
        self.shared.head.load(Ordering::Acquire)
    }

    /// Replaces the streams of all tenants.
    pub fn set_streams(&self, streams: &[StreamObject]) {
        self.shared.index().set_streams(streams);
    }

    /// Replaces the streams of one tenant.
    pub fn set_streams_of(&self, tenant: &str, streams: &[StreamObject]) {
        self.shared.index().set_streams_of(tenant, streams);
    }

    /// What is stored of each stream, by ID.
    pub fn history_use(&self) -> BTreeMap<String, HistoryUse> {
        self.shared.index().history_use()
    }

    /// [`HistoryUse::evicted`] by ID, for only the streams that have lost a message.
    pub fn evictions(&self) -> BTreeMap<String, Wall> {
        self.shared.index().evictions()
    }

    /// Replaces the weights and reservations that differ from the default.
    pub fn set_entitlements(&self, entitlements: BTreeMap<TenantId, mast_base::shares::Entitlement>) {
        self.shared.space.set_entitlements(entitlements);
    }

    pub fn refusals(&self) -> &mast_base::shares::RecentRefusals {
        self.shared.space.refusals()
    }

    /// The estimated memory of each tenant's topics in the index, if it has any.
    pub fn topic_memory(&self) -> BTreeMap<TenantId, u64> {
        let index = self.shared.index();
        let with_topics = index.tenants.iter().filter(|tenant| tenant.topic_memory() > 0);
        with_topics.filter_map(|tenant| Some((tenant.loaded_id()?, tenant.topic_memory()))).collect()
    }

    /// Log usage by tenant name, for each tenant that has logged messages or a limit.
    #[must_use]
    pub fn log_use(&self) -> BTreeMap<String, LogUse> {
        let index = self.shared.index();
        let used = index.tenants.iter().filter(|t| t.bytes > 0 || t.limit.is_some());
        used.map(|t| (t.name.to_string(), LogUse::of(t))).collect()
    }

    /// One tenant's entry of [`StoreClient::log_use`].
    pub fn log_use_of(&self, tenant: TenantId) -> LogUse {
        let tenants = &self.shared.index().tenants;
        tenants.slot_of(tenant).map(|slot| LogUse::of(tenants.get(slot))).unwrap_or_default()
    }

    /// Whether to pause reading from publishers: the queue is more than half full, or too many changes await a
    /// checkpoint.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.shared.queue.is_congested() || self.shared.checkpoint_overdue.load(Ordering::Relaxed)
    }

    /// Whether to pause reading from all clients: the queue is more than three quarters full, or too many changes await
    /// a checkpoint.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.shared.queue.is_crowded() || self.shared.checkpoint_far_behind.load(Ordering::Relaxed)
    }

    /// Wakes the maintenance thread, so that it runs due work now instead of at its next interval.
    pub fn wake_maintenance(&self) {
        self.shared.maintenance_signal.ring();
    }

    /// The store's current health.
    #[must_use]
    pub fn health(&self) -> StoreHealth {
        self.shared.health().clone()
    }

    /// Counters, for metrics.
    #[must_use]
    pub fn stats(&self) -> StoreStats {
        self.shared.update_gauges();
        self.shared.counters.read()
    }
}
