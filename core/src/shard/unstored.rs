//! Keeps live traffic flowing while the store is full. Connected subscribers get a QoS 0 copy of a message whose
//! commit was refused, because any other QoS could need the store. The publisher is still told of the refusal.
//!
//! In a cluster, the next owner of a session publishes any will that it finds in the record. The copy therefore waits for a
//! conditional write of the record, which shows that the session has not moved and removes a will that must not be repeated.

use crate::context::Context;
use crate::ids::SessionId;
use crate::message::{Message, QoS};
use crate::pending::fallback::Fallback;
use crate::session::outgoing::Outgoing;
use crate::shard::Shard;
use alloc::sync::Arc;

/// Whether a client's publish is delivered even if it is refused. A refused command must not take effect, and a retry at
/// QoS 2 must not be a duplicate. Connectors and API callers retry, or report that nothing was published.
#[inline]
pub(super) fn applies_to(cx: &mut Context, publisher: SessionId, message: &Message) -> bool {
    let applies_to_qos = match message.qos {
        QoS::AtMostOnce => true,
        // In a cluster, the copy could overtake an acknowledged message that another node has yet to read from the log.
        QoS::AtLeastOnce => message.retain && !cx.is_clustered(),
        QoS::ExactlyOnce => false,
    };
    applies_to_qos && cx.clients.session(publisher).is_some_and(|session| !session.is_privileged())
}

/// Whether a will is delivered even if it is refused.
pub(super) fn applies_to_will(will: &Message) -> bool {
    will.qos != QoS::ExactlyOnce
}

pub(super) fn route(shard: &mut Shard, message: &Message) {
    // The tenant may have been deleted during the commit.
    if shard.cx.tenancy.registry.name(message.tenant).is_none() {
        return;
    }
    let mut copy = message.clone();
    copy.qos = QoS::AtMostOnce;
    shard.route(&mut Outgoing::shared(&Arc::new(copy), None));
}

/// Routes the messages of a refused commit that subscribers do not have yet.
pub(super) fn route_undelivered(shard: &mut Shard, fallback: &Fallback) {
    for (message, is_undelivered) in fallback.messages() {
        if *is_undelivered && applies_to_will(message) {
            route(shard, message);
        }
    }
}
