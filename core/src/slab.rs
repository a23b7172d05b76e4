//! A generational slab. Slots are dense and reused, and a handle is valid only for the value that it was
//! issued for.

use crate::field::{Field, Sink, Source};
use alloc::vec::Vec;

/// Slots of `T`. Handles are (index, generation) pairs; the caller wraps them in its own id type.
#[derive(Debug)]
pub struct Slab<T> {
    slots: Vec<(u32, Option<T>)>,
    free: Vec<u32>,
    len: usize,
}

impl<T> Default for Slab<T> {
    fn default() -> Slab<T> {
        Slab { slots: Vec::new(), free: Vec::new(), len: 0 }
    }
}

impl<T: Field> Field for Slab<T> {
    fn put(&self, out: &mut Sink) {
        let Slab { slots, free, len: _ } = self;
        slots.put(out);
        free.put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<Slab<T>> {
        let (slots, free): (Vec<(u32, Option<T>)>, Vec<u32>) = Field::take(from)?;
        let len = slots.iter().filter(|slot| slot.1.is_some()).count();
        let is_free = |at: &u32| slots.get(*at as usize).is_some_and(|slot| slot.1.is_none());
        (len + free.len() == slots.len() && free.iter().all(is_free)).then_some(Slab { slots, free, len })
    }
}

impl<T> Slab<T> {
    /// Stores `value` and returns its (index, generation).
    pub fn insert(&mut self, value: T) -> (u32, u32) {
        self.len += 1;
        if let Some(idx) = self.free.pop() {
            let slot = &mut self.slots[idx as usize];
            slot.1 = Some(value);
            (idx, slot.0)
        } else {
            self.slots.push((0, Some(value)));
            ((self.slots.len() - 1) as u32, 0)
        }
    }

    /// The value at `idx`, unless the handle is stale.
    #[inline]
    pub fn get(&self, idx: u32, generation: u32) -> Option<&T> {
        match self.slots.get(idx as usize) {
            Some((g, Some(value))) if *g == generation => Some(value),
            Some(_) | None => None,
        }
    }

    /// Like `get`, but mutable.
    #[inline]
    pub fn get_mut(&mut self, idx: u32, generation: u32) -> Option<&mut T> {
        match self.slots.get_mut(idx as usize) {
            Some((g, Some(value))) if *g == generation => Some(value),
            Some(_) | None => None,
        }
    }

    /// Removes the value and frees its slot, unless the handle is stale.
    pub fn remove(&mut self, idx: u32, generation: u32) -> Option<T> {
        let slot = self.slots.get_mut(idx as usize)?;
        if slot.0 != generation {
            return None;
        }
        let value = slot.1.take()?;
        slot.0 = slot.0.wrapping_add(1) & 0x7FFF_FFFF;
        self.free.push(idx);
        self.len -= 1;
        Some(value)
    }

    /// Number of occupied slots.
    pub fn len(&self) -> usize {
        self.len
    }

    /// All values with their index and generation, in index order.
    pub fn iter(&self) -> impl Iterator<Item = (u32, u32, &T)> {
        self.iter_from(0)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.slots.iter_mut().filter_map(|(_, value)| value.as_mut())
    }

    /// Like `iter`, starting at index `from`.
    pub fn iter_from(&self, from: u32) -> impl Iterator<Item = (u32, u32, &T)> {
        let slots = self.slots.iter().enumerate().skip(from as usize);
        slots.filter_map(|(i, (g, v))| v.as_ref().map(|v| (i as u32, *g, v)))
    }
}
