//! The interned, reference-counted level names of wildcard filters.
//!
//! A topic level that is missing here occurs in no wildcard filter, so one lookup ends that branch of a
//! match.

use super::hash::KeyedHash;
use super::slab::Slab;
use super::text_table::TextTable;
use smallvec::SmallVec;

/// One level name. Most names fit the 16 inline bytes.
#[derive(Clone, Debug, Default)]
struct Level {
    text: SmallVec<u8, 16>,
    /// Number of trie edges with this name.
    edges: u32,
}

crate::field::fields! { Level { text, edges } }

/// The level names of one index.
#[derive(Clone, Debug)]
pub(super) struct Levels {
    names: Slab<Level>,
    by_text: TextTable,
}

crate::field::fields! { Levels { names, by_text } }

impl Levels {
    pub(super) const fn new() -> Levels {
        Levels { names: Slab::new(), by_text: TextTable::new() }
    }

    /// The ID of a name, if any edge uses it.
    pub(super) fn find(&self, hash: &KeyedHash, text: &[u8]) -> Option<u32> {
        self.by_text.find(hash.bytes(text), |id| self.names.get(id).text.as_slice() == text)
    }

    /// Adds a reference to a name and returns its ID.
    pub(super) fn acquire(&mut self, hash: &KeyedHash, text: &[u8]) -> u32 {
        if let Some(id) = self.find(hash, text) {
            self.names.get_mut(id).edges += 1;
            return id;
        }
        let id = self.names.add(Level { text: SmallVec::from(text), edges: 1 });
        self.by_text.insert(hash.bytes(text), id);
        id
    }

    /// Releases a reference to a name.
    pub(super) fn release(&mut self, hash: &KeyedHash, id: u32) {
        let level = self.names.get_mut(id);
        level.edges -= 1;
        if level.edges == 0 {
            self.by_text.remove(hash.bytes(&level.text), id);
            self.names.take(id);
        }
    }

    /// Number of distinct names.
    pub(super) fn len(&self) -> usize {
        self.names.len()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let long = |l: &Level| if l.text.spilled() { l.text.capacity() } else { 0 };
        self.names.heap_bytes()
            + self.names.slots().iter().map(long).sum::<usize>()
            + self.by_text.heap_bytes()
    }
}
