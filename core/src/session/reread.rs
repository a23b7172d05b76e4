//! The messages that a group's rewind has read from the history, by publisher and serial number.
//!
//! The set may forget a message, whose restored copy then repeats it. It never contains one that was not inserted.

use crate::ids::SessionUid;
use crate::message::Message;
use crate::origin;
use crate::raw::{In, Out};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// One generation takes up to about 6 MiB.
const GENERATION_BLOCKS: usize = 1 << 17;
/// A block's 24 bytes, in a tree whose nodes are half full.
const BLOCK_BYTES: usize = 48;
/// These take 96 KiB of a cursor.
const STORED_BLOCKS: usize = 4096;

/// A publisher, and the number of a block of 64 consecutive serial numbers.
type Block = (SessionUid, u64);

/// One bit per message. A backlog is the newest part of its history, so a full set forgets its older generation.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Reread {
    newer: BTreeMap<Block, u64>,
    older: BTreeMap<Block, u64>,
}

crate::field::fields! { Reread { newer, older } }

/// A message's block and bit. `None` if it has no origin.
fn locate(message: &Message) -> Option<(Block, u64)> {
    let serial = origin::serial(message.stored_props())?;
    Some(((message.publisher, serial / 64), 1u64 << (serial % 64)))
}

impl Reread {
    pub fn insert(&mut self, message: &Message) {
        let Some((block, bit)) = locate(message) else { return };
        if self.newer.len() >= GENERATION_BLOCKS {
            self.older = core::mem::take(&mut self.newer);
        }
        *self.newer.entry(block).or_default() |= bit;
    }

    pub fn remove(&mut self, message: &Message) {
        let Some((block, bit)) = locate(message) else { return };
        for generation in [&mut self.newer, &mut self.older] {
            if let Some(bits) = generation.get_mut(&block) {
                *bits &= !bit;
            }
        }
    }

    pub fn contains(&self, message: &Message) -> bool {
        let Some((block, bit)) = locate(message) else { return false };
        self.newer.get(&block).into_iter().chain(self.older.get(&block)).any(|bits| (*bits & bit) != 0)
    }

    pub fn heap_bytes(&self) -> usize {
        (self.newer.len() + self.older.len()) * BLOCK_BYTES
    }

    /// The part that fits into a cursor.
    pub fn storable(&self) -> Reread {
        let blocks = self.newer.iter().take(STORED_BLOCKS);
        Reread { newer: blocks.map(|(block, bits)| (*block, *bits)).collect(), older: BTreeMap::new() }
    }

    /// Encodes a [`Reread::storable`] set. `None` if there is nothing to store.
    pub fn encode(&self) -> Option<Vec<u8>> {
        if self.newer.is_empty() {
            return None;
        }
        let mut out = Out::default();
        for (&(publisher, number), &bits) in &self.newer {
            out.u64(publisher.0);
            out.u64(number);
            out.u64(bits);
        }
        Some(out.0)
    }

    pub fn decode(raw: &[u8]) -> Option<Reread> {
        let mut input = In(raw);
        let mut reread = Reread::default();
        while !input.0.is_empty() {
            let block = (SessionUid(input.u64()?), input.u64()?);
            reread.newer.insert(block, input.u64()?);
        }
        Some(reread)
    }
}
