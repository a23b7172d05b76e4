//! A shard's per-tenant state: indexes, interest and clients. Each tenant has its own, so a lookup cannot
//! reach another tenant.

use crate::authz::Denials;
use crate::ids::{SessionId, ShardIx, TenantId};
use crate::message::Message;
use crate::session::ClientKey;
use crate::session::Sub;
use crate::session::offline::FullSession;
use crate::shard::context::Context;
use crate::shard::peer::{InterestChange, InterestKind};
use crate::store::key::Key;
use crate::store::key::Space;
use crate::store::position::{Partition, Seq};
use crate::sys::tree::SysTree;
use crate::sys::{TenantCounters, Usage};
use crate::tenant::Tenancy;
use crate::tenant::mount::TenantTopic;
use crate::time::Wall;
use crate::topic::{Interest, RetainedIndex, Subscriber, TopicIndex};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use hashbrown::HashMap;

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
    pub index: TopicIndex<Sub>,
    /// Filters of persistent sessions and durable groups, online or offline. Matching messages are logged.
    pub durable: TopicIndex<Refs>,
    /// Filters of offline sessions whose backlog is counted.
    pub away: TopicIndex<Sub>,
    /// Filters of sessions on any shard whose backlog is full.
    pub full: TopicIndex<FullSession>,
    pub own_live: Interest,
    pub own_durable: Interest,
    /// By shard; this shard's own entry stays empty.
    pub remote: Vec<RemoteInterest>,
    /// Increases with each change of `remote`.
    pub remote_version: u64,
    pub clients: HashMap<Box<str>, SessionId, foldhash::fast::FixedState>,
    /// On the tenant's home shard: its retained messages.
    pub retained: RetainedIndex<Retained>,
    /// Bytes used by the retained messages that are held in memory.
    pub retained_resident: u64,
    pub counters: TenantCounters,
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
}

impl TenantState {
    pub fn new(name: &str, seed: u64, interest_seed: u64, shards: u16) -> TenantState {
        let interest = || Interest::new(interest_seed);
        TenantState {
            name: Box::from(name),
            index: TopicIndex::new(seed),
            durable: TopicIndex::new(seed),
            away: TopicIndex::new(seed),
            full: TopicIndex::new(seed),
            own_live: interest(),
            own_durable: interest(),
            remote: (0..shards).map(|_| RemoteInterest { live: interest(), durable: interest() }).collect(),
            remote_version: 0,
            clients: HashMap::with_hasher(foldhash::fast::FixedState::with_seed(seed)),
            retained: RetainedIndex::new(seed),
            retained_resident: 0,
            counters: TenantCounters::default(),
            denials: None,
            sys: SysTree::default(),
            spread: true,
            usage: Usage::default(),
            retained_totals: None,
            has_all_retained: false,
        }
    }

    /// Adds a durable subscription. Returns the change to announce if it is the first with its coarse key.
    pub fn add_durable(&mut self, filter: &str) -> Option<InterestChange> {
        let refs = self.durable.get(filter, ()).map_or(0, |r| r.0);
        self.durable.insert(filter, Refs(refs + 1));
        let key = self.own_durable.key_of_filter(filter);
        self.own_durable.add(key).then_some(InterestChange {
            tenant: TenantId(0),
            kind: InterestKind::Durable,
            key,
            on: true,
        })
    }

    pub fn remove_durable(&mut self, filter: &str) -> Option<InterestChange> {
        match self.durable.get(filter, ()).map_or(0, |r| r.0) {
            0 => return None,
            1 => {
                self.durable.remove(filter, ());
            }
            n => {
                self.durable.insert(filter, Refs(n - 1));
            }
        }
        let key = self.own_durable.key_of_filter(filter);
        self.own_durable.remove(key).then_some(InterestChange {
            tenant: TenantId(0),
            kind: InterestKind::Durable,
            key,
            on: false,
        })
    }

    pub fn add_live(&mut self, filter: &str) -> Option<InterestChange> {
        let key = self.own_live.key_of_filter(filter);
        self.own_live.add(key).then_some(InterestChange {
            tenant: TenantId(0),
            kind: InterestKind::Live,
            key,
            on: true,
        })
    }

    pub fn remove_live(&mut self, filter: &str) -> Option<InterestChange> {
        let key = self.own_live.key_of_filter(filter);
        self.own_live.remove(key).then_some(InterestChange {
            tenant: TenantId(0),
            kind: InterestKind::Live,
            key,
            on: false,
        })
    }
}

impl Context {
    /// Applies the tenants with their rules and limits, and creates the state of new tenants. Clients of
    /// removed tenants are refused from now on; [`crate::ask::Ask::EndTenant`] deletes their state.
    pub(super) fn set_tenancy(&mut self, tenancy: Tenancy) {
        let seeds = (self.hash_seed, self.interest_seed);
        for number in self.tenants.len() as u32..tenancy.registry.numbers() {
            let name = tenancy.registry.name(TenantId(number)).unwrap_or_default();
            let mut state = TenantState::new(name, seeds.0, seeds.1, self.shards);
            state.spread = tenancy.registry.is_spread(TenantId(number));
            self.tenants.push(state);
        }
        self.tenancy = tenancy;
    }

    /// Sets a retained message that a single node's store has. It stays in memory if the tenant's share has room.
    pub(crate) fn set_stored_retained(&mut self, partition: Partition, seq: Seq, message: &Arc<Message>) {
        let share = self.plane.settings.retained_memory / self.tenants.len().max(1) as u64;
        let Some(tenant) = self.tenant(message.tenant) else { return };
        let mut retained = Retained::new(partition, seq, message);
        if tenant.retained_resident + retained.resident_bytes() > share {
            let replaced = tenant.retained.get(message.topic()).map_or(0, Retained::resident_bytes);
            if tenant.retained_resident - replaced + retained.resident_bytes() > share {
                retained.message = None;
            }
        }
        tenant.set_retained(message.topic(), retained);
    }

    /// The state of a mounted topic's tenant.
    #[inline]
    pub(crate) fn of_topic(&mut self, topic: &TenantTopic<'_>) -> Option<&mut TenantState> {
        self.tenants.get_mut(topic.tenant().0 as usize)
    }

    #[inline]
    pub(crate) fn tenant(&mut self, id: TenantId) -> Option<&mut TenantState> {
        self.tenants.get_mut(id.0 as usize)
    }

    /// Whether the node serves this tenant. Clients of other tenants are refused.
    pub(crate) fn serves(&self, id: TenantId) -> bool {
        self.tenancy.registry.name(id).is_some()
    }

    /// The shard that holds the tenant's retained messages and publishes its `$SYS`.
    pub(crate) fn home(&self, id: TenantId) -> ShardIx {
        crate::conn::handshake::shard_of(id, "", self.shards, false)
    }

    /// The shard that owns a tenant's client or group with this name.
    pub(crate) fn shard_for(&self, id: TenantId, name: &str) -> ShardIx {
        let spread = self.tenants.get(id.0 as usize).is_none_or(|t| t.spread);
        crate::conn::handshake::shard_of(id, name, self.shards, spread)
    }

    /// Sends interest changes to the other shards. Returns the token of their acknowledgements, or `None` if
    /// nothing was sent.
    pub(crate) fn announce(&mut self, tenant: TenantId, mut changes: Vec<InterestChange>) -> Option<u64> {
        if changes.is_empty() || self.shards == 1 {
            return None;
        }
        for change in &mut changes {
            change.tenant = tenant;
        }
        let token = self.new_token();
        for peer in self.peers() {
            self.send(peer, crate::shard::peer::PeerMsg::Interest { token, changes: changes.clone() });
        }
        Some(token)
    }

    pub(crate) fn client(&mut self, tenant: TenantId, client: &str) -> Option<SessionId> {
        self.tenant(tenant)?.clients.get(client).copied()
    }

    /// The session of a client on this shard.
    pub(crate) fn session_of(&self, (tenant, client): &ClientKey) -> Option<SessionId> {
        self.tenants.get(tenant.0 as usize)?.clients.get(client).copied()
    }

    pub(crate) fn client_of(&mut self, id: SessionId) -> Option<ClientKey> {
        self.plane.session(id).map(|s| (s.mount.tenant(), s.client_id.clone()))
    }

    /// The shard that leads a group.
    pub(crate) fn leader_of(&self, tenant: TenantId, group: &str, filter: &str) -> ShardIx {
        let mut name = alloc::string::String::with_capacity(group.len() + filter.len() + 1);
        name.push_str(group);
        name.push('/');
        name.push_str(filter);
        self.shard_for(tenant, &name)
    }

    /// Whether the tenant is on several shards, so that its home shard accounts for its usage.
    pub(crate) fn is_spread(&self, tenant: TenantId) -> bool {
        self.shards > 1 && self.tenants.get(tenant.0 as usize).is_some_and(|t| t.spread)
    }

    /// The tenant's usage on this shard.
    pub(crate) fn usage(&self, tenant: TenantId) -> Usage {
        self.tenants.get(tenant.0 as usize).map_or_else(Usage::default, |t| {
            let mut usage = t.usage.clone();
            usage.subscriptions = t.counters.subscriptions;
            (usage.retained_messages, usage.retained_bytes) = t.retained_usage();
            usage
        })
    }

    /// Builds a store key under a tenant's name.
    pub(crate) fn key(&self, tenant: crate::ids::TenantId, space: Space, parts: &[&[u8]]) -> Key {
        let name = self.tenants.get(tenant.0 as usize).map_or("", |t| &*t.name);
        Key::new(space, name, parts)
    }
}
