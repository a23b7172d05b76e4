//! What nodes tell each other besides the store's records: at most once, to all that are there. Nothing that was promised
//! depends on it.

use crate::ids::{ConnId, NodeId, SessionId, TenantId};
use crate::message::Message;
use crate::quota::nodes::Used;
use crate::shard::Shard;
use crate::shard::input::Effect;
use crate::store::position::Seq;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// A message to all other nodes. The driver gives it to every shard of each.
#[derive(Clone, Debug)]
pub enum Cast {
    /// An unlogged message (QoS 0) for whoever matches.
    Route(Arc<Message>),
    /// A client is connected here with a session that is in no store: whoever has it from before lets it go.
    Claim {
        /// Whose.
        tenant: TenantId,
        /// Its client id.
        client: Box<str>,
        /// The user that owns the session.
        principal: Option<Box<str>>,
        /// Where its CONNECT stands in the store's order.
        at: Seq,
    },
    /// What the clients of tenants use on the sender, for limits that hold for all nodes together.
    Used(Vec<(TenantId, Used)>),
}

impl Shard {
    /// A session that no record tells of is online: other nodes must not have its client too.
    pub(crate) fn claim_client(&mut self, id: SessionId) {
        let Some(session) = self.plane.session(id).filter(|s| s.stored.revision.is_none()) else { return };
        let (tenant, client, at) = (session.mount.tenant(), session.client_id.clone(), session.stored.since);
        let principal = session.principal.clone();
        // Other nodes may exist even if their leases are not visible yet.
        if self.cluster.is_some() {
            self.effects.push(Effect::Cast(Cast::Claim { tenant, client, principal, at }));
        }
    }

    /// Another node has said something.
    pub(crate) fn cast_heard(&mut self, from: NodeId, cast: Cast) {
        match cast {
            Cast::Route(message) => self.routed(message),
            Cast::Used(told) => self.used_elsewhere(from, &told),
            Cast::Claim { tenant, client, principal, at } => {
                let Some(id) = self.session_of(&(tenant, client)) else { return };
                let Some(me) = self.node() else { return };
                let Some(session) = self.plane.session(id).filter(|s| s.stored.revision.is_none()) else {
                    return;
                };
                let online: Option<ConnId> = session.conn;
                let is_older = (session.stored.since, me) < (at, from);
                // Only the user that owns a session may take it over (MQTT 5, 5.4.2): of two users the later one goes.
                let is_taken_over = is_older == (session.principal == principal);
                if is_taken_over {
                    self.lose_session(id);
                } else if online.is_some() {
                    // It did not hear of ours.
                    self.claim_client(id);
                }
            }
        }
    }
}
