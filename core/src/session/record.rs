//! The binary encoding of stored session state. Each value starts with a format number. A value in an unknown
//! format is reported and left untouched.
//!
//! A session is stored under several keys: one `SessionRecord` (identity, expiry and will), one
//! `FilterRecord` per subscription, and one `CursorRecord` (how far the session has got in the message log,
//! and its unacknowledged messages). A shared subscription's group has a `GroupCursor`. A *position* names a
//! point in the log, and a *replay* is the delivery of retained messages after a SUBSCRIBE.

mod cursor;
mod cursor_format;
mod filter;

pub(crate) use cursor::{CursorRecord, GroupCursor, Stamp, StoredInflight, StoredReplay, UnfinishedDelivery};
pub(crate) use filter::{FilterRecord, RawFilter, StoredFilter};

use crate::identity::Claims;
use crate::ids::{NodeId, SessionUid, ShardIx};
use crate::message::QoS;
use crate::raw::{In, Out};
use crate::session::ExpiryClock;
use crate::session::will::Will;
use crate::store::key::Space;
use crate::store::position::Position;
use crate::time::Wall;
use alloc::boxed::Box;
use bytes::Bytes;

/// The original format of all values.
const FORMAT: u8 = 1;
/// Format of filters and cursors that include retained replays. The original format is still read.
const FORMAT_REPLAYS: u8 = 2;
/// Format of a session record that includes claims.
const FORMAT_CLAIMS: u8 = 2;
/// Format of session and group records in a cluster. It names the owning node, and includes a session's
/// claims.
const FORMAT_NODE: u8 = 3;
/// Format of filters and cursors that hold multi-partition positions instead of single sequences.
const FORMAT_PARTITIONS: u8 = 4;

/// One byte of a session record, in the order of its bits.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct SessionFlags {
    /// The client is connected, and a connector wants the event when that ends.
    pub owes_disconnect: bool,
    /// The client may be shown as online, so the record's owner has to correct that.
    pub owes_presence: bool,
    /// From cluster level 5: the session is offline, and only waits for its client or its expiry.
    pub is_dormant: bool,
    /// An earlier connection may have received messages that the cursor does not list.
    pub has_unlisted_deliveries: bool,
    /// Its user was a password user at its last login.
    pub has_listed_owner: bool,
    pub expiry_clock: ExpiryClock,
    /// The bits of later releases, which are kept.
    pub unknown: u8,
}

crate::field::in_raw_form!(SessionFlags);

impl SessionFlags {
    fn to_raw(self) -> u8 {
        u8::from(self.owes_disconnect)
            | u8::from(self.owes_presence) << 1
            | u8::from(self.is_dormant) << 2
            | u8::from(self.has_unlisted_deliveries) << 3
            | u8::from(self.has_listed_owner) << 4
            | u8::from(self.expiry_clock == ExpiryClock::Uptime) << 5
            | self.unknown << 6
    }

    const fn from_raw(bits: u8) -> SessionFlags {
        SessionFlags {
            owes_disconnect: bits & 1 != 0,
            owes_presence: bits & 2 != 0,
            is_dormant: bits & 4 != 0,
            has_unlisted_deliveries: bits & 8 != 0,
            has_listed_owner: bits & 16 != 0,
            expiry_clock: if bits & 32 != 0 { ExpiryClock::Uptime } else { ExpiryClock::Elapsed },
            unknown: bits >> 6,
        }
    }
}

/// A session's identity, owner, expiry and will. Stored in [`crate::store::key::Space::Session`].
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SessionRecord {
    /// Distinguishes this session from earlier and later ones with the same client ID.
    pub uid: SessionUid,
    /// Increases with each connection. After a takeover, the previous owner can no longer write.
    pub epoch: u64,
    /// The index of the shard that serves the session.
    pub owner: u16,
    /// The node that serves the session; 0 on a single node.
    pub node: NodeId,
    /// The number of its [cursor page](crate::cluster::cursor_page), while it is connected to a cluster of level 5.
    pub cursor_page: Option<u32>,
    pub persistent: bool,
    pub expiry_secs: u32,
    /// When it went offline; `None` while connected.
    pub away_since: Option<Wall>,
    /// Its client was redirected to another node.
    pub moved: bool,
    /// The user that the session belongs to; `None` if anonymous.
    pub principal: Option<Box<str>>,
    /// Claims for evaluating permissions while the session is offline.
    pub claims: Claims,
    pub will: Option<Will>,
    pub flags: SessionFlags,
}

/// Value of [`crate::store::key::Space::Group`] in a cluster. A single node stores only the cursor.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct GroupRecord {
    /// The node and shard that lead it.
    pub leader: NodeId,
    pub shard: ShardIx,
    pub cursor: GroupCursor,
}

impl GroupRecord {
    pub fn encode(&self) -> Bytes {
        let mut out = Out::default();
        out.u8(FORMAT_NODE);
        out.u64(self.leader.0);
        out.u16(self.shard.0);
        out.0.extend_from_slice(&self.cursor.encode());
        Bytes::from(out.0)
    }

    pub fn decode(raw: &[u8]) -> Option<GroupRecord> {
        let mut input = In(raw);
        input.u8().filter(|f| *f == FORMAT_NODE)?;
        let leader = NodeId(input.u64()?);
        let shard = ShardIx(input.u16()?);
        Some(GroupRecord { leader, shard, cursor: GroupCursor::decode(input.0)? })
    }
}

/// Decodes and re-encodes a value of `space`, for round-trip tests. `None` if the value is unreadable or
/// belongs to another component.
#[must_use]
pub fn rewritten(space: Space, raw: &[u8]) -> Option<Bytes> {
    match space {
        Space::Session => SessionRecord::decode(raw).map(|r| r.encode()),
        Space::Filter => RawFilter::decode(raw).map(|r| r.encode()),
        Space::Cursor => CursorRecord::decode(raw).map(|r| r.encode()),
        Space::Group => GroupRecord::decode(raw)
            .map(|r| r.encode())
            .or_else(|| GroupCursor::decode(raw).map(|r| r.encode())),
        Space::Watermark => decode_watermark(raw).map(|(run, position)| encode_watermark(run, &position)),
        Space::Inbound => parse_inbound_tail(raw)
            .map(|(packet_id, owner)| Bytes::copy_from_slice(&inbound_tail(owner, packet_id))),
        Space::Window | Space::Admin | Space::Node | Space::Outbox | Space::Owner => None,
    }
}

/// Consumes the format byte; `None` unless it is `FORMAT`.
fn format(input: &mut In<'_>) -> Option<()> {
    (input.u8()? == FORMAT).then_some(())
}

/// Consumes and returns the format byte; `None` unless it is one of the three formats of filters and cursors.
fn filter_or_cursor_format(input: &mut In<'_>) -> Option<u8> {
    input.u8().filter(|f| matches!(*f, FORMAT | FORMAT_REPLAYS | FORMAT_PARTITIONS))
}

impl SessionRecord {
    pub fn encode(&self) -> Bytes {
        let mut out = Out::default();
        // Claims are stored in a cluster, or if they describe the user (superuser, attributes or groups). The
        // address of the last connection is a claim too, but only a will needs it.
        let clustered = self.node != NodeId::default();
        let claims =
            clustered || self.claims.says_something() || self.will.is_some() && self.claims.source.is_some();
        out.u8(match (clustered, claims) {
            (true, _) => FORMAT_NODE,
            (false, true) => FORMAT_CLAIMS,
            (false, false) => FORMAT,
        });
        if clustered {
            out.u64(self.node.0);
        }
        out.u64(self.uid.0);
        out.u64(self.epoch);
        out.u16(self.owner);
        out.u8(u8::from(self.persistent)
            | u8::from(self.away_since.is_some()) << 1
            | u8::from(self.principal.is_some()) << 2
            | u8::from(self.will.is_some()) << 3
            | u8::from(self.moved) << 4
            | u8::from(self.cursor_page.is_some()) << 5);
        out.u8(self.flags.to_raw());
        out.u32(self.expiry_secs);
        if let Some(at) = self.away_since {
            out.u64(at.0);
        }
        if let Some(principal) = &self.principal {
            out.bytes(principal.as_bytes());
        }
        if let Some(will) = &self.will {
            out.u8(will.qos as u8 | u8::from(will.retain) << 2 | u8::from(will.expiry_secs.is_some()) << 3);
            out.u32(will.delay_secs);
            out.u32(will.expiry_secs.unwrap_or(0));
            out.bytes(will.topic.as_bytes());
            out.bytes(&will.props);
            out.bytes(&will.payload);
        }
        if claims {
            out.claims(&self.claims);
        }
        if let Some(page) = self.cursor_page {
            out.u32(page);
        }
        Bytes::from(out.0)
    }

    pub fn decode(raw: &[u8]) -> Option<SessionRecord> {
        let mut input = In(raw);
        let format = input.u8().filter(|f| matches!(*f, FORMAT | FORMAT_CLAIMS | FORMAT_NODE))?;
        let node = NodeId(if format == FORMAT_NODE { input.u64()? } else { 0 });
        let uid = SessionUid(input.u64()?);
        let epoch = input.u64()?;
        let owner = input.u16()?;
        let bits = input.u8()?;
        let flags = SessionFlags::from_raw(input.u8()?);
        let expiry_secs = input.u32()?;
        let away_since = if bits & 2 != 0 { Some(Wall(input.u64()?)) } else { None };
        let principal = if bits & 4 != 0 { Some(Box::from(input.str()?)) } else { None };
        let will = if bits & 8 != 0 {
            let bits = input.u8()?;
            let delay_secs = input.u32()?;
            let expiry = input.u32()?;
            Some(Will {
                was_routed: Default::default(),
                qos: QoS::from_bits(bits & 3)?,
                retain: bits & 4 != 0,
                delay_secs,
                expiry_secs: (bits & 8 != 0).then_some(expiry),
                topic: Box::from(input.str()?),
                props: Box::from(input.bytes()?),
                payload: Box::from(input.bytes()?),
            })
        } else {
            None
        };
        let persistent = bits & 1 != 0;
        let moved = bits & 16 != 0;
        let claims = if format != FORMAT { input.claims()? } else { Claims::default() };
        let cursor_page = if bits & 32 != 0 { Some(input.u32()?) } else { None };
        input.end(SessionRecord {
            cursor_page,
            uid,
            epoch,
            owner,
            node,
            persistent,
            expiry_secs,
            away_since,
            moved,
            principal,
            claims,
            will,
            flags,
        })
    }
}

/// The suffix of a [`crate::store::key::Space::Inbound`] key: the receiving session and the packet ID.
/// Including the session keeps an earlier session's leftover key from matching a new message.
pub(crate) fn inbound_tail(owner: SessionUid, packet_id: u16) -> [u8; 10] {
    let mut tail = [0; 10];
    tail[..8].copy_from_slice(&owner.0.to_be_bytes());
    tail[8..].copy_from_slice(&packet_id.to_be_bytes());
    tail
}

/// The inverse of [`inbound_tail`].
pub(crate) fn parse_inbound_tail(raw: &[u8]) -> Option<(u16, SessionUid)> {
    let mut input = In(raw);
    let owner = SessionUid(input.u64()?);
    let packet_id = input.u16()?;
    input.end((packet_id, owner))
}

/// Encodes a watermark. `run` identifies one lifetime of the shard that writes it.
pub(crate) fn encode_watermark(run: u64, position: &Position) -> Bytes {
    let mut out = Out::default();
    out.u8(FORMAT);
    out.u64(run);
    out.position(position);
    Bytes::from(out.0)
}

/// The inverse of [`encode_watermark`].
pub(crate) fn decode_watermark(raw: &[u8]) -> Option<(u64, Position)> {
    let mut input = In(raw);
    format(&mut input)?;
    let run = input.u64()?;
    let position = input.position()?;
    input.end((run, position))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::SubOptions;
    use crate::identity::Claims;
    use crate::ids::{NodeId, SessionUid};
    use crate::message::QoS;
    use crate::session::downgrade::Downgrade;
    use crate::session::rewinds::Rewinds;
    use crate::session::will::Will;
    use crate::store::position::{Partition, Position, Seq};
    use crate::time::Wall;
    use alloc::boxed::Box;
    use alloc::sync::Arc;
    use alloc::vec;
    use core::assert_matches;

    #[test]
    fn session_records_round_trip_and_truncated_ones_are_rejected() {
        let session = SessionRecord {
            cursor_page: None,
            uid: SessionUid(7),
            epoch: 3,
            owner: 1,
            node: NodeId(0),
            persistent: true,
            expiry_secs: 60,
            away_since: Some(Wall(99)),
            moved: true,
            principal: Some(Box::from("ann")),
            claims: Claims {
                superuser: true,
                attributes: Some(Arc::new([(Box::from("site"), Box::from("berlin"))].into())),
                groups: Some([Box::from("night"), Box::from("day")].into()),
                source: Some(core::net::IpAddr::from([192, 0, 2, 7])),
            },
            will: Some(Will {
                was_routed: Default::default(),
                qos: QoS::ExactlyOnce,
                retain: true,
                delay_secs: 5,
                expiry_secs: Some(9),
                topic: Box::from("w"),
                props: Box::from(&b"\x01\x00"[..]),
                payload: Box::from(&b"bye"[..]),
            }),
            flags: Default::default(),
        };
        let raw = session.encode();
        assert_eq!(SessionRecord::decode(&raw), Some(session.clone()));
        for n in 0..raw.len() {
            assert_eq!(SessionRecord::decode(&raw[..n]), None);
        }
        // A record without claims keeps the original format.
        let plain = SessionRecord { claims: Claims::default(), ..session.clone() };
        let raw = plain.encode();
        assert_eq!((raw[0], SessionRecord::decode(&raw)), (1, Some(plain.clone())));
        let source = Some(core::net::IpAddr::from([0xfe80, 0, 0, 0, 0, 0, 0, 1]));
        let addressed = SessionRecord { claims: Claims { source, ..Claims::default() }, ..session };
        assert_eq!(SessionRecord::decode(&addressed.encode()), Some(addressed));
        let clustered = SessionRecord { node: NodeId(9), ..plain.clone() };
        let raw = clustered.encode();
        assert_eq!((raw[0], SessionRecord::decode(&raw)), (3, Some(clustered)));
        let filter = FilterRecord {
            downgrade: None,
            options: SubOptions {
                qos: QoS::AtLeastOnce,
                no_local: true,
                retain_as_published: false,
                retain_handling: 2,
            },
            id: 268_435_455,
            start: Position::at(Partition(0), Seq(12)),
            replay: 9,
            own_from: None,
            written: None,
        };
        let changed =
            FilterRecord { own_from: Some(Box::new(Position::from_iter([Seq(13)]))), ..filter.clone() };
        let downgraded = FilterRecord {
            options: SubOptions::new(QoS::AtMostOnce),
            replay: 0,
            downgrade: Some(Downgrade::new(QoS::ExactlyOnce, &Position::from_iter([Seq(14)]))),
            ..filter.clone()
        };
        let read = |raw: &[u8], session| RawFilter::decode(raw).map(|raw| raw.of(SessionUid(session)));
        for filter in [filter, changed, downgraded] {
            let raw = filter.clone().encode(SessionUid(7));
            let removed = RawFilter::removed(SessionUid(7), filter.start.clone()).encode();
            assert_eq!(read(&removed, 7), Some(StoredFilter::Removed { start: filter.start.clone() }));
            assert_eq!(read(&removed, 9), Some(StoredFilter::Leftover));
            assert_eq!(read(&raw, 7), Some(StoredFilter::Subscribed(filter)));
            assert_eq!(read(&raw, 9), Some(StoredFilter::Leftover));
        }
        let cursor = CursorRecord {
            owner: SessionUid(7),
            base: Position::at(Partition(2), Seq(1 << 40)),
            stamp: Stamp::idle_in(77),
            history: vec![("h".into(), Position::from_iter([Seq(3)]))],
            inflight: vec![
                StoredInflight {
                    packet_id: 65_535,
                    pos: (Partition(2), Seq(5)),
                    qos: QoS::ExactlyOnce,
                    retain: false,
                    released: true,
                    apart: true,
                    sub_ids: vec![1, 2],
                    name: Some(Box::from("a/b")),
                },
                StoredInflight {
                    packet_id: 1,
                    pos: (Partition(0), Seq(6)),
                    qos: QoS::AtLeastOnce,
                    retain: true,
                    released: false,
                    apart: false,
                    sub_ids: vec![],
                    name: None,
                },
            ],
            replays_upto: 4,
            replays: vec![StoredReplay {
                filter: Box::from("a/#"),
                number: 3,
                fence: Some(Position::from_iter([Seq(8)])),
                after: Box::from("a/b"),
            }],
        };
        assert_eq!(CursorRecord::decode(&cursor.encode()), Some(cursor));
    }

    #[test]
    fn a_groups_rewinds_and_started_deliveries_survive_storage() {
        let at = |seq| Position::from_iter([Seq(seq)]);
        let mut rewinds = Rewinds::default();
        rewinds.add(at(5), Wall(0), &at(6));
        rewinds.add(at(7), Wall(900), &at(8));
        let started = UnfinishedDelivery {
            pos: Seq(2).located(),
            qos: QoS::ExactlyOnce,
            retain: true,
            is_started: true,
        };
        let cursor = GroupCursor {
            restored_uid: Some(SessionUid(4)),
            base: at(3),
            unfinished: vec![started],
            rewinds,
            started: [Seq(2), Seq(6)].into(),
            roster: [SessionUid(9)].into(),
        };
        assert_eq!(GroupCursor::decode(&cursor.encode()), Some(cursor));
    }

    #[test]
    fn a_groups_cursor_omits_empty_fields_and_skips_unknown_ones() {
        let mut stored = GroupCursor::default().encode().to_vec();
        assert_eq!(CursorRecord::decode(&stored), Some(CursorRecord::default()));
        stored.extend([200, 0, 0, 0, 1]);
        assert_eq!(GroupCursor::decode(&stored), None);
        stored.push(7);
        assert_eq!(GroupCursor::decode(&stored), Some(GroupCursor::default()));
    }

    #[test]
    fn subscriptions_and_cursors_stored_in_the_first_format_are_still_readable() {
        let mut filter = vec![1, 0, 0, 0, 0, 0, 0, 0, 7, 1, 0, 0, 0, 5, 0, 0];
        let read = RawFilter::decode(&filter).map(|raw| raw.of(SessionUid(7)));
        assert_matches!(read, Some(StoredFilter::Subscribed(FilterRecord { id: 5, replay: 0, .. })));
        filter[0] = 3;
        assert!(RawFilter::decode(&filter).is_none());
        let mut cursor = vec![0; 23];
        cursor[0] = 1;
        assert_eq!(CursorRecord::decode(&cursor), Some(CursorRecord::default()));
    }
}
