//! Numbered slots that are reused last-freed first, so that equal histories give equal numbers.

use crate::field::{Field, Sink, Source};
use alloc::vec::Vec;
use core::ops::IndexMut;

/// Where a slab keeps its items.
pub(super) trait Places: IndexMut<usize, Output: Default + Sized> {
    const EMPTY: Self;
    fn len(&self) -> usize;
    fn capacity(&self) -> usize;
    fn append(&mut self, item: Self::Output);
}

impl<T: Default> Places for Vec<T> {
    const EMPTY: Vec<T> = Vec::new();

    fn len(&self) -> usize {
        self.len()
    }

    fn capacity(&self) -> usize {
        self.capacity()
    }

    fn append(&mut self, item: T) {
        // Doubling would waste a quarter of the memory on average; an eighth more costs eight moves of an
        // item over its life.
        if self.len() == self.capacity() && self.len() >= 1024 {
            self.reserve_exact(self.len() / 8);
        }
        self.push(item);
    }
}

/// A vector whose vacant places are listed. A vacant place holds its default.
#[derive(Clone, Debug)]
pub(super) struct SlabIn<P> {
    items: P,
    free: Vec<u32>,
}

pub(super) type Slab<T> = SlabIn<Vec<T>>;

impl<P: Field + Places> Field for SlabIn<P> {
    fn put(&self, out: &mut Sink) {
        let SlabIn { items, free } = self;
        items.put(out);
        free.put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<SlabIn<P>> {
        let (items, free): (P, Vec<u32>) = Field::take(from)?;
        let fits = free.len() <= items.len() && free.iter().all(|at| (*at as usize) < items.len());
        fits.then_some(SlabIn { items, free })
    }
}

impl<P: Places> SlabIn<P> {
    pub(super) const fn new() -> SlabIn<P> {
        SlabIn { items: P::EMPTY, free: Vec::new() }
    }

    /// Stores `item` and returns its number. (2^32 items would be over 60 GB: not reached.)
    pub(super) fn add(&mut self, item: P::Output) -> u32 {
        if let Some(at) = self.free.pop() {
            self.items[at as usize] = item;
            return at;
        }
        self.items.append(item);
        (self.items.len() - 1) as u32
    }

    /// Takes the item out of an occupied place. The memory goes back when the last item goes.
    pub(super) fn take(&mut self, at: u32) -> P::Output {
        let item = core::mem::take(&mut self.items[at as usize]);
        self.free.push(at);
        if self.free.len() == self.items.len() {
            *self = SlabIn::new();
        }
        item
    }

    pub(super) fn get(&self, at: u32) -> &P::Output {
        &self.items[at as usize]
    }

    pub(super) fn get_mut(&mut self, at: u32) -> &mut P::Output {
        &mut self.items[at as usize]
    }

    /// Occupied places.
    pub(super) fn len(&self) -> usize {
        self.items.len() - self.free.len()
    }

    /// All places, the vacant ones with their default.
    pub(super) fn places(&self) -> &P {
        &self.items
    }

    /// Bytes of the two vectors, without what the items own.
    pub(super) fn heap_bytes(&self) -> usize {
        self.items.capacity() * size_of::<P::Output>() + self.free.capacity() * size_of::<u32>()
    }
}

/// Bytes of a hash table with this capacity, whose entries have `entry` bytes: 8/7 buckets rounded up to a
/// power of two, a control byte for each.
pub(super) fn table_bytes(capacity: usize, entry: usize) -> usize {
    if capacity == 0 { 0 } else { (capacity * 8 / 7).next_power_of_two() * (entry + 1) + 16 }
}

/// True if a table should be shrunk: under an eighth full, and big enough to matter. Doubling and
/// shrinking thresholds lie a factor of four apart, so the work stays amortised O(1).
pub(super) fn is_sparse(len: usize, capacity: usize) -> bool {
    capacity > 64 && len * 8 < capacity
}
