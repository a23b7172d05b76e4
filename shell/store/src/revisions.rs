//! The revision of every key, for conditional writes. A fleet has three keys for each device, so they are stored compactly:
//! without their tenant's name, and one after the other in blocks.

use crate::state::SeededMap;
use foldhash::fast::FixedState;
use hashbrown::HashTable;
use hashbrown::hash_map::EntryRef;
use std::hash::BuildHasher;

/// A tenant's keys are divided into parts that grow and shrink separately, so that this holds the writer up only briefly.
const PARTS: usize = 256;
/// The number of keys at which that happens.
const MAX_UNDIVIDED: usize = 7168;
/// A larger record gets a block of its own.
const BLOCK_BYTES: usize = 16 << 10;
/// In place of a record's length, this says that four bytes with the length follow.
const LONG: u8 = u8::MAX;

/// A key without its tenant: the byte of its space, and the rest.
type Local<'a> = (u8, &'a [u8]);

/// Separates the tenant's name and its length from a key.
fn split(key: &[u8]) -> (&[u8], Local<'_>) {
    let (space, tail) = key.split_first().unwrap_or((&0, &[]));
    let tenant_bytes = tail.first().map_or(0, |len| 1 + usize::from(*len));
    let (tenant, rest) = tail.split_at_checked(tenant_bytes).unwrap_or((&[], tail));
    (tenant, (*space, rest))
}

fn with_length(tenant: &str) -> Vec<u8> {
    [&[tenant.len() as u8], tenant.as_bytes()].concat()
}

fn join(tenant: &[u8], key: Local<'_>) -> Vec<u8> {
    [&[key.0], tenant, key.1].concat()
}

/// A record is a revision, a space, the length of the rest and that rest. Its place is its offset as if all blocks were full.
#[derive(Default)]
struct Records {
    blocks: Vec<Vec<u8>>,
}

impl Records {
    fn push(&mut self, key: Local<'_>, revision: u64) -> u32 {
        let (space, rest) = key;
        if self.blocks.last().is_none_or(|block| block.len() + size_of_record(rest) > BLOCK_BYTES) {
            self.blocks.push(Vec::with_capacity(if self.blocks.is_empty() { 0 } else { BLOCK_BYTES }));
        }
        let number = self.blocks.len() - 1;
        let block = &mut self.blocks[number];
        let place = number * BLOCK_BYTES + block.len();
        block.extend(revision.to_le_bytes());
        block.push(space);
        if rest.len() < LONG.into() {
            block.push(rest.len() as u8);
        } else {
            block.push(LONG);
            block.extend((rest.len() as u32).to_le_bytes());
        }
        block.extend_from_slice(rest);
        place.try_into().expect("a 256th of a tenant's keys takes less than 4 GiB")
    }

    fn at(&self, place: u32) -> &[u8] {
        &self.blocks[place as usize / BLOCK_BYTES][place as usize % BLOCK_BYTES..]
    }

    fn key(&self, place: u32) -> Local<'_> {
        match &self.at(place)[8..] {
            [space, LONG, a, b, c, d, rest @ ..] => {
                (*space, &rest[..u32::from_le_bytes([*a, *b, *c, *d]) as usize])
            }
            short => (short[0], &short[2..][..short[1].into()]),
        }
    }

    fn revision(&self, place: u32) -> u64 {
        u64::from_le_bytes(std::array::from_fn(|n| self.at(place)[n]))
    }

    fn set_revision(&mut self, place: u32, revision: u64) {
        let block = &mut self.blocks[place as usize / BLOCK_BYTES];
        block[place as usize % BLOCK_BYTES..][..8].copy_from_slice(&revision.to_le_bytes());
    }
}

const fn size_of_record(rest: &[u8]) -> usize {
    10 + rest.len() + if rest.len() < LONG as usize { 0 } else { 4 }
}

#[derive(Default)]
struct Part {
    places: HashTable<u32>,
    records: Records,
    live_bytes: usize,
    removed_bytes: usize,
}

impl Part {
    fn find(&self, hash: u64, key: Local<'_>) -> Option<u32> {
        self.places.find(hash, |place| self.records.key(*place) == key).copied()
    }

    /// Adds a new key.
    fn add(&mut self, hasher: &FixedState, hash: u64, key: Local<'_>, revision: u64) {
        let place = self.records.push(key, revision);
        self.places.insert_unique(hash, place, |place| hasher.hash_one(self.records.key(*place)));
        self.live_bytes += size_of_record(key.1);
    }

    fn remove(&mut self, hasher: &FixedState, hash: u64, key: Local<'_>) -> Option<u64> {
        let (place, _) = self.places.find_entry(hash, |place| self.records.key(*place) == key).ok()?.remove();
        let revision = self.records.revision(place);
        self.live_bytes -= size_of_record(key.1);
        self.removed_bytes += size_of_record(key.1);
        if self.removed_bytes > self.live_bytes {
            let former = std::mem::take(self);
            former.iter().for_each(|(key, revision)| self.add(hasher, hasher.hash_one(key), key, revision));
        }
        Some(revision)
    }

    fn iter(&self) -> impl Iterator<Item = (Local<'_>, u64)> {
        self.places.iter().map(|place| (self.records.key(*place), self.records.revision(*place)))
    }
}

struct TenantKeys {
    /// One, or [`PARTS`].
    parts: Vec<Part>,
    len: usize,
}

impl TenantKeys {
    /// A table uses the lowest and the highest bits of a hash, so the part comes from the middle.
    fn part_of(&self, hash: u64) -> usize {
        (hash >> 32) as usize & (self.parts.len() - 1)
    }

    fn insert(&mut self, hasher: &FixedState, key: Local<'_>, revision: u64) -> Option<u64> {
        if self.len == MAX_UNDIVIDED && self.parts.len() == 1 {
            let whole =
                std::mem::replace(&mut self.parts, Vec::from_iter((0..PARTS).map(|_| Part::default())));
            self.len = 0;
            for (key, revision) in whole[0].iter() {
                self.insert(hasher, key, revision);
            }
        }
        let hash = hasher.hash_one(key);
        let number = self.part_of(hash);
        let part = &mut self.parts[number];
        let Some(place) = part.find(hash, key) else {
            part.add(hasher, hash, key, revision);
            self.len += 1;
            return None;
        };
        let previous = part.records.revision(place);
        part.records.set_revision(place, revision);
        Some(previous)
    }

    fn iter(&self) -> impl Iterator<Item = (Local<'_>, u64)> {
        self.parts.iter().flat_map(Part::iter)
    }
}

pub(crate) struct Revisions {
    /// By the tenant's name, with its length.
    tenants: SeededMap<Box<[u8]>, TenantKeys>,
    hasher: FixedState,
    len: usize,
}

impl Revisions {
    pub fn new(seed: u64) -> Revisions {
        let hasher = FixedState::with_seed(seed);
        Revisions { tenants: SeededMap::with_hasher(hasher.clone()), hasher, len: 0 }
    }

    /// Makes room for `count` keys of a tenant that has none yet.
    pub fn expect(&mut self, tenant: &str, count: usize) {
        if count > MAX_UNDIVIDED {
            let part = |_| Part { places: HashTable::with_capacity(count / PARTS), ..Part::default() };
            self.tenants.insert(
                with_length(tenant).into(),
                TenantKeys { parts: (0..PARTS).map(part).collect(), len: 0 },
            );
        }
    }

    pub const fn len(&self) -> usize {
        self.len
    }

    pub fn get(&self, key: &[u8]) -> Option<u64> {
        let (tenant, key) = split(key);
        let keys = self.tenants.get(tenant)?;
        let hash = self.hasher.hash_one(key);
        let part = &keys.parts[keys.part_of(hash)];
        part.find(hash, key).map(|place| part.records.revision(place))
    }

    /// Returns the previous revision.
    pub fn insert(&mut self, key: &[u8], revision: u64) -> Option<u64> {
        let (tenant, key) = split(key);
        let keys = match self.tenants.entry_ref(tenant) {
            EntryRef::Occupied(entry) => entry.into_mut(),
            EntryRef::Vacant(entry) => {
                entry.insert_with_key(tenant.into(), TenantKeys { parts: vec![Part::default()], len: 0 })
            }
        };
        let previous = keys.insert(&self.hasher, key, revision);
        self.len += usize::from(previous.is_none());
        previous
    }

    /// Returns the previous revision.
    pub fn remove(&mut self, key: &[u8]) -> Option<u64> {
        let (tenant, key) = split(key);
        let keys = self.tenants.get_mut(tenant)?;
        let hash = self.hasher.hash_one(key);
        let number = keys.part_of(hash);
        let previous = keys.parts[number].remove(&self.hasher, hash, key)?;
        self.len -= 1;
        keys.len -= 1;
        if keys.len == 0 {
            self.tenants.remove(tenant);
        }
        Some(previous)
    }

    /// A tenant's keys, in no particular order. The other tenants' keys cost nothing.
    pub fn keys_of(&self, tenant: &str) -> Vec<Vec<u8>> {
        let tenant = with_length(tenant);
        let own = self.tenants.get(&tenant[..]).into_iter().flat_map(TenantKeys::iter);
        own.map(|(key, _)| join(&tenant, key)).collect()
    }

    pub fn iter(&self) -> impl Iterator<Item = (Vec<u8>, u64)> {
        let tenants = self.tenants.iter();
        tenants.flat_map(|(tenant, keys)| keys.iter().map(|(key, revision)| (join(tenant, key), revision)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::store::key::{Key, Space};
    use std::collections::BTreeMap;

    fn key(tenant: &str, space: Space, rest: &str) -> Vec<u8> {
        Key::new(space, tenant, &[rest.as_bytes()]).as_bytes().to_vec()
    }

    #[test]
    fn it_agrees_with_a_map_for_keys_of_any_length() {
        let mut revisions = Revisions::new(1);
        let mut model = BTreeMap::new();
        for step in 0..90_000_u64 {
            let number = (step * 7919 % 25_000) as usize;
            let padding = [0, 250, 20_000]
                [usize::from(number.is_multiple_of(50)) + usize::from(number.is_multiple_of(5000))];
            let space = [Space::Session, Space::Cursor][number % 2];
            let key =
                key(["a", "a", "ab"][number % 3], space, &format!("{}{}", number / 2, "x".repeat(padding)));
            assert_eq!(revisions.get(&key), model.get(&key).copied());
            if step % 7 == 0 || step > 70_000 {
                assert_eq!(revisions.remove(&key), model.remove(&key));
            } else {
                assert_eq!(revisions.insert(&key, step), model.insert(key, step));
            }
        }
        assert_eq!(revisions.len(), model.len());
        assert_eq!(BTreeMap::from_iter(revisions.iter()), model);
        let mut listed = revisions.keys_of("ab");
        listed.sort();
        assert!(!listed.is_empty());
        assert!(listed.iter().eq(model.keys().filter(|key| key[1..].starts_with(b"\x02ab"))));
    }

    #[test]
    fn many_keys_are_spread_over_small_parts_and_removed_ones_are_freed() {
        let mut revisions = Revisions::new(1);
        let keys = Vec::from_iter((0..100_000).map(|number| key("a", Space::Session, &format!("d{number}"))));
        keys.iter().for_each(|key| assert_eq!(revisions.insert(key, 1), None));
        assert!(
            revisions.tenants[&b"\x01a"[..]]
                .parts
                .iter()
                .all(|part| part.places.len() < 2 * keys.len() / PARTS)
        );
        keys[1..].iter().for_each(|key| assert_eq!(revisions.remove(key), Some(1)));
        let parts = revisions.tenants[&b"\x01a"[..]].parts.iter();
        assert!(parts.flat_map(|part| &part.records.blocks).map(Vec::len).sum::<usize>() < 100);
        revisions.remove(&keys[0]);
        assert!(revisions.tenants.is_empty());
    }
}
