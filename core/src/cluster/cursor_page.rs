//! The format of a *cursor page*, which stores the cursors of many connected sessions of one tenant in one write.
//!
//! A page is written unconditionally. Each entry instead names the revision of its session's record, and is void once
//! that record changes, so a former owner's late write has no effect.

use crate::ids::NodeId;
use crate::raw::{In, Out};
use crate::session::record::{CursorRecord, SessionRecord};
use crate::store::key::{Key, Space};
use crate::store::position::Seq;
use alloc::format;
use bytes::Bytes;

const FORMAT: u8 = 1;
/// The name that all pages have in [`Space::Owner`], in place of a node's ID.
const NAME: &str = "cursors";

pub(crate) fn key(tenant: &str, node: NodeId, shard: u16, page: u32) -> Key {
    Key::new(Space::Owner, tenant, &[NAME.as_bytes(), format!("{:016x}-{shard}-{page}", node.0).as_bytes()])
}

/// The node that writes a page. `None` for any other key.
pub fn writer_of(key: &Key) -> Option<NodeId> {
    let (Space::Owner, _, rest) = key.split()? else { return None };
    let name = rest.strip_prefix(NAME.as_bytes())?.strip_prefix(b"\0")?;
    u64::from_str_radix(core::str::from_utf8(name.get(..16)?).ok()?, 16).ok().map(NodeId)
}

/// The page that may hold a newer cursor of the session with this record.
pub fn key_of(tenant: &str, record: &[u8]) -> Option<Key> {
    let record = SessionRecord::decode(record)?;
    Some(key(tenant, record.node, record.owner, record.cursor_page?))
}

pub(crate) struct Entry<'a> {
    pub client: &'a str,
    /// The revision of the session's record.
    pub revision: Seq,
    pub cursor: &'a [u8],
}

pub(crate) fn encode<'a>(entries: impl Iterator<Item = Entry<'a>>) -> Bytes {
    let mut out = Out(alloc::vec![FORMAT]);
    for entry in entries {
        out.bytes(entry.client.as_bytes());
        out.u64(entry.revision.0);
        out.bytes(entry.cursor);
    }
    Bytes::from(out.0)
}

fn entries(page: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    let mut input = In(page.strip_prefix(&[FORMAT]).unwrap_or_default());
    core::iter::from_fn(move || {
        Some(Entry { client: input.str()?, revision: Seq(input.u64()?), cursor: input.bytes()? })
    })
}

/// The client IDs in a page.
pub fn clients(page: &[u8]) -> impl Iterator<Item = &str> {
    entries(page).map(|entry| entry.client)
}

/// A client's cursor in a page, if it replaces the value of its `own` cursor key. `revision` is that of its session record.
pub fn newer_cursor(page: &Bytes, client: &str, revision: Seq, own: Option<(&[u8], Seq)>) -> Option<Bytes> {
    let entry = entries(page).find(|entry| entry.client == client && entry.revision == revision)?;
    let version = |cursor| CursorRecord::decode(cursor).map(|cursor| cursor.stamp.version());
    let is_newer =
        own.is_none_or(|(own, written)| written < revision || version(own) < version(entry.cursor));
    is_newer.then(|| page.slice_ref(entry.cursor))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::record::Stamp;

    #[test]
    fn an_entry_counts_only_for_its_record_and_until_a_later_cursor_is_stored() {
        let cursor =
            |version| CursorRecord { stamp: Stamp::versioned(version), ..CursorRecord::default() }.encode();
        let page = encode([Entry { client: "a", revision: Seq(10), cursor: &cursor(5) }].into_iter());
        assert_eq!(newer_cursor(&page, "a", Seq(10), None), Some(cursor(5)));
        assert_eq!(newer_cursor(&page, "a", Seq(11), None), None);
        assert_eq!(newer_cursor(&page, "b", Seq(10), None), None);
        for (version, written, is_replaced) in [(9, 8, true), (4, 12, true), (5, 12, false), (6, 12, false)] {
            let found = newer_cursor(&page, "a", Seq(10), Some((&cursor(version), Seq(written))));
            assert_eq!(found.is_some(), is_replaced, "version {version} at {written}");
        }
    }
}
