//! The message queue of a receiver, which is a session or a shared group. A live receiver gets messages
//! through a bounded queue. Once that is full, the receiver is behind and reads from the log until it catches
//! up. The switch loses nothing, and the queue is the only memory that a slow receiver uses.
//!
//! The *log* is the store's ordered sequence of messages, and the *head* is the position up to which the
//! shard has offered it to its receivers. A message that no persistent session needs is normally not logged.
//! If it arrives while the receiver is behind, it can be *spilled*: appended to the log for this receiver
//! only, which then reads it in turn.

use crate::erasure::{Erasure, erase};
use crate::ids::OpId;
use crate::message::{Message, QoS};
use crate::peer::GroupRef;
use crate::peer::delivery::Delivery;
use crate::session::deferred::Deferred;
use crate::session::oversized::Oversized;
use crate::session::qos0_backlog::Qos0Backlog;
use crate::session::replays::ReplayPart;
use crate::sparse::{Empty, Sparse};
use crate::store::port::CommitResult;
use crate::store::position::{EMBEDDED, Partition, Position, Seq};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::hash::BuildHasher;
use smallvec::SmallVec;

/// An empty queue with room for more messages than this is freed. Only a QoS 0 backlog grows so large by default.
const MAX_IDLE_CAPACITY: usize = 1024;

/// The origin of a queued message, which determines what is updated when its delivery ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// A logged message, read from the log or delivered live. The cursor covers it.
    Log,
    /// A live message that is not logged.
    Live,
    /// A retained message.
    Retained { replay: ReplayPart },
    /// Assigned by a group's leader.
    Group { group: GroupRef, delivery: Delivery },
}

/// A message queued for one receiver.
#[derive(Clone, Debug)]
pub(crate) struct Queued {
    pub message: Arc<Message>,
    /// The message's place in the log; `None` if it is not logged.
    pub pos: Option<(Partition, Seq)>,
    pub source: Source,
    pub qos: QoS,
    pub retain: bool,
    pub sub_ids: SmallVec<u32, 1>,
}

impl Queued {
    /// Whether its outcome can have a receipt.
    #[inline]
    pub fn is_command(&self) -> bool {
        crate::origin::is_command(self.message.stored_props())
            && self.qos > QoS::AtMostOnce
            && !matches!(self.source, Source::Group { .. })
    }
}

/// A receiver's queue and its read position in the log.
#[derive(Debug, Default)]
pub(crate) struct Feed {
    queue: Sparse<Queue>,
    /// The receiver reads from the log. Live logged messages are skipped, and unlogged ones are spilled to
    /// the log.
    behind: bool,
    /// Every logged message up to here was queued or did not match. While the receiver is live, the shard's
    /// head applies instead.
    read_pos: Position,
    /// The last logged message that was offered live. A large fan-out reaches its receivers in several steps,
    /// so this may be ahead of the shard's head.
    offered: Sparse<Option<(Partition, Seq)>>,
    lag: Sparse<Lag>,
}

/// The queued messages and their totals.
#[derive(Debug, Default)]
struct Queue {
    messages: VecDeque<Queued>,
    bytes: usize,
    /// Number of QoS 0 messages. Live QoS 0 messages must not overtake them.
    qos0: u32,
    qos0_backlog: Qos0Backlog,
}

impl Empty for Queue {
    const EMPTY: &'static Queue =
        &Queue { messages: VecDeque::new(), bytes: 0, qos0: 0, qos0_backlog: Qos0Backlog::NONE };
}

impl Queue {
    /// Adds a message to the totals.
    #[inline]
    fn count(&mut self, queued: &Queued) {
        self.bytes += queued.message.size();
        self.qos0 += u32::from(queued.qos == QoS::AtMostOnce);
        self.qos0_backlog.add(queued);
    }

    fn recount(&mut self) {
        let messages = core::mem::take(self).messages;
        for queued in &messages {
            self.count(queued);
        }
        self.messages = messages;
    }
}

/// The state that a receiver needs only once it has fallen behind.
#[derive(Debug, Default)]
struct Lag {
    /// The latest message that the receiver is known to need from the log. It stays behind until it has read
    /// that far.
    due: Option<(Partition, Seq)>,
    /// Set once the receiver has spilled a message. Logged messages after this position are spilled too, to
    /// preserve arrival order: a spill is appended late, possibly after messages that arrived later.
    overflows_from: Option<(Partition, Seq)>,
    /// The log read that is in flight, if any.
    reading: Option<OpId>,
    /// Number of spills whose append is in flight.
    spills: u32,
    /// Everything has been read except the spills in flight. Reading pauses until one completes, because it
    /// would otherwise loop on empty pages.
    waits: bool,
    /// The topics of the QoS 0 messages that the receiver has had to read from the log since it fell behind.
    /// Each topic sets one of the 64 bits, chosen by hash.
    left_qos0: u64,
    /// `None` unless the receiver is a session that is behind and has deferred messages.
    deferred: Option<Box<Deferred>>,
    /// `None` unless the receiver is a session whose backlog had oversized messages when its client connected.
    oversized: Option<Box<Oversized>>,
}

impl Empty for Lag {
    const EMPTY: &'static Lag = &Lag {
        due: None,
        overflows_from: None,
        reading: None,
        spills: 0,
        waits: false,
        left_qos0: 0,
        deferred: None,
        oversized: None,
    };
}

crate::field::fields! {
    Feed { queue, behind, read_pos, offered, lag }
    Queue { messages, bytes, qos0, qos0_backlog }
    Lag { due, overflows_from, reading, spills, waits, left_qos0, deferred, oversized }
}

/// The bit that stands for `topic` in a set of topics such as `Lag::left_qos0`.
pub(super) fn bit_of(topic: &str) -> u64 {
    1 << (foldhash::fast::FixedState::with_seed(0).hash_one(topic) % 64)
}

impl Feed {
    /// A feed that is behind and reads the log after `position`.
    pub fn reading_from(position: Position) -> Feed {
        Feed { behind: true, read_pos: position, ..Feed::default() }
    }

    pub fn pending(&self) -> &VecDeque<Queued> {
        &self.queue.messages
    }

    /// The bytes of the queued and the deferred messages.
    pub fn pending_bytes(&self) -> usize {
        self.queue.bytes + self.deferred_totals().bytes()
    }

    pub const fn is_behind(&self) -> bool {
        self.behind
    }

    pub const fn read_pos(&self) -> &Position {
        &self.read_pos
    }

    pub fn has_qos0(&self) -> bool {
        self.queue.qos0 > 0
    }

    /// Keeps only the queued and deferred messages that `keep` selects. Returns the number removed.
    pub fn retain(&mut self, mut keep: impl FnMut(&Queued) -> bool) -> usize {
        let Some(queue) = self.queue.if_allocated() else { return self.retain_deferred(keep) };
        let before = queue.messages.len();
        queue.messages.retain(&mut keep);
        queue.recount();
        let removed = before - queue.messages.len();
        removed + self.retain_deferred(keep)
    }

    /// Like [`Feed::retain`], for the deferred messages only.
    pub fn retain_deferred(&mut self, keep: impl FnMut(&Queued) -> bool) -> usize {
        let Some(lag) = self.lag.if_allocated() else { return 0 };
        let Some(mut deferred) = lag.deferred.take() else { return 0 };
        let removed = deferred.retain(keep);
        if !deferred.messages().is_empty() {
            lag.deferred = Some(deferred);
        }
        removed
    }

    /// Keeps a live QoS 0 message out of the queue until the receiver has read what was logged before it.
    pub fn defer(&mut self, queued: Queued) {
        debug_assert!(self.behind);
        self.lag.deferred.get_or_insert_default().push(queued);
    }

    pub fn deferred(&self) -> Option<&VecDeque<Queued>> {
        self.lag.deferred.as_deref().map(Deferred::messages)
    }

    /// Whether a message on `topic` may be among the deferred ones.
    pub fn may_have_deferred(&self, topic: &str) -> bool {
        self.lag.deferred.as_deref().is_some_and(|deferred| deferred.may_have_topic(topic))
    }

    fn deferred_totals(&self) -> Qos0Backlog {
        self.lag.deferred.as_deref().map_or(Qos0Backlog::NONE, Deferred::totals)
    }

    /// Queues the deferred messages that no unread message precedes.
    fn release_deferred(&mut self, head: &Position) {
        let Some(mut deferred) = self.lag.if_allocated().and_then(|lag| lag.deferred.take()) else { return };
        if self.behind {
            let read_pos = self.read_pos.clone();
            deferred.release_batch(&read_pos, head, |queued| self.push(queued));
        } else {
            deferred.release_all(|queued| self.push(queued));
        }
        if !deferred.messages().is_empty() {
            self.lag.deferred = Some(deferred);
        }
    }

    /// Replaces the queued and deferred messages that the erasures cover with blanks.
    pub fn erase(&mut self, erasures: &[Erasure]) {
        if let Some(deferred) = self.lag.if_allocated().and_then(|lag| lag.deferred.as_deref_mut()) {
            deferred.erase(erasures);
        }
        let Some(queue) = self.queue.if_allocated() else { return };
        for queued in &mut queue.messages {
            erase(erasures, &mut queued.message);
        }
        queue.recount();
    }

    /// Queues a message that a group member returned: a logged one in log order, any other at the front.
    pub fn put_back(&mut self, queued: Queued) {
        self.queue.count(&queued);
        let at = match (queued.source, queued.pos) {
            (Source::Log, Some((partition, seq))) => self
                .queue
                .messages
                .iter()
                .position(|q| {
                    q.pos.is_some_and(|(p, s)| {
                        s > seq && (p == partition || q.message.topic() == queued.message.topic())
                    })
                })
                .unwrap_or(self.queue.messages.len()),
            _ => 0,
        };
        self.queue.messages.insert(at, queued);
    }

    /// Records that the logged message at `pos` was offered live.
    pub fn mark_offered(&mut self, pos: (Partition, Seq)) {
        debug_assert!(!self.behind);
        *self.offered = Some(pos);
    }

    /// Moves the read position past messages that are dropped unread.
    pub fn skip_to(&mut self, position: &Position) {
        self.read_pos.raise_to(position);
    }

    pub fn set_oversized(&mut self, oversized: Oversized) {
        self.lag.oversized = Some(Box::new(oversized));
    }

    pub(super) fn forget_oversized(&mut self) {
        if let Some(lag) = self.lag.if_allocated() {
            lag.oversized = None;
        }
    }

    #[inline]
    pub fn is_oversized(&self, queued: &Queued) -> bool {
        self.lag.oversized.as_deref().is_some_and(|oversized| oversized.includes(queued))
    }

    pub fn is_reading(&self) -> bool {
        self.lag.reading.is_some()
    }

    /// Whether the next page should be read now. The queue must be below both limits.
    pub fn wants_page(&self, max_messages: usize, max_bytes: usize) -> bool {
        self.behind
            && !self.lag.waits
            && !self.is_reading()
            && !self.is_loaded(max_messages.max(1), max_bytes.max(1))
    }

    /// Records a read. The result of any earlier one will be ignored.
    pub fn begin_read(&mut self, op: OpId) {
        self.lag.reading = Some(op);
    }

    /// Ends the read `op`. Returns false if it was cancelled or replaced.
    pub fn end_read(&mut self, op: OpId) -> bool {
        self.lag.reading.take_if(|reading| *reading == op).is_some()
    }

    pub(super) fn cancel_read(&mut self) {
        if let Some(lag) = self.lag.if_allocated() {
            lag.reading = None;
        }
    }

    /// Records that a message is being appended to the log for this receiver only.
    pub fn begin_spill(&mut self) {
        debug_assert!(self.behind);
        self.lag.spills += 1;
    }

    pub fn is_spilling(&self) -> bool {
        self.lag.spills > 0
    }

    pub fn push(&mut self, queued: Queued) {
        self.queue.count(&queued);
        self.queue.messages.push_back(queued);
    }

    pub fn push_front(&mut self, queued: Queued) {
        self.queue.count(&queued);
        self.queue.messages.push_front(queued);
    }

    pub fn pop(&mut self) -> Option<Queued> {
        let queue = self.queue.if_allocated()?;
        let queued = queue.messages.pop_front()?;
        queue.bytes -= queued.message.size();
        queue.qos0 -= u32::from(queued.qos == QoS::AtMostOnce);
        queue.qos0_backlog.remove(&queued);
        if queue.messages.is_empty() && queue.messages.capacity() > MAX_IDLE_CAPACITY {
            self.queue = Sparse::default();
        }
        Some(queued)
    }

    pub fn qos0_backlog(&self) -> Qos0Backlog {
        self.queue.qos0_backlog
    }

    /// The QoS 0 backlog and the deferred messages, which share one bound.
    pub fn live_qos0(&self) -> Qos0Backlog {
        self.queue.qos0_backlog.plus(self.deferred_totals())
    }

    /// The messages and bytes in the queue, apart from the QoS 0 backlog.
    pub fn load(&self) -> (usize, usize) {
        (
            self.queue.messages.len() - self.queue.qos0_backlog.messages(),
            self.queue.bytes - self.queue.qos0_backlog.bytes(),
        )
    }

    /// Whether the [load](Feed::load) has reached either limit.
    pub fn is_loaded(&self, max_messages: usize, max_bytes: usize) -> bool {
        let (messages, bytes) = self.load();
        messages >= max_messages || bytes >= max_bytes
    }

    /// Returns the number of messages.
    pub fn drop_qos0_backlog(&mut self) -> usize {
        self.retain(|queued| !Qos0Backlog::includes(queued))
    }

    /// Whether the queued and the deferred messages together have reached either limit.
    pub fn is_full(&self, max_messages: usize, max_bytes: usize) -> bool {
        let messages = self.queue.messages.len() + self.deferred_totals().messages();
        messages >= max_messages || self.pending_bytes() >= max_bytes
    }

    /// Whether a live message is new to the receiver, and no other waits before it.
    pub fn is_next(&self, pos: (Partition, Seq)) -> bool {
        let (partition, seq) = pos;
        !self.behind && self.queue.messages.is_empty() && !self.read_pos.covers(partition, seq)
    }

    /// Whether the receiver is live and has no logged message queued.
    pub fn is_idle(&self) -> bool {
        !self.behind && !self.queue.messages.iter().any(|q| q.source == Source::Log)
    }

    /// The position up to which the log was offered to this receiver. `head` is that position for all
    /// receivers.
    pub fn offered_up_to(&self, head: &Position) -> Position {
        if self.behind {
            return self.read_pos.clone();
        }
        let mut upto = head.clone();
        if head.is_partitioned() {
            // A previous owner may have been ahead of this node.
            upto.raise_to(&self.read_pos);
        }
        if let Some((partition, seq)) = *self.offered {
            upto.raise(partition, seq);
        }
        upto
    }

    /// Switches to reading from the log, starting after the last message that was offered.
    pub fn fall_behind(&mut self, head: &Position) {
        if !self.behind {
            self.read_pos = self.offered_up_to(head);
            self.behind = true;
        }
    }

    /// Records that the receiver has to read the message at `pos` from the log.
    pub fn leave_to_log(&mut self, pos: (Partition, Seq)) {
        if self.lag.due.is_none_or(|due| due.0 != pos.0 || due.1 < pos.1) {
            self.lag.due = Some(pos);
        }
    }

    /// Records that the receiver has to read a QoS 0 message on `topic` from the log.
    pub fn leave_qos0(&mut self, topic: &str) {
        self.lag.left_qos0 |= bit_of(topic);
    }

    /// Whether a QoS 0 message on `topic`, if sent now, could overtake one that is still unread
    /// [MQTT-4.6.0-5]. Hash collisions cause occasional false positives.
    pub fn may_overtake(&self, topic: &str) -> bool {
        self.behind && self.lag.left_qos0 != 0 && self.lag.left_qos0 & bit_of(topic) != 0
    }

    /// Starts spilling every new message, including logged ones.
    pub fn begin_overflow(&mut self, head: &Position) {
        if self.lag.overflows_from.is_none() {
            let due = self.lag.due.map_or(Seq(0), |(_, seq)| seq);
            let from = due.max(head.get(EMBEDDED)).max(self.read_pos.get(EMBEDDED));
            self.lag.overflows_from = Some((EMBEDDED, from));
        }
    }

    /// Whether the logged message at this position was also spilled for the receiver, which must then skip
    /// the original.
    pub fn overflows(&self, pos: (Partition, Seq)) -> bool {
        let (_, seq) = pos;
        self.lag.overflows_from.is_some_and(|(_, from)| seq > from)
    }

    /// The sequence after which logged messages [overflow](Feed::overflows).
    pub fn overflow_start(&self) -> Option<Seq> {
        self.lag.overflows_from.map(|(_, from)| from)
    }

    /// Handles the result of a spill's append.
    pub fn end_spill(&mut self, result: &CommitResult) {
        debug_assert!(self.is_spilling());
        self.lag.spills = self.lag.spills.saturating_sub(1);
        self.lag.waits = false;
        if let CommitResult::Done { last } = result {
            self.leave_to_log((EMBEDDED, *last));
        }
    }

    /// Advances the read position to the end of a page. If the page made no progress while spills are in
    /// flight, reading pauses until one of them completes.
    pub fn page_ended(&mut self, upto: &Position) {
        self.lag.waits = self.lag.spills > 0 && self.read_pos.covers_all(upto);
        self.read_pos.raise_to(upto);
    }

    /// Goes live again if the receiver has read all its logged messages, and queues the deferred messages
    /// that are due. `head` is the position offered to all receivers.
    pub fn catch_up(&mut self, head: &Position) {
        let read = self.lag.due.is_none_or(|(partition, seq)| self.read_pos.covers(partition, seq));
        if self.lag.spills == 0 && read && self.read_pos.covers_all(head) {
            self.behind = false;
            self.lag.due = None;
            self.lag.overflows_from = None;
            self.lag.left_qos0 = 0;
        }
        self.release_deferred(head);
    }

    /// Removes the queued messages that the log or a replay can supply again, and moves the read position
    /// back before them. Other messages stay queued. `head` is the position offered so far. Returns the
    /// number of QoS 0 retained messages removed, which no replay sends again.
    pub fn rewind(&mut self, head: &Position) -> u64 {
        let mut lost = 0;
        let mut at = self.offered_up_to(head);
        let messages = self.queue.if_allocated().map(core::mem::take).unwrap_or_default().messages;
        self.queue = Sparse::default();
        for queued in messages {
            match (queued.source, queued.pos) {
                (Source::Log, Some((partition, seq))) => at.lower(partition, Seq(seq.0.saturating_sub(1))),
                (Source::Retained { .. }, _) => lost += u64::from(queued.qos == QoS::AtMostOnce),
                (Source::Log | Source::Live | Source::Group { .. }, _) => self.push(queued),
            }
        }
        self.behind = true;
        self.read_pos = at;
        lost
    }

    /// Like [`Feed::rewind`], but goes back to `position` if that is earlier.
    pub fn rewind_to(&mut self, head: &Position, position: &Position) {
        self.cancel_read();
        self.rewind(head);
        self.read_pos.lower_to(position);
    }

    /// Makes a connected receiver read from the log, and returns its queue there. A queue with other messages stays,
    /// because they would overtake the logged ones.
    pub(super) fn return_to_log(&mut self, head: &Position) {
        let is_logged = |queued: &Queued| queued.source == Source::Log && queued.pos.is_some();
        let last = match self.queue.messages.back().and_then(|queued| queued.pos) {
            Some(last) if self.queue.messages.iter().all(is_logged) => last,
            _ => return self.fall_behind(head),
        };
        if self.lag.due.is_none() {
            // It may have been offered ahead of the shard's head.
            self.leave_to_log(last);
        }
        for queued in self.queue.messages.iter().filter(|queued| queued.qos == QoS::AtMostOnce) {
            self.lag.left_qos0 |= bit_of(queued.message.topic());
        }
        self.cancel_read();
        self.rewind(head);
    }

    /// The position up to which the receiver needs nothing from the log, ignoring its in-flight messages.
    pub fn floor(&self, head: &Position) -> Position {
        let mut at = self.offered_up_to(head);
        for queued in self.pending() {
            if let (Source::Log, Some((partition, seq))) = (queued.source, queued.pos) {
                at.lower(partition, Seq(seq.0.saturating_sub(1)));
            }
        }
        at
    }

    /// The size of the parts that are allocated on first use, without their contents.
    pub fn boxed_bytes(&self) -> usize {
        self.queue.boxed_bytes() + self.offered.boxed_bytes() + self.lag.boxed_bytes()
    }
}
