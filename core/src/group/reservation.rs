//! Keeps a single node's crash from repeating the QoS 0 messages that a group gets from a stream.
//!
//! Before it sends such a message, the group *reserves* all those in its memory: it stores a cursor that shows them as
//! delivered. A crash loses the reserved messages that are not sent yet, so the next flush, or a shutdown, lists them again.

use super::{Group, Groups};
use crate::context::Context;
use crate::message::QoS;
use crate::origin;
use crate::pending::timer::Timer;
use crate::session::feed::Queued;
use crate::store::position::{EMBEDDED, Seq};

/// Each cursor lists the other parked messages, so the next reservation waits a millisecond for this many of them.
const PARKED_PER_MS: u64 = 100;

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Reservation {
    /// Cursors omit the messages up to here.
    end: Option<Seq>,
    /// The messages up to here may be sent.
    stored_end: Seq,
    /// The number of cursor writes that have to finish before `end` is stored.
    writes_left: u64,
    /// The next reservation waits for [`Timer::GroupReservation`].
    is_paused: bool,
}

crate::field::fields! { Reservation { end, stored_end, writes_left, is_paused } }

impl Reservation {
    pub(super) const fn end(&self) -> Option<Seq> {
        self.end
    }

    pub(super) fn includes(&self, queued: &Queued) -> bool {
        is_history_only(queued) && queued.pos.zip(self.end).is_some_and(|((_, seq), end)| seq <= end)
    }

    /// Returns whether more messages may be sent now. Even a failed write allows that, because a full store needs its consumers.
    pub(super) fn end_write(&mut self) -> bool {
        let is_complete = self.writes_left == 1;
        self.writes_left = self.writes_left.saturating_sub(1);
        if is_complete {
            self.stored_end = self.end.unwrap_or_default();
        }
        is_complete
    }

    pub(super) fn cancel(&mut self) {
        *self = Reservation { is_paused: self.is_paused, ..Reservation::default() };
    }
}

/// Whether this is a QoS 0 message that is in the log only for a stream.
pub(super) fn is_history_only(queued: &Queued) -> bool {
    queued.qos == QoS::AtMostOnce && origin::is_history_only(queued.message.stored_props())
}

impl Group {
    /// A replay or a rewind must leave no gap, and in a cluster each reservation would be a replicated write.
    pub(super) fn uses_reservations(&self, cx: &Context) -> bool {
        self.cursor.is_needed() && !self.kind.is_replay() && self.rewinds.is_empty() && !cx.is_clustered()
    }

    pub(super) fn needs_reservation(&self, cx: &Context, queued: &Queued) -> bool {
        is_history_only(queued)
            && queued.pos.is_some_and(|(_, seq)| seq > self.reservation.stored_end)
            && self.uses_reservations(cx)
    }

    /// Lets the next cursor list the unsent messages again, or leaves that to a later flush.
    pub(super) fn expire_reservation(&mut self, cx: &mut Context) {
        let Some(end) = self.reservation.end else { return };
        // A page can be ahead of the shard's head, and an ordinary cursor cannot.
        let is_passed = self.feed.offered_up_to(&cx.clients.head).covers(EMBEDDED, end);
        if cx.draining || !self.uses_reservations(cx) || (self.reservation.writes_left == 0 && is_passed) {
            self.reservation.cancel();
        } else {
            self.cursor.request_flush(cx);
        }
    }
}

impl Groups {
    /// Starts to reserve the messages in a group's memory.
    pub(super) fn reserve(&mut self, cx: &mut Context, id: (u32, u32)) {
        let Some(group) = self.live(id) else { return };
        if cx.draining || group.reservation.writes_left > 0 || group.reservation.is_paused {
            return;
        }
        let newest = group.feed.pending().iter().chain(group.parked()).filter_map(|queued| queued.pos).max();
        group.reservation.end = newest.map(|(_, seq)| seq);
        group.reservation.writes_left = group.confirmations.writes_in_flight() + 1;
        let pause_ms =
            group.parked().filter(|queued| !is_history_only(queued)).count() as u64 / PARKED_PER_MS;
        if pause_ms > 0 {
            group.reservation.is_paused = true;
            let due = cx.clients.now.mono.after_millis(pause_ms);
            cx.set_timer(due, Timer::GroupReservation(id));
        }
        group.cursor.request_flush(cx);
        self.write_cursor(cx, id);
    }

    /// Handles [`Timer::GroupReservation`].
    pub(crate) fn resume_reservations(&mut self, cx: &mut Context, id: (u32, u32)) {
        let Some(group) = self.get(id) else { return };
        group.reservation.is_paused = false;
        self.assign(cx, id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::fixture::TENANT;
    use crate::effect::Effect;
    use crate::group::tests::{deliveries, group};
    use crate::ids::SessionUid;
    use crate::message::{Message, MessageParts};
    use crate::origin::Origin;
    use crate::session::outgoing::Outgoing;
    use crate::session::record::GroupCursor;
    use crate::store::port::{CommitResult, Write};
    use crate::time::Wall;
    use alloc::vec::Vec;

    /// A group that has been offered a stream's QoS 0 message with the sequence 1.
    fn reserving_group() -> (Groups, Context, (u32, u32)) {
        let (mut groups, mut cx, at) = group();
        let id = (at.idx, at.generation);
        groups.get(id).expect("the group exists").cursor.set_needed(&mut cx, true);
        groups.release_joins(&mut cx, id);
        let mut props = Vec::new();
        let mut origin = Origin::new(Wall(1), "p", None);
        origin.is_history_only = true;
        origin.encode(&mut props);
        let message = Message::new(&MessageParts {
            tenant: TENANT,
            qos: QoS::AtMostOnce,
            retain: false,
            expires: None,
            publisher: SessionUid(0),
            topic: "a",
            props: &props,
            payload: b"x",
        });
        groups.offer(&mut cx, id, &mut Outgoing::shared(&message, Some((EMBEDDED, Seq(1)))));
        (groups, cx, id)
    }

    fn last_cursor_owes_message(cx: &mut Context) -> bool {
        let Some(Effect::Commit { writes, .. }) = cx.effects.pop() else { panic!("no commit") };
        let Some(Write::Put { value, .. }) = writes.first() else { panic!("no cursor") };
        let cursor = GroupCursor::decode(value).expect("a valid cursor");
        !cursor.base.covers(EMBEDDED, Seq(1)) || !cursor.unfinished.is_empty()
    }

    #[test]
    fn a_streams_qos_0_message_is_sent_only_once_the_stored_cursor_has_passed_it() {
        let (mut groups, mut cx, id) = reserving_group();
        assert!(!last_cursor_owes_message(&mut cx));
        assert!(deliveries(&mut cx).is_empty());
        groups.cursor_stored(&mut cx, id, &CommitResult::Done { last: Seq(2) });
        assert_eq!(deliveries(&mut cx).len(), 1);
        groups.flush_cursors(&mut cx);
        assert!(!last_cursor_owes_message(&mut cx));
    }

    #[test]
    fn a_shutdown_keeps_a_reserved_message_that_was_not_sent() {
        let (mut groups, mut cx, id) = reserving_group();
        cx.draining = true;
        groups.flush_cursors(&mut cx);
        assert!(last_cursor_owes_message(&mut cx));
        groups.cursor_stored(&mut cx, id, &CommitResult::Done { last: Seq(2) });
        assert!(deliveries(&mut cx).is_empty());
    }
}
