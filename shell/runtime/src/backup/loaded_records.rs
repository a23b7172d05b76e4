//! The session records that an online restore has stored on a single node, until its shards take them.

use bytes::{Buf, BufMut, Bytes};
use mast_core::store::key::Key;
use mast_core::store::port::Restored;
use mast_core::store::position::Seq;

/// The commits whose records make up one part.
const COMMITS_PER_PART: usize = 32;

/// The keys and values of one commit, each after its length. Their revisions are consecutive.
struct Commit {
    first: Seq,
    packed: Bytes,
}

/// They stay packed, because a fleet has millions.
#[derive(Default)]
pub struct LoadedRecords(Vec<Commit>);

fn take_part(packed: &mut Bytes) -> Option<Bytes> {
    let length = packed.try_get_u32().ok()?;
    Some(packed.split_to(length as usize))
}

impl LoadedRecords {
    /// Adds the records of a commit, of which the first has the revision `first`.
    pub(super) fn push(&mut self, first: Seq, records: &[(Key, Bytes)]) {
        let parts = records.iter().flat_map(|(key, value)| [key.as_bytes(), value]);
        let mut packed = Vec::with_capacity(parts.clone().map(|part| size_of::<u32>() + part.len()).sum());
        for part in parts {
            packed.put_u32(part.len() as u32);
            packed.put_slice(part);
        }
        self.0.push(Commit { first, packed: packed.into() });
    }

    /// Removes some of the records. `None` if there are none left.
    pub fn take_part(&mut self) -> Option<Vec<Restored>> {
        let mut records = Vec::new();
        for Commit { first, mut packed } in self.0.drain(..self.0.len().min(COMMITS_PER_PART)) {
            let mut revision = first;
            while let Some(key) = take_part(&mut packed).and_then(Key::from_bytes)
                && let Some(value) = take_part(&mut packed)
            {
                records.push(Restored::Key { key, value, revision });
                revision.0 += 1;
            }
        }
        (!records.is_empty()).then_some(records)
    }
}
