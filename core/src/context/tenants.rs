//! The context's per-tenant lookups: a tenant's state, its store keys, and the shards that own its clients and groups.

use crate::context::Context;
use crate::ids::{SessionId, ShardIx, TenantId};
use crate::message::Message;
use crate::peer::InterestChange;
use crate::session::ClientKey;
use crate::store::position::{Partition, Seq};
use crate::tenant::Tenancy;
use crate::tenant_state::{Retained, TenantState};
use alloc::sync::Arc;
use alloc::vec::Vec;

impl Context {
    /// Applies the tenants with their rules and limits, and creates the state of new tenants. Clients of
    /// removed tenants are refused from now on; [`crate::admin_request::AdminRequest::EndTenant`] deletes their state.
    pub(crate) fn set_tenancy(&mut self, tenancy: Tenancy) {
        let seeds = (self.hash_seed, self.interest_seed);
        for number in self.tenants.len() as u32..tenancy.registry.numbers() {
            let name = tenancy.registry.name(TenantId(number)).unwrap_or_default();
            let mut state = TenantState::new(name, seeds.0, seeds.1);
            state.spread = tenancy.registry.is_spread(TenantId(number));
            self.tenants.push(state);
        }
        self.tenancy = tenancy;
    }

    /// The tenants whose limits or placement differ from those in `former`, including new ones. Ascending.
    pub(crate) fn tenants_with_new_limits(&self, former: &Tenancy) -> Vec<TenantId> {
        let Tenancy { registry, limits, .. } = &self.tenancy;
        let changed = limits.changed_since(registry, (&former.limits, &former.registry));
        changed.into_iter().filter(|id| (id.0 as usize) < self.tenants.len()).collect()
    }

    /// Sets a retained message that a single node's store has. It stays in memory if the tenant's share has room.
    pub(crate) fn set_stored_retained(&mut self, partition: Partition, seq: Seq, message: &Arc<Message>) {
        let share = self.clients.settings.retained_memory / self.tenancy.registry.count().max(1) as u64;
        let Some(tenant) = self.tenants.state_mut(message.tenant) else { return };
        let mut retained = Retained::new(partition, seq, message);
        if tenant.retained_resident + retained.resident_bytes() > share {
            let replaced = tenant.retained.get(message.topic()).map_or(0, Retained::resident_bytes);
            if tenant.retained_resident - replaced + retained.resident_bytes() > share {
                retained.message = None;
            }
        }
        tenant.set_retained(message.topic(), retained);
    }

    /// Whether a QoS 0 message is stored, for clients or only in a stream's history.
    #[inline(always)]
    pub(crate) fn stores_qos0(&self, tenant: TenantId, topic: &str) -> bool {
        self.queues_qos0(tenant, topic) || self.policies.of(tenant).history_qos0.matches(topic)
    }

    /// Whether a filter asks for a QoS 0 message to be queued for clients.
    #[inline(always)]
    pub(crate) fn queues_qos0(&self, tenant: TenantId, topic: &str) -> bool {
        self.clients.settings.queued_qos0.matches(topic)
            || self.policies.of(tenant).queued_qos0.matches(topic)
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
    pub(crate) fn announce(&mut self, changes: Vec<InterestChange>) -> Option<u64> {
        if changes.is_empty() || self.shards == 1 {
            return None;
        }

        let token = self.new_token();
        for peer in self.peers() {
            self.send(peer, crate::peer::PeerMsg::Interest { token, changes: changes.clone() });
        }
        Some(token)
    }

    pub(crate) fn client_of(&mut self, id: SessionId) -> Option<ClientKey> {
        self.clients.session(id).map(|s| s.client_key())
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
}
