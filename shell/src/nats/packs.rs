//! Several inter-node messages in one NATS message: the byte 2, then each message after its length as a big-endian `u32`.
//! A single message starts with the byte 1.

use mast_core::ids::NodeId;
use std::collections::BTreeMap;

const FORMAT: u8 = 2;
pub(super) const MAX_BYTES: usize = 32 << 10;

/// A NATS message for one node, or for all.
pub(super) struct Pack {
    pub to: Option<NodeId>,
    pub bytes: Vec<u8>,
    pub messages: u64,
}

/// Collects messages, keeping their order per node.
#[derive(Default)]
pub(super) struct Packs {
    packs: Vec<Pack>,
    /// The index of the pack to which a node's next message can be added.
    open: BTreeMap<Option<NodeId>, usize>,
}

impl Packs {
    pub fn push(&mut self, to: Option<NodeId>, message: &[u8], may_pack: bool) {
        if !may_pack || message.len() > MAX_BYTES / 2 {
            self.open.remove(&to);
            self.packs.push(Pack { to, bytes: message.to_vec(), messages: 1 });
            return;
        }
        let open =
            self.open.get(&to).copied().filter(|at| self.packs[*at].bytes.len() + message.len() < MAX_BYTES);
        let at = open.unwrap_or_else(|| {
            self.open.insert(to, self.packs.len());
            self.packs.push(Pack { to, bytes: vec![FORMAT], messages: 0 });
            self.packs.len() - 1
        });
        let pack = &mut self.packs[at];
        pack.bytes.extend((message.len() as u32).to_be_bytes());
        pack.bytes.extend(message);
        pack.messages += 1;
    }

    pub fn finish(self) -> Vec<Pack> {
        self.packs
    }
}

/// The messages in a NATS message. A truncated one is returned empty, so that it is counted as unreadable.
pub(super) fn unpack(payload: &[u8]) -> impl Iterator<Item = &[u8]> {
    let packed = payload.strip_prefix(&[FORMAT]);
    let mut rest = packed.unwrap_or_default();
    let messages = std::iter::from_fn(move || {
        let (length, tail) = rest.split_first_chunk()?;
        let message;
        (message, rest) = tail.split_at_checked(u32::from_be_bytes(*length) as usize).unwrap_or_default();
        Some(message)
    });
    messages.chain(packed.is_none().then_some(payload))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::ids::NodeId;

    #[test]
    fn small_and_large_messages_keep_their_order() {
        let sent = [1, 2, 50_000, 3, 16_000, 16_001, 16_002].map(|size| vec![1; size]);
        let mut packs = Packs::default();
        sent.iter().for_each(|message| packs.push(Some(NodeId(1)), message, true));
        let packs = packs.finish();
        assert!(packs.iter().map(|pack| pack.messages).eq([2, 1, 3, 1]));
        assert!(packs.iter().flat_map(|pack| unpack(&pack.bytes)).eq(&sent));
    }
}
