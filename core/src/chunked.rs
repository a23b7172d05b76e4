//! A vector in chunks. Growing it moves at most one chunk, and never needs the memory of a second copy.

use crate::field::{Field, Sink, Source};
use alloc::vec::Vec;
use core::ops::{Index, IndexMut};

pub(crate) const CHUNK: usize = 1024;

/// All chunks but the last are full, and none is empty.
#[derive(Clone, Debug)]
pub(crate) struct Chunked<T>(Vec<Vec<T>>);

impl<T> Default for Chunked<T> {
    fn default() -> Chunked<T> {
        Chunked::new()
    }
}

impl<T> Chunked<T> {
    pub const fn new() -> Chunked<T> {
        Chunked(Vec::new())
    }

    pub fn len(&self) -> usize {
        self.0.last().map_or(0, |last| (self.0.len() - 1) * CHUNK + last.len())
    }

    pub fn capacity(&self) -> usize {
        self.0.last().map_or(0, |last| (self.0.len() - 1) * CHUNK + last.capacity())
    }

    #[inline]
    pub fn get(&self, at: usize) -> Option<&T> {
        self.0.get(at / CHUNK)?.get(at % CHUNK)
    }

    #[inline]
    pub fn get_mut(&mut self, at: usize) -> Option<&mut T> {
        self.0.get_mut(at / CHUNK)?.get_mut(at % CHUNK)
    }

    pub fn push(&mut self, item: T) {
        match self.0.last_mut() {
            Some(last) if last.len() < CHUNK => last.push(item),
            Some(_) => {
                let mut chunk = Vec::with_capacity(CHUNK);
                chunk.push(item);
                self.0.push(chunk);
            }
            None => self.0.push(alloc::vec![item]),
        }
    }

    pub fn pop(&mut self) -> Option<T> {
        let item = self.0.last_mut()?.pop();
        self.0.pop_if(|last| last.is_empty());
        item
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().flatten()
    }
}

impl<T> Index<usize> for Chunked<T> {
    type Output = T;

    #[inline]
    fn index(&self, at: usize) -> &T {
        &self.0[at / CHUNK][at % CHUNK]
    }
}

impl<T> IndexMut<usize> for Chunked<T> {
    #[inline]
    fn index_mut(&mut self, at: usize) -> &mut T {
        &mut self.0[at / CHUNK][at % CHUNK]
    }
}

/// Encoded as a vector.
impl<T: Field> Field for Chunked<T> {
    fn put(&self, out: &mut Sink) {
        out.number(self.len() as u64);
        self.iter().for_each(|item| item.put(out));
    }
    fn take(from: &mut Source<'_>) -> Option<Chunked<T>> {
        let mut all = Chunked::new();
        for _ in 0..from.number()? {
            all.push(T::take(from)?);
        }
        Some(all)
    }
}
