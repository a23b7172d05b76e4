//! A vector in chunks. Growing it never needs the memory of a second copy.

use super::slab::SlotStorage;
use crate::field::{Field, Sink, Source};
use alloc::vec::Vec;
use core::ops::{Index, IndexMut};

const CHUNK: usize = 1024;

/// All chunks but the last are full.
#[derive(Clone, Debug)]
pub(super) struct Chunked<T>(Vec<Vec<T>>);

impl<T> Chunked<T> {
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().flatten()
    }
}

impl<T> Index<usize> for Chunked<T> {
    type Output = T;

    fn index(&self, at: usize) -> &T {
        &self.0[at / CHUNK][at % CHUNK]
    }
}

impl<T> IndexMut<usize> for Chunked<T> {
    fn index_mut(&mut self, at: usize) -> &mut T {
        &mut self.0[at / CHUNK][at % CHUNK]
    }
}

impl<T: Default> SlotStorage for Chunked<T> {
    const EMPTY: Chunked<T> = Chunked(Vec::new());

    fn len(&self) -> usize {
        self.0.last().map_or(0, |last| (self.0.len() - 1) * CHUNK + last.len())
    }

    fn capacity(&self) -> usize {
        self.0.iter().map(Vec::capacity).sum()
    }

    fn append(&mut self, item: T) {
        match self.0.last_mut() {
            Some(last) if last.len() < CHUNK => last.push(item),
            _ => self.0.push(alloc::vec![item]),
        }
    }
}

/// Encoded as a vector.
impl<T: Field + Default> Field for Chunked<T> {
    fn put(&self, out: &mut Sink) {
        out.number(self.len() as u64);
        self.iter().for_each(|item| item.put(out));
    }
    fn take(from: &mut Source<'_>) -> Option<Chunked<T>> {
        let mut all = Chunked::EMPTY;
        for _ in 0..from.number()? {
            all.append(T::take(from)?);
        }
        Some(all)
    }
}
