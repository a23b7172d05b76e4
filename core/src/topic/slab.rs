//! Numbered slots. The most recently freed is reused first, so the numbering is deterministic.

use crate::field::{Field, Sink, Source};
use alloc::vec::Vec;
use core::ops::IndexMut;

/// The backing storage of a slab.
pub(super) trait SlotStorage: IndexMut<usize, Output: Default + Sized> {
    const EMPTY: Self;
    fn len(&self) -> usize;
    fn capacity(&self) -> usize;
    fn append(&mut self, item: Self::Output);
}

impl<T: Default> SlotStorage for Vec<T> {
    const EMPTY: Vec<T> = Vec::new();

    fn len(&self) -> usize {
        self.len()
    }

    fn capacity(&self) -> usize {
        self.capacity()
    }

    fn append(&mut self, item: T) {
        // Doubling would waste a quarter of the memory on average. Growing by an eighth moves each item about
        // eight times.
        if self.len() == self.capacity() && self.len() >= 1024 {
            self.reserve_exact(self.len() / 8);
        }
        self.push(item);
    }
}

/// A vector with a free list. A vacant slot holds the default value.
#[derive(Clone, Debug)]
pub(super) struct GenericSlab<P> {
    items: P,
    free: Vec<u32>,
}

pub(super) type Slab<T> = GenericSlab<Vec<T>>;

impl<P: Field + SlotStorage> Field for GenericSlab<P> {
    fn put(&self, out: &mut Sink) {
        let GenericSlab { items, free } = self;
        items.put(out);
        free.put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<GenericSlab<P>> {
        let (items, free): (P, Vec<u32>) = Field::take(from)?;
        let fits = free.len() <= items.len() && free.iter().all(|at| (*at as usize) < items.len());
        fits.then_some(GenericSlab { items, free })
    }
}

impl<P: SlotStorage> GenericSlab<P> {
    pub(super) const fn new() -> GenericSlab<P> {
        GenericSlab { items: P::EMPTY, free: Vec::new() }
    }

    /// Stores `item` and returns its slot. The number cannot overflow in practice: 2^32 items would take over
    /// 60 GB.
    pub(super) fn add(&mut self, item: P::Output) -> u32 {
        if let Some(at) = self.free.pop() {
            self.items[at as usize] = item;
            return at;
        }
        self.items.append(item);
        (self.items.len() - 1) as u32
    }

    /// Removes the item from an occupied slot. Removing the last item frees the slab's memory.
    pub(super) fn take(&mut self, at: u32) -> P::Output {
        let item = core::mem::take(&mut self.items[at as usize]);
        self.free.push(at);
        if self.free.len() == self.items.len() {
            *self = GenericSlab::new();
        }
        item
    }

    pub(super) fn get(&self, at: u32) -> &P::Output {
        &self.items[at as usize]
    }

    pub(super) fn get_mut(&mut self, at: u32) -> &mut P::Output {
        &mut self.items[at as usize]
    }

    /// Number of occupied slots.
    pub(super) fn len(&self) -> usize {
        self.items.len() - self.free.len()
    }

    /// All slots, including the vacant ones.
    pub(super) fn slots(&self) -> &P {
        &self.items
    }

    /// Heap bytes of the two vectors, excluding memory owned by the items.
    pub(super) fn heap_bytes(&self) -> usize {
        self.items.capacity() * size_of::<P::Output>() + self.free.capacity() * size_of::<u32>()
    }
}

/// Heap bytes of a hash table with this capacity and entry size. It has 8/7 as many buckets, rounded up to a
/// power of two, and a control byte for each.
pub(super) fn table_bytes(capacity: usize, entry: usize) -> usize {
    if capacity == 0 { 0 } else { (capacity * 8 / 7).next_power_of_two() * (entry + 1) + 16 }
}

/// Whether a table should shrink: it is under an eighth full and large enough to matter. The thresholds for
/// growing and shrinking are a factor of four apart, which keeps the cost amortised O(1).
pub(super) fn is_sparse(len: usize, capacity: usize) -> bool {
    capacity > 64 && len * 8 < capacity
}
