//! With a partitioned store, a home shard's retained index is a cache. It holds the filters that were requested recently, and
//! the log keeps them current. A tenant with a retained limit is cached whole, so that its usage is exact.

use crate::context::Context;
use crate::field::{Field, Sink, Source};
use crate::ids::{ConnId, ShardIx, TenantId};
use crate::invariant::DebugExpect;
use crate::message::Message;
use crate::peer::PeerMsg;
use crate::pending::ops::Op;
use crate::quota::Quotas;
use crate::retained::early::CurrentTopics;
use crate::retained::read_queue::ReadQueue;
use crate::store::partitioned::ALL_TOPICS;
use crate::store::position::Seq;
use crate::store::read::{Read, ReadResult};
use crate::sys::is_local;
use crate::tenant_state::{Refs, Retained, Tenants};
use crate::time::Mono;
use crate::topic::{EarlyPages, RetainedCursor, TopicIndex};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::ControlFlow;

/// How long an unused filter stays cached.
const IDLE_MS: u64 = 30_000;

/// Whether the cache is why a tenant is above its share of the memory budget.
fn lacks_memory(cx: &Context, tenant: TenantId) -> bool {
    cx.restrictions.of(tenant).is_some_and(|restriction| restriction.retained)
}

/// A request that is repeated once the retained messages that it needs have been loaded.
#[derive(Debug)]
pub(crate) enum Waiter {
    Peer(ShardIx, PeerMsg),
    Admin(u64, crate::admin_request::AdminRequest),
}

crate::field::variants! { Waiter { 0 Peer(from, msg), 1 Admin(token, request) } }

impl Waiter {
    fn takes_early_pages(&self) -> bool {
        matches!(self, Waiter::Peer(_, PeerMsg::RetainedRead { cursor, .. }) if cursor.early() != EarlyPages::Declined)
    }
}

/// A filter whose retained messages are being read from the store.
#[derive(Debug)]
pub(super) struct Load {
    token: u64,
    current: CurrentTopics,
    after: Option<Seq>,
    /// It waits for its turn in the [`ReadQueue`].
    is_queued: bool,
    reading: bool,
    /// The store has responded, or failed to.
    started: bool,
    waiters: Vec<Waiter>,
}

#[derive(Debug)]
struct TenantCache {
    /// The cached filters, with their last use.
    used: BTreeMap<Box<str>, Mono>,
    index: TopicIndex<Refs>,
    loads: BTreeMap<Box<str>, Load>,
    /// Recent deletions. A page or an announcement may still bring an older value.
    deleted: BTreeMap<Box<str>, Seq>,
    reads: ReadQueue,
}

#[derive(Debug, Default)]
pub(crate) struct RetainedCache {
    tenants: BTreeMap<TenantId, TenantCache>,
    ready: Vec<Waiter>,
}

crate::field::fields! {
    Load { token, current, after, is_queued, reading, started, waiters }
    RetainedCache { tenants, ready }
}

/// The queue of reads is rebuilt from the loads.
impl Field for TenantCache {
    fn put(&self, out: &mut Sink) {
        self.used.put(out);
        self.index.put(out);
        self.loads.put(out);
        self.deleted.put(out);
    }

    fn take(from: &mut Source<'_>) -> Option<TenantCache> {
        let (used, index) = (Field::take(from)?, Field::take(from)?);
        let (loads, mut reads) = (BTreeMap::<Box<str>, Load>::take(from)?, ReadQueue::default());
        for (filter, load) in &loads {
            if load.reading {
                reads.start(load.token, filter);
            } else if load.is_queued {
                reads.push(load.token, filter);
            }
        }
        Some(TenantCache { used, index, loads, deleted: Field::take(from)?, reads })
    }
}

impl Load {
    /// Visits the topics of a scan's next early page; see [`CurrentTopics::visit`].
    pub fn visit_current(
        &self,
        cursor: &mut RetainedCursor,
        budget: u32,
        visit: impl FnMut(&str) -> ControlFlow<()>,
    ) -> bool {
        self.current.visit(self.token, cursor, budget, visit)
    }

    pub fn wait(&mut self, waiter: Waiter) {
        self.waiters.push(waiter);
    }

    fn read(&mut self, cx: &mut Context, tenant: TenantId, filter: &str) {
        (self.reading, self.is_queued) = (true, false);
        let query = Read::Retained { tenant, filter: filter.into(), after: self.after };
        cx.read(Op::Retained { tenant, filter: filter.into(), token: self.token }, query);
    }
}

impl TenantCache {
    /// Starts as many of the queued reads as the limit allows.
    fn start_reads(&mut self, cx: &mut Context, tenant: TenantId) {
        while let Some(filter) = self.reads.start_next() {
            if let Some(load) = self.loads.get_mut(&filter).debug_expect("a load that ends leaves the queue")
            {
                load.read(cx, tenant, &filter);
            }
        }
    }

    fn covers(&self, topic: &str) -> bool {
        let mut lists = Vec::new();
        self.index.matches(topic, &mut lists);
        !lists.is_empty() || self.used.contains_key(ALL_TOPICS)
    }

    /// Applies an update unless a newer one is known.
    fn apply(&mut self, tenants: &mut Tenants, seq: Seq, message: &Arc<Message>) {
        let (Some(tenant), topic) = (tenants.state_mut(message.tenant), message.topic()) else { return };
        if tenant.retained.get(topic).map(|known| known.seq).max(self.deleted.get(topic).copied())
            >= Some(seq)
        {
            return;
        }
        if message.payload().is_empty() {
            tenant.remove_retained(topic);
            if !self.loads.is_empty() {
                self.deleted.insert(topic.into(), seq);
            }
        } else {
            tenant.set_retained(topic, Retained::new(seq.partition(), seq, message));
        }
    }

    /// Removes a filter, and the messages that no other filter covers.
    fn remove(&mut self, tenants: &mut Tenants, tenant: TenantId, filter: &str) {
        self.used.remove(filter);
        let Some(tenant) = tenants.state_mut(tenant) else { return };
        let mut topics: Vec<Box<str>> = Vec::new();
        if filter == ALL_TOPICS {
            tenant.has_all_retained = false;
            topics.extend(tenant.retained.iter().map(|(topic, _)| topic.into()));
        } else {
            self.index.remove(filter, ());
            let mut budget = u32::MAX;
            let _done =
                tenant.retained.scan_with(&mut RetainedCursor::new(filter), &mut budget, |topic, _| {
                    topics.push(topic.into());
                    ControlFlow::Continue(())
                });
        }
        for topic in topics.iter().filter(|topic| !is_local(topic) && !self.covers(topic)) {
            tenant.remove_retained(topic);
        }
    }
}

impl RetainedCache {
    /// Marks a filter as used and starts loading it if necessary. Returns its load until that is complete.
    pub(super) fn require(&mut self, cx: &mut Context, tenant: TenantId, filter: &str) -> Option<&mut Load> {
        if !cx.is_clustered() || is_local(filter) || !cx.serves(tenant) {
            return None;
        }
        let cache = self.tenants.entry(tenant).or_insert_with(|| {
            let (used, loads, deleted, reads) = Default::default();
            TenantCache { used, index: TopicIndex::new(cx.hash_seed), loads, deleted, reads }
        });
        if cx.tenants.state_mut(tenant)?.has_all_retained && filter != ALL_TOPICS {
            return None;
        }
        if cache.used.insert(filter.into(), cx.clients.now.mono).is_none() {
            if filter != ALL_TOPICS {
                cache.index.insert(filter, Refs(1));
                cx.add_demand(tenant, filter);
            }
            let mut load = Load {
                token: cx.new_token(),
                current: Default::default(),
                after: None,
                is_queued: Default::default(),
                reading: false,
                started: false,
                waiters: Vec::new(),
            };
            load.is_queued = true;
            cache.reads.push(load.token, filter);
            cache.loads.insert(filter.into(), load);
            cache.start_reads(cx, tenant);
        }
        cache.loads.get_mut(filter)
    }

    /// `None` if the index has all messages of `filter`; otherwise the list in which to wait for them.
    pub fn waiters(&mut self, cx: &mut Context, tenant: TenantId, filter: &str) -> Option<&mut Vec<Waiter>> {
        self.require(cx, tenant, filter).map(|load| &mut load.waiters)
    }

    /// Lets a SUBSCRIBE continue once each filter's first page has arrived, so that retained messages follow SUBACK directly.
    pub fn preload(
        &mut self,
        cx: &mut Context,
        from: ShardIx,
        tenant: TenantId,
        mut filters: Vec<Box<str>>,
        conn: ConnId,
    ) {
        filters.retain(|filter| self.require(cx, tenant, filter).is_some_and(|load| !load.started));
        match filters.last().and_then(|filter| self.waiters(cx, tenant, filter)) {
            Some(waiters) => {
                waiters.push(Waiter::Peer(from, PeerMsg::RetainedLoad { tenant, filters, conn }))
            }
            None => cx.send(from, PeerMsg::Fence { conn }),
        }
    }

    pub fn page_read(
        &mut self,
        cx: &mut Context,
        (tenant, filter): (TenantId, Box<str>),
        token: u64,
        result: ReadResult,
    ) {
        let Some(cache) = self.tenants.get_mut(&tenant) else { return };
        let Some(load) = cache.loads.get_mut(&filter).filter(|load| load.token == token) else { return };
        if !core::mem::replace(&mut load.started, true) {
            self.ready.append(&mut load.waiters);
        }
        // A page that its tenant has no memory for is read again later, like one that failed.
        let (ReadResult::Retained { entries, next }, false) = (result, lacks_memory(cx, tenant)) else {
            load.reading = false;
            // A shard holds all retained updates while it waits for a page, so it gets an empty one and asks again.
            for waiter in core::mem::take(&mut load.waiters) {
                match waiter {
                    Waiter::Peer(from, PeerMsg::RetainedRead { cursor, token, .. }) => cx.send(
                        from,
                        PeerMsg::RetainedPage { token, cursor, entries: Vec::new(), done: false },
                    ),
                    other => load.waiters.push(other),
                }
            }
            cache.reads.remove(token);
            cache.start_reads(cx, tenant);
            return cx.arm_retry();
        };
        load.after = next.map(|next| next.place);
        if next.is_some() {
            load.read(cx, tenant, &filter);
        }
        for entry in &entries {
            cache.apply(&mut cx.tenants, entry.seq, &entry.message);
        }
        if next.is_some_and(|next| next.is_current)
            && *filter != *ALL_TOPICS
            && let Some((load, state)) = cache.loads.get_mut(&filter).zip(cx.tenants.state_mut(tenant))
        {
            let kept = entries.iter().filter(|entry| !entry.message.payload().is_empty());
            // The store may return a topic twice, from its log and from its bucket.
            load.current.extend(kept.map(|entry| entry.message.topic()), 2 * state.retained.len());
            self.ready.extend(load.waiters.extract_if(.., |waiter| waiter.takes_early_pages()));
        }
        if next.is_none() {
            self.ready.extend(cache.loads.remove(&filter).into_iter().flat_map(|load| load.waiters));
            cache.reads.remove(token);
            cache.start_reads(cx, tenant);
            if let Some(tenant) = cx.tenants.state_mut(tenant).filter(|_| *filter == *ALL_TOPICS) {
                tenant.has_all_retained = true;
                tenant.recount_retained();
            }
        }
    }

    pub fn take_ready(&mut self) -> Vec<Waiter> {
        core::mem::take(&mut self.ready)
    }

    /// Repeats the reads that failed.
    pub fn retry(&mut self, cx: &mut Context) {
        for (tenant, cache) in &mut self.tenants {
            for (filter, load) in cache.loads.iter_mut().filter(|(_, load)| !load.reading && !load.is_queued)
            {
                load.is_queued = true;
                cache.reads.push(load.token, filter);
            }
            cache.start_reads(cx, *tenant);
        }
    }

    pub fn announced(&mut self, tenants: &mut Tenants, seq: Seq, message: &Arc<Message>) {
        if let Some(cache) =
            self.tenants.get_mut(&message.tenant).filter(|cache| cache.covers(message.topic()))
        {
            cache.apply(tenants, seq, message);
        }
    }

    /// The filters whose updates the shard needs.
    pub fn filters(&self) -> impl Iterator<Item = (TenantId, &str)> {
        let all = self
            .tenants
            .iter()
            .flat_map(|(tenant, cache)| cache.used.keys().map(|filter| (*tenant, &**filter)));
        all.filter(|(_, filter)| *filter != ALL_TOPICS)
    }

    /// Caches the tenants that have a retained limit.
    pub fn load_limited(&mut self, cx: &mut Context, quotas: &Quotas) {
        let tenants = Vec::from_iter(cx.tenants.ids_from(0));
        self.load_if_limited(cx, quotas, tenants.into_iter());
    }

    /// Caches those of `tenants` that have a retained limit.
    pub fn load_if_limited(
        &mut self,
        cx: &mut Context,
        quotas: &Quotas,
        tenants: impl Iterator<Item = TenantId>,
    ) {
        for tenant in tenants {
            if quotas.limits_retained(tenant) && cx.home(tenant) == cx.me {
                self.require(cx, tenant, ALL_TOPICS);
            }
        }
    }

    /// The number of tenants that are being loaded whole.
    pub fn loading_tenants(&self) -> usize {
        self.tenants.values().filter(|cache| cache.loads.contains_key(ALL_TOPICS)).count()
    }

    /// Removes the filters that have not been used recently.
    pub fn evict(&mut self, cx: &mut Context, quotas: &Quotas) {
        self.load_limited(cx, quotas);
        self.tenants.retain(|tenant, cache| {
            let idle_ms = if lacks_memory(cx, *tenant) { 0 } else { IDLE_MS };
            let idle = cache.used.iter().filter(|(filter, used)| {
                used.after_millis(idle_ms) < cx.clients.now.mono
                    && cache.loads.get(*filter).is_none_or(|load| load.waiters.is_empty())
            });
            for filter in idle.map(|(filter, _)| filter.clone()).collect::<Vec<_>>() {
                if let Some(load) = cache.loads.remove(&filter) {
                    cache.reads.remove(load.token);
                }
                cache.remove(&mut cx.tenants, *tenant, &filter);
            }
            cache.start_reads(cx, *tenant);
            if cache.loads.is_empty() {
                cache.deleted.retain(|_, seq| !cx.clients.head.covers(seq.partition(), *seq));
            }
            !cache.used.is_empty() && cx.serves(*tenant)
        });
    }

    /// Empties the cache after updates were missed.
    pub fn clear(&mut self, cx: &mut Context) {
        for (tenant, mut cache) in core::mem::take(&mut self.tenants) {
            cache.index = TopicIndex::new(cx.hash_seed);
            cache.remove(&mut cx.tenants, tenant, ALL_TOPICS);
            self.ready.extend(cache.loads.into_values().flat_map(|load| load.waiters));
        }
    }
}
