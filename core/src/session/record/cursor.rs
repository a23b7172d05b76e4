//! The cursors of sessions and groups. [`super::cursor_format`] stores them.

use crate::ids::SessionUid;
use crate::message::QoS;
use crate::session::rewinds::Rewinds;
use crate::store::position::{Partition, Position, Seq};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// An outbound QoS 1 or 2 message whose exchange with the client has not finished.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StoredInflight {
    pub packet_id: u16,
    /// Position in the log. The sequence is 0 if the message is not logged.
    pub pos: (Partition, Seq),
    pub qos: QoS,
    pub retain: bool,
    /// PUBREC was received: PUBREL follows, never PUBLISH again.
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
    /// The `uid` of the session that the cursor belongs to.
    pub owner: SessionUid,
    /// The log position after which the session resumes reading.
    pub base: Position,
    pub stamp: Stamp,
    pub inflight: Vec<StoredInflight>,
    /// Every replay up to this number is either listed in `replays` or finished.
    pub replays_upto: u64,
    pub replays: Vec<StoredReplay>,
    /// How far it has received the [history](crate::history) of each of these filters.
    pub history: Vec<(Box<str>, Position)>,
}

impl CursorRecord {
    pub fn history_by_filter(&self) -> BTreeMap<&str, &Position> {
        self.history.iter().map(|(filter, received)| (&**filter, received)).collect()
    }
}

/// Relates a cursor to the newer position that its shard may have stored for many sessions at once: in a watermark or,
/// from cluster level 5, in a cursor page. The stored number does not say which. Run IDs are random, so no version equals one.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Stamp(pub(super) u64);

impl Stamp {
    /// The session had caught up with the log and had no logged message queued, so its cursor is not rewritten while it is
    /// idle. A restore advances it to the watermark of this run of the shard (its lifetime until a restart).
    pub const fn idle_in(run: u64) -> Stamp {
        Stamp(run)
    }

    /// The run whose watermark applies, if there is such a watermark.
    pub const fn idle_run(self) -> u64 {
        self.0
    }

    /// An entry of a cursor page replaces the cursor if it has a higher version.
    pub const fn versioned(version: u64) -> Stamp {
        Stamp(version)
    }

    pub const fn version(self) -> u64 {
        self.0
    }
}

/// How far a shared group has got. Every message up to `base` is finished unless it is listed.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct GroupCursor {
    /// The ID under which a restore has stored messages for this group alone.
    pub restored_uid: Option<SessionUid>,
    pub base: Position,
    pub unfinished: Vec<UnfinishedDelivery>,
    pub rewinds: Rewinds,
    /// Messages that a member has started at QoS 2. They are not delivered again, whatever `base` and `unfinished` say.
    pub started: BTreeSet<Seq>,
    /// The members that may have started further messages at QoS 2.
    pub roster: BTreeSet<SessionUid>,
}

impl GroupCursor {
    /// The messages up to `base` that the next leader delivers again.
    pub fn to_repeat(&self) -> impl Iterator<Item = Seq> {
        self.unfinished.iter().filter(|entry| !entry.is_started).map(|entry| entry.pos.1)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct UnfinishedDelivery {
    pub pos: (Partition, Seq),
    /// The format requires this and `retain`. A leader reads both from the log instead.
    pub qos: QoS,
    pub retain: bool,
    /// A member has started it at QoS 2, so the message only holds its key.
    pub is_started: bool,
}
