//! A shard's table of values by tenant ID. IDs are never reused, so its memory and its iteration follow the tenants that have a
//! value, and not the IDs that were assigned.

use crate::field::{Field, Sink, Source};
use crate::ids::TenantId;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

const CHUNK_IDS: usize = 256;

type Chunk<T> = Vec<Option<Box<T>>>;

/// The values, in chunks that are freed once they are empty.
#[derive(Debug)]
struct Chunks<T> {
    /// Chunk 0. Messages look their tenant up several times, so the usual IDs need no second step.
    first: Chunk<T>,
    /// By `ID / CHUNK_IDS`. Index 0 is unused.
    later: Vec<Chunk<T>>,
}

impl<T> Chunks<T> {
    #[inline]
    fn get(&self, id: TenantId) -> Option<&T> {
        let at = id.0 as usize;
        match self.first.get(at) {
            Some(slot) => slot.as_deref(),
            None => self.later.get(at / CHUNK_IDS)?.get(at % CHUNK_IDS)?.as_deref(),
        }
    }

    #[inline]
    fn get_mut(&mut self, id: TenantId) -> Option<&mut T> {
        let at = id.0 as usize;
        match self.first.get_mut(at) {
            Some(slot) => slot.as_deref_mut(),
            None => self.later.get_mut(at / CHUNK_IDS)?.get_mut(at % CHUNK_IDS)?.as_deref_mut(),
        }
    }

    fn chunk_of(&mut self, id: TenantId) -> &mut Chunk<T> {
        let number = id.0 as usize / CHUNK_IDS;
        if number == 0 {
            return &mut self.first;
        }
        if self.later.len() <= number {
            self.later.resize_with(number + 1, Vec::new);
        }
        &mut self.later[number]
    }
}

#[derive(Debug)]
pub(crate) struct TenantSlots<T> {
    chunks: Chunks<T>,
    /// The tenants that have a value.
    ids: BTreeSet<TenantId>,
    /// Every ID that has had a value is below this.
    end: u32,
}

impl<T> Default for TenantSlots<T> {
    fn default() -> TenantSlots<T> {
        TenantSlots { chunks: Chunks { first: Vec::new(), later: Vec::new() }, ids: BTreeSet::new(), end: 0 }
    }
}

impl<T> TenantSlots<T> {
    #[inline]
    pub fn get(&self, id: TenantId) -> Option<&T> {
        self.chunks.get(id)
    }

    #[inline]
    pub fn get_mut(&mut self, id: TenantId) -> Option<&mut T> {
        self.chunks.get_mut(id)
    }

    pub fn get_or_insert_with(&mut self, id: TenantId, new: impl FnOnce() -> T) -> &mut T {
        let chunk = self.chunks.chunk_of(id);
        let at = id.0 as usize % CHUNK_IDS;
        if chunk.len() <= at {
            chunk.resize_with(at + 1, || None);
        }
        chunk[at].get_or_insert_with(|| {
            self.ids.insert(id);
            self.end = self.end.max(id.0 + 1);
            Box::new(new())
        })
    }

    pub fn remove(&mut self, id: TenantId) {
        if !self.ids.remove(&id) {
            return;
        }
        let chunk = self.chunks.chunk_of(id);
        chunk[id.0 as usize % CHUNK_IDS] = None;
        if chunk.iter().all(Option::is_none) {
            *chunk = Vec::new();
        }
    }

    /// The first ID that the table does not know of.
    pub const fn end(&self) -> u32 {
        self.end
    }

    /// Notes that the IDs below `end` exist, with or without a value.
    pub fn extend_to(&mut self, end: u32) {
        self.end = self.end.max(end);
    }

    /// The number of values.
    pub fn count(&self) -> usize {
        self.ids.len()
    }

    /// The tenants that have a value, ascending from the ID `first`.
    pub fn ids_from(&self, first: u32) -> impl Iterator<Item = TenantId> {
        self.ids.range(TenantId(first)..).copied()
    }

    /// All values, in ID order.
    pub fn iter(&self) -> impl Iterator<Item = (TenantId, &T)> {
        self.ids.iter().filter_map(|id| Some((*id, self.chunks.get(*id)?)))
    }

    /// Visits all values in ID order.
    pub fn update_all(&mut self, mut update: impl FnMut(TenantId, &mut T)) {
        for &id in &self.ids {
            if let Some(value) = self.chunks.get_mut(id) {
                update(id, value);
            }
        }
    }
}

/// Encoded like a `Vec<Option<T>>` that is indexed by ID.
impl<T: Field> Field for TenantSlots<T> {
    fn put(&self, out: &mut Sink) {
        out.number(self.end.into());
        for value in (0..self.end).map(|id| self.get(TenantId(id))) {
            value.is_some().put(out);
            if let Some(value) = value {
                value.put(out);
            }
        }
    }

    fn take(from: &mut Source<'_>) -> Option<TenantSlots<T>> {
        let mut slots = TenantSlots { end: from.number()?.try_into().ok()?, ..TenantSlots::default() };
        for id in 0..slots.end {
            if let Some(value) = <Option<T> as Field>::take(from)? {
                slots.get_or_insert_with(TenantId(id), || value);
            }
        }
        Some(slots)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::field::encoded;

    #[test]
    fn removed_tenants_leave_no_slots() {
        let mut slots = TenantSlots::default();
        slots.get_or_insert_with(TenantId(0), || 0);
        for id in 1..1000 {
            slots.get_or_insert_with(TenantId(id + 1), || id);
            slots.remove(TenantId(id));
        }
        assert_eq!(Vec::from_iter(slots.iter()), [(TenantId(0), &0), (TenantId(1000), &999)]);
        assert_eq!(slots.chunks.later.iter().filter(|chunk| chunk.capacity() > 0).count(), 1);
        assert_eq!([1000 % 256, 999, 1001, 5000].map(|id| slots.get(TenantId(id))), [None; 4]);
    }

    #[test]
    fn the_encoding_is_that_of_a_vector() {
        let mut plain: Vec<Option<Box<u32>>> = alloc::vec![None; 600];
        plain[1] = Some(Box::new(7));
        plain[300] = Some(Box::new(8));
        let slots = TenantSlots::<u32>::take(&mut Source::new(&encoded(&plain))).unwrap();
        assert_eq!((slots.get(TenantId(300)), encoded(&slots)), (Some(&8), encoded(&plain)));
    }
}
