//! The binary encoding of stored session state. Each value starts with a format number. A value in an unknown
//! format is reported and left untouched.
//!
//! A session is stored under several keys: one `SessionRecord` (identity, expiry and will), one
//! `FilterRecord` per subscription, and one `CursorRecord` (how far the session has got in the message log,
//! and its unacknowledged messages). A shared subscription's group has a cursor too. A *position* names a
//! point in the log, and a *replay* is the delivery of retained messages after a SUBSCRIBE.

use crate::codec::SubOptions;
use crate::field::Added;
use crate::identity::Claims;
use crate::ids::{NodeId, SessionUid, ShardIx};
use crate::message::QoS;
use crate::raw::{In, Out};
use crate::session::will::Will;
use crate::store::key::Space;
use crate::store::position::{Partition, Position, Seq};
use crate::time::Wall;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// The original format of all values in this file.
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

/// In [`SessionRecord::kind`], from cluster level 5: the session is offline, and only waits for its client or its expiry.
pub(crate) const DORMANT: u8 = 4;
/// In [`SessionRecord::kind`]: its user was a password user at its last login. Releases up to 0.1.3 ignore it.
pub(crate) const LISTED_OWNER: u8 = 16;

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
    pub cursor_page: Added<Option<u32>>,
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
    /// Flags, which a release ignores unless it knows them: [`crate::report::client_events::OWES_DISCONNECT`],
    /// [`super::presence::OWES_PRESENCE`], [`DORMANT`], [`LISTED_OWNER`] and [`super::maybe_sent::UNLISTED_DELIVERIES`].
    pub kind: u8,
}

/// One subscription of a session. Stored in [`crate::store::key::Space::Filter`], with the filter in the key.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct FilterRecord {
    /// The session that made the subscription. It differs from the current session's `uid` in a record that
    /// an earlier session with the same client ID left behind.
    pub owner: SessionUid,
    pub options: SubOptions,
    /// The MQTT Subscription Identifier; 0 if there is none.
    pub id: u32,
    /// The log position at which the subscription began. It receives only later messages.
    pub start: Position,
    /// The number of the retained replay that its SUBSCRIBE started; 0 if none. At QoS 0, it can hold a
    /// [downgrade](super::downgrade) instead.
    pub replay: u64,
    /// The log position at which a later SUBSCRIBE turned No Local off, if one did. The client receives its
    /// own messages only after this position.
    pub own_from: Option<Box<Position>>,
    /// The end of the log when this record was written. A restored replay uses it as its fence if the cursor
    /// has none. It is set only with a partitioned log; otherwise the record's revision is itself that
    /// position.
    pub written: Option<Position>,
}

/// An outbound QoS 1 or 2 message whose exchange with the client has not finished.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StoredInflight {
    pub packet_id: u16,
    /// Position in the log. The sequence is 0 if the message is not logged.
    pub pos: (Partition, Seq),
    pub qos: QoS,
    pub retain: bool,
    /// PUBREC was received: PUBREL follows, never PUBLISH again. In a group's cursor, a member has started the
    /// delivery, and the message only holds its key.
    pub released: bool,
    /// The message did not come from the log through one of the session's own subscriptions: a shared group
    /// or a retained replay sent it, or it was never logged. It therefore does not replace the copy that
    /// those subscriptions may be due.
    pub apart: bool,
    pub sub_ids: Vec<u32>,
    /// The topic, if this is a retained message that a replay sent. After a restart, the body is looked up by
    /// this topic instead of in the log.
    pub name: Option<Box<str>>,
}

/// An unfinished retained replay, as stored.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StoredReplay {
    pub filter: Box<str>,
    /// Identifies the replay within its session. The filter's record holds the same number.
    pub number: u64,
    /// The log position that separates the replay from the subscription: messages retained after it arrive
    /// through the subscription instead. `None` until the SUBSCRIBE is acknowledged.
    pub fence: Option<Position>,
    /// The last topic that left the session's queue, after which the replay resumes; empty if there is none
    /// yet.
    pub after: Box<str>,
}

/// Value of [`crate::store::key::Space::Cursor`]. Every message up to `base` is finished unless it is in
/// flight. The low-water mark is therefore below the oldest in-flight message, and the finished messages
/// above it are known exactly. The QoS 2 window is in the same record, because a finished QoS 2 message must
/// leave the window atomically with the cursor update that covers it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct CursorRecord {
    /// The `uid` of the session that the cursor belongs to. In a group's cursor it is normally 0. The
    /// exception is a group restored from a backup (`transfer.rs`): some messages may be stored for that
    /// group alone, under an ID that it has to remember. Such IDs are even, and those of sessions are odd.
    pub owner: SessionUid,
    /// The log position after which the session resumes reading.
    pub base: Position,
    /// If the session had caught up with the log and had no logged message queued, the random ID of the
    /// shard's run (its lifetime until a restart); otherwise 0. The cursor of such a session is not rewritten
    /// while it is idle. Instead, the shard stores one position for all of them, the watermark, and a restore
    /// advances `base` to the watermark that has the same run ID.
    ///
    /// With cursor pages there are no watermarks, and this is the version of the write.
    pub live: u64,
    pub inflight: Vec<StoredInflight>,
    /// Every replay up to this number is either listed in `replays` or finished.
    pub replays_upto: u64,
    pub replays: Vec<StoredReplay>,
}

/// Value of [`crate::store::key::Space::Group`] in a cluster. A single node stores only the cursor.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct GroupRecord {
    /// The node and shard that lead it.
    pub leader: NodeId,
    pub shard: ShardIx,
    pub cursor: CursorRecord,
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
        Some(GroupRecord { leader, shard, cursor: CursorRecord::decode(input.0)? })
    }
}

/// Decodes and re-encodes a value of `space`, for round-trip tests. `None` if the value is unreadable or
/// belongs to another component.
#[must_use]
pub fn rewritten(space: Space, raw: &[u8]) -> Option<Bytes> {
    match space {
        Space::Session => SessionRecord::decode(raw).map(|r| r.encode()),
        Space::Filter => FilterRecord::decode(raw).map(|r| r.encode()),
        Space::Cursor => CursorRecord::decode(raw).map(|r| r.encode()),
        Space::Group => GroupRecord::decode(raw)
            .map(|r| r.encode())
            .or_else(|| CursorRecord::decode(raw).map(|r| r.encode())),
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
        out.u8(self.kind);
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
        if let Some(page) = *self.cursor_page {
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
        let flags = input.u8()?;
        let kind = input.u8()?;
        let expiry_secs = input.u32()?;
        let away_since = if flags & 2 != 0 { Some(Wall(input.u64()?)) } else { None };
        let principal = if flags & 4 != 0 { Some(Box::from(input.str()?)) } else { None };
        let will = if flags & 8 != 0 {
            let bits = input.u8()?;
            let delay_secs = input.u32()?;
            let expiry = input.u32()?;
            Some(Will {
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
        let (persistent, moved) = (flags & 1 != 0, flags & 16 != 0);
        let claims = if format != FORMAT { input.claims()? } else { Claims::default() };
        let cursor_page = Added::from(if flags & 32 != 0 { Some(input.u32()?) } else { None });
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
            kind,
        })
    }
}

impl FilterRecord {
    /// The record of a filter that `session` has removed while messages after `start` were in flight. It names the inverted ID, so
    /// earlier releases take it for a leftover of another session.
    pub fn removed(session: SessionUid, start: Position) -> FilterRecord {
        let options = SubOptions::new(QoS::AtLeastOnce);
        FilterRecord {
            owner: SessionUid(!session.0),
            options,
            id: 0,
            start,
            replay: 0,
            own_from: None,
            written: None,
        }
    }

    pub const fn is_removed_by(&self, session: SessionUid) -> bool {
        self.owner.0 == !session.0
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Out::default();
        out.u8(if self.written.is_some() { FORMAT_PARTITIONS } else { FORMAT_REPLAYS });
        out.u64(self.owner.0);
        out.u8(self.options.to_bits());
        out.u32(self.id);
        out.position(&self.start);
        out.u64(self.replay);
        let own_from = self.own_from.as_deref().cloned().unwrap_or_default();
        if let Some(written) = &self.written {
            out.position(&own_from);
            out.position(written);
        } else if own_from != Position::start() {
            out.u64(own_from.get(Partition(0)).0);
        }
        Bytes::from(out.0)
    }

    pub fn decode(raw: &[u8]) -> Option<FilterRecord> {
        let mut input = In(raw);
        let format = filter_or_cursor_format(&mut input)?;
        let owner = SessionUid(input.u64()?);
        let options = SubOptions::from_bits(input.u8()?)?;
        let id = input.u32()?;
        let start = input.position()?;
        let replay = if format == FORMAT { 0 } else { input.u64()? };
        let (own_from, written) = if format == FORMAT_PARTITIONS {
            (input.position()?, Some(input.position()?))
        } else {
            (Position::at(Partition(0), Seq(if input.0.is_empty() { 0 } else { input.u64()? })), None)
        };
        let own_from = (own_from != Position::start()).then(|| Box::new(own_from));
        input.end(FilterRecord { owner, options, id, start, replay, own_from, written })
    }
}

impl CursorRecord {
    pub fn encode(&self) -> Bytes {
        let mut out = Out::default();
        let multi_partition =
            self.replays.iter().flat_map(|replay| &replay.fence).any(|fence| fence.iter().count() > 1);
        out.u8(if multi_partition { FORMAT_PARTITIONS } else { FORMAT_REPLAYS });
        out.u64(self.owner.0);
        out.u64(self.live);
        out.position(&self.base);
        out.u32(self.inflight.len() as u32);
        for entry in &self.inflight {
            out.u16(entry.packet_id);
            out.u16(entry.pos.0.0);
            out.u64(entry.pos.1.0);
            out.u8(entry.qos as u8
                | u8::from(entry.retain) << 2
                | u8::from(entry.released) << 3
                | u8::from(entry.name.is_some()) << 4
                | u8::from(entry.apart) << 5);
            out.u16(entry.sub_ids.len() as u16);
            for id in &entry.sub_ids {
                out.u32(*id);
            }
            if let Some(name) = &entry.name {
                out.bytes(name.as_bytes());
            }
        }
        out.u64(self.replays_upto);
        out.u32(self.replays.len() as u32);
        for replay in &self.replays {
            out.bytes(replay.filter.as_bytes());
            out.u64(replay.number);
            // Sequences start at 1, so 0 encodes a missing fence.
            let fence = replay.fence.clone().unwrap_or_default();
            if multi_partition {
                out.position(&fence);
            } else {
                let (partition, seq) = fence.iter().next().unwrap_or_default();
                out.u16(partition.0);
                out.u64(seq.0);
            }
            out.bytes(replay.after.as_bytes());
        }
        Bytes::from(out.0)
    }

    pub fn decode(raw: &[u8]) -> Option<CursorRecord> {
        let mut input = In(raw);
        let format = filter_or_cursor_format(&mut input)?;
        let owner = SessionUid(input.u64()?);
        let live = input.u64()?;
        let base = input.position()?;
        let n = input.u32()?;
        let mut inflight = Vec::new();
        for _ in 0..n {
            let packet_id = input.u16()?;
            let partition = Partition(input.u16()?);
            let seq = Seq(input.u64()?);
            let bits = input.u8()?;
            let ids = input.u16()?;
            let sub_ids = (0..ids).map(|_| input.u32()).collect::<Option<Vec<u32>>>()?;
            let name = if bits & 16 != 0 { Some(Box::from(input.str()?)) } else { None };
            inflight.push(StoredInflight {
                packet_id,
                pos: (partition, seq),
                qos: QoS::from_bits(bits & 3)?,
                retain: bits & 4 != 0,
                released: bits & 8 != 0,
                apart: bits & 32 != 0,
                sub_ids,
                name,
            });
        }
        let (mut replays_upto, mut replays) = (0, Vec::new());
        if format != FORMAT {
            replays_upto = input.u64()?;
            for _ in 0..input.u32()? {
                let (filter, number) = (Box::from(input.str()?), input.u64()?);
                let fence = if format == FORMAT_PARTITIONS {
                    input.position()?
                } else {
                    Position::at(Partition(input.u16()?), Seq(input.u64()?))
                };
                let fence = (fence != Position::start()).then_some(fence);
                replays.push(StoredReplay { filter, number, fence, after: Box::from(input.str()?) });
            }
        }
        input.end(CursorRecord { owner, base, live, inflight, replays_upto, replays })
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
    use super::{CursorRecord, FilterRecord, SessionRecord, StoredInflight, StoredReplay};
    use crate::codec::SubOptions;
    use crate::identity::Claims;
    use crate::ids::{NodeId, SessionUid};
    use crate::message::QoS;
    use crate::session::will::Will;
    use crate::store::position::{Partition, Position, Seq};
    use crate::time::Wall;
    use alloc::boxed::Box;
    use alloc::sync::Arc;
    use alloc::vec;

    #[test]
    fn session_records_round_trip_and_truncated_ones_are_rejected() {
        let session = SessionRecord {
            cursor_page: None.into(),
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
                qos: QoS::ExactlyOnce,
                retain: true,
                delay_secs: 5,
                expiry_secs: Some(9),
                topic: Box::from("w"),
                props: Box::from(&b"\x01\x00"[..]),
                payload: Box::from(&b"bye"[..]),
            }),
            kind: 0,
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
            owner: SessionUid(7),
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
        for filter in [filter, changed] {
            assert_eq!(FilterRecord::decode(&filter.encode()), Some(filter));
        }
        let cursor = CursorRecord {
            owner: SessionUid(7),
            base: Position::at(Partition(2), Seq(1 << 40)),
            live: 77,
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
    fn subscriptions_and_cursors_stored_in_the_first_format_are_still_readable() {
        let mut filter = vec![1, 0, 0, 0, 0, 0, 0, 0, 7, 1, 0, 0, 0, 5, 0, 0];
        let read = FilterRecord::decode(&filter).map(|f| (f.owner, f.id, f.replay));
        assert_eq!(read, Some((SessionUid(7), 5, 0)));
        filter[0] = 3;
        assert_eq!(FilterRecord::decode(&filter), None);
        let mut cursor = vec![0; 23];
        cursor[0] = 1;
        assert_eq!(CursorRecord::decode(&cursor), Some(CursorRecord::default()));
    }
}
