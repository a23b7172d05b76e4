//! A journal segment file: its header format, and scanning its commit groups.
//!
//! A segment is a header page followed by groups, each of which is one commit. Every group starts with the segment's
//! salt, a random number, so groups can be found after damage and told from the old contents of a recycled file.

use super::files::File;
use super::record::{GROUP_HEADER, Group, group_at, read_header};
use mast_core::time::Wall;
use std::io;

/// The journal's format version. Segments with any other version are rejected.
pub const FORMAT: u32 = 1;
/// Bytes before the first group; a page, so that writing groups never rewrites the header's sectors.
pub const HEADER: u64 = 4096;

/// The offset in the header page of the next segment's number, which is written once that segment exists.
const NEXT_AT: u64 = 512;

/// Where the [`Marks`] are, in a sector of their own.
const MARKS_AT: usize = 1024;

const MAGIC: &[u8; 8] = b"mastjrnl";
const HEADER_USED: usize = 80;

/// The header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    /// Number of the segment, ascending; also in its name.
    pub id: u64,
    /// The random number that identifies this segment's commit groups.
    pub salt: u64,
    /// The segment's first sequence.
    pub base: u64,
    /// The segment before it, 0 if none.
    pub prev_id: u64,
    /// The offset at which the previous segment ends. Anything after that offset is ignored.
    pub prev_end: u64,
    /// When the segment was started.
    pub wall: Wall,
    /// Sequences may be missing between the segment before and this one (after a salvage).
    pub gap: bool,
}

/// Why a header could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderError {
    /// Not a segment, or damaged.
    Damaged,
    /// Written by another version of mast.
    Format(u32),
}

/// File name of segment `id`.
#[must_use]
pub fn name(id: u64) -> String {
    format!("journal-{id:016x}.seg")
}

/// The name of the index file for segment `id`.
#[must_use]
pub fn index_name(id: u64) -> String {
    format!("journal-{id:016x}.idx")
}

/// The segment number in a file name.
#[must_use]
pub fn id_of(name: &str) -> Option<u64> {
    u64::from_str_radix(name.strip_prefix("journal-")?.strip_suffix(".seg")?, 16).ok()
}

impl SegmentHeader {
    /// Encodes the header as a full page.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut raw = vec![0u8; HEADER as usize];
        raw[..8].copy_from_slice(MAGIC);
        raw[8..12].copy_from_slice(&FORMAT.to_le_bytes());
        let numbers =
            [self.id, self.salt, self.base, self.prev_id, self.prev_end, self.wall.0, u64::from(self.gap)];
        for (i, n) in numbers.iter().enumerate() {
            raw[16 + 8 * i..24 + 8 * i].copy_from_slice(&n.to_le_bytes());
        }
        let sum = crc32fast::hash(&raw[16..HEADER_USED]);
        raw[12..16].copy_from_slice(&sum.to_le_bytes());
        raw
    }

    /// Decodes a header.
    ///
    /// # Errors
    /// The header is damaged or has another format version.
    pub fn decode(raw: &[u8]) -> Result<SegmentHeader, HeaderError> {
        let raw = raw.get(..HEADER_USED).ok_or(HeaderError::Damaged)?;
        if &raw[..8] != MAGIC {
            return Err(HeaderError::Damaged);
        }
        let word = |at: usize| raw[at..at + 4].try_into().map_or(0, u32::from_le_bytes);
        let number = |i: usize| raw[16 + 8 * i..24 + 8 * i].try_into().map_or(0, u64::from_le_bytes);
        // Check the format first, because another version may compute the checksum differently.
        if word(8) != FORMAT {
            return Err(HeaderError::Format(word(8)));
        }
        if word(12) != crc32fast::hash(&raw[16..HEADER_USED]) {
            return Err(HeaderError::Damaged);
        }
        Ok(SegmentHeader {
            id: number(0),
            salt: number(1),
            base: number(2),
            prev_id: number(3),
            prev_end: number(4),
            wall: Wall(number(5)),
            gap: number(6) != 0,
        })
    }
}

/// Reads the header of an open segment.
///
/// # Errors
/// The outer error is a file system error; the inner one describes an invalid header.
pub fn read_segment_header(file: &dyn File) -> io::Result<Result<SegmentHeader, HeaderError>> {
    // The whole header must be there, including the link to the next segment.
    if file.len()? < HEADER {
        return Ok(Err(HeaderError::Damaged));
    }
    let mut raw = vec![0u8; HEADER_USED];
    file.read_at(&mut raw, 0)?;
    Ok(SegmentHeader::decode(&raw))
}

/// Records in a segment's header that segment `next` follows it. This needs no sync: it only serves to detect a missing
/// file, and a power failure does not remove files.
///
/// # Errors
/// Any file system error.
pub fn write_next(file: &dyn File, next: u64) -> io::Result<()> {
    let mut raw = [0; 12];
    raw[4..].copy_from_slice(&next.to_le_bytes());
    let sum = crc32fast::hash(&raw[4..]);
    raw[..4].copy_from_slice(&sum.to_le_bytes());
    file.write_at(&raw, NEXT_AT)
}

/// The number of the segment that follows this one, if it was recorded.
///
/// # Errors
/// Any file system error.
pub fn read_next(file: &dyn File) -> io::Result<Option<u64>> {
    let mut raw = [0; 12];
    file.read_at(&mut raw, NEXT_AT)?;
    let next = raw[4..].try_into().map_or(0, u64::from_le_bytes);
    Ok((next > 0 && raw[..4] == crc32fast::hash(&raw[4..]).to_le_bytes()).then_some(next))
}

/// What a segment's header page says about the rest of the file, so that its loss can be detected. The marks are absent
/// from segments of earlier releases, which also ignore them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Marks {
    /// The file's preallocated size.
    pub size: u64,
    /// The sequence of the last synced change of access control in this segment, or 0.
    pub access_change: u64,
}

impl Marks {
    fn encode(self) -> Vec<u8> {
        let numbers = [self.size.to_le_bytes(), self.access_change.to_le_bytes()].concat();
        [&crc32fast::hash(&numbers).to_le_bytes()[..], &numbers].concat()
    }

    /// Adds the marks to an encoded header.
    pub fn add_to(self, header: &mut [u8]) {
        let raw = self.encode();
        header[MARKS_AT..MARKS_AT + raw.len()].copy_from_slice(&raw);
    }

    pub fn write(self, file: &dyn File) -> io::Result<()> {
        file.write_at(&self.encode(), MARKS_AT as u64)
    }

    pub fn read(file: &dyn File) -> io::Result<Option<Marks>> {
        let mut raw = [0; 20];
        file.read_at(&mut raw, MARKS_AT as u64)?;
        let number = |at: usize| raw[at..at + 8].try_into().map_or(0, u64::from_le_bytes);
        Ok(Some(Marks { size: number(4), access_change: number(12) }).filter(|marks| marks.encode() == raw))
    }
}

/// How the valid part of a segment ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tail {
    /// At its last group.
    Clean,
    /// At an incomplete or missing group that is not known to have been synced. This is normal after a crash.
    Torn,
    /// Before a group that is damaged although it had been synced.
    Corrupt,
}

/// Result of walking a segment.
#[derive(Clone, Copy, Debug)]
pub struct Walked {
    /// Where the valid part ends.
    pub end: u64,
    /// The next sequence.
    pub next: u64,
    /// Wall time of the last group.
    pub wall: Wall,
    /// How it ends.
    pub tail: Tail,
}

/// Walks the groups of `raw` (a segment from offset 0), giving each valid one to `each`.
///
/// `sealed` is the end offset that the next segment recorded; every group before it must be valid. For the last segment
/// it is `None`: the walk stops at the first invalid group and searches the rest of the file for proof that this group
/// had been synced. A group that does not continue the sequence is invalid.
pub fn walk(
    mut raw: &[u8],
    header: &SegmentHeader,
    sealed: Option<u64>,
    each: impl FnMut(&Group<'_>),
) -> Walked {
    let Ok(walked) = walk_source(&mut raw, header, sealed, each);
    walked
}

/// Like [`walk`], with only a part of the file in memory at a time.
pub(super) fn walk_file(
    file: &dyn File,
    header: &SegmentHeader,
    sealed: Option<u64>,
    each: impl FnMut(&Group<'_>),
) -> io::Result<Walked> {
    walk_source(
        &mut Window { file, size: file.len()? as usize, start: 0, bytes: Vec::new() },
        header,
        sealed,
        each,
    )
}

/// A segment's bytes.
trait Source {
    type Error;
    fn size(&self) -> usize;
    /// The bytes from `at`: at least `len`, or all that are left.
    fn bytes(&mut self, at: usize, len: usize) -> Result<&[u8], Self::Error>;
}

impl Source for &[u8] {
    type Error = !;

    fn size(&self) -> usize {
        self.len()
    }

    fn bytes(&mut self, at: usize, _: usize) -> Result<&[u8], Self::Error> {
        Ok(self.get(at..).unwrap_or_default())
    }
}

/// A file that is read through a buffer. `bytes` has its contents from offset `start`.
struct Window<'a> {
    file: &'a dyn File,
    size: usize,
    start: usize,
    bytes: Vec<u8>,
}

impl Source for Window<'_> {
    type Error = io::Error;

    fn size(&self) -> usize {
        self.size
    }

    fn bytes(&mut self, at: usize, len: usize) -> io::Result<&[u8]> {
        const READ_AHEAD: usize = 256 << 10;
        let left = self.size.saturating_sub(at);
        if at < self.start || at + len.min(left) > self.start + self.bytes.len() {
            self.bytes.resize(len.max(READ_AHEAD).min(left), 0);
            self.file.read_at(&mut self.bytes, at as u64)?;
            self.start = at;
        }
        Ok(&self.bytes[at - self.start..])
    }
}

fn walk_source<S: Source>(
    source: &mut S,
    header: &SegmentHeader,
    sealed: Option<u64>,
    mut each: impl FnMut(&Group<'_>),
) -> Result<Walked, S::Error> {
    let mut walked = Walked { end: HEADER, next: header.base, wall: header.wall, tail: Tail::Clean };
    let limit = sealed.map_or(source.size(), |end| (end as usize).min(source.size()));
    while (walked.end as usize) < limit {
        let at = walked.end as usize;
        let claimed = read_header(source.bytes(at, GROUP_HEADER)?, header.salt, walked.end);
        let raw = source.bytes(at, GROUP_HEADER + claimed.map_or(0, |claimed| claimed.len as usize))?;
        let group = group_at(&raw[..raw.len().min(limit - at)], header.salt, at);
        let Some(group) = group.filter(|g| g.header.first == walked.next) else {
            walked.tail = match sealed {
                Some(_) => Tail::Corrupt,
                None => classify_tail(source, header.salt, at, walked.next)?,
            };
            return Ok(walked);
        };
        each(&group);
        walked.next += group.consumed;
        walked.end = group.end();
        walked.wall = group.header.wall;
    }
    if sealed.is_some_and(|end| walked.end != end) {
        walked.tail = Tail::Corrupt;
    }
    Ok(walked)
}

/// Classifies the end of the last segment at `at`: corrupt if a later group shows that `next` had been synced, torn if
/// there are traces of a group, and otherwise clean.
fn classify_tail<S: Source>(source: &mut S, salt: u64, at: usize, next: u64) -> Result<Tail, S::Error> {
    let mark = salt.to_le_bytes();
    // Non-zero bytes are either a partly written header or old contents of a recycled file.
    let traces =
        source.bytes(at, GROUP_HEADER)?.get(..GROUP_HEADER).is_some_and(|g| g.iter().any(|&b| b != 0));
    let mut tail = if traces { Tail::Torn } else { Tail::Clean };
    let mut pos = at;
    loop {
        let words = source.bytes(pos, mark.len())?.as_chunks::<8>().0;
        if words.is_empty() {
            return Ok(tail);
        }
        let Some(found) = memchr::memmem::find(words.as_flattened(), &mark) else {
            pos += size_of_val(words);
            continue;
        };
        if !found.is_multiple_of(mark.len()) {
            pos += found.next_multiple_of(mark.len());
            continue;
        }
        pos += found;
        if read_header(source.bytes(pos, GROUP_HEADER)?, salt, pos as u64)
            .is_some_and(|group| group.synced >= next)
        {
            return Ok(Tail::Corrupt);
        }
        tail = Tail::Torn;
        pos += mark.len();
    }
}

/// Reads `file` from its beginning to `end` (or whole).
///
/// # Errors
/// Any file system error.
pub fn read_whole(file: &dyn File, end: Option<u64>) -> io::Result<Vec<u8>> {
    let len = file.len()?;
    let len = end.map_or(len, |end| end.min(len));
    let mut raw = vec![0u8; len as usize];
    file.read_at(&mut raw, 0)?;
    Ok(raw)
}
