//! Writes a segment's index file while the store runs. Topic names can fill a whole segment, so they are written as they are
//! found, and only some are remembered.

use super::{Logged, NameRef, TopicNumbers, put_entry, put_head, put_name, put_owners};
use crate::files::File;
use crate::record::Record;
use crate::segment::{SegmentHeader, Walked, walk_file};
use std::io;

/// The bytes before the first topic name.
const HEAD_BYTES: u64 = 68;
/// The memory for remembered topics. Any other topic is listed again for each of its messages.
const MAX_REMEMBERED_BYTES: usize = 8 << 20;
/// They also get at most one of this many parts of the segment's size, which follows the memory budget.
const SEGMENT_PARTS: usize = 8;
/// The size of an entry with an expiry time.
const MAX_ENTRY_BYTES: usize = 28;
/// The memory of a remembered topic besides its names.
const TOPIC_OVERHEAD_BYTES: usize = 64;
const WRITE_BYTES: usize = 64 << 10;

struct Writer<'a> {
    out: &'a dyn File,
    /// Where `unwritten` belongs, or the first write error.
    position: io::Result<u64>,
    unwritten: Vec<u8>,
    /// Covers everything after the head.
    checksum: crc32fast::Hasher,
    numbers: TopicNumbers,
    /// The memory that is left for `numbers`.
    free_bytes: usize,
    topics: u32,
    entry_count: u32,
    /// The encoded entries, in chunks, because a growing buffer would leave its old copies resident.
    entries: Vec<Vec<u8>>,
    owners: std::collections::BTreeMap<u64, Vec<mast_core::ids::SessionUid>>,
}

impl Writer<'_> {
    fn add(&mut self, offset: u64, seq: u64, record: &Record<'_>) {
        let Some(view) = super::indexed(seq, record, &mut self.owners) else { return };
        let entry = Logged::of(view, offset, seq, self.number(view.tenant, view.message.topic));
        let open_chunk = self.entries.pop_if(|chunk| chunk.len() + MAX_ENTRY_BYTES <= WRITE_BYTES);
        let mut chunk = open_chunk.unwrap_or_else(|| Vec::with_capacity(WRITE_BYTES));
        put_entry(&entry, super::is_history_only(view), &mut chunk);
        self.entries.push(chunk);
        self.entry_count += 1;
    }

    fn number(&mut self, tenant: &str, topic: &str) -> u32 {
        if let Some(number) = self.numbers.get(&NameRef(tenant, topic)) {
            return *number;
        }
        if let Some(left) = self.free_bytes.checked_sub(tenant.len() + topic.len() + TOPIC_OVERHEAD_BYTES) {
            self.free_bytes = left;
            self.numbers.insert((tenant.into(), topic.into()), self.topics);
        }
        [tenant, topic].into_iter().for_each(|name| put_name(name, &mut self.unwritten));
        if self.unwritten.len() >= WRITE_BYTES {
            self.flush();
        }
        self.topics += 1;
        self.topics - 1
    }

    fn flush(&mut self) {
        if let Ok(at) = self.position {
            self.position = self.out.write_at(&self.unwritten, at).map(|()| at + self.unwritten.len() as u64);
        }
        self.checksum.update(&self.unwritten);
        self.unwritten.clear();
    }

    fn finish(mut self, header: &SegmentHeader, walked: &Walked) -> io::Result<()> {
        self.unwritten.extend_from_slice(&self.entry_count.to_le_bytes());
        for chunk in std::mem::take(&mut self.entries) {
            self.flush();
            self.unwritten = chunk;
        }
        put_owners(&self.owners, &mut self.unwritten);
        self.flush();
        self.position?;
        let mut head = Vec::new();
        put_head(header, walked.end, walked.next, walked.wall, self.topics, &mut head);
        debug_assert_eq!(head.len() as u64, HEAD_BYTES);
        let mut checksum = crc32fast::Hasher::new();
        checksum.update(&head[16..]);
        checksum.combine(&self.checksum);
        head[12..16].copy_from_slice(&checksum.finalize().to_le_bytes());
        self.out.write_at(&head, 0)
    }
}

/// Writes the index of a sealed segment to the empty file `out`. The returned [`Walked`] shows whether the segment is
/// damaged, in which case `out` must be discarded.
pub(crate) fn write_index_file(
    segment: &dyn File,
    header: &SegmentHeader,
    end: u64,
    out: &dyn File,
) -> io::Result<Walked> {
    let mut writer = Writer {
        out,
        position: Ok(HEAD_BYTES),
        unwritten: Vec::new(),
        checksum: crc32fast::Hasher::new(),
        numbers: super::topic_numbers(header.salt),
        free_bytes: MAX_REMEMBERED_BYTES.min(end as usize / SEGMENT_PARTS),
        topics: 0,
        entry_count: 0,
        entries: Vec::new(),
        owners: Default::default(),
    };
    let walked = walk_file(segment, header, Some(end), |group| {
        group.parts().for_each(|(offset, seq, record)| writer.add(offset, seq, &record));
    })?;
    writer.finish(header, &walked).map(|()| walked)
}
