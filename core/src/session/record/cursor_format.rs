//! The format that the cursors of sessions and groups share.
//!
//! Its one list of replays also holds two other things, in entries that earlier releases ignore:
//!
//! | Entry | `filter` | `number` | `fence` |
//! | --- | --- | --- | --- |
//! | A session's progress in a history | The filter | 0, which no replay has | The received position |
//! | A group's rewind | `rewind` | The time to repeat from | The end of the repetition |
//! | The end of the log at a group's latest rewind | `head` | 0 | That end |
//!
//! A group's `owner` is its restored ID or 0, and `released` marks the deliveries that a member has started.
//!
//! A group's cursor can end with optional fields of the form `tag u8 | length u32 | value`. Readers skip unknown tags, but
//! release 0.1.3 rejects any field, so a cluster needs level 6 for them. Tag 2 holds the sequences of the started messages, and
//! tag 3 the session IDs of the roster, each as a `u64`.

use super::{CursorRecord, GroupCursor, Stamp, StoredInflight, StoredReplay, UnfinishedDelivery};
use super::{FORMAT, FORMAT_PARTITIONS, FORMAT_REPLAYS, filter_or_cursor_format};
use crate::ids::SessionUid;
use crate::message::QoS;
use crate::raw::{In, Out};
use crate::session::reread::Reread;
use crate::session::rewinds::Rewinds;
use crate::store::position::{Partition, Position, Seq};
use crate::time::Wall;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;

const HISTORY_NUMBER: u64 = 0;
const REWIND: &str = "rewind";
const REWIND_HEAD: &str = "head";
const TAG_REREAD: u8 = 1;
const TAG_STARTED: u8 = 2;
const TAG_ROSTER: u8 = 3;

struct RawCursor {
    owner: SessionUid,
    base: Position,
    stamp: u64,
    inflight: Vec<StoredInflight>,
    replays_upto: u64,
    replays: Vec<StoredReplay>,
}

crate::field::fields! { RawCursor { owner, base, stamp, inflight, replays_upto, replays } }
crate::field::in_raw_form!(CursorRecord);

crate::field::fields! {
    GroupCursor { restored_uid, base, unfinished, rewinds, started, roster }
    UnfinishedDelivery { pos, qos, retain, is_started }
}

fn list_entry(name: &str, number: u64, position: &Position) -> StoredReplay {
    StoredReplay { filter: name.into(), number, fence: Some(position.clone()), after: "".into() }
}

/// Appends an optional field, unless it would be empty.
fn put_numbers(out: &mut Out, tag: u8, numbers: impl Iterator<Item = u64>) {
    let mut value = Out::default();
    numbers.for_each(|number| value.u64(number));
    if !value.0.is_empty() {
        out.u8(tag);
        out.bytes(&value.0);
    }
}

fn take_numbers<T: Ord>(value: &[u8], wrap: impl Fn(u64) -> T) -> Option<BTreeSet<T>> {
    value.chunks(size_of::<u64>()).map(|number| In(number).u64().map(&wrap)).collect()
}

impl CursorRecord {
    pub fn encode(&self) -> Bytes {
        Bytes::from(self.to_raw().encode().0)
    }

    pub fn decode(raw: &[u8]) -> Option<CursorRecord> {
        let mut input = In(raw);
        let cursor = RawCursor::decode(&mut input)?;
        input.end(CursorRecord::from_raw(cursor))
    }

    fn to_raw(&self) -> RawCursor {
        let CursorRecord { owner, base, stamp, inflight, replays_upto, mut replays, history } = self.clone();
        replays.extend(history.iter().map(|(filter, received)| list_entry(filter, HISTORY_NUMBER, received)));
        RawCursor { owner, base, stamp: stamp.0, inflight, replays_upto, replays }
    }

    fn from_raw(raw: RawCursor) -> CursorRecord {
        let RawCursor { owner, base, stamp, inflight, replays_upto, mut replays } = raw;
        let history = replays.extract_if(.., |entry| entry.number == HISTORY_NUMBER);
        let history = history.filter_map(|entry| Some((entry.filter, entry.fence?))).collect();
        CursorRecord { owner, base, stamp: Stamp(stamp), inflight, replays_upto, replays, history }
    }
}

impl GroupCursor {
    pub fn encode(&self) -> Bytes {
        let mut out = self.to_raw().encode();
        if let Some(value) = self.rewinds.reread().encode() {
            out.u8(TAG_REREAD);
            out.bytes(&value);
        }
        put_numbers(&mut out, TAG_STARTED, self.started.iter().map(|seq| seq.0));
        put_numbers(&mut out, TAG_ROSTER, self.roster.iter().map(|uid| uid.0));
        Bytes::from(out.0)
    }

    pub fn decode(raw: &[u8]) -> Option<GroupCursor> {
        let mut input = In(raw);
        let cursor = RawCursor::decode(&mut input)?;
        let mut reread = Reread::default();
        let (mut started, mut roster) = (BTreeSet::new(), BTreeSet::new());
        while let Some(tag) = input.u8() {
            let value = input.bytes()?;
            match tag {
                TAG_REREAD => reread = Reread::decode(value)?,
                TAG_STARTED => started = take_numbers(value, Seq)?,
                TAG_ROSTER => roster = take_numbers(value, SessionUid)?,
                _ => {}
            }
        }
        Some(GroupCursor { started, roster, ..GroupCursor::from_raw(cursor, reread) })
    }

    fn to_raw(&self) -> RawCursor {
        let inflight = Vec::from_iter(self.unfinished.iter().map(|entry| StoredInflight {
            packet_id: 0,
            pos: entry.pos,
            qos: entry.qos,
            retain: entry.retain,
            released: entry.is_started,
            apart: true,
            sub_ids: Vec::new(),
            name: None,
        }));
        let (ranges, head) = self.rewinds.parts();
        let mut replays = Vec::from_iter(ranges.iter().map(|(end, since)| list_entry(REWIND, since.0, end)));
        if !replays.is_empty() {
            replays.push(list_entry(REWIND_HEAD, 0, head));
        }
        let owner = self.restored_uid.unwrap_or(SessionUid(0));
        RawCursor { owner, base: self.base.clone(), stamp: 0, inflight, replays_upto: 0, replays }
    }

    fn from_raw(raw: RawCursor, reread: Reread) -> GroupCursor {
        let mut ranges = Vec::new();
        let mut head = Position::start();
        for entry in raw.replays {
            let position = entry.fence.unwrap_or_default();
            match &*entry.filter {
                REWIND_HEAD => head = position,
                _ => ranges.push((position, Wall(entry.number))),
            }
        }
        let unfinished = raw.inflight.iter().map(|&StoredInflight { pos, qos, retain, released, .. }| {
            UnfinishedDelivery { pos, qos, retain, is_started: released }
        });
        GroupCursor {
            restored_uid: (raw.owner != SessionUid(0)).then_some(raw.owner),
            base: raw.base,
            unfinished: unfinished.collect(),
            rewinds: Rewinds::from_parts(ranges, head, reread),
            ..GroupCursor::default()
        }
    }
}

impl RawCursor {
    fn encode(&self) -> Out {
        let mut out = Out::default();
        let multi_partition =
            self.replays.iter().flat_map(|replay| &replay.fence).any(|fence| fence.iter().count() > 1);
        out.u8(if multi_partition { FORMAT_PARTITIONS } else { FORMAT_REPLAYS });
        out.u64(self.owner.0);
        out.u64(self.stamp);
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
        out
    }

    fn decode(input: &mut In<'_>) -> Option<RawCursor> {
        let format = filter_or_cursor_format(input)?;
        let owner = SessionUid(input.u64()?);
        let stamp = input.u64()?;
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
        let mut replays_upto = 0;
        let mut replays = Vec::new();
        if format != FORMAT {
            replays_upto = input.u64()?;
            for _ in 0..input.u32()? {
                let filter = Box::from(input.str()?);
                let number = input.u64()?;
                let fence = if format == FORMAT_PARTITIONS {
                    input.position()?
                } else {
                    Position::at(Partition(input.u16()?), Seq(input.u64()?))
                };
                let fence = (fence != Position::start()).then_some(fence);
                replays.push(StoredReplay { filter, number, fence, after: Box::from(input.str()?) });
            }
        }
        Some(RawCursor { owner, base, stamp, inflight, replays_upto, replays })
    }
}
