//! A sorted table that knows its size and can evict its least valuable entries.

use std::collections::BTreeMap;

/// The allocator's and the tree's overhead for one entry.
const OVERHEAD_BYTES: usize = 48;

pub(super) trait Entry: Default {
    fn heap_bytes(&self) -> usize;
    /// Entries with a lower value are evicted first.
    fn worth(&self) -> u64;
}

#[derive(Default)]
pub(super) struct Table<T> {
    entries: BTreeMap<Box<str>, T>,
    bytes: usize,
}

/// The tree's nodes are half empty at worst.
fn size_of_entry<T: Entry>(name: &str, entry: &T) -> usize {
    OVERHEAD_BYTES + name.len() + 2 * size_of::<T>() + entry.heap_bytes()
}

impl<T: Entry> Table<T> {
    pub const fn entries(&self) -> &BTreeMap<Box<str>, T> {
        &self.entries
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn update_all(&mut self, change: impl Fn(&mut T)) {
        for entry in self.entries.values_mut() {
            self.bytes -= entry.heap_bytes();
            change(entry);
            self.bytes += entry.heap_bytes();
        }
    }

    /// Changes an entry, which is created if necessary.
    pub fn update(&mut self, name: Box<str>, change: impl FnOnce(&mut T)) {
        let entry = self.entries.entry(name).or_insert_with_key(|name| {
            self.bytes += size_of_entry(name, &T::default());
            T::default()
        });
        self.bytes -= entry.heap_bytes();
        change(entry);
        self.bytes += entry.heap_bytes();
    }

    pub fn remove_if(&mut self, is_selected: impl Fn(&str) -> bool) {
        for (name, entry) in self.entries.extract_if(.., |name, _| is_selected(name)) {
            self.bytes -= size_of_entry(&name, &entry);
        }
    }

    /// Returns the remaining size.
    pub fn shrink_to(&mut self, max_bytes: usize) -> usize {
        if self.bytes <= max_bytes {
            return self.bytes;
        }
        let ranked = self
            .entries
            .iter()
            .enumerate()
            .map(|(index, (name, entry))| (entry.worth(), index, size_of_entry(name, entry)));
        let (mut ranked, mut is_evicted) = (Vec::from_iter(ranked), vec![false; self.entries.len()]);
        ranked.sort_unstable();
        for (_, index, size) in ranked {
            if self.bytes > max_bytes {
                (is_evicted[index], self.bytes) = (true, self.bytes - size);
            }
        }
        let mut is_evicted = is_evicted.into_iter();
        self.entries.retain(|_, _| is_evicted.next() != Some(true));
        self.bytes
    }
}
