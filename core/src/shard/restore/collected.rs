//! The stored records of a shard's sessions, between their arrival and the end of a restore.

use crate::field::{Field, Sink, Source};
use crate::ids::TenantId;
use crate::session::record::SessionRecord;
use crate::store::key::Space;
use crate::store::position::Seq;
use alloc::vec::Vec;

/// The size of a block of records, unless one record is larger.
const BLOCK_BYTES: usize = 256 << 10;

/// A stored record of a session.
#[derive(Clone, Copy)]
pub(super) struct RawRecord<'a> {
    pub space: Space,
    pub client_id: &'a [u8],
    /// The part of the key after the client ID.
    pub tail: &'a [u8],
    pub value: &'a [u8],
    pub revision: Seq,
}

/// Where a record's client ID, tail and value follow each other.
#[derive(Clone, Copy, Debug)]
struct Entry {
    tenant: TenantId,
    block: u32,
    offset: u32,
    client_id_len: u32,
    tail_len: u32,
    value_len: u32,
    revision: Seq,
    space: Space,
}

/// It copies the records into blocks, because a fleet has millions.
#[derive(Debug, Default)]
pub(super) struct Collected {
    blocks: Vec<Vec<u8>>,
    entries: Vec<Entry>,
}

impl Collected {
    pub fn push(&mut self, tenant: TenantId, record: RawRecord<'_>) {
        let RawRecord { space, client_id, tail, value, revision } = record;
        let bytes = client_id.len() + tail.len() + value.len();
        if self.blocks.last().is_none_or(|block| block.len() + bytes > BLOCK_BYTES) {
            self.blocks.push(Vec::new());
        }
        let number = self.blocks.len() - 1;
        let block = &mut self.blocks[number];
        self.entries.push(Entry {
            tenant,
            block: number as u32,
            offset: block.len() as u32,
            client_id_len: client_id.len() as u32,
            tail_len: tail.len() as u32,
            value_len: value.len() as u32,
            revision,
            space,
        });
        if number > 0 && block.is_empty() {
            block.reserve(BLOCK_BYTES);
        }
        for part in [client_id, tail, value] {
            block.extend_from_slice(part);
        }
    }

    pub fn tenants(&self) -> impl Iterator<Item = TenantId> {
        self.entries.iter().map(|entry| entry.tenant)
    }

    /// Orders the records by tenant and client ID. A store supplies each key space in order, so this only merges them.
    pub fn sort(&mut self) {
        self.entries.sort_by(|a, b| owner(&self.blocks, a).cmp(&owner(&self.blocks, b)));
    }

    /// The records of each session, once they are sorted.
    pub fn sessions(
        &self,
    ) -> impl Iterator<Item = (TenantId, &[u8], impl Iterator<Item = RawRecord<'_>> + Clone)> {
        self.entries.chunk_by(|a, b| owner(&self.blocks, a) == owner(&self.blocks, b)).map(|entries| {
            let (tenant, client_id) = owner(&self.blocks, &entries[0]);
            (tenant, client_id, entries.iter().map(|entry| self.record(entry)))
        })
    }

    fn record(&self, entry: &Entry) -> RawRecord<'_> {
        let bytes = &self.blocks[entry.block as usize][entry.offset as usize..];
        let (client_id, rest) = bytes.split_at(entry.client_id_len as usize);
        let (tail, rest) = rest.split_at(entry.tail_len as usize);
        RawRecord {
            space: entry.space,
            client_id,
            tail,
            value: &rest[..entry.value_len as usize],
            revision: entry.revision,
        }
    }
}

fn owner<'a>(blocks: &'a [Vec<u8>], entry: &Entry) -> (TenantId, &'a [u8]) {
    (entry.tenant, &blocks[entry.block as usize][entry.offset as usize..][..entry.client_id_len as usize])
}

impl Field for Collected {
    fn put(&self, out: &mut Sink) {
        self.entries.len().put(out);
        for entry in &self.entries {
            let record = self.record(entry);
            (entry.tenant, record.space as u8, record.revision).put(out);
            out.raw(record.client_id);
            out.raw(record.tail);
            // A session's record holds its will.
            let session =
                if record.space == Space::Session { SessionRecord::decode(record.value) } else { None };
            session.put(out);
            if session.is_none() {
                out.raw(if record.space == Space::Session { &[] } else { record.value });
            }
        }
    }

    fn take(from: &mut Source<'_>) -> Option<Collected> {
        let mut collected = Collected::default();
        for _ in 0..from.number()? {
            let (tenant, space, revision) = Field::take(from)?;
            let space = Space::from_byte(space)?;
            let client_id = from.raw()?;
            let tail = from.raw()?;
            let session = <Option<SessionRecord> as Field>::take(from)?.map(|session| session.encode());
            let value = match &session {
                Some(encoded) => &encoded[..],
                None => from.raw()?,
            };
            collected.push(tenant, RawRecord { space, client_id, tail, value, revision });
        }
        Some(collected)
    }
}
