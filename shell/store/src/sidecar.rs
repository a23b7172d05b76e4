//! A sealed segment's index file, which lists the location of each message so that startup need not read the segment.
//!
//! The file is only a cache. It is built from the segment, and rebuilt if it is missing or damaged.

mod writer;

pub(super) use writer::write_index_file;

use super::record::{AppendView, Record};
use super::segment::{SegmentHeader, Walked};
use mast_core::ids::SessionUid;
use mast_core::time::Wall;
use std::collections::BTreeMap;

const MAGIC: &[u8; 8] = b"mastsidx";
const VERSION: u32 = 1;

/// A message in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Logged {
    /// Its sequence.
    pub seq: u64,
    /// Offset of its record.
    pub offset: u32,
    /// Bytes of topic, properties and payload.
    pub size: u32,
    /// Number of its topic in [`SegmentIndex::topics`].
    pub topic: u32,
    /// When it expires.
    pub expires: Option<Wall>,
    /// It is a copy from an older segment.
    pub moved: bool,
}

/// The logged messages of a segment. A slow consumer's overflow is excluded, because its session ends with the process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentIndex {
    /// Where its valid part ends.
    pub end: u64,
    /// The sequence after its last record.
    pub next: u64,
    /// Wall time of its last group.
    pub wall: Wall,
    /// Tenant and topic names. A pair can be listed more than once.
    pub topics: Vec<(Box<str>, Box<str>)>,
    /// The messages, in file order.
    pub entries: Vec<Logged>,
    /// For each message of an imported queue, by sequence, the sessions that may read it.
    pub owners: BTreeMap<u64, Vec<SessionUid>>,
}

/// An intact index file. Its topics and entries are decoded when they are read.
pub(crate) struct IndexFile<'a> {
    pub end: u64,
    pub next: u64,
    pub wall: Wall,
    pub owners: BTreeMap<u64, Vec<SessionUid>>,
    topic_count: u32,
    first_topic: Reader<'a>,
    entry_count: u32,
    first_entry: Reader<'a>,
}

/// Collects an index from records.
#[derive(Debug)]
pub struct Collector {
    index: SegmentIndex,
    numbers: TopicNumbers,
}

type TopicNumbers = hashbrown::HashMap<(Box<str>, Box<str>), u32, foldhash::fast::FixedState>;

fn topic_numbers(seed: u64) -> TopicNumbers {
    hashbrown::HashMap::with_hasher(foldhash::fast::FixedState::with_seed(seed))
}

/// The message of a record that belongs in the index. The sessions of an imported queue are added to `owners`.
pub(crate) fn indexed<'r, 'a>(
    seq: u64,
    record: &'r Record<'a>,
    owners: &mut BTreeMap<u64, Vec<SessionUid>>,
) -> Option<&'r AppendView<'a>> {
    let Record::Append(view) = record else { return None };
    // Index ordinary log messages, and imported queues, which have a session list but no `log` flag. Skip a slow
    // consumer's overflow, which has both, and messages that no session reads from the log.
    match (view.log, view.spill) {
        (true, None) => {}
        (false, Some(_)) => _ = owners.insert(seq, view.spill_uids().collect()),
        (true, Some(_)) | (false, None) => return None,
    }
    Some(view)
}

pub(crate) fn is_history_only(view: &AppendView<'_>) -> bool {
    mast_core::origin::is_history_only(view.message.props)
}

impl Logged {
    pub(crate) fn of(view: &AppendView<'_>, offset: u64, seq: u64, topic: u32) -> Logged {
        let size = view.size();
        let expires = view.message.expires;
        let moved = view.moved.is_some();
        Logged { seq, offset: offset as u32, size, topic, expires, moved }
    }
}

#[derive(Hash)]
struct NameRef<'a>(&'a str, &'a str);

impl hashbrown::Equivalent<(Box<str>, Box<str>)> for NameRef<'_> {
    fn equivalent(&self, key: &(Box<str>, Box<str>)) -> bool {
        self.0 == &*key.0 && self.1 == &*key.1
    }
}

impl Collector {
    /// Creates an empty collector. `seed` keys its hash table.
    #[must_use]
    pub fn new(seed: u64) -> Collector {
        Collector { index: SegmentIndex::default(), numbers: topic_numbers(seed) }
    }

    /// Adds one record.
    pub fn add(&mut self, offset: u64, seq: u64, record: &Record<'_>) {
        let Some(view) = indexed(seq, record, &mut self.index.owners) else { return };
        let name = NameRef(view.tenant, view.message.topic);
        let topic = match self.numbers.get(&name) {
            Some(&topic) => topic,
            None => {
                let topic = self.index.topics.len() as u32;
                let owned: (Box<str>, Box<str>) = (name.0.into(), name.1.into());
                self.index.topics.push(owned.clone());
                self.numbers.insert(owned, topic);
                topic
            }
        };
        self.index.entries.push(Logged::of(view, offset, seq, topic));
    }

    /// Completes the index with the end of the segment from `walked`.
    #[must_use]
    pub fn finish(mut self, walked: &Walked) -> SegmentIndex {
        self.index.end = walked.end;
        self.index.next = walked.next;
        self.index.wall = walked.wall;
        self.index
    }
}

#[derive(Clone, Copy)]
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, n: usize) -> Option<&'a [u8]> {
        let (part, rest) = self.0.split_at_checked(n)?;
        self.0 = rest;
        Some(part)
    }

    fn u32(&mut self) -> Option<u32> {
        self.take(4)?.try_into().ok().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Option<u64> {
        self.take(8)?.try_into().ok().map(u64::from_le_bytes)
    }

    fn name(&mut self) -> Option<&'a str> {
        let len = self.u32()? as usize;
        std::str::from_utf8(self.take(len)?).ok()
    }

    /// An entry, and whether only a history holds its message.
    fn entry(&mut self) -> Option<(Logged, bool)> {
        let seq = self.u64()?;
        let offset = self.u32()?;
        let size = self.u32()?;
        let entry = Logged {
            seq,
            offset,
            size: size & !(MOVED | EXPIRES | HISTORY_ONLY),
            topic: self.u32()?,
            expires: if size & EXPIRES == 0 { None } else { Some(Wall(self.u64()?)) },
            moved: size & MOVED != 0,
        };
        Some((entry, size & HISTORY_ONLY != 0))
    }
}

const MOVED: u32 = 1 << 31;
const EXPIRES: u32 = 1 << 30;
const HISTORY_ONLY: u32 = 1 << 29;

/// Encodes everything before the topic names, with a checksum of zero.
fn put_head(header: &SegmentHeader, end: u64, next: u64, wall: Wall, topics: u32, out: &mut Vec<u8>) {
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(&VERSION.to_le_bytes());
    out.extend_from_slice(&[0; 4]);
    for n in [header.id, header.salt, header.base, end, next, wall.0] {
        out.extend_from_slice(&n.to_le_bytes());
    }
    out.extend_from_slice(&topics.to_le_bytes());
}

fn put_name(name: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(&(name.len() as u32).to_le_bytes());
    out.extend_from_slice(name.as_bytes());
}

fn put_entry(entry: &Logged, is_history_only: bool, out: &mut Vec<u8>) {
    let mut size = entry.size;
    size |= if is_history_only { HISTORY_ONLY } else { 0 };
    size |= if entry.moved { MOVED } else { 0 };
    size |= if entry.expires.is_some() { EXPIRES } else { 0 };
    out.extend_from_slice(&entry.seq.to_le_bytes());
    out.extend_from_slice(&entry.offset.to_le_bytes());
    out.extend_from_slice(&size.to_le_bytes());
    out.extend_from_slice(&entry.topic.to_le_bytes());
    if let Some(at) = entry.expires {
        out.extend_from_slice(&at.0.to_le_bytes());
    }
}

fn put_owners(all: &BTreeMap<u64, Vec<SessionUid>>, out: &mut Vec<u8>) {
    for (seq, owners) in all {
        out.extend_from_slice(&seq.to_le_bytes());
        out.extend_from_slice(&(owners.len() as u32).to_le_bytes());
        out.extend(owners.iter().flat_map(|uid| uid.0.to_le_bytes()));
    }
}

impl SegmentIndex {
    /// Encodes the index file.
    #[must_use]
    pub fn encode(&self, header: &SegmentHeader) -> Vec<u8> {
        let mut out = Vec::with_capacity(64 + self.entries.len() * 20);
        put_head(header, self.end, self.next, self.wall, self.topics.len() as u32, &mut out);
        self.topics
            .iter()
            .flat_map(|(tenant, topic)| [tenant, topic])
            .for_each(|name| put_name(name, &mut out));
        out.extend_from_slice(&(self.entries.len() as u32).to_le_bytes());
        self.entries.iter().for_each(|entry| put_entry(entry, false, &mut out));
        put_owners(&self.owners, &mut out);
        let sum = crc32fast::hash(&out[16..]);
        out[12..16].copy_from_slice(&sum.to_le_bytes());
        out
    }

    /// Decodes an index file; `None` unless it is intact and belongs to the segment with `header`.
    #[must_use]
    pub fn decode(raw: &[u8], header: &SegmentHeader) -> Option<SegmentIndex> {
        let file = IndexFile::decode(raw, header)?;
        let topics = file.topics().map(|(tenant, topic)| (tenant.into(), topic.into())).collect();
        let entries = file.entries().map(|(entry, _)| entry).collect();
        Some(SegmentIndex {
            end: file.end,
            next: file.next,
            wall: file.wall,
            topics,
            entries,
            owners: file.owners,
        })
    }
}

impl<'a> IndexFile<'a> {
    pub fn decode(raw: &'a [u8], header: &SegmentHeader) -> Option<IndexFile<'a>> {
        let mut r = Reader(raw);
        if r.take(8)? != MAGIC || r.u32()? != VERSION || r.u32()? != crc32fast::hash(raw.get(16..)?) {
            return None;
        }
        if r.u64()? != header.id || r.u64()? != header.salt || r.u64()? != header.base {
            return None;
        }
        let end = r.u64()?;
        let next = r.u64()?;
        let wall = Wall(r.u64()?);
        let topic_count = r.u32()?;
        let first_topic = r;
        for _ in 0..topic_count {
            r.name()?;
            r.name()?;
        }
        let entry_count = r.u32()?;
        let first_entry = r;
        for _ in 0..entry_count {
            if r.entry()?.0.topic >= topic_count {
                return None;
            }
        }
        let mut owners = BTreeMap::new();
        while !r.0.is_empty() {
            let seq = r.u64()?;
            let count = r.u32()?;
            owners.insert(seq, (0..count).map(|_| r.u64().map(SessionUid)).collect::<Option<_>>()?);
        }
        Some(IndexFile { end, next, wall, owners, topic_count, first_topic, entry_count, first_entry })
    }

    pub const fn topic_count(&self) -> usize {
        self.topic_count as usize
    }

    /// Tenant and topic names.
    pub fn topics(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let mut reader = self.first_topic;
        (0..self.topic_count).map_while(move |_| Some((reader.name()?, reader.name()?)))
    }

    /// The messages in file order, each with whether only a history holds it.
    pub fn entries(&self) -> impl Iterator<Item = (Logged, bool)> {
        let mut reader = self.first_entry;
        (0..self.entry_count).map_while(move |_| reader.entry())
    }
}
