//! The end of a tenant, in pieces: its clients are told, its sessions end without their wills, its retained messages
//! are removed, and then nothing of it is held. Nodes that share a store leave the store to whoever leads the end: all that
//! lies there under the tenant's name goes in one piece, also what nodes have left that are gone.

use crate::ask::Asked;
use crate::codec::Reason;
use crate::ids::{SessionId, SessionUid, TenantId};
use crate::message::{Message, MessageParts, QoS};
use crate::shard::tenants::TenantState;
use crate::shard::{EMBEDDED, Shard};
use crate::store::key::{Key, Space};
use crate::store::port::{Append, Expect, Write};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// Sessions that one piece ends.
const SESSIONS: usize = 256;
/// Retained messages that one piece removes.
const TOPICS: usize = 1024;

/// The append that removes a retained message [MQTT-3.3.1-6].
pub(super) fn burial(tenant: TenantId, topic: &str) -> Append {
    let message = Message::new(&MessageParts {
        tenant,
        qos: QoS::AtMostOnce,
        retain: true,
        expires: None,
        publisher: SessionUid(0),
        topic,
        props: &[],
        payload: &[],
    });
    Append { message, partition: EMBEDDED, log: false, retain: true, spill: None }
}

impl Shard {
    /// A piece of the end. It begins once all that this shard was told of is in force, so that a retained message on
    /// its way is seen; and it always commits something, behind everything that the tenant's clients here have given
    /// to the store: when it is answered, the home shard was told of all that.
    pub(crate) fn end_tenant(&mut self, token: u64, tenant: TenantId) {
        if self.commits.delivered < self.commits.announced {
            self.commits.asked.push((self.commits.announced, token, tenant));
            return;
        }
        let mut writes = self.end_sessions(tenant);
        if self.cx.is_clustered() {
            writes.clear();
            self.bring_none(tenant);
        } else {
            writes.extend(self.end_retained(tenant));
        }
        let name = self.cx.tenant(tenant).map(|t| t.name.clone()).unwrap_or_default();
        let key = Key::new(Space::Watermark, &name, &[&self.cx.me.0.to_be_bytes()]);
        writes.push(Write::Delete { key, expect: Expect::Any });
        self.commit_asked(token, Asked::Tenant(tenant), writes);
    }

    fn end_sessions(&mut self, tenant: TenantId) -> Vec<Write> {
        let of = self.cx.plane.sessions.iter().filter(|(_, _, s)| s.mount.tenant() == tenant);
        let ids: Vec<SessionId> =
            of.map(|(idx, generation, _)| SessionId { idx, generation }).take(SESSIONS).collect();
        let mut writes = Vec::new();
        for id in ids {
            let Some(session) = self.cx.plane.session(id) else { continue };
            // A will of a tenant that is no more is nobody's.
            session.will = None;
            let (conn, waiting) = (session.conn, session.waiting.take());
            if let Some((waiting, _)) = waiting {
                // A CONNACK has no 0x98.
                self.refuse_admission(waiting, Reason::NOT_AUTHORIZED);
            }
            if let Some(conn) = conn {
                self.disconnect(conn, Reason::ADMINISTRATIVE_ACTION);
            }
            // It may have ended with its connection; or its record is being written, and the next piece ends it.
            if self.cx.plane.session(id).is_some_and(|s| !s.busy && s.conn.is_none()) {
                writes.extend(self.end_session_writes(id));
            }
        }
        writes.retain(|write| !matches!(write, Write::Append(_)));
        writes
    }

    fn end_retained(&mut self, tenant: TenantId) -> Vec<Write> {
        if self.cx.home(tenant) != self.cx.me {
            return Vec::new();
        }
        let Some(state) = self.cx.tenant(tenant) else { return Vec::new() };
        let topics: Vec<Box<str>> = state.retained.iter().take(TOPICS).map(|(t, _)| Box::from(t)).collect();
        let mut writes = Vec::new();
        for topic in topics {
            if topic.starts_with('$') {
                // The broker's own are in no store.
                state.retained.remove(&topic);
            } else {
                writes.push(Write::Append(burial(tenant, &topic)));
            }
        }
        writes
    }

    pub(super) fn left_of_tenant(&mut self, tenant: TenantId) -> u64 {
        let sessions = self.cx.plane.sessions.iter().filter(|(_, _, s)| s.mount.tenant() == tenant).count();
        let others = match &self.cluster {
            Some(cluster) => cluster.loading().filter(|client| client.0 == tenant).count(),
            None => self.cx.tenant(tenant).map_or(0, |t| t.retained.len()),
        };
        (sessions + others) as u64
    }

    pub(super) fn forget_tenant(&mut self, tenant: TenantId) {
        self.groups.forget_tenant(tenant);
        self.quotas.forget_tenant(tenant);
        self.cx.links.forget_tenant(tenant);
        self.cx.plane.drops.forget(tenant);
        if let Some(cluster) = &mut self.cluster {
            cluster.forget_tenant(tenant);
        }
        let seeds = (self.cx.hash_seed, self.cx.interest_seed);
        let shards = self.cx.shards;
        if let Some(state) = self.cx.tenant(tenant) {
            *state = TenantState::new("", seeds.0, seeds.1, shards);
        }
    }
}
