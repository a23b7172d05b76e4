//! The deletions that a stream's block files do not show.
//!
//! A deleted value stays in its block until that block is compacted. The marker that replaced it can expire and leave
//! another block first. Only the Raft group then knows: its log has the marker, or its snapshot lists the sequence.

use super::blocks::{Block, has_expiry, raft_entries};
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::path::Path;

/// The subjects of messages, by sequence.
pub(super) type Subjects = BTreeMap<u64, Vec<u8>>;

const BUCKET_PREFIX: &[u8] = b"$KV.";
/// The version of a stream's state that has a list of sources.
const WITH_SOURCES: u64 = 2;
/// The first byte of a set of deleted sequences.
const BITMAPS: u64 = 22;
const BITMAPS_VERSION: u64 = 2;
const BITMAP_BYTES: usize = 256;
/// The first byte of a range of deleted sequences.
const RANGE: u64 = 33;

struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }

    /// A number of variable length.
    fn number(&mut self) -> Option<u64> {
        let end = self.0.iter().position(|byte| *byte < 0x80)?;
        super::blocks::numbers(self.0.split_off(..=end)?).next()
    }

    /// Bytes that follow their length (`u16`).
    fn text(&mut self) -> Option<&'a [u8]> {
        let length = u16::from_le_bytes(self.array()?);
        self.0.split_off(..usize::from(length))
    }
}

/// The subject of a Raft entry that stores an expiring value in a bucket, and the sequence that precedes that value.
fn marker(entry: &[u8]) -> Option<(&[u8], u64)> {
    // The length of the entry's start depends on its batch. The sequence, the time and a length precede the subject.
    let subject_at = entry.windows(BUCKET_PREFIX.len()).position(|bytes| bytes == BUCKET_PREFIX)?;
    let mut fields = Fields(&entry[subject_at.checked_sub(8 + 8 + 2)?..]);
    let previous = u64::from_le_bytes(fields.array()?);
    let _time = fields.array::<8>()?;
    let subject = fields.text()?;
    let _reply = fields.text()?;
    has_expiry(fields.text()?).then_some((subject, previous))
}

/// Removes the values that a marker in the log of the Raft group has replaced.
pub(super) fn remove_replaced(messages: &mut Subjects, group: &Path) {
    let by_subject: HashMap<Vec<u8>, u64> =
        messages.iter().map(|(seq, subject)| (subject.clone(), *seq)).collect();
    for block in Block::all(group) {
        let result = block.read(&mut |record| {
            for (subject, previous) in raft_entries(record.body).filter_map(marker) {
                if let Some(seq) = by_subject.get(subject)
                    && *seq <= previous
                {
                    messages.remove(seq);
                }
            }
        });
        if result.is_err() {
            break;
        }
    }
}

fn remove_range(messages: &mut Subjects, range: Range<u64>, is_deleted: impl Fn(u64) -> bool) {
    let deleted = Vec::from_iter(messages.range(range).map(|(seq, _)| *seq).filter(|seq| is_deleted(*seq)));
    for seq in deleted {
        messages.remove(&seq);
    }
}

/// Removes the messages that a snapshot's stream state lists as deleted. Stops with `None` at an unknown layout.
pub(super) fn remove_listed(messages: &mut Subjects, state: &[u8]) -> Option<()> {
    let mut fields = Fields(state);
    let [_tag, version, _messages, _bytes, first, _last, _failed] = std::array::from_fn(|_| fields.number());
    remove_range(messages, 0..first?, |_| true);
    if version? == WITH_SOURCES && fields.number()? > 0 {
        return None;
    }
    let _deleted = fields.number()?;
    while let Some(kind) = fields.number() {
        if kind == RANGE {
            let start = fields.number()?;
            remove_range(messages, start..start.checked_add(fields.number()?)?, |_| true);
            continue;
        }
        if kind != BITMAPS || fields.number()? != BITMAPS_VERSION {
            return None;
        }
        let count = u32::from_le_bytes(fields.array()?);
        let _size = fields.array::<4>()?;
        for _ in 0..count {
            let base = u64::from_le_bytes(fields.array()?);
            let bits = fields.array::<BITMAP_BYTES>()?;
            let _height = fields.array::<2>()?;
            remove_range(messages, base..base.checked_add(8 * BITMAP_BYTES as u64)?, |seq| {
                let bit = (seq - base) as usize;
                bits[bit / 8] & (1 << (bit % 8)) != 0
            });
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_deletes_exactly_its_ranges_and_bits() {
        let mut bits = [0; BITMAP_BYTES];
        bits[1] = 0b10;
        let bitmap = [&[22, 2, 1, 0, 0, 0, 1, 0, 0, 0][..], &2048_u64.to_le_bytes(), &bits, &[1, 0]].concat();
        for start in [&[42, 1, 9, 99, 3, 0xFF, 0x7F, 0, 3][..], &[42, 2, 9, 99, 3, 0xFF, 0x7F, 0, 0, 3]] {
            let state = [start, &bitmap, &[33, 5, 2]].concat();
            let mut messages = Subjects::from_iter((1..=7).chain(2056..=2058).map(|seq| (seq, Vec::new())));
            assert_eq!(remove_listed(&mut messages, &state), Some(()));
            assert_eq!(Vec::from_iter(messages.into_keys()), [3, 4, 7, 2056, 2058]);
        }
    }

    #[test]
    fn only_an_expiring_value_is_a_marker() {
        let entry = |headers: &[u8]| {
            let length = (headers.len() as u16).to_le_bytes();
            [&b"batch"[..], &7_u64.to_le_bytes(), &[0; 8], b"\x05\0$KV.a\0\0", &length, headers].concat()
        };
        assert_eq!(marker(&entry(b"NATS/1.0\r\nNats-TTL: 1\r\n\r\n")), Some((&b"$KV.a"[..], 7)));
        assert_eq!(marker(&entry(b"NATS/1.0\r\n\r\n")), None);
    }
}
