//! Keeps inter-node messages from crossing between two tenants of the same name.
//!
//! Messages name their tenant, and an edge that missed a deletion still maps that name to the deleted one. If the tenant's token
//! has a suffix, a header therefore precedes the message: the byte 5, the suffix's length as a `u8`, and the suffix. The receiver
//! discards a message unless its own tenant has the same suffix, or both have none.

use crate::shared::Shared;
use mast_core::cluster::wire::NodeMessage;
use mast_core::ids::TenantId;
use mast_core::peer::PeerMsg;
use mast_core::peer::broadcast::Broadcast;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// Differs from the first byte of a message, a pack and a channel's packet.
const FORMAT: u8 = 5;

/// A snapshot of this edge's tenant tokens.
#[derive(Default)]
pub(super) struct Identities {
    /// `None` once the store has been dropped.
    tokens: Option<Arc<BTreeMap<TenantId, Arc<str>>>>,
}

impl Identities {
    pub fn of(shared: &Shared) -> Identities {
        Identities { tokens: shared.log.get().and_then(Weak::upgrade).map(|log| log.tenant_tokens()) }
    }

    /// The suffix that a message must carry, which may be empty. `None` if its tenant has been removed.
    fn suffix(&self, node_message: &NodeMessage) -> Option<&[u8]> {
        let Some((tokens, tenant)) = self.tokens.as_ref().zip(owner(node_message)) else { return Some(&[]) };
        Some(tokens.get(&tenant)?.split_once('=').map_or("", |(_, suffix)| suffix).as_bytes())
    }

    /// Puts the header, if `node_message` needs one, before its encoding. `None` if its tenant has been removed.
    pub fn add_header(&self, node_message: &NodeMessage, encoded: Vec<u8>) -> Option<Vec<u8>> {
        let suffix = self.suffix(node_message)?;
        if suffix.is_empty() {
            return Some(encoded);
        }
        let start = [FORMAT, u8::try_from(suffix.len()).ok()?];
        Some([start.as_slice(), suffix, encoded.as_slice()].concat())
    }

    /// Whether a message that arrived with `suffix` belongs to the tenant for which it was decoded.
    pub fn matches(&self, node_message: &NodeMessage, suffix: &[u8]) -> bool {
        self.suffix(node_message) == Some(suffix)
    }
}

/// The suffix, which is empty without a header, and the message. After a truncated header, the message is empty and unreadable.
pub(super) fn split_header(bytes: &[u8]) -> (&[u8], &[u8]) {
    match bytes {
        [FORMAT, length, rest @ ..] => rest.split_at_checked(usize::from(*length)).unwrap_or_default(),
        _ => (&[], bytes),
    }
}

/// The tenant whose publishes a message carries or requests. Claims and usage do neither.
pub(super) fn owner(node_message: &NodeMessage) -> Option<TenantId> {
    match node_message {
        NodeMessage::Broadcast(Broadcast::Route(message)) => Some(message.tenant),
        NodeMessage::Broadcast(Broadcast::Claim { .. } | Broadcast::Used(_)) => None,
        NodeMessage::Sequenced { sequenced, .. } => match sequenced.msg.as_deref()? {
            PeerMsg::GroupJoin(join) => Some(join.tenant),
            PeerMsg::GroupDeliver { message, .. } => Some(message.tenant),
            _ => None,
        },
    }
}

#[cfg(test)]
impl Identities {
    /// An edge whose only tenant has ID 0 and this token.
    pub fn with_token(token: &str) -> Identities {
        Identities { tokens: Some(Arc::new(BTreeMap::from([(TenantId(0), Arc::from(token))]))) }
    }
}
