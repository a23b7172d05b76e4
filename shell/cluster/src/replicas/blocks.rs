//! Reads the block files in which nats-server keeps a stream's messages and a Raft group's log.
//!
//! A record is its length (`u32`, whose top bit announces headers), sequence (`u64`), time (`u64`), subject length (`u16`),
//! subject, optionally the headers' length (`u32`) and the headers, the body, and a HighwayHash. Numbers are little-endian.

use aws_lc_rs::digest;
use highway::{HighwayHash, HighwayHasher, Key};
use std::path::{Path, PathBuf};
use std::{fs, io};

const HAS_HEADERS: u32 = 1 << 31;
const ERASED: u64 = 1 << 63;
const TOMBSTONE: u64 = 1 << 62;

/// The checksums of one file or store, which are keyed by its name.
pub(super) struct Checksum(Key);

impl Checksum {
    pub fn new(name: &str) -> Checksum {
        let hash = digest::digest(&digest::SHA256, name.as_bytes());
        let words = hash.as_ref().as_chunks().0;
        Checksum(Key(std::array::from_fn(|at| u64::from_le_bytes(words[at]))))
    }

    pub fn of(&self, parts: &[&[u8]]) -> [u8; 8] {
        let mut hasher = HighwayHasher::new(self.0);
        parts.iter().for_each(|part| hasher.append(part));
        hasher.finalize64().to_le_bytes()
    }
}

pub(super) struct Record<'a> {
    pub seq: u64,
    /// It is not a message, but states that the message with this sequence is deleted.
    pub is_deletion: bool,
    pub subject: &'a [u8],
    headers: &'a [u8],
    pub body: &'a [u8],
}

impl<'a> Record<'a> {
    /// The first record and the bytes after it. `None` if it is incomplete or altered.
    fn parse(bytes: &'a [u8], checksum: &Checksum) -> Option<(Record<'a>, &'a [u8])> {
        let length = u32::from_le_bytes(*bytes.first_chunk()?);
        let (record, following) = bytes.split_at_checked((length & !HAS_HEADERS) as usize)?;
        let (record, stored) = record.get(4..)?.split_last_chunk()?;
        let (stamp, rest) = record.split_first_chunk::<16>()?;
        let (subject_len, rest) = rest.split_first_chunk()?;
        let (subject, rest) = rest.split_at_checked(u16::from_le_bytes(*subject_len).into())?;
        let (headers, body) = if length & HAS_HEADERS == 0 {
            (&[][..], rest)
        } else {
            let (headers_len, rest) = rest.split_first_chunk()?;
            // The checksum does not cover this length.
            rest.split_at_checked(u32::from_le_bytes(*headers_len) as usize)
                .filter(|(headers, _)| headers.ends_with(b"\r\n\r\n"))?
        };
        let seq = u64::from_le_bytes(*stamp.first_chunk()?);
        let record = Record {
            seq: seq & !(ERASED | TOMBSTONE),
            is_deletion: seq & (ERASED | TOMBSTONE) != 0,
            subject,
            headers,
            body,
        };
        (checksum.of(&[stamp, subject, headers, body]) == *stored).then_some((record, following))
    }

    /// Whether each replica deletes this message by its own clock.
    pub fn expires(&self) -> bool {
        has_expiry(self.headers)
    }
}

pub(super) fn has_expiry(headers: &[u8]) -> bool {
    headers.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"Nats-TTL:"))
}

/// Decodes variable-length numbers.
pub(super) fn numbers(bytes: &[u8]) -> impl Iterator<Item = u64> {
    let decode =
        |digits: &[u8]| digits.iter().rev().fold(0, |number, digit| number << 7 | u64::from(digit & 0x7F));
    bytes.split_inclusive(|byte| *byte < 0x80).map(decode)
}

/// The entries in the body of a Raft log's record. It has the leader's ID (8 bytes), the term, three more `u64` and the
/// number of entries (`u16`). Each entry follows its length (`u32`).
pub(super) fn raft_entries(body: &[u8]) -> impl Iterator<Item = &[u8]> {
    let (count, mut rest) = body.get(40..).and_then(<[u8]>::split_first_chunk).unwrap_or((&[0, 0], &[]));
    (0..u16::from_le_bytes(*count)).map_while(move |_| {
        let (length, entries) = rest.split_first_chunk()?;
        let (entry, following) = entries.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        rest = following;
        Some(entry)
    })
}

pub(super) struct Block {
    path: PathBuf,
    checksum: Checksum,
}

pub(super) fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// A directory that cannot be read counts as empty, and its contents as missing.
pub(super) fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().map_while(Result::ok).map(|entry| entry.path())
}

impl Block {
    /// The blocks of the store in `directory`, oldest first.
    pub fn all(directory: &Path) -> Vec<Block> {
        let numbered =
            |path: PathBuf| Some((name_of(&path).strip_suffix(".blk")?.parse::<u32>().ok()?, path));
        let mut files = Vec::from_iter(entries(&directory.join("msgs")).filter_map(numbered));
        files.sort();
        let store = name_of(directory);
        files
            .into_iter()
            .map(|(number, path)| Block { path, checksum: Checksum::new(&format!("{store}-{number}")) })
            .collect()
    }

    /// Whether it ends where the kernel interrupts the write of a killed process.
    pub fn ends_with_page(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|file| file.len().is_multiple_of(4096))
    }

    /// Visits the records up to the first damage, which it describes. A running server may have deleted the block.
    pub fn read(&self, visit: &mut dyn FnMut(Record<'_>)) -> Result<(), String> {
        let bytes = match fs::read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            result => result.map_err(|error| format!("{} cannot be read: {error}", self.path.display()))?,
        };
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let Some((record, following)) = Record::parse(rest, &self.checksum) else {
                return Err(format!(
                    "{} is damaged at byte {}",
                    self.path.display(),
                    bytes.len() - rest.len()
                ));
            };
            visit(record);
            rest = following;
        }
        Ok(())
    }
}
