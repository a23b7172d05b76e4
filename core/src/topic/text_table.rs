//! A hash table from strings to slab slots. The strings stay in the slab. The table stores 32 bits of each
//! hash, so that it can grow without reading them: 10^6 strings would cost 10^6 cache misses in one insert.

use crate::field::{Field, Sink, Source};
use crate::split_table::SplitTable;

#[derive(Clone, Copy, Debug)]
struct Entry {
    tag: u32,
    at: u32,
}

crate::field::fields! { Entry { tag, at } }

/// Expands a tag to the table's 64-bit hash. Multiplying by an odd number preserves the quality of the low
/// bits and makes the high bits depend on the whole tag.
fn spread(tag: u32) -> u64 {
    u64::from(tag).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

/// Slot numbers, keyed by the [`KeyedHash`](super::hash::Keyed) hash of their strings.
#[derive(Clone, Debug)]
pub(super) struct TextTable {
    table: SplitTable<Entry>,
}

impl Field for TextTable {
    fn put(&self, out: &mut Sink) {
        self.table.len().put(out);
        self.table.iter().for_each(|entry| entry.put(out));
    }
    fn take(from: &mut Source<'_>) -> Option<TextTable> {
        let mut table = TextTable::new();
        for _ in 0..from.number()? {
            let Entry { tag, at } = Field::take(from)?;
            table.insert(u64::from(tag), at);
        }
        Some(table)
    }
}

impl TextTable {
    pub(super) const fn new() -> TextTable {
        TextTable { table: SplitTable::new() }
    }

    /// The slot with this hash for which `same` confirms that the strings are equal.
    pub(super) fn find(&self, hash: u64, mut same: impl FnMut(u32) -> bool) -> Option<u32> {
        let tag = hash as u32;
        self.table.find(spread(tag), |e| e.tag == tag && same(e.at)).map(|e| e.at)
    }

    /// Adds a slot whose string is not in the table yet.
    pub(super) fn insert(&mut self, hash: u64, at: u32) {
        let tag = hash as u32;
        self.table.insert(spread(tag), Entry { tag, at }, |e| spread(e.tag));
    }

    /// Removes a slot. Its string may already be gone.
    pub(super) fn remove(&mut self, hash: u64, at: u32) {
        self.table.remove(spread(hash as u32), |e| e.at == at, |e| spread(e.tag));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.table.heap_bytes()
    }
}
