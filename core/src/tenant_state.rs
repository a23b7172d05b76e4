//! A shard's per-tenant state: indexes, interest and clients. Each tenant has its own, so a lookup cannot
//! reach another tenant.

mod client_table;

use self::client_table::ClientTable;
use crate::authz::Denials;
use crate::field::{put_skipped, take_default};
use crate::ids::{SessionId, SessionUid, TenantId};
use crate::invariant::DebugExpect;
use crate::message::Message;
use crate::peer::{InterestChange, InterestKind};
use crate::session::presence::PREFIX as PRESENCE_PREFIX;
use crate::session::{ClientKey, Sub, SubKey};
use crate::store::key::{Key, Space};
use crate::store::position::{Partition, Seq};
use crate::sys::tree::SysTree;
use crate::sys::{TenantCounters, Usage};
use crate::tenant::mount::TenantTopic;
use crate::tenant::slots::TenantSlots;
use crate::time::Wall;
use crate::topic::{Interest, RetainedIndex, Subscriber, TopicIndex};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// A retained message and its position in the store's order.
#[derive(Clone, Debug)]
pub(crate) struct Retained {
    pub partition: Partition,
    pub seq: Seq,
    /// `None` if only the store has it.
    pub message: Option<Arc<Message>>,
    pub size: u32,
    /// [`Retained::NEVER`] if it does not expire. An `Option` would take more space.
    pub expires: Wall,
}

impl Retained {
    pub const NEVER: Wall = Wall(u64::MAX);

    pub fn new(partition: Partition, seq: Seq, message: &Arc<Message>) -> Retained {
        let (size, expires) = (message.size() as u32, message.expires.unwrap_or(Retained::NEVER));
        Retained { partition, seq, message: Some(Arc::clone(message)), size, expires }
    }

    /// The memory that its message takes.
    pub fn resident_bytes(&self) -> u64 {
        self.message.as_ref().map_or(0, |_| u64::from(self.size) + size_of::<Message>() as u64 + 32)
    }
}

/// How many durable subscriptions share a filter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Refs(pub u32);

impl Subscriber for Refs {
    type Key = ();

    fn key(&self) {}
}

/// Another shard's interest in a tenant's topics.
#[derive(Debug)]
pub(crate) struct RemoteInterest {
    pub live: Interest,
    pub durable: Interest,
}

/// One tenant on one shard.
#[derive(Debug)]
pub(crate) struct TenantState {
    /// Empty if the tenant was removed.
    pub name: Box<str>,
    /// Live subscribers: connected sessions and groups led here.
    index: TopicIndex<Sub>,
    /// Filters of persistent sessions and durable groups, online or offline. Matching messages are logged.
    durable: TopicIndex<Refs>,
    /// Filters of offline sessions whose backlog is counted.
    pub away: TopicIndex<Sub>,
    /// Filters of sessions on any shard whose backlog is full.
    pub full: TopicIndex<FullSession>,
    own_live: Interest,
    own_durable: Interest,
    /// By shard, up to the last one that has announced any interest. This shard's own entry stays empty.
    pub remote: Vec<RemoteInterest>,
    /// Increases with each change of `remote`.
    pub remote_version: u64,
    pub clients: ClientTable,
    /// On the tenant's home shard: its retained messages.
    pub retained: RetainedIndex<Retained>,
    /// Bytes used by the retained messages that are held in memory.
    pub retained_resident: u64,
    pub counters: TenantCounters,
    pub connections: crate::sys::connections::ConnectionMeter,
    /// Recent authorization denials. Allocated on first use.
    pub denials: Option<Box<Denials>>,
    /// On the home shard: what every shard last reported.
    pub sys: SysTree,
    /// Whether the tenant uses all shards rather than one. Fixed for the life of the process.
    pub spread: bool,
    /// The tenant's usage of limited resources on this shard.
    pub usage: Usage,
    /// On the home shard: the number and size of the retained messages in a partitioned store.
    pub retained_totals: Option<(u64, u64)>,
    /// `retained` holds all of them, so `usage` is more current than `retained_totals`.
    pub has_all_retained: bool,
    /// The number and size of the retained messages under `$presence/`, which `usage` leaves out.
    pub presence_usage: (u64, u64),
}

crate::field::fields! {
    TenantState {
        name, index, durable, away, full, own_live, own_durable, remote, clients, retained, counters, denials, sys,
        spread, usage, retained_totals, has_all_retained, retained_resident, presence_usage; remote_version(put_skipped, take_default),
        connections(put_skipped, take_default),
    }
}

impl TenantState {
    pub const fn index(&self) -> &TopicIndex<Sub> {
        &self.index
    }

    pub const fn durable(&self) -> &TopicIndex<Refs> {
        &self.durable
    }

    pub const fn own_live(&self) -> &Interest {
        &self.own_live
    }

    pub const fn own_durable(&self) -> &Interest {
        &self.own_durable
    }

    pub fn new(name: &str, seed: u64, interest_seed: u64) -> TenantState {
        let interest = || Interest::new(interest_seed);
        TenantState {
            name: Box::from(name),
            index: TopicIndex::new(seed),
            durable: TopicIndex::new(seed),
            away: TopicIndex::new(seed),
            full: TopicIndex::new(seed),
            own_live: interest(),
            own_durable: interest(),
            remote: Vec::new(),
            remote_version: 0,
            clients: ClientTable::new(seed),
            retained: RetainedIndex::new(seed),
            retained_resident: 0,
            counters: TenantCounters::default(),
            connections: Default::default(),
            denials: None,
            sys: SysTree::default(),
            spread: true,
            usage: Usage::default(),
            retained_totals: None,
            has_all_retained: false,
            presence_usage: (0, 0),
        }
    }
}

/// Whether a topic counts towards the limits. The broker's own `$SYS` and presence topics do not.
pub(crate) fn counts(topic: &str) -> bool {
    !topic.starts_with("$SYS") && !topic.starts_with(PRESENCE_PREFIX)
}

impl TenantState {
    /// The number and size of the tenant's retained messages.
    pub(crate) fn retained_usage(&self) -> (u64, u64) {
        self.retained_totals
            .filter(|_| !self.has_all_retained)
            .unwrap_or((self.usage.retained_messages, self.usage.retained_bytes))
    }

    pub(crate) fn recount_retained(&mut self) {
        self.counters.retained = self.retained_usage().0;
    }

    /// Sets a retained message and updates the usage.
    pub(crate) fn set_retained(&mut self, topic: &str, retained: Retained) {
        let size = u64::from(retained.size);
        self.retained_resident += retained.resident_bytes();
        let old = self.retained.set(topic, retained);
        self.retained_resident -= old.as_ref().map_or(0, Retained::resident_bytes);
        if counts(topic) {
            self.usage.retained_messages += u64::from(old.is_none());
            self.usage.retained_bytes += size;
            self.usage.retained_bytes -= old.map_or(0, |o| u64::from(o.size));
        } else if topic.starts_with(PRESENCE_PREFIX) {
            self.presence_usage.0 += u64::from(old.is_none());
            self.presence_usage.1 += size;
            self.presence_usage.1 -= old.map_or(0, |o| u64::from(o.size));
        }
        self.recount_retained();
    }

    /// Removes a retained message and updates the usage.
    pub(crate) fn remove_retained(&mut self, topic: &str) {
        let old = self.retained.remove(topic);
        self.retained_resident -= old.as_ref().map_or(0, Retained::resident_bytes);
        match old {
            Some(old) if counts(topic) => {
                self.usage.retained_messages -= 1;
                self.usage.retained_bytes -= u64::from(old.size);
            }
            Some(old) if topic.starts_with(PRESENCE_PREFIX) => {
                self.presence_usage.0 -= 1;
                self.presence_usage.1 -= u64::from(old.size);
            }
            _ => {}
        }
        self.recount_retained();
    }

    /// The number of topics and bytes that a message would add.
    pub(crate) fn adds(&self, topic: &str, size: u64) -> (u64, u64) {
        match self.retained.get(topic) {
            Some(old) => (0, size.saturating_sub(u64::from(old.size))),
            None => (1, size),
        }
    }
}

/// The entry for a full session in [`TenantState::full`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct FullSession(pub SessionUid);

impl crate::topic::Subscriber for FullSession {
    type Key = SessionUid;

    fn key(&self) -> SessionUid {
        self.0
    }
}

/// The state of the tenants, by tenant ID.
#[derive(Debug, Default)]
pub(crate) struct Tenants(TenantSlots<TenantState>);

crate::field::newtypes!(Tenants);

#[cfg(test)]
impl core::ops::Index<usize> for Tenants {
    type Output = TenantState;

    fn index(&self, number: usize) -> &TenantState {
        self.get(number).expect("a tenant")
    }
}

#[cfg(test)]
impl core::ops::IndexMut<usize> for Tenants {
    fn index_mut(&mut self, number: usize) -> &mut TenantState {
        self.get_mut(number).expect("a tenant")
    }
}

impl Tenants {
    /// The number of IDs assigned so far.
    pub const fn len(&self) -> usize {
        self.0.end() as usize
    }

    /// The number of tenants, without the deleted ones.
    pub fn count(&self) -> usize {
        self.0.count()
    }

    #[inline]
    pub fn get(&self, number: usize) -> Option<&TenantState> {
        self.0.get(TenantId(number as u32))
    }

    #[inline]
    pub fn get_mut(&mut self, number: usize) -> Option<&mut TenantState> {
        self.0.get_mut(TenantId(number as u32))
    }

    /// It skips deleted tenants, so a position is not an ID.
    pub fn iter(&self) -> impl Iterator<Item = &TenantState> {
        self.0.iter().map(|(_, state)| state)
    }

    pub fn with_ids(&self) -> impl Iterator<Item = (TenantId, &TenantState)> {
        self.0.iter()
    }

    /// The tenants that are not deleted, ascending from the ID `first`.
    pub fn ids_from(&self, first: u32) -> impl Iterator<Item = TenantId> {
        self.0.ids_from(first)
    }

    pub fn update_all(&mut self, update: impl FnMut(TenantId, &mut TenantState)) {
        self.0.update_all(update);
    }

    pub fn is_deleted(&self, id: TenantId) -> bool {
        id.0 < self.0.end() && self.0.get(id).is_none()
    }

    pub fn remove(&mut self, id: TenantId) {
        self.0.remove(id);
    }

    /// A filter's place in its tenant's indexes. This is the only way to change them.
    pub fn filter<'a>(&'a mut self, filter: TenantTopic<'a>) -> Option<FilterEntry<'a>> {
        Some(FilterEntry { state: self.state_mut(filter.tenant())?, filter })
    }

    /// Adds the tenant with the next ID.
    pub fn push(&mut self, state: TenantState) {
        self.0.get_or_insert_with(TenantId(self.0.end()), || state);
    }

    #[inline]
    pub(crate) fn state_mut(&mut self, id: TenantId) -> Option<&mut TenantState> {
        self.get_mut(id.0 as usize)
    }

    /// The state of a tenant that must have one, because it has a session on this shard.
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn live_mut(&mut self, id: TenantId) -> Option<&mut TenantState> {
        self.state_mut(id).debug_expect("a session's tenant has state")
    }

    pub(crate) fn client(&self, tenant: TenantId, client: &str) -> Option<SessionId> {
        self.get(tenant.0 as usize)?.clients.get(client).copied()
    }

    /// The session of a client on this shard.
    pub(crate) fn session_of(&self, (tenant, client): &ClientKey) -> Option<SessionId> {
        self.get(tenant.0 as usize)?.clients.get(client).copied()
    }

    /// The tenant's usage on this shard.
    pub(crate) fn usage(&self, tenant: TenantId) -> Usage {
        self.get(tenant.0 as usize).map_or_else(Usage::default, |t| {
            let mut usage = t.usage.clone();
            usage.subscriptions = t.counters.subscriptions;
            (usage.retained_messages, usage.retained_bytes) = t.retained_usage();
            usage
        })
    }

    /// Builds a store key under a tenant's name.
    pub(crate) fn key(&self, tenant: TenantId, space: Space, parts: &[&[u8]]) -> Key {
        let name = self.get(tenant.0 as usize).map_or("", |t| &*t.name);
        Key::new(space, name, parts)
    }
}

/// One filter in the indexes and the interest of its tenant. The methods that change the interest return the change to
/// announce if the filter is the first or last with its coarse key.
pub(crate) struct FilterEntry<'a> {
    state: &'a mut TenantState,
    filter: TenantTopic<'a>,
}

impl FilterEntry<'_> {
    /// Adds or replaces a live subscriber.
    pub fn insert(&mut self, subscriber: Sub) {
        self.state.index.insert(self.filter.local(), subscriber);
    }

    pub fn remove(&mut self, subscriber: SubKey) {
        self.state.index.remove(self.filter.local(), subscriber);
    }

    pub fn add_live(&mut self) -> Option<InterestChange> {
        self.change_interest(InterestKind::Live, true)
    }

    pub fn remove_live(&mut self) -> Option<InterestChange> {
        self.change_interest(InterestKind::Live, false)
    }

    /// Counts a durable subscription, whose messages have to be logged.
    pub fn add_durable(&mut self) -> Option<InterestChange> {
        let (index, filter) = (&mut self.state.durable, self.filter.local());
        let refs = index.get(filter, ()).map_or(0, |r| r.0);
        index.insert(filter, Refs(refs + 1));
        self.change_interest(InterestKind::Durable, true)
    }

    pub fn remove_durable(&mut self) -> Option<InterestChange> {
        let (index, filter) = (&mut self.state.durable, self.filter.local());
        match index.get(filter, ()).map_or(0, |r| r.0) {
            0 => return None,
            1 => {
                index.remove(filter, ());
            }
            n => {
                index.insert(filter, Refs(n - 1));
            }
        }
        self.change_interest(InterestKind::Durable, false)
    }

    fn change_interest(&mut self, kind: InterestKind, on: bool) -> Option<InterestChange> {
        let interest = match kind {
            InterestKind::Live => &mut self.state.own_live,
            InterestKind::Durable => &mut self.state.own_durable,
        };
        let key = interest.key_of_filter(self.filter.local());
        let changed = if on { interest.add(key) } else { interest.remove(key) };
        changed.then_some(InterestChange { tenant: self.filter.tenant(), kind, key, on })
    }
}
