//! Numbered slots. The most recently freed is reused first, so the numbering is deterministic.

use crate::chunked::Chunked;
use crate::field::{Field, Sink, Source};
use alloc::vec::Vec;

/// A vector with a free list. A vacant slot holds the default value.
#[derive(Clone, Debug)]
pub(super) struct Slab<T> {
    items: Chunked<T>,
    free: Vec<u32>,
}

impl<T: Field> Field for Slab<T> {
    fn put(&self, out: &mut Sink) {
        let Slab { items, free } = self;
        items.put(out);
        free.put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<Slab<T>> {
        let (items, free): (Chunked<T>, Vec<u32>) = Field::take(from)?;
        let fits = free.len() <= items.len() && free.iter().all(|at| (*at as usize) < items.len());
        fits.then_some(Slab { items, free })
    }
}

impl<T: Default> Slab<T> {
    pub(super) const fn new() -> Slab<T> {
        Slab { items: Chunked::new(), free: Vec::new() }
    }

    /// Stores `item` and returns its slot. The number cannot overflow in practice: 2^32 items would take over
    /// 60 GB.
    pub(super) fn add(&mut self, item: T) -> u32 {
        if let Some(at) = self.free.pop() {
            self.items[at as usize] = item;
            return at;
        }
        self.items.push(item);
        (self.items.len() - 1) as u32
    }

    /// Removes the item from an occupied slot. Removing the last item frees the slab's memory.
    pub(super) fn take(&mut self, at: u32) -> T {
        let item = core::mem::take(&mut self.items[at as usize]);
        self.free.push(at);
        if self.free.len() == self.items.len() {
            *self = Slab::new();
        }
        item
    }

    #[inline]
    pub(super) fn get(&self, at: u32) -> &T {
        &self.items[at as usize]
    }

    pub(super) fn get_mut(&mut self, at: u32) -> &mut T {
        &mut self.items[at as usize]
    }

    /// Number of occupied slots.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.items.len() - self.free.len()
    }

    /// All slots, including the vacant ones.
    pub(super) fn slots(&self) -> &Chunked<T> {
        &self.items
    }

    /// Heap bytes of the two vectors, excluding memory owned by the items.
    pub(super) fn heap_bytes(&self) -> usize {
        self.items.capacity() * size_of::<T>() + self.free.capacity() * size_of::<u32>()
    }
}

/// Heap bytes of a hash table with this capacity and entry size. It has 8/7 as many buckets, rounded up to a
/// power of two, and a control byte for each.
pub(super) fn table_bytes(capacity: usize, entry: usize) -> usize {
    if capacity == 0 { 0 } else { (capacity * 8 / 7).next_power_of_two() * (entry + 1) + 16 }
}
