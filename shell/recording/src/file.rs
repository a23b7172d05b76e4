//! The format of a recording file: a magic string, then blocks of whole steps, each with its length and checksum. A
//! truncated or damaged file is therefore readable up to the damage. The first block identifies the recording build, and
//! every version can read it.

use mast_core::recording::FORMAT;
use std::io::{self, Read, Write};

/// The first bytes of every recording.
const MAGIC: &[u8; 8] = b"mastrec\n";
/// A longer block indicates damage, because the largest input is a packet or a page of the log.
const MAX_BLOCK_BYTES: u32 = 1 << 30;
/// The extension of recordings.
pub const EXTENSION: &str = "mastrec";

/// The build that wrote a recording.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// See [`FORMAT`].
    pub format: u32,
    /// See [`super::build`].
    pub build: u32,
    /// Version of mast.
    pub version: String,
}

impl Head {
    /// The header for the running build.
    #[must_use]
    pub fn own() -> Head {
        Head { format: FORMAT, build: super::build(), version: env!("CARGO_PKG_VERSION").to_owned() }
    }
}

/// Writes the magic string and the header.
///
/// # Errors
/// An I/O error.
pub fn write_head(out: &mut impl Write, head: &Head) -> io::Result<()> {
    let mut block = Vec::new();
    block.extend_from_slice(&head.format.to_le_bytes());
    block.extend_from_slice(&head.build.to_le_bytes());
    block.extend_from_slice(head.version.as_bytes());
    out.write_all(MAGIC)?;
    write_block(out, &block)
}

/// Writes a block.
///
/// # Errors
/// An I/O error.
pub fn write_block(out: &mut impl Write, block: &[u8]) -> io::Result<()> {
    let mut head = [0; HEAD];
    head[..4].copy_from_slice(&u32::try_from(block.len()).map_err(io::Error::other)?.to_le_bytes());
    head[4..].copy_from_slice(&crc32fast::hash(block).to_le_bytes());
    out.write_all(&head)?;
    out.write_all(block)
}

/// Bytes before each block: its length and its checksum.
pub const HEAD: usize = 8;

/// Why there is no further block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ends {
    /// The file ends after a complete block.
    Here,
    /// The file ends inside a block.
    Cut,
    /// The block's length or checksum is invalid.
    Damaged,
}

/// Reads a recording, block by block.
#[derive(Debug)]
pub struct Blocks<R> {
    input: R,
    /// The offset of the next block in the file.
    pub at: u64,
}

impl<R: Read> Blocks<R> {
    /// Reads the header. Returns `None` if the input is not a recording.
    ///
    /// # Errors
    /// An I/O error.
    pub fn open(mut input: R) -> io::Result<Option<(Head, Blocks<R>)>> {
        let mut magic = Vec::new();
        input.by_ref().take(MAGIC.len() as u64).read_to_end(&mut magic)?;
        let mut blocks = Blocks { input, at: magic.len() as u64 };
        if magic != MAGIC {
            return Ok(None);
        }
        let Ok(block) = blocks.block()? else { return Ok(None) };
        let number = |at: usize| block.get(at..at + 4)?.try_into().ok().map(u32::from_le_bytes);
        let (Some(format), Some(build)) = (number(0), number(4)) else { return Ok(None) };
        let version = String::from_utf8_lossy(&block[8..]).into_owned();
        Ok(Some((Head { format, build, version }, blocks)))
    }

    /// The next block.
    ///
    /// # Errors
    /// An I/O error.
    pub fn block(&mut self) -> io::Result<Result<Vec<u8>, Ends>> {
        let mut head = Vec::new();
        self.input.by_ref().take(HEAD as u64).read_to_end(&mut head)?;
        let Ok(head) = <[u8; HEAD]>::try_from(head.as_slice()) else {
            return Ok(Err(if head.is_empty() { Ends::Here } else { Ends::Cut }));
        };
        let [a, b, c, d, sum @ ..] = head;
        let len = u32::from_le_bytes([a, b, c, d]);
        if len > MAX_BLOCK_BYTES {
            return Ok(Err(Ends::Damaged));
        }
        let mut block = Vec::new();
        self.input.by_ref().take(u64::from(len)).read_to_end(&mut block)?;
        if block.len() < len as usize {
            return Ok(Err(Ends::Cut));
        }
        if crc32fast::hash(&block) != u32::from_le_bytes(sum) {
            return Ok(Err(Ends::Damaged));
        }
        self.at += (HEAD + block.len()) as u64;
        Ok(Ok(block))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Option<(Head, Vec<Vec<u8>>, Ends)> {
        let (head, mut blocks) = Blocks::open(bytes).expect("no I/O error")?;
        let mut all = Vec::new();
        loop {
            match blocks.block().expect("no I/O error") {
                Ok(block) => all.push(block),
                Err(ends) => return Some((head, all, ends)),
            }
        }
    }

    #[test]
    fn a_truncated_or_damaged_file_is_readable_up_to_the_damage() {
        let head = Head { format: 7, build: 9, version: "1.2.3".into() };
        let mut file = Vec::new();
        write_head(&mut file, &head).expect("written");
        let begin = file.len();
        let blocks = [b"one".to_vec(), Vec::new(), b"three".to_vec()];
        let mut ends = Vec::new();
        for block in &blocks {
            write_block(&mut file, block).expect("written");
            ends.push(file.len());
        }
        assert_eq!(read(&file), Some((head.clone(), blocks.to_vec(), Ends::Here)));
        for cut in 0..file.len() {
            let whole = ends.iter().filter(|end| **end <= cut).count();
            let how = if cut == begin || ends.contains(&cut) { Ends::Here } else { Ends::Cut };
            let expected = (cut >= begin).then(|| (head.clone(), blocks[..whole].to_vec(), how));
            assert_eq!(read(&file[..cut]), expected, "cut at {cut}");
            let mut damaged = file.clone();
            damaged[cut] ^= 0x40;
            if let Some((_, read, how)) = read(&damaged) {
                assert!(cut >= begin && how != Ends::Here, "damaged at {cut}");
                assert_eq!(read, blocks[..whole], "damaged at {cut}");
            }
        }
    }
}
