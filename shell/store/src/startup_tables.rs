//! The checkpoint's keys and retained messages as startup collects them. There can be millions, so they are copied into blocks.

use super::checkpoint_usage::ByTenant;
use super::record::{Record, decode};
use super::retained::size_when_restored;
use super::state::{damaged_message, damaged_value, unseal};
use bytes::Bytes;
use mast_core::retained_summary::Summary;
use mast_core::store::position::Seq;
use mast_core::time::Wall;
use std::ops::Range;

const BLOCK_BYTES: usize = 256 << 10;
/// An entry begins with the lengths of its two parts, and a number.
const HEADER: usize = 16;

/// A list of entries with two byte strings and a number each.
#[derive(Default)]
struct Blocks {
    full: Vec<Bytes>,
    last: Vec<u8>,
    len: usize,
}

impl Blocks {
    fn push(&mut self, first: &[u8], second: &[&[u8]], number: u64) {
        let second_len: usize = second.iter().map(|part| part.len()).sum();
        if !self.last.is_empty() && self.last.len() + HEADER + first.len() + second_len > BLOCK_BYTES {
            self.seal();
            self.last.reserve(BLOCK_BYTES);
        }
        self.last.extend((first.len() as u32).to_le_bytes());
        self.last.extend((second_len as u32).to_le_bytes());
        self.last.extend(number.to_le_bytes());
        self.last.extend_from_slice(first);
        second.iter().for_each(|part| self.last.extend_from_slice(part));
        self.len += 1;
    }

    fn seal(&mut self) {
        self.full.push(std::mem::take(&mut self.last).into());
    }

    /// The entries of the sealed blocks.
    fn iter(&self) -> impl Iterator<Item = (Part<'_>, Part<'_>, u64)> {
        self.full.iter().flat_map(|block| {
            let mut at = 0;
            std::iter::from_fn(move || {
                let header = u128::from_le_bytes(*block[at..].first_chunk()?);
                let first = at + HEADER..at + HEADER + header as u32 as usize;
                let second = first.end..first.end + (header >> 32) as u32 as usize;
                at = second.end;
                Some((Part { block, range: first }, Part { block, range: second }, (header >> 64) as u64))
            })
        })
    }
}

/// A byte string in a shared buffer.
#[derive(Clone)]
pub(super) struct Part<'a> {
    block: &'a Bytes,
    range: Range<usize>,
}

impl<'a> Part<'a> {
    pub const fn whole(block: &'a Bytes) -> Part<'a> {
        Part { block, range: 0..block.len() }
    }

    pub fn bytes(&self) -> &'a [u8] {
        &self.block[self.range.clone()]
    }

    /// It keeps the whole buffer allocated.
    pub fn share(self) -> Bytes {
        self.block.slice(self.range)
    }
}

/// The keys in order, without the values of usage records.
#[derive(Default)]
pub(super) struct Keys {
    blocks: Blocks,
    pub sizes: ByTenant,
    damage: Option<String>,
}

impl Keys {
    /// Adds the next entry of the table.
    pub fn add(&mut self, key: &[u8], raw: &[u8]) {
        self.sizes.add_key(key, raw.len());
        match unseal(key, raw) {
            Some((revision, _)) if mast_base::model::usage::is_key(key) => {
                self.blocks.push(key, &[], revision)
            }
            Some((revision, value)) => self.blocks.push(key, &[value], revision),
            None => {
                self.damage.get_or_insert_with(|| damaged_value(key));
            }
        }
    }

    /// Ends the table. The error describes its first damaged entry.
    pub fn finish(&mut self) -> Result<(), String> {
        self.blocks.seal();
        self.damage.take().map_or(Ok(()), Err)
    }

    pub const fn len(&self) -> usize {
        self.blocks.len
    }

    /// Each key with its value and revision.
    pub fn iter(&self) -> impl Iterator<Item = (Part<'_>, Part<'_>, u64)> {
        self.blocks.iter()
    }
}

/// A retained message of the checkpoint.
pub(super) struct RetainedEntry<'a> {
    pub tenant: &'a str,
    pub summary: Summary<'a>,
    /// The body of its record, unless the limit was reached.
    pub body: Option<&'a [u8]>,
}

/// The retained messages in order: whole up to a limit, and as summaries beyond it.
pub(super) struct Retained {
    blocks: Blocks,
    /// The bytes that are left for whole messages.
    room: usize,
    pub sizes: ByTenant,
    damage: Option<String>,
}

impl Retained {
    pub fn new(limit: Option<usize>) -> Retained {
        Retained {
            blocks: Blocks::default(),
            room: limit.unwrap_or(usize::MAX),
            sizes: ByTenant::default(),
            damage: None,
        }
    }

    /// Adds the next entry of the table.
    pub fn add(&mut self, key: &[u8], raw: &[u8]) {
        self.sizes.add_retained(key, raw.len());
        let unsealed = unseal(key, raw).and_then(|(seq, body)| Some((seq, body, decode(body)?)));
        let Some((seq, body, Record::Append(view))) = unsealed else {
            self.damage.get_or_insert_with(|| damaged_message(key));
            return;
        };
        let room = self.room.checked_sub(size_when_restored(body));
        self.room = room.unwrap_or(self.room);
        let expires = view.message.expires.map_or(u64::MAX, |at| at.0);
        let body = if room.is_some() { body } else { &[] };
        self.blocks.push(key, &[&expires.to_le_bytes(), &view.size().to_le_bytes(), body], seq);
    }

    /// Ends the table. The error describes its first damaged entry.
    pub fn finish(&mut self) -> Result<(), String> {
        self.blocks.seal();
        self.damage.take().map_or(Ok(()), Err)
    }

    pub fn iter(&self) -> impl Iterator<Item = RetainedEntry<'_>> {
        self.blocks.iter().filter_map(|(key, value, seq)| {
            let (tenant_len, name) = key.bytes().split_first()?;
            let (tenant, topic) = std::str::from_utf8(name).ok()?.split_at_checked((*tenant_len).into())?;
            let (expires, rest) = value.bytes().split_first_chunk()?;
            let (size, body) = rest.split_first_chunk()?;
            let expires = Some(Wall(u64::from_le_bytes(*expires))).filter(|at| at.0 != u64::MAX);
            let summary = Summary { topic, seq: Seq(seq), size: u32::from_le_bytes(*size), expires };
            Some(RetainedEntry { tenant, summary, body: (!body.is_empty()).then_some(body) })
        })
    }
}
