//! The revision of every key, for conditional writes. A fleet has three keys for each device.

use foldhash::fast::FixedState;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use std::hash::BuildHasher;

/// The parts grow separately, so that a growth holds the writer up only briefly.
const PARTS: usize = 256;

pub(crate) struct Revisions {
    parts: Vec<HashTable<(Box<[u8]>, u64)>>,
    hasher: FixedState,
    len: usize,
}

/// A table uses the lowest and the highest bits of a hash, so the part comes from the middle.
const fn part_of(hash: u64) -> usize {
    (hash >> 32) as usize % PARTS
}

impl Revisions {
    pub fn with_capacity(capacity: usize, seed: u64) -> Revisions {
        let parts = (0..PARTS).map(|_| HashTable::with_capacity(capacity / PARTS)).collect();
        Revisions { parts, hasher: FixedState::with_seed(seed), len: 0 }
    }

    pub const fn len(&self) -> usize {
        self.len
    }

    pub fn get(&self, key: &[u8]) -> Option<u64> {
        let hash = self.hasher.hash_one(key);
        self.parts[part_of(hash)].find(hash, |(own, _)| **own == *key).map(|(_, revision)| *revision)
    }

    /// Returns the previous revision.
    pub fn insert(&mut self, key: &[u8], revision: u64) -> Option<u64> {
        let hash = self.hasher.hash_one(key);
        let rehash = |(own, _): &(Box<[u8]>, u64)| self.hasher.hash_one(&**own);
        match self.parts[part_of(hash)].entry(hash, |(own, _)| **own == *key, rehash) {
            Entry::Occupied(mut entry) => Some(std::mem::replace(&mut entry.get_mut().1, revision)),
            Entry::Vacant(entry) => {
                entry.insert((key.into(), revision));
                self.len += 1;
                None
            }
        }
    }

    /// Returns the previous revision.
    pub fn remove(&mut self, key: &[u8]) -> Option<u64> {
        let hash = self.hasher.hash_one(key);
        let entry = self.parts[part_of(hash)].find_entry(hash, |(own, _)| **own == *key).ok()?;
        self.len -= 1;
        let ((_, revision), _) = entry.remove();
        Some(revision)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.parts.iter().flatten().map(|(key, revision)| (&**key, *revision))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn it_agrees_with_a_map_and_spreads_its_keys() {
        let mut revisions = Revisions::with_capacity(0, 1);
        let mut model = BTreeMap::new();
        for step in 0..60_000_u64 {
            let key = format!("session/{}", step * 7919 % 25_000).into_bytes();
            assert_eq!(revisions.get(&key), model.get(&key).copied());
            if step % 7 == 0 {
                assert_eq!(revisions.remove(&key), model.remove(&key));
            } else {
                assert_eq!(revisions.insert(&key, step), model.insert(key, step));
            }
        }
        assert_eq!(revisions.len(), model.len());
        assert_eq!(
            BTreeMap::from_iter(revisions.iter().map(|(key, revision)| (key.to_vec(), revision))),
            model
        );
        assert!(revisions.parts.iter().all(|part| part.len() < 2 * model.len() / PARTS));
    }
}
