//! Several inter-node messages in one NATS message: the byte 2, the sender's position in the stream as a `u64`, then each
//! message after its length as a `u32`, all big-endian. A bare message, such as a broadcast, starts with the byte 1.

use mast_core::ids::NodeId;
use std::collections::BTreeMap;

const FORMAT: u8 = 2;
const MAX_BYTES: usize = 32 << 10;
/// What a pack of one message adds to it.
const SINGLE_OVERHEAD: usize = size_of::<u8>() + size_of::<u64>() + size_of::<u32>();

/// A NATS message for one node, or for all.
pub(super) struct Pack {
    pub to: Option<NodeId>,
    pub bytes: Vec<u8>,
    pub messages: u64,
}

/// Collects messages, keeping their order per node.
pub(super) struct Packs {
    position: u64,
    max_bytes: usize,
    packs: Vec<Pack>,
    /// The index of the pack to which a node's next message can be added.
    open: BTreeMap<NodeId, usize>,
}

impl Packs {
    pub fn new(position: u64, max_payload: usize) -> Packs {
        Packs {
            position,
            max_bytes: MAX_BYTES.min(max_payload / 2),
            packs: Vec::new(),
            open: BTreeMap::new(),
        }
    }

    /// Adds a message for all nodes as a NATS message of its own, without the framing described above.
    pub fn push_broadcast(&mut self, message: &[u8]) {
        self.packs.push(Pack { to: None, bytes: message.to_vec(), messages: 1 });
    }

    pub fn push(&mut self, to: NodeId, message: &[u8]) {
        let open = self
            .open
            .get(&to)
            .copied()
            .filter(|at| self.packs[*at].bytes.len() + message.len() < self.max_bytes);
        let at = open.unwrap_or_else(|| {
            self.open.insert(to, self.packs.len());
            // A lone message fills it exactly, so it needs no further allocation, even to become `Bytes`.
            let mut bytes = Vec::with_capacity(SINGLE_OVERHEAD + message.len());
            bytes.push(FORMAT);
            bytes.extend(self.position.to_be_bytes());
            self.packs.push(Pack { to: Some(to), bytes, messages: 0 });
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

/// A pack of one message.
pub(super) fn single(position: u64, message: &[u8]) -> bytes::Bytes {
    [&[FORMAT][..], &position.to_be_bytes(), &(message.len() as u32).to_be_bytes(), message].concat().into()
}

/// The sender's position, if known, and the messages. A truncated message is returned empty, so it counts as unreadable.
pub(super) fn unpack(payload: &[u8]) -> (Option<u64>, impl Iterator<Item = &[u8]>) {
    let (position, rest) = payload.strip_prefix(&[FORMAT]).and_then(<[u8]>::split_first_chunk).unzip();
    let mut rest = rest.unwrap_or_default();
    let messages = std::iter::from_fn(move || {
        let (length, tail) = rest.split_first_chunk()?;
        let message;
        (message, rest) = tail.split_at_checked(u32::from_be_bytes(*length) as usize).unwrap_or_default();
        Some(message)
    });
    (position.copied().map(u64::from_be_bytes), messages.chain(position.is_none().then_some(payload)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_and_large_messages_keep_their_order() {
        let sent = [1, 2, 50_000, 3, 16_000, 16_001, 16_002].map(|size| vec![1; size]);
        let mut packs = Packs::new(7, 1 << 20);
        sent.iter().for_each(|message| packs.push(NodeId(1), message));
        let packs = packs.finish();
        assert!(packs.iter().map(|pack| pack.messages).eq([2, 1, 3, 1]));
        assert_eq!(unpack(&packs[1].bytes).0, Some(7));
        assert!(packs.iter().flat_map(|pack| unpack(&pack.bytes).1).eq(&sent));
    }
}
