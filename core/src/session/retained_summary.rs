//! Retained messages whose payloads stay in a single node's store.
//!
//! At startup, the store hands a shard a short summary of each retained message instead of the message
//! itself. Many summaries are packed into one restored record, under a reserved key.

use crate::raw::{In, Out};
use crate::store::key::{Key, Space};
use crate::store::port::Restored;
use crate::store::position::Seq;
use crate::time::Wall;
use alloc::vec::Vec;

const NAME: &[u8] = b"retained-index";

/// What a shard keeps of such a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary<'a> {
    /// Its topic.
    pub topic: &'a str,
    /// Its sequence.
    pub seq: Seq,
    /// The total bytes of its topic, properties and payload.
    pub size: u32,
    /// When it expires.
    pub expires: Option<Wall>,
}

/// Packs summaries of one tenant, to be restored in place of the messages.
#[derive(Debug, Default)]
pub struct Summaries(Vec<u8>);

impl Summaries {
    /// Adds a summary, and returns the encoded size of all summaries so far, in bytes.
    pub fn push(&mut self, summary: &Summary<'_>) -> usize {
        let mut out = Out(core::mem::take(&mut self.0));
        out.bytes(summary.topic.as_bytes());
        out.u64(summary.seq.0);
        out.u32(summary.size);
        out.u64(summary.expires.map_or(u64::MAX, |at| at.0));
        self.0 = out.0;
        self.0.len()
    }

    /// The record that carries them.
    pub fn into_record(self, tenant: &str) -> Restored {
        let value = self.0.into_boxed_slice().into();
        Restored::Key { key: Key::new(Space::Watermark, tenant, &[NAME]), value, revision: Seq(0) }
    }
}

/// The summaries in a record, if it carries any.
pub(crate) fn summaries<'a>(key: &'a Key, value: &'a [u8]) -> Option<impl Iterator<Item = Summary<'a>>> {
    let (Space::Watermark, _, NAME) = key.split()? else { return None };
    let mut input = In(value);
    let next = move || {
        let topic = input.str()?;
        let seq = Seq(input.u64()?);
        let size = input.u32()?;
        Some(Summary { topic, seq, size, expires: Some(Wall(input.u64()?)).filter(|at| at.0 != u64::MAX) })
    };
    Some(core::iter::from_fn(next))
}
