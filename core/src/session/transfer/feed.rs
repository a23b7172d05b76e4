//! Tracks which messages are owed to one reader of the log: a persistent session's QoS 1 or 2 subscription, or a shared group.

use crate::history;
use crate::ids::SessionUid;
use crate::message::{Message, QoS};
use crate::session::downgrade::Downgrade;
use crate::session::record::UnfinishedDelivery;
use crate::session::rewinds::Rewinds;
use crate::store::position::{Position, Seq};
use crate::time::Wall;
use crate::timeline::Timeline;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

#[derive(Debug, Default)]
pub(super) struct Feed {
    pub filter: Box<str>,
    /// The ID of the session or group.
    pub reader: SessionUid,
    /// The matching messages after this position of the old log are owed.
    pub floor: Position,
    /// The reader's cursor position. It replaces `floor` for messages that were stored for particular
    /// readers, because the start of the subscription does not apply to those.
    pub base: Position,
    pub no_local: bool,
    /// Its first message has been planned.
    pub started: bool,
    /// The position in the new log just before that message, once it is stored.
    pub start: Option<Position>,
    /// Most subscriptions have none.
    pub exceptions: Option<Box<Exceptions>>,
}

/// What makes a reader's messages differ from those after its floor.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Exceptions {
    /// This transfer has assigned the reader's ID. In the old log, that ID can only mean a group that has ended.
    pub is_new_reader: bool,
    /// A group's unacknowledged messages. They are owed even though they are not after the floor.
    pub unfinished: BTreeSet<Seq>,
    /// Messages that are not owed again, because they are in flight and move with the session's window.
    pub held: BTreeSet<Seq>,
    /// The session's own messages up to here are not owed.
    pub own_from: Position,
    pub downgrade: Option<Downgrade>,
    /// A replay is not owed earlier messages of the history.
    pub since: Wall,
    /// Where a replay was subscribed to. It is owed what follows, even if a slow clock has dated that before `since`.
    pub subscribed: Position,
    pub rewinds: Rewinds,
    /// The new sequences of a group's unfinished messages that a session has in flight.
    pub claimable: Vec<Seq>,
}

impl Exceptions {
    pub fn if_any(self) -> Option<Box<Exceptions>> {
        (self != Exceptions::default()).then(|| Box::new(self))
    }
}

impl Feed {
    pub fn unfinished(&self) -> impl Iterator<Item = Seq> {
        self.exceptions.iter().flat_map(|exceptions| &exceptions.unfinished).copied()
    }

    /// A single node's group accepts a member's claim only to a message that its cursor lists.
    pub fn claimable_deliveries(&self) -> Vec<UnfinishedDelivery> {
        let delivery = |seq: &Seq| UnfinishedDelivery {
            pos: seq.located(),
            qos: QoS::AtLeastOnce,
            retain: false,
            is_started: false,
        };
        self.exceptions.iter().flat_map(|exceptions| &exceptions.claimable).map(delivery).collect()
    }

    pub fn is_owed(&self, seq: Seq, message: &Message, only: Option<&[SessionUid]>) -> bool {
        if only.is_some_and(|readers| !readers.contains(&self.reader)) {
            return false;
        }
        let covered = |position: &Position| position.covers(seq.partition(), seq);
        let is_copy = only.is_some();
        let is_unread = !covered(if is_copy { &self.base } else { &self.floor });
        let Some(exceptions) = &self.exceptions else { return is_unread };
        let is_unfinished = exceptions.unfinished.contains(&seq);
        (is_unread || is_unfinished)
            && !(is_copy && exceptions.is_new_reader)
            && !exceptions.held.contains(&seq)
            && exceptions.downgrade.as_ref().is_none_or(|downgrade| covered(downgrade.until()))
            && (history::is_since(message, exceptions.since) || !covered(&exceptions.subscribed))
            && !exceptions.rewinds.skip(seq, message, is_copy, is_unfinished, &Timeline::default())
            && !(message.publisher == self.reader && covered(&exceptions.own_from))
    }
}
