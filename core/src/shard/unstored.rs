//! Keeps live traffic flowing while a single node's store is full. Connected subscribers get a QoS 0 copy of a message whose
//! commit was refused, because any other QoS could need the store. The publisher is still told of the refusal.

use crate::context::Context;
use crate::ids::SessionId;
use crate::message::{Message, QoS};
use crate::session::outgoing::Outgoing;
use crate::shard::Shard;
use alloc::sync::Arc;

/// Whether a client's publish is delivered even if it is refused. A refused command must not take effect, and a retry at
/// QoS 2 must not be a duplicate. Connectors and API callers retry, or report that nothing was published.
#[inline]
pub(super) fn applies_to(cx: &mut Context, publisher: SessionId, message: &Message) -> bool {
    (message.qos == QoS::AtMostOnce || message.qos == QoS::AtLeastOnce && message.retain)
        && !cx.is_clustered()
        && cx.clients.session(publisher).is_some_and(|session| !session.is_privileged())
}

/// Whether a will is delivered even if it is refused.
pub(super) fn applies_to_will(cx: &Context, will: &Message) -> bool {
    will.qos != QoS::ExactlyOnce && !cx.is_clustered()
}

pub(super) fn route(shard: &mut Shard, message: &Message) {
    let mut copy = message.clone();
    copy.qos = QoS::AtMostOnce;
    shard.route(&mut Outgoing::shared(&Arc::new(copy), None));
}
