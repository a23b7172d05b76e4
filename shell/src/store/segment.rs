//! A segment file of the journal: its header, and reading it back whole.

use super::files::File;
use super::record::{GROUP_HEADER, Group, group_at, read_header};
use mast_core::time::Wall;
use std::io;

/// Version of the journal's format. Another number is refused.
pub const FORMAT: u32 = 1;
/// Bytes before the first group; a page, so that writing groups never rewrites the header's sectors.
pub const HEADER: u64 = 4096;

/// Where in the header's page the number of the next segment stands, once there is one.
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
    /// Mark of its groups.
    pub salt: u64,
    /// Sequence of its first part.
    pub base: u64,
    /// The segment before it, 0 if none.
    pub prev_id: u64,
    /// Where the segment before it ends: what lies behind was never acknowledged.
    pub prev_end: u64,
    /// When it was begun.
    pub wall: Wall,
    /// Sequences may be missing between the segment before and this one (after a salvage).
    pub gap: bool,
}

/// What a header turned out to be.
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

/// File name of the index beside segment `id`.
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
    /// As bytes.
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

    /// From bytes.
    ///
    /// # Errors
    /// Tells whether it is damaged or of another format.
    pub fn decode(raw: &[u8]) -> Result<SegmentHeader, HeaderError> {
        let raw = raw.get(..HEADER_USED).ok_or(HeaderError::Damaged)?;
        if &raw[..8] != MAGIC {
            return Err(HeaderError::Damaged);
        }
        let word = |at: usize| raw[at..at + 4].try_into().map_or(0, u32::from_le_bytes);
        let number = |i: usize| raw[16 + 8 * i..24 + 8 * i].try_into().map_or(0, u64::from_le_bytes);
        // The format is judged first: another version may compute the rest differently.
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
/// What the file system says; the inner error tells what is wrong with the header.
pub fn read_segment_header(file: &dyn File) -> io::Result<Result<SegmentHeader, HeaderError>> {
    // The whole header must be there, including the link to the next segment.
    if file.len()? < HEADER {
        return Ok(Err(HeaderError::Damaged));
    }
    let mut raw = vec![0u8; HEADER_USED];
    file.read_at(&mut raw, 0)?;
    Ok(SegmentHeader::decode(&raw))
}

/// Notes in a segment that `next` goes on where it ends. It is not synced: it tells of a file that is missing, and a power
/// cut takes none.
///
/// # Errors
/// What the file system says.
pub fn write_next(file: &dyn File, next: u64) -> io::Result<()> {
    let mut raw = [0; 12];
    raw[4..].copy_from_slice(&next.to_le_bytes());
    let sum = crc32fast::hash(&raw[4..]);
    raw[..4].copy_from_slice(&sum.to_le_bytes());
    file.write_at(&raw, NEXT_AT)
}

/// The segment that goes on where this one ends, if there was one.
///
/// # Errors
/// What the file system says.
pub fn read_next(file: &dyn File) -> io::Result<Option<u64>> {
    let mut raw = [0; 12];
    file.read_at(&mut raw, NEXT_AT)?;
    let next = raw[4..].try_into().map_or(0, u64::from_le_bytes);
    Ok((next > 0 && raw[..4] == crc32fast::hash(&raw[4..]).to_le_bytes()).then_some(next))
}

/// What a segment's header page says about the rest of the file, so that its loss can be detected. Earlier releases neither
/// write nor read it.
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
    /// In a group that was not finished, or that later unsynced ones lost: normal after a crash.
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
/// `sealed` is the end that the next segment recorded: up to there every group must be valid. Without
/// it this is the last segment: the walk ends at the first group that is not valid, and looks behind it for
/// proof that it had been synced. A group that does not continue the sequence is not valid.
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
    type Error = std::convert::Infallible;

    fn size(&self) -> usize {
        self.len()
    }

    fn bytes(&mut self, at: usize, _: usize) -> Result<&[u8], Self::Error> {
        Ok(self.get(at..).unwrap_or_default())
    }
}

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
                None => judge_tail(source, header.salt, at, walked.next)?,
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

/// Judges a last segment's end at `at`: it is corrupt if a later group says that `next` had been
/// synced, torn if there are traces of a group, clean otherwise.
fn judge_tail<S: Source>(source: &mut S, salt: u64, at: usize, next: u64) -> Result<Tail, S::Error> {
    let mark = salt.to_le_bytes();
    // A header whose first sector was lost in part; or the old content of a recycled file.
    let traces =
        source.bytes(at, GROUP_HEADER)?.get(..GROUP_HEADER).is_some_and(|g| g.iter().any(|&b| b != 0));
    let (mut tail, mut pos) = (if traces { Tail::Torn } else { Tail::Clean }, at);
    loop {
        let words = source.bytes(pos, mark.len())?.as_chunks().0;
        if words.is_empty() {
            return Ok(tail);
        }
        let Some(found) = words.iter().position(|word| *word == mark) else {
            pos += size_of_val(words);
            continue;
        };
        pos += found * mark.len();
        if read_header(source.bytes(pos, GROUP_HEADER)?, salt, pos as u64)
            .is_some_and(|group| group.synced >= next)
        {
            return Ok(Tail::Corrupt);
        }
        (tail, pos) = (Tail::Torn, pos + mark.len());
    }
}

/// Reads `file` from its beginning to `end` (or whole).
///
/// # Errors
/// What the file system says.
pub fn read_whole(file: &dyn File, end: Option<u64>) -> io::Result<Vec<u8>> {
    let len = file.len()?;
    let len = end.map_or(len, |end| end.min(len));
    let mut raw = vec![0u8; len as usize];
    file.read_at(&mut raw, 0)?;
    Ok(raw)
}
