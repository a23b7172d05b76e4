//! A table that grows in chunks. A vector would briefly need twice its memory whenever it grows.

use std::ops::{Index, IndexMut};

const PER_CHUNK: usize = 512;

#[derive(Debug)]
pub(super) struct Chunked<T> {
    /// All but the last are full.
    chunks: Vec<Vec<T>>,
}

impl<T> Chunked<T> {
    pub const fn new() -> Self {
        Chunked { chunks: Vec::new() }
    }

    pub fn len(&self) -> usize {
        self.chunks.split_last().map_or(0, |(last, full)| full.len() * PER_CHUNK + last.len())
    }

    pub fn push(&mut self, item: T) {
        let open_chunk = self.chunks.pop_if(|chunk| chunk.len() < PER_CHUNK);
        let mut chunk = open_chunk.unwrap_or_else(|| Vec::with_capacity(PER_CHUNK));
        chunk.push(item);
        self.chunks.push(chunk);
    }

    pub fn get(&self, at: usize) -> Option<&T> {
        self.chunks.get(at / PER_CHUNK)?.get(at % PER_CHUNK)
    }

    pub fn get_mut(&mut self, at: usize) -> Option<&mut T> {
        self.chunks.get_mut(at / PER_CHUNK)?.get_mut(at % PER_CHUNK)
    }
}

impl<T> Index<usize> for Chunked<T> {
    type Output = T;

    fn index(&self, at: usize) -> &T {
        &self.chunks[at / PER_CHUNK][at % PER_CHUNK]
    }
}

impl<T> IndexMut<usize> for Chunked<T> {
    fn index_mut(&mut self, at: usize) -> &mut T {
        &mut self.chunks[at / PER_CHUNK][at % PER_CHUNK]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_keep_their_positions_across_chunks() {
        let mut table = Chunked::new();
        for at in 0..3 * PER_CHUNK {
            assert_eq!(table.len(), at);
            assert_eq!(table.get(at), None);
            table.push(at);
        }
        assert!((0..table.len()).all(|at| table[at] == at && table.get(at) == Some(&at)));
    }
}
