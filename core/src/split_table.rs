//! A hash table that divides itself into parts once it is large. The parts grow separately, so no insert rehashes the whole table.

use alloc::boxed::Box;
use hashbrown::HashTable;

const PARTS: usize = 256;
/// A table divides itself instead of growing beyond this many entries.
const MAX_UNDIVIDED: usize = 14_336;

#[derive(Clone, Debug)]
pub(crate) struct SplitTable<T> {
    /// Empty while there are parts.
    whole: HashTable<T>,
    divided: Option<Box<Parts<T>>>,
}

#[derive(Clone, Debug)]
struct Parts<T> {
    tables: [HashTable<T>; PARTS],
    len: usize,
}

/// A table uses the lowest and the highest bits of a hash, so the part comes from the middle. The last part gets twice the
/// share of the first. They therefore double at different times, and their total size follows the number of entries.
#[inline]
pub(crate) const fn part_of(hash: u64) -> usize {
    let even = hash >> 32 & 0xFFFF;
    ((even + even * (0xFFFF - even) / 0x3_0000) >> 8) as usize % PARTS
}

/// The thresholds for growing and shrinking are a factor of four apart, which keeps the cost amortised O(1).
fn is_sparse<T>(table: &HashTable<T>) -> bool {
    table.capacity() > 64 && table.len() * 8 < table.capacity()
}

impl<T> SplitTable<T> {
    pub const fn new() -> SplitTable<T> {
        SplitTable { whole: HashTable::new(), divided: None }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.divided.as_ref().map_or(self.whole.len(), |parts| parts.len)
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub fn find(&self, hash: u64, is_wanted: impl FnMut(&T) -> bool) -> Option<&T> {
        self.divided.as_ref().map_or(&self.whole, |parts| &parts.tables[part_of(hash)]).find(hash, is_wanted)
    }

    pub fn find_mut(&mut self, hash: u64, is_wanted: impl FnMut(&T) -> bool) -> Option<&mut T> {
        self.table_mut(hash).find_mut(hash, is_wanted)
    }

    fn table_mut(&mut self, hash: u64) -> &mut HashTable<T> {
        self.divided.as_mut().map_or(&mut self.whole, |parts| &mut parts.tables[part_of(hash)])
    }

    /// Adds an entry that is not in the table yet.
    pub fn insert(&mut self, hash: u64, entry: T, hash_of: impl Fn(&T) -> u64) {
        if self.whole.len() == MAX_UNDIVIDED {
            self.divide(&hash_of);
        }
        self.table_mut(hash).insert_unique(hash, entry, hash_of);
        if let Some(parts) = &mut self.divided {
            parts.len += 1;
        }
    }

    #[cold]
    fn divide(&mut self, hash_of: impl Fn(&T) -> u64) {
        let tables = core::array::from_fn(|_| HashTable::with_capacity(MAX_UNDIVIDED / PARTS));
        let parts = self.divided.insert(Box::new(Parts { tables, len: self.whole.len() }));
        for entry in core::mem::take(&mut self.whole) {
            let hash = hash_of(&entry);
            parts.tables[part_of(hash)].insert_unique(hash, entry, &hash_of);
        }
    }

    /// Removes an entry, and frees memory if the table has become sparse.
    pub fn remove(
        &mut self,
        hash: u64,
        is_wanted: impl FnMut(&T) -> bool,
        hash_of: impl Fn(&T) -> u64,
    ) -> Option<T> {
        let table = self.table_mut(hash);
        let (entry, _) = table.find_entry(hash, is_wanted).ok()?.remove();
        if is_sparse(table) {
            table.shrink_to(table.len() * 2, &hash_of);
        }
        if let Some(parts) = &mut self.divided {
            parts.len -= 1;
        }
        if let Some(parts) = self.divided.take_if(|parts| parts.len < MAX_UNDIVIDED / 8) {
            for entry in parts.tables.into_iter().flatten() {
                self.whole.insert_unique(hash_of(&entry), entry, &hash_of);
            }
        }
        Some(entry)
    }

    fn tables(&self) -> &[HashTable<T>] {
        self.divided.as_ref().map_or(core::slice::from_ref(&self.whole), |parts| &parts.tables)
    }

    /// The entries, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.tables().iter().flatten()
    }

    /// Heap bytes, excluding memory that the entries own.
    pub fn heap_bytes(&self) -> usize {
        self.tables().iter().map(HashTable::allocation_size).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    fn hash_of(number: &u64) -> u64 {
        Rng::new(*number).next_u64()
    }

    #[test]
    fn no_insert_rehashes_more_than_an_undivided_table() {
        let mut table = SplitTable::new();
        let rehashed = core::cell::Cell::new(0);
        for number in 0..20 * MAX_UNDIVIDED as u64 {
            rehashed.set(0);
            table.insert(hash_of(&number), number, |entry| {
                rehashed.set(rehashed.get() + 1);
                hash_of(entry)
            });
            assert!(rehashed.get() <= 2 * MAX_UNDIVIDED, "{} at {number}", rehashed.get());
        }
    }

    #[test]
    fn entries_survive_dividing_and_joining_and_memory_follows_their_number() {
        let mut table = SplitTable::new();
        let count = 10 * MAX_UNDIVIDED as u64;
        for number in 0..count {
            table.insert(hash_of(&number), number, hash_of);
            if number > count / 4 && number % 1000 == 0 {
                assert!(table.heap_bytes() < 17 * table.len(), "{} for {number}", table.heap_bytes());
            }
        }
        assert_eq!(table.iter().count(), count as usize);
        for number in 0..count {
            assert_eq!(table.len() as u64, count - number);
            assert_eq!(table.remove(hash_of(&number), |entry| *entry == number, hash_of), Some(number));
            assert_eq!(table.find(hash_of(&number), |entry| *entry == number), None);
        }
        assert!(table.heap_bytes() < 2048);
    }
}
