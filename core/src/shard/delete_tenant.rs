//! Deletes a tenant in steps: disconnects its clients, ends its sessions without their wills, removes its
//! retained messages and frees its state. In a cluster, shards leave the store to the node that coordinates
//! the deletion. It removes everything under the tenant's name at once, including the records of departed
//! nodes.

use crate::codec::Reason;
use crate::context::Context;
use crate::effect::Effect;
use crate::ids::TenantId;
use crate::peer::GroupRef;
use crate::pending::ops::AdminCommit;
use crate::shard::Shard;
use crate::store::key::{Key, Space};
use crate::store::port::{Append, Expect, Write};
use crate::store::portions::{key_deletions, topic_groups};
use crate::store::position::EMBEDDED;
use crate::tenant::mount::{Content, Mount, MountedMessage, TenantTopic};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// Maximum number of sessions ended per step.
const SESSIONS_PER_STEP: usize = 256;

/// The append that removes a retained message [MQTT-3.3.1-6].
pub(super) fn retained_delete(topic: TenantTopic<'_>) -> Append {
    let message = MountedMessage::new(topic, Content::retained(&[])).to_shared();
    Append { message, partition: EMBEDDED, log: false, retain: true, spill: None }
}

/// Whether an append removes a retained message of a tenant that is being deleted. Its shards end their sessions one after
/// another, and a remaining connector would pass the empty message on to its target.
#[inline]
pub(super) fn is_part_of_deletion(cx: &Context, append: &Append) -> bool {
    append.retain
        && !append.log
        && append.message.payload().is_empty()
        && cx.tenancy.registry.name(append.message.tenant).is_none()
}

impl Shard {
    /// Runs one step of the deletion. It waits until this shard has applied all announced commits, so that it
    /// sees retained messages in transit. It always commits something, ordered after all commits of the
    /// tenant's clients on this shard. By the time of the response, the home shard has therefore been
    /// notified of those.
    pub(crate) fn end_tenant(&mut self, token: u64, tenant: TenantId) {
        if self.commits.delivered < self.commits.announced {
            self.commits.tenant_deletions.push((self.commits.announced, token, tenant));
            return;
        }
        let keys = self.end_sessions(tenant);
        let mut writes = Vec::new();
        if self.cx.is_clustered() {
            self.cancel_takeovers(tenant);
        } else {
            // The last portion joins this step's commit. A later step of the deletion removes what a failure leaves.
            for portion in key_deletions(keys) {
                self.commit_end(core::mem::replace(&mut writes, portion));
            }
            writes.extend(self.end_retained(tenant));
        }
        let name = self.cx.tenants.state_mut(tenant).map(|t| t.name.clone()).unwrap_or_default();
        let key = Key::new(Space::Watermark, &name, &[&self.cx.me.0.to_be_bytes()]);
        writes.push(Write::Delete { key, expect: Expect::Any });
        self.commit_admin(token, AdminCommit::Tenant(tenant), writes);
    }

    /// Ends some of the tenant's sessions, and returns their stored keys.
    fn end_sessions(&mut self, tenant: TenantId) -> Vec<Key> {
        let own = self.cx.clients.sessions.of_tenant(tenant);
        let ids = Vec::from_iter(own.map(|(id, _)| id).take(SESSIONS_PER_STEP));
        let mut writes = Vec::new();
        for id in ids {
            let Some(session) = self.cx.clients.session(id) else { continue };
            // A deleted tenant's wills and presence messages are discarded.
            session.take_will();
            *session.presence_mut() = Default::default();
            let conn = session.conn();
            let waiting = session.take_waiting_connect();
            if let Some((waiting, _)) = waiting {
                // 0x98 (Administrative action) is not valid in a CONNACK.
                self.refuse_admission(waiting, Reason::NOT_AUTHORIZED);
            }
            if let Some(conn) = conn {
                self.disconnect(conn, Reason::ADMINISTRATIVE_ACTION);
            }
            // The session may have ended with its connection. If its record is being written, the next step
            // ends it.
            if self.cx.clients.session(id).is_some_and(|s| !s.is_busy() && s.conn().is_none()) {
                writes.extend(self.end_session_writes(id));
            }
        }
        Vec::from_iter(writes.into_iter().filter_map(|write| match write {
            Write::Delete { key, .. } => Some(key),
            Write::Append(_) | Write::Put { .. } | Write::Check { .. } => None,
        }))
    }

    fn end_retained(&mut self, tenant: TenantId) -> Vec<Write> {
        if self.cx.home(tenant) != self.cx.me {
            return Vec::new();
        }
        let Some(state) = self.cx.tenants.state_mut(tenant) else { return Vec::new() };
        let topics: Vec<Box<str>> =
            topic_groups(state.retained.iter().map(|(t, _)| Box::<str>::from(t))).next().unwrap_or_default();
        let mut writes = Vec::new();
        for topic in topics {
            if state.retained.get(&topic).is_some_and(|retained| retained.seq.0 == 0) {
                // The broker's own topics are not stored.
                state.retained.remove(&topic);
            } else {
                writes.push(Write::Append(retained_delete(Mount::new(tenant).mount(&topic))));
            }
        }
        writes
    }

    pub(super) fn remaining_of_tenant(&mut self, tenant: TenantId) -> u64 {
        let sessions = self.cx.clients.sessions.count_of(tenant);
        let others = match &self.cluster {
            Some(cluster) => cluster.loading().filter(|client| client.0 == tenant).count(),
            None => self.cx.tenants.state_mut(tenant).map_or(0, |t| t.retained.len()),
        };
        (sessions + others) as u64
    }

    pub(super) fn forget_tenant(&mut self, tenant: TenantId) {
        // No leader will respond to these any more.
        let no_group = GroupRef { leader: self.cx.me, idx: u32::MAX, generation: u32::MAX };
        for (token, session) in self.groups.pending_joins_of(tenant) {
            self.join_answered(token, session, no_group, false);
        }
        self.groups.forget_tenant(&mut self.cx, tenant);
        self.quotas.forget_tenant(tenant);
        self.cx.links.forget_tenant(tenant);
        self.cx.clients.drops.forget(tenant);
        self.cx.clients.rates.remove(tenant);
        if let Some(cluster) = &mut self.cluster {
            cluster.forget_tenant(tenant);
        }
        self.cx.tenants.remove(tenant);
        // The tenant's last report: this shard needs none of its messages.
        let floor = self.cx.clients.head.clone();
        self.cx.effects.push(Effect::Floor { tenant, floor });
    }
}
