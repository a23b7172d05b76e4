//! A map by tenant ID whose copies share their unchanged parts, so that copying it, changing a copy and comparing two
//! copies cost little however many tenants there are. General persistent maps offer no such comparison.

use crate::field::{Field, Sink, Source};
use crate::ids::TenantId;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;

const CHUNK_IDS: u32 = 128;

type Chunk<T> = [Option<T>; CHUNK_IDS as usize];

#[derive(Clone, Debug)]
pub(crate) struct TenantMap<T> {
    /// By `ID / CHUNK_IDS`.
    chunks: Arc<BTreeMap<u32, Arc<Chunk<T>>>>,
}

impl<T> Default for TenantMap<T> {
    fn default() -> TenantMap<T> {
        TenantMap { chunks: Arc::default() }
    }
}

impl<T: Clone> TenantMap<T> {
    pub fn get(&self, id: TenantId) -> Option<&T> {
        self.chunks.get(&(id.0 / CHUNK_IDS))?[(id.0 % CHUNK_IDS) as usize].as_ref()
    }

    /// A tenant's slot, which the caller fills.
    pub fn entry(&mut self, id: TenantId) -> &mut Option<T> {
        let chunk = Arc::make_mut(&mut self.chunks).entry(id.0 / CHUNK_IDS);
        let chunk = chunk.or_insert_with(|| Arc::new([const { None }; CHUNK_IDS as usize]));
        &mut Arc::make_mut(chunk)[(id.0 % CHUNK_IDS) as usize]
    }

    /// Sets or removes a tenant's value.
    pub fn set(&mut self, id: TenantId, value: Option<T>) {
        if value.is_some() || self.get(id).is_some() {
            *self.entry(id) = value;
            if self.chunks[&(id.0 / CHUNK_IDS)].iter().all(Option::is_none) {
                Arc::make_mut(&mut self.chunks).remove(&(id.0 / CHUNK_IDS));
            }
        }
    }

    /// All entries, in ID order.
    pub fn iter(&self) -> impl Iterator<Item = (TenantId, &T)> {
        let slots = self.chunks.iter().flat_map(|(number, chunk)| ids_of(*number).zip(chunk.iter()));
        slots.filter_map(|(id, value)| Some((id, value.as_ref()?)))
    }
}

impl<T: Clone + PartialEq> TenantMap<T> {
    /// Adds the tenants whose values differ from those in `former`. Sharing only makes this faster: a replay, which has
    /// copies, gets the same result.
    pub fn differing(&self, former: &TenantMap<T>, out: &mut BTreeSet<TenantId>) {
        if Arc::ptr_eq(&self.chunks, &former.chunks) {
            return;
        }
        let mut before = former.chunks.iter().peekable();
        let mut compare = |number, now: Option<&Arc<Chunk<T>>>, before: Option<&Arc<Chunk<T>>>| {
            if now.map(Arc::as_ptr) != before.map(Arc::as_ptr) {
                let differs =
                    |at: &usize| now.and_then(|c| c[*at].as_ref()) != before.and_then(|c| c[*at].as_ref());
                out.extend(ids_of(number).enumerate().filter(|(at, _)| differs(at)).map(|(_, id)| id));
            }
        };
        for (number, chunk) in self.chunks.iter() {
            while let Some((number, chunk)) = before.next_if(|(other, _)| *other < number) {
                compare(*number, None, Some(chunk));
            }
            compare(
                *number,
                Some(chunk),
                before.next_if(|(other, _)| *other == number).map(|(_, chunk)| chunk),
            );
        }
        before.for_each(|(number, chunk)| compare(*number, None, Some(chunk)));
    }
}

fn ids_of(chunk: u32) -> impl Iterator<Item = TenantId> {
    (0..CHUNK_IDS).map(move |at| TenantId(chunk * CHUNK_IDS + at))
}

/// Encoded like a `BTreeMap`.
impl<T: Field + Clone> Field for TenantMap<T> {
    fn put(&self, out: &mut Sink) {
        self.iter().count().put(out);
        for (id, value) in self.iter() {
            id.put(out);
            value.put(out);
        }
    }

    fn take(from: &mut Source<'_>) -> Option<TenantMap<T>> {
        let mut map = TenantMap::default();
        BTreeMap::<TenantId, T>::take(from)?.into_iter().for_each(|(id, value)| map.set(id, Some(value)));
        Some(map)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::field::encoded;
    use core::cell::Cell;

    #[derive(Clone)]
    struct Counted<'a>(u32, &'a Cell<u32>);

    impl PartialEq for Counted<'_> {
        fn eq(&self, other: &Self) -> bool {
            self.1.set(self.1.get() + 1);
            self.0 == other.0
        }
    }

    #[test]
    fn comparing_two_copies_skips_what_they_share() {
        let (comparisons, mut former) = (Cell::new(0), TenantMap::default());
        (200..10_000).for_each(|id| former.set(TenantId(id), Some(Counted(0, &comparisons))));
        let mut now = former.clone();
        for (id, value) in [(3, Some(1)), (5000, Some(1)), (5001, None), (5002, Some(0)), (20_000, Some(0))] {
            now.set(TenantId(id), value.map(|value| Counted(value, &comparisons)));
        }
        for (a, b) in [(&now, &former), (&former, &now)] {
            let mut differing = BTreeSet::new();
            a.differing(b, &mut differing);
            assert_eq!(differing, [3, 5000, 5001, 20_000].map(TenantId).into());
            assert!(comparisons.take() <= CHUNK_IDS);
        }
    }

    #[test]
    fn removed_tenants_leave_no_chunks() {
        let mut map = TenantMap::default();
        for id in 0..1000 {
            map.set(TenantId(id + 1), Some(id));
            map.set(TenantId(id), None);
        }
        assert_eq!(map.chunks.len(), 1);
        assert_eq!(map.get(TenantId(1000)), Some(&999));
    }

    #[test]
    fn the_encoding_is_that_of_an_ordered_map() {
        let plain = BTreeMap::from([(TenantId(1), 7u32), (TenantId(900), 8)]);
        let map = TenantMap::<u32>::take(&mut Source::new(&encoded(&plain))).unwrap();
        assert_eq!((map.get(TenantId(900)), encoded(&map)), (Some(&8), encoded(&plain)));
    }
}
