//! The outbound window of a session: its unfinished QoS 1 and 2 deliveries and their packet IDs, in order.

use crate::message::{Message, QoS};
use crate::origin;
use crate::planted::{Planted, is_planted};
use crate::session::feed::Source;
use crate::sparse::Sparse;
use crate::store::position::{Partition, Seq};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use smallvec::SmallVec;

/// The stage of an outbound QoS 1 or 2 exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// QoS 2 in a persistent session: the packet ID is not yet durable, so PUBLISH has not been sent.
    Reserving,
    /// PUBLISH sent; awaiting PUBACK or PUBREC.
    Sent,
    /// PUBREC received. That is not yet durable, so PUBREL has not been sent.
    Releasing,
    /// PUBREL sent; awaiting PUBCOMP.
    Released,
    /// PUBACK or PUBREC received for a command, whose receipt is not yet durable. A cursor lists it as `Sent`.
    Confirming,
    /// PUBREC received, but an earlier QoS 2 command is `Confirming`, and PUBRELs keep their order [MQTT-4.6.0-4]. A cursor
    /// lists it as `Sent`.
    Received,
    /// PUBCOMP received for a group's message, which the group has yet to store as finished. A cursor lists it as `Released`.
    Completed,
}

/// One message in flight.
#[derive(Clone, Debug)]
pub(crate) struct Inflight {
    pub packet_id: u16,
    /// Number of packet IDs allocated up to and including this one.
    pub serial: u64,
    /// The body. `None` after a restart until it is reloaded, after PUBREC, and if it can never be resent.
    pub message: Option<Arc<Message>>,
    pub pos: Option<(Partition, Seq)>,
    pub source: Source,
    pub qos: QoS,
    pub retain: bool,
    pub sub_ids: SmallVec<u32, 1>,
    pub stage: Stage,
    /// It was sent as a command. This spares every other acknowledgement a look at the body.
    pub is_command: bool,
    /// Sent on the current connection.
    pub sent: bool,
    /// A purge has dropped it. The client can still acknowledge it on the current connection, but it is never sent again.
    pub is_purged: bool,
    /// In the `Reserving` and `Releasing` stages, the number of the cursor write that must be stored before
    /// the next packet of this exchange is sent.
    pub needs: u64,
}

impl Inflight {
    /// Whether this is the copy of the message at `pos` for the session's own subscriptions. A copy from a
    /// group or a retained replay can have the same position, but is a separate delivery.
    pub fn is_copy_of(&self, pos: (Partition, Seq)) -> bool {
        self.source == Source::Log && self.pos == Some(pos)
    }

    /// Whether its PUBLISH has yet to be sent or acknowledged.
    pub fn is_unacknowledged(&self) -> bool {
        matches!(self.stage, Stage::Reserving | Stage::Sent)
    }

    /// Whether the client's application may still get it. A client can hold a QoS 2 message back until its PUBREL.
    pub fn may_still_arrive(&self) -> bool {
        match self.stage {
            Stage::Reserving | Stage::Sent | Stage::Received | Stage::Releasing | Stage::Released => true,
            Stage::Confirming => self.qos == QoS::ExactlyOnce,
            Stage::Completed => false,
        }
    }

    /// Whether a group has sent it. Such a delivery is restored as a live one with a position.
    fn is_of_group(&self) -> bool {
        matches!(self.source, Source::Group { .. }) || self.source == Source::Live && self.pos.is_some()
    }

    /// Whether its outcome can have a receipt. That is unknown while the body is missing.
    pub fn may_be_command(&self) -> bool {
        !self.is_of_group()
            && self.message.as_ref().is_none_or(|message| origin::is_command(message.stored_props()))
    }
}

/// The in-flight window of one session.
#[derive(Debug)]
pub(crate) struct DeliveryWindow {
    /// In order of packet ID allocation.
    inflight: Sparse<VecDeque<Inflight>>,
    /// Window size: the lower of the client's Receive Maximum and the broker's limit [MQTT-3.3.4-9].
    size: u16,
    next_id: u16,
    /// The number of packet IDs allocated so far. Unlike `next_id`, it does not wrap around.
    serial: u64,
    /// Number of entries inherited from an earlier connection. Only a hint that avoids a search when it is 0.
    left_over: u32,
}

crate::field::fields! { DeliveryWindow { inflight, size, next_id, serial, left_over } }

/// Number of allocations before a packet ID can repeat: slightly less than the number of IDs.
const ID_CYCLE: u64 = 65_000;

impl Default for DeliveryWindow {
    fn default() -> DeliveryWindow {
        DeliveryWindow { inflight: Sparse::default(), size: u16::MAX, next_id: 1, serial: 0, left_over: 0 }
    }
}

impl DeliveryWindow {
    pub fn inflight(&self) -> &VecDeque<Inflight> {
        &self.inflight
    }

    /// The positions for which [`Inflight::is_copy_of`] holds, from `first` on, in ascending order.
    pub fn copies_from(&self, first: (Partition, Seq)) -> Vec<(Partition, Seq)> {
        let own = self.inflight().iter().filter(|entry| entry.source == Source::Log);
        let mut positions = Vec::from_iter(own.filter_map(|entry| entry.pos).filter(|pos| *pos >= first));
        positions.sort_unstable();
        positions
    }

    pub const fn size(&self) -> u16 {
        self.size
    }

    pub(super) fn set_size(&mut self, size: u16) {
        self.size = size;
    }

    /// Whether a connector has stopped its deliveries.
    pub const fn is_closed(&self) -> bool {
        self.size == 0
    }

    /// Closes the window. The entries after `last_kept` count as unsent, and lose the bodies that the log has.
    pub(super) fn close(&mut self, last_kept: u16) {
        self.size = 0;
        let kept = self.find(last_kept).map_or(0, |index| index + 1);
        for entry in self.inflight.range_mut(kept..) {
            entry.sent = false;
            if entry.source == Source::Log && entry.stage == Stage::Sent {
                entry.message = None;
            }
        }
    }

    pub fn push(&mut self, entry: Inflight) {
        self.inflight.push_back(entry);
    }

    fn entries_mut(&mut self) -> impl Iterator<Item = &mut Inflight> {
        self.inflight.if_allocated().into_iter().flatten()
    }

    pub fn bodies_mut(&mut self) -> impl Iterator<Item = &mut Arc<Message>> {
        self.entries_mut().filter_map(|entry| entry.message.as_mut())
    }

    pub fn get_mut(&mut self, index: usize) -> Option<&mut Inflight> {
        self.inflight.get_mut(index)
    }

    #[inline]
    pub fn remove(&mut self, index: usize) -> Option<Inflight> {
        let inflight = self.inflight.if_allocated()?;
        // Clients acknowledge in order, so the general removal is rarely needed.
        if index == 0 { inflight.pop_front() } else { inflight.remove(index) }
    }

    pub fn retain(&mut self, keep: impl FnMut(&Inflight) -> bool) {
        if let Some(inflight) = self.inflight.if_allocated() {
            inflight.retain(keep);
        }
    }

    /// The entries whose PUBLISH may have to be resent, so that their bodies can be reloaded.
    pub fn unacknowledged_mut(&mut self) -> impl Iterator<Item = &mut Inflight> {
        self.entries_mut().filter(|entry| entry.stage == Stage::Sent)
    }

    /// Whether a QoS 2 message on `topic` has left the queue but waits for its packet ID to be stored.
    pub fn is_reserving(&self, topic: &str) -> bool {
        let reserving = self.inflight.iter().filter(|entry| entry.stage == Stage::Reserving);
        reserving.filter_map(|entry| entry.message.as_ref()).any(|message| message.topic() == topic)
    }

    /// Whether a QoS 2 command before the entry at `index` waits for its receipt.
    #[inline]
    pub fn follows_unconfirmed(&self, index: usize) -> bool {
        let mut earlier = self.inflight().range(..index);
        earlier.any(|entry| entry.qos == QoS::ExactlyOnce && entry.stage == Stage::Confirming)
    }

    /// Marks the unacknowledged messages as purged, and returns how many were not before. Retained messages and those of
    /// groups stay, because their senders track them.
    pub fn mark_purged(&mut self) -> u64 {
        let mut count = 0;
        for entry in self.entries_mut().filter(|entry| entry.is_unacknowledged() && !entry.is_purged) {
            if !entry.is_of_group() && !matches!(entry.source, Source::Retained { .. }) {
                entry.is_purged = true;
                count += 1;
            }
        }
        count
    }

    /// Ends the purged exchanges that the current connection has not begun. The client may have recorded a QoS 2 packet ID,
    /// so that exchange ends with a PUBREL, after the cursor write `next_write`.
    pub fn end_purged(&mut self, next_write: u64) {
        let Some(inflight) = self.inflight.if_allocated() else { return };
        inflight.retain_mut(|entry| {
            if !entry.is_purged || entry.sent || !entry.is_unacknowledged() {
                return true;
            }
            let needs_release = entry.qos == QoS::ExactlyOnce && entry.stage == Stage::Sent;
            (entry.stage, entry.needs, entry.message) = (Stage::Releasing, next_write, None);
            needs_release
        });
        self.free_if_empty();
    }

    /// Records that the connection has ended.
    pub(super) fn mark_all_unsent(&mut self) {
        self.entries_mut().for_each(|entry| entry.sent = false);
    }

    pub(super) fn free_if_empty(&mut self) {
        if self.inflight.is_empty() {
            self.inflight = Sparse::default();
        }
    }

    /// Records that a new connection has inherited all entries.
    pub fn inherit(&mut self) {
        self.left_over = self.inflight.len() as u32;
    }

    /// Prepares a pass that resends entries, and returns the number already sent on this connection.
    pub fn begin_resend(&mut self) -> usize {
        if is_planted(Planted::ResentOutOfOrder) && self.inflight.iter().all(|e| !e.sent) {
            self.inflight.make_contiguous().reverse();
        }
        self.inflight.iter().filter(|e| e.sent).count()
    }

    /// Ends a pass that reached the last entry.
    pub fn end_resend(&mut self) {
        if !self.has_unsent() {
            self.left_over = 0;
        }
    }

    /// Whether the window has room for another message.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.inflight.len() < self.size as usize + usize::from(is_planted(Planted::WindowOffByOne))
    }

    /// Allocates an unused packet ID [MQTT-2.2.1-4] and returns it with its serial number. The window must
    /// have room.
    ///
    /// IDs increase and wrap around. They cannot collide until the oldest in-flight message is a full cycle
    /// old, so only then is the window searched.
    pub fn next_id(&mut self) -> (u16, u64) {
        let may_collide = self.inflight.front().is_some_and(|f| self.serial - f.serial >= ID_CYCLE);
        loop {
            let id = self.next_id;
            self.next_id = if id == u16::MAX { 1 } else { id + 1 };
            if !(may_collide && self.inflight.iter().any(|f| f.packet_id == id)) {
                self.serial += 1;
                return (id, self.serial);
            }
        }
    }

    /// After a restart, continues after the IDs in use. Their age is unknown, so collisions are checked.
    pub fn resume_ids(&mut self) {
        if let Some(last) = self.inflight.back() {
            self.serial = ID_CYCLE;
            self.next_id = if last.packet_id == u16::MAX { 1 } else { last.packet_id + 1 };
        }
    }

    /// Whether a message from an earlier connection has yet to be resent on this one. Such entries precede
    /// all new ones. Entries that wait for the store rather than for the window do not count.
    #[inline]
    pub fn has_unsent(&self) -> bool {
        self.left_over > 0
            && self.inflight.iter().any(|f| !f.sent && matches!(f.stage, Stage::Sent | Stage::Released))
    }

    /// The index of the message with this packet ID. Clients acknowledge in order, so it is usually the
    /// first.
    #[inline]
    pub fn find(&self, packet_id: u16) -> Option<usize> {
        self.inflight.iter().position(|f| f.packet_id == packet_id)
    }

    /// The size of the parts that are allocated on first use, without their contents.
    pub fn boxed_bytes(&self) -> usize {
        self.inflight.boxed_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::{DeliveryWindow, Inflight, Stage};
    use crate::message::QoS;
    use crate::session::feed::Source;
    use alloc::collections::VecDeque;
    use smallvec::SmallVec;

    fn entry((packet_id, serial): (u16, u64)) -> Inflight {
        Inflight {
            packet_id,
            serial,
            message: None,
            pos: None,
            source: Source::Live,
            qos: QoS::AtLeastOnce,
            retain: false,
            sub_ids: SmallVec::new(),
            stage: Stage::Sent,
            is_command: false,
            sent: true,
            is_purged: false,
            needs: 0,
        }
    }

    #[test]
    fn packet_ids_are_never_zero_and_never_in_use() {
        let mut out = DeliveryWindow { size: 5, ..DeliveryWindow::default() };
        for round in 0..200_000u32 {
            let (id, serial) = out.next_id();
            assert_ne!(id, 0);
            assert!(out.find(id).is_none(), "round {round}");
            out.inflight.push_back(entry((id, serial)));
            // The first message stays in flight for a full cycle of IDs.
            if out.inflight.len() == 5 {
                let victim = if round % 150_000 == 149_999 { 0 } else { 1 + (round as usize % 4) };
                out.inflight.remove(victim);
            }
        }
    }

    /// [MQTT-2.2.1-4]
    #[test]
    fn packet_ids_in_use_are_not_reallocated_after_a_restart() {
        let mut out = DeliveryWindow {
            inflight: VecDeque::from([entry((1, 0)), entry((40_000, 0))]).into(),
            ..DeliveryWindow::default()
        };
        out.resume_ids();
        for _ in 0..60_000 {
            assert!(![1, 40_000].contains(&out.next_id().0));
        }
    }
}
