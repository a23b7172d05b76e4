//! The context's per-tenant lookups: a tenant's state, its store keys, and the shards that own its clients and groups.

use crate::context::Context;
use crate::ids::{SessionId, ShardIx, TenantId};
use crate::invariant::DebugExpect;
use crate::message::Message;
use crate::peer::InterestChange;
use crate::session::ClientKey;
use crate::store::key::{Key, Space};
use crate::store::position::{Partition, Seq};
use crate::sys::Usage;
use crate::tenant::Tenancy;
use crate::tenant::mount::TenantTopic;
use crate::tenant_state::{Retained, TenantState};
use alloc::sync::Arc;
use alloc::vec::Vec;

impl Context {
    /// Applies the tenants with their rules and limits, and creates the state of new tenants. Clients of
    /// removed tenants are refused from now on; [`crate::ask::Ask::EndTenant`] deletes their state.
    pub(crate) fn set_tenancy(&mut self, tenancy: Tenancy) {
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

    /// The state of a tenant that must have one, because it has a session on this shard.
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn live_tenant(&mut self, id: TenantId) -> Option<&mut TenantState> {
        self.tenant(id).debug_expect("a session's tenant has state")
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
            self.send(peer, crate::peer::PeerMsg::Interest { token, changes: changes.clone() });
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
        self.plane.session(id).map(|s| s.client_key())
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
