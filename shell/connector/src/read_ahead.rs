//! Decides how much of its backlog a connector holds in memory.
//!
//! A connector starts with [`FREE_BYTES`], and buffers more, at its tenant's charge, once the target has taken a message.
//! When it makes no progress, it pauses its session, so that the shard holds nothing for it either.

use super::Failure;
use super::record::is_encoded;
use super::resources::{Account, FREE_BYTES, Slot, Waiting};
use bytes::BytesMut;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use mast_base::shares::Charge;
use mast_config::connector::Connector;
use mast_core::connector::{Incoming, Session, SessionError, WaitingSince};
use mast_core::time::Mono;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// JSON escapes a byte with up to six.
pub(super) const ENCODED_COPIES: usize = 6;
/// The session is paused after this long without progress.
const STALL_MICROS: u64 = 1_000_000;
/// A log read that has produced nothing for this long is taken to have found nothing.
const LOG_READ_TIME: Duration = Duration::from_millis(200);
/// A slot is given up if its message has not arrived after this long, for example because it has expired.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The most bytes of memory per buffered byte, including the shard's copy and the encoded forms.
pub(super) fn copies_of(connector: &Connector) -> usize {
    let encoded =
        if is_encoded(connector) || !connector.mapping.fields().is_empty() { ENCODED_COPIES } else { 1 };
    2 + encoded * connector.kind.definition().record_copies
}

/// A slot that is not wanted, awaited or held.
#[derive(Default)]
enum Claim {
    #[default]
    None,
    Waiting(BoxFuture<'static, Slot>),
    Held(Slot),
}

impl Claim {
    /// Joins the queue if necessary, and returns whether the slot is held.
    fn request<F: Future<Output = Slot> + Send + 'static>(&mut self, acquire: impl FnOnce() -> F) -> bool {
        if matches!(self, Claim::None) {
            *self = Claim::Waiting(acquire().boxed());
        }
        self.slot().is_some()
    }

    const fn slot(&self) -> Option<&Slot> {
        if let Claim::Held(slot) = self { Some(slot) } else { None }
    }

    const fn is_waiting(&self) -> bool {
        matches!(self, Claim::Waiting(_))
    }

    /// Returns whether the slot has just been granted.
    fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        let Claim::Waiting(acquire) = self else { return false };
        let Poll::Ready(slot) = acquire.poll_unpin(cx) else { return false };
        *self = Claim::Held(slot);
        true
    }
}

/// How far the target has come since its last failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum TargetState {
    /// The subscriptions have not been requested.
    Starting,
    Unavailable,
    Connected,
    /// It has taken a message.
    Working,
}

/// The memory of one connector's outbound messages.
pub(super) struct ReadAhead {
    account: Arc<Account>,
    /// See [`copies_of`].
    copies: usize,
    target: TargetState,
    /// The charges, each with the limit that it raised the buffer to.
    charges: Vec<(Charge, usize)>,
    log_read: Claim,
    large: Claim,
    /// The size of the message that `large` is for, and whether it has arrived.
    large_message: (usize, bool),
    /// The size of the next message, if it was returned to the broker for lack of room.
    returned: Option<usize>,
    /// Since when the oldest message that was returned to the broker has waited.
    returned_at: Option<WaitingSince>,
    /// The last progress, or the last time that there was nothing to do.
    active_at: Mono,
    /// There was nothing to do after the last step, so the time since then is not a stall.
    was_empty: bool,
    finished: u64,
    /// The session was paused, and the target has taken nothing since.
    is_stalled: bool,
    /// The dispatcher's count of failures when the session was last resumed.
    resumed_at_failures: u32,
    waiting: Option<Waiting>,
}

impl ReadAhead {
    pub fn new(account: Arc<Account>, connector: &Connector, now: Mono) -> ReadAhead {
        ReadAhead {
            account,
            copies: copies_of(connector),
            target: TargetState::Starting,
            charges: Vec::new(),
            log_read: Claim::None,
            large: Claim::None,
            large_message: (0, false),
            returned: None,
            returned_at: None,
            active_at: now,
            was_empty: false,
            finished: 0,
            is_stalled: false,
            resumed_at_failures: 0,
            waiting: None,
        }
    }

    /// Lets the session fetch its first messages, which tell the backlog's age even if the target is unavailable.
    pub fn start(&mut self) {
        self.target = TargetState::Unavailable;
    }

    pub fn target_connected(&mut self) {
        self.target = self.target.max(TargetState::Connected);
    }

    /// Returns all but [`FREE_BYTES`] to the broker.
    pub fn target_failed(&mut self, session: &mut Session, now: Mono) {
        self.note_progress(session, now);
        self.target = TargetState::Unavailable;
        if self.limit() > FREE_BYTES {
            let oldest = session.oldest();
            let first_removed = session.pause(FREE_BYTES);
            self.paused(session, first_removed, oldest.unwrap_or(WaitingSince::Arrived(now)));
        }
        self.charges.clear();
        self.large = Claim::None;
    }

    /// Since when the first message that the target has not taken has waited.
    pub fn oldest(&self, session: &Session) -> Option<WaitingSince> {
        session.oldest().or(self.returned_at)
    }

    /// Fails if another tenant needs the slot that this connector holds.
    pub fn check_slot(&self) -> Result<(), Failure> {
        self.large.slot().map_or(Ok(()), |slot| self.account.check_slot(slot))
    }

    /// Resolves when an awaited slot is granted.
    pub fn poll_slots(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.log_read.poll(cx) | self.large.poll(cx) { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Whether [`ReadAhead::step`] has deadlines to check.
    pub fn is_busy(&self, session: &Session, input: &[u8]) -> bool {
        !session.is_paused() && (!session.pending().is_empty() || !input.is_empty())
            || self.log_read.slot().is_some()
    }

    /// Whether it has nothing to do until a message arrives.
    pub fn is_at_rest(&self, session: &Session) -> bool {
        let has_slot = self.log_read.slot().is_some() || self.large.slot().is_some();
        self.oldest(session).is_none() && !session.is_paused() && !has_slot && self.charges.is_empty()
    }

    /// Consumes as much of `input` as there is memory for, and pauses or resumes the session.
    ///
    /// # Errors
    /// The session's connection cannot be used any more.
    pub fn step(
        &mut self,
        session: &mut Session,
        input: &mut BytesMut,
        now: Mono,
    ) -> Result<(), SessionError> {
        self.note_progress(session, now);
        if std::mem::take(&mut self.was_empty) {
            self.active_at = now;
        }
        loop {
            session.set_buffer_limit(self.limit());
            session.receive(now, input)?;
            self.large_message.1 |= session.buffered() >= self.large_message.0;
            let blocked = Session::incoming(input).filter(|message| !session.has_room_for(*message));
            if blocked.is_some_and(|message| {
                session.wants_input() && self.make_room(session, message.buffered_bytes)
            }) {
                continue;
            }
            self.was_empty = blocked.is_none() && session.pending().is_empty();
            if self.was_empty {
                self.active_at = now;
            }
            if now.micros_since(self.active_at) < STALL_MICROS {
                break;
            }
            if !session.is_paused() {
                session.pause(usize::MAX);
                self.paused(session, blocked, WaitingSince::Arrived(self.active_at));
            } else if let Some(message) = blocked.filter(|message| !message.is_stored) {
                session.drop_incoming(message);
            } else {
                break;
            }
        }
        self.release_slots(session, input);
        self.resume_if_possible(session, now);
        let is_waiting = self.large.is_waiting() || self.log_read.is_waiting();
        if is_waiting != self.waiting.is_some() {
            self.waiting = is_waiting.then(|| self.account.waiting());
        }
        Ok(())
    }

    /// Returns the charges that the buffered messages do not need.
    pub fn shrink(&mut self, session: &mut Session, input: &[u8]) {
        session.free_empty_queues();
        let next = Session::incoming(input).map(|message| message.buffered_bytes).or(self.returned);
        let needed = session.buffered() + next.unwrap_or(0);
        let keep = self.charges.iter().position(|(_, limit)| *limit >= needed).map(|index| index + 1);
        self.charges.truncate(if needed <= FREE_BYTES { 0 } else { keep.unwrap_or(usize::MAX) });
    }

    fn charged_limit(&self) -> usize {
        self.charges.last().map_or(FREE_BYTES, |(_, limit)| *limit)
    }

    fn limit(&self) -> usize {
        self.charged_limit().max(self.large.slot().map_or(0, |_| self.large_message.0 + FREE_BYTES))
    }

    fn note_progress(&mut self, session: &Session, now: Mono) {
        if std::mem::replace(&mut self.finished, session.finished()) == self.finished {
            return;
        }
        (self.active_at, self.is_stalled, self.returned_at) = (now, false, None);
        self.target = TargetState::Working;
        self.log_read = Claim::None;
        let (size, has_arrived) = self.large_message;
        if has_arrived && session.buffered() < size {
            self.large = Claim::None;
        }
    }

    /// Records a pause. `next` is the first message that the session does not hold, which has waited since `oldest`.
    fn paused(&mut self, session: &Session, next: Option<Incoming>, oldest: WaitingSince) {
        (self.is_stalled, self.log_read) = (true, Claim::None);
        if let Some(next) = next.filter(|next| next.is_stored && session.pending().is_empty()) {
            self.returned = Some(next.buffered_bytes);
            self.returned_at.get_or_insert(oldest);
        }
    }

    /// Tries to raise the limit for a message of `size` bytes. If only a slot would do, it starts to wait for one.
    fn make_room(&mut self, session: &mut Session, size: usize) -> bool {
        let is_next = session.pending().is_empty();
        let is_needed = is_next || session.dispatcher().lacks_witness();
        if self.target < if is_needed { TargetState::Connected } else { TargetState::Working } {
            return false;
        }
        let (charged, needed) = (self.charged_limit(), session.buffered() + size);
        let most = self.account.max_charge() / self.copies;
        let limit = needed.max(most.min(2 * charged));
        if needed <= most
            && let Some(charge) = self.account.try_charge(self.copies * (limit - charged))
        {
            self.charges.push((charge, limit));
            if self.large.is_waiting() {
                self.large = Claim::None;
            }
            return true;
        }
        if !is_next {
            return false;
        }
        self.large_message = (size, false);
        self.large.request(|| self.account.large_outbound_slot())
    }

    fn release_slots(&mut self, session: &Session, input: &[u8]) {
        let is_idle = session.pending().is_empty() && input.is_empty() && !session.is_paused();
        if !is_idle {
            return;
        }
        if self.log_read.slot().is_some_and(|slot| slot.age() >= LOG_READ_TIME) {
            self.log_read = Claim::None;
        }
        if self.large.slot().is_none_or(|slot| slot.age() >= ARRIVAL_TIMEOUT) {
            self.large = Claim::None;
            // The returned message has expired or was trimmed.
            self.returned_at.take_if(|_| self.log_read.slot().is_none());
        }
    }

    fn resume_if_possible(&mut self, session: &mut Session, now: Mono) {
        // After each failure, a message that may be bad needs another one to compare it with.
        let failures = session.dispatcher().failures();
        let seeks_probe = session.dispatcher().lacks_witness() && failures != self.resumed_at_failures;
        let has_work = self.is_stalled && !session.pending().is_empty() && !seeks_probe;
        if !session.is_paused() || !session.is_ready() || self.target == TargetState::Starting {
            return;
        }
        let lacks_room = |size: &usize| *size > self.limit();
        if has_work || self.returned.filter(lacks_room).is_some_and(|size| !self.make_room(session, size)) {
            self.log_read = Claim::None;
        } else if self.large.slot().is_some() || self.log_read.request(|| self.account.log_read_slot()) {
            (self.returned, self.active_at, self.is_stalled) = (None, now, false);
            if self.log_read.is_waiting() {
                self.log_read = Claim::None;
            }
            self.resumed_at_failures = failures;
            session.resume();
        }
    }
}
