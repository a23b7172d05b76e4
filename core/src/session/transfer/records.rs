//! Collects a tenant's stored records one by one. Those of a session stay encoded, because a fleet has millions.

use super::Unreadable;
use crate::erasure::Erasure;
use crate::ids::SessionUid;
use crate::session::holder;
use crate::session::record::{
    CursorRecord, FilterRecord, GroupCursor, GroupRecord, RawFilter, SessionRecord, StoredFilter,
    decode_watermark, parse_inbound_tail,
};
use crate::store::key::{Key, Space};
use crate::store::position::Position;
use crate::topic;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::{Buf, BufMut};

/// Checks the syntax of a filter, but not its size.
const UNLIMITED: topic::Limits =
    topic::Limits { max_bytes: u16::MAX, max_levels: u16::MAX, max_plus: u16::MAX };

/// A valid record.
enum Parsed<'a> {
    /// `tail` is the part of the key after the client ID.
    OfSession {
        client: &'a str,
        space: Space,
        tail: &'a [u8],
    },
    Group {
        name: &'a str,
        filter: &'a [u8],
        cursor: Box<GroupCursor>,
    },
    Watermark {
        shard: u16,
        run: u64,
        position: Position,
    },
}

/// Splits the rest of a key at its first NUL, into the client ID or group name and what follows it.
fn split(rest: &[u8]) -> Option<(&str, &[u8])> {
    let end = rest.iter().position(|byte| *byte == 0).unwrap_or(rest.len());
    Some((core::str::from_utf8(&rest[..end]).ok()?, rest.get(end + 1..).unwrap_or_default()))
}

fn parse<'a>(tenant: &str, key: &'a Key, value: &[u8]) -> Option<Parsed<'a>> {
    let (space, _, rest) = key.split().filter(|(_, owner, _)| *owner == tenant)?;
    if space == Space::Watermark {
        let (run, position) = decode_watermark(value)?;
        return Some(Parsed::Watermark { shard: u16::from_be_bytes(rest.try_into().ok()?), run, position });
    }
    let (name, tail) = split(rest)?;
    let is_valid = match space {
        Space::Session => SessionRecord::decode(value).is_some(),
        Space::Cursor => CursorRecord::decode(value).is_some(),
        Space::Filter => {
            let filter = core::str::from_utf8(tail).ok()?;
            let inner = topic::split_share(filter).ok()?.map_or(filter, |shared| shared.filter);
            topic::check_filter(inner, &UNLIMITED).is_ok() && RawFilter::decode(value).is_some()
        }
        Space::Inbound => parse_inbound_tail(tail).is_some(),
        Space::Group => {
            let led = GroupRecord::decode(value).map(|record| record.cursor);
            let cursor = led.or_else(|| GroupCursor::decode(value))?;
            return Some(Parsed::Group { name, filter: tail, cursor: Box::new(cursor) });
        }
        Space::Window | Space::Watermark | Space::Admin | Space::Node | Space::Outbox | Space::Owner => false,
    };
    is_valid.then_some(Parsed::OfSession { client: name, space, tail })
}

/// The records of one client ID. Each is its space, and then its tail and value with their lengths.
#[derive(Debug, Default)]
pub(super) struct Packed(Vec<u8>);

/// A session's records, without those that an earlier session of its client has left behind.
pub(super) struct Unpacked<'a> {
    pub record: SessionRecord,
    pub cursor: CursorRecord,
    pub filters: Vec<(&'a str, FilterRecord)>,
    /// The filters through which it has messages in flight, but no subscription.
    pub removed: Vec<&'a str>,
    pub inbound: Vec<u16>,
}

fn take_part<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = bytes.try_get_u32().ok()?;
    bytes.split_off(..length as usize)
}

impl Packed {
    fn push(&mut self, space: Space, tail: &[u8], value: &[u8]) {
        self.0.put_u8(space as u8);
        for part in [tail, value] {
            self.0.put_u32(part.len() as u32);
            self.0.put_slice(part);
        }
    }

    pub fn shrink(&mut self) {
        // An allocator need not move a block that shrinks by less than half.
        self.0 = self.0.clone();
    }

    /// The tail and value of each record in a space.
    fn of_space(&self, wanted: Space) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = &self.0[..];
        core::iter::from_fn(move || {
            loop {
                let space = rest.try_get_u8().ok()?;
                let record = (take_part(&mut rest)?, take_part(&mut rest)?);
                if space == wanted as u8 {
                    return Some(record);
                }
            }
        })
    }

    /// `None` if there is no session record.
    pub fn unpack(&self) -> Option<Unpacked<'_>> {
        let record = SessionRecord::decode(self.of_space(Space::Session).last()?.1)?;
        let cursor = self.of_space(Space::Cursor).last().and_then(|(_, value)| CursorRecord::decode(value));
        let cursor = cursor.filter(|cursor| cursor.owner == record.uid).unwrap_or_default();
        let mut filters = Vec::new();
        let mut removed = Vec::new();
        for (tail, value) in self.of_space(Space::Filter) {
            let filter = core::str::from_utf8(tail).ok()?;
            match RawFilter::decode(value)?.of(record.uid) {
                StoredFilter::Subscribed(stored) => filters.push((filter, stored)),
                StoredFilter::Removed { .. } => removed.push(filter),
                StoredFilter::Leftover => {}
            }
        }
        let inbound = self.of_space(Space::Inbound).filter_map(|(tail, _)| parse_inbound_tail(tail));
        let inbound = inbound.filter(|(_, owner)| *owner == record.uid).map(|(id, _)| id).collect();
        Some(Unpacked { record, cursor, filters, removed, inbound })
    }
}

/// The records from which a [`super::Transfer`] is built. They can arrive in any order.
#[derive(Debug, Default)]
pub struct Records {
    pub(super) tenant: Box<str>,
    pub(super) clients: BTreeMap<Box<str>, Packed>,
    pub(super) filter_count: usize,
    /// By name and filter.
    pub(super) groups: BTreeMap<(Box<str>, Box<[u8]>), GroupCursor>,
    /// The highest ID of a group.
    pub(super) last_group: SessionUid,
    pub(super) watermarks: BTreeMap<u16, (u64, Position)>,
}

impl Records {
    /// Starts without any record.
    #[must_use]
    pub fn new(tenant: &str) -> Records {
        Records { tenant: tenant.into(), ..Records::default() }
    }

    /// Checks a record as [`Records::add`] would.
    ///
    /// # Errors
    /// It is malformed, or belongs to another tenant.
    pub fn check(tenant: &str, key: &Key, value: &[u8]) -> Result<(), Unreadable> {
        parse(tenant, key, value).map(drop).ok_or_else(|| Unreadable(key.clone()))
    }

    /// Whether this is the record of a session that one of the erasures ends: its client's own, or that of a delayed publish which
    /// it covers. A session's other records have no effect without this one.
    #[must_use]
    pub fn is_erased(erasures: &[Erasure], key: &Key, value: &[u8]) -> bool {
        let Some((Space::Session, _, rest)) = key.split() else { return false };
        let Some((client, _)) = split(rest) else { return false };
        if !holder::is_holder(client) {
            return erasures.iter().any(|erasure| erasure.names_client(client));
        }
        let Some(SessionRecord { will: Some(will), away_since, .. }) = SessionRecord::decode(value) else {
            return false;
        };
        holder::is_erased(erasures, client, &will.topic, away_since.unwrap_or_default())
    }

    /// Adds a record.
    ///
    /// # Errors
    /// It is malformed, or belongs to another tenant.
    pub fn add(&mut self, key: &Key, value: &[u8]) -> Result<(), Unreadable> {
        match parse(&self.tenant, key, value).ok_or_else(|| Unreadable(key.clone()))? {
            Parsed::OfSession { client, space, tail } => {
                self.filter_count += usize::from(space == Space::Filter);
                self.clients.entry(client.into()).or_default().push(space, tail, value);
            }
            Parsed::Group { name, filter, cursor } => {
                self.last_group = self.last_group.max(cursor.restored_uid.unwrap_or_default());
                self.groups.insert((name.into(), filter.into()), *cursor);
            }
            Parsed::Watermark { shard, run, position } => {
                self.watermarks.insert(shard, (run, position));
            }
        }
        Ok(())
    }
}
