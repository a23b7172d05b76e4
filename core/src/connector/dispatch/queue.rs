//! The state of each pending message, and the order of messages with the same key.
//!
//! A target can accept a message after it has failed an earlier one with the same key. If it accepts the earlier one later,
//! the messages that overtook it are queued again, so that the last copies are in order. A stream that deduplicates does not
//! store a retry, so there the positions that it reports show which messages have overtaken which.

use super::evidence::Suspicion;
use super::interface::{Item, Message, Outcome, RejectionCause};
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;

/// More than a session holds. An entry stays behind if its message expires in the broker.
const MAX_RETURNED: usize = 16_384;

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Waiting,
    Sent,
    /// The target has rejected it for this reason, but may be rejecting everything.
    Refused(String),
    /// It goes to the side queue, because this slot is held.
    Aside(u32),
    Done(Outcome),
    /// It was delivered and then erased, so it cannot be sent again.
    Forgotten,
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub message: Message,
    state: State,
    /// How often its current repetition was sent.
    sends: u32,
    repetition: u32,
    /// The target has rejected it, and has accepted another message since.
    was_refused: bool,
    /// How often it has failed in a sweep before the target accepted another message. `None` if no sweep has reached it.
    rounds: Option<u32>,
    /// Where a stream has stored it.
    position: Option<u64>,
    pub suspicion: Option<Box<Suspicion>>,
}

impl Entry {
    pub fn is_waiting(&self) -> bool {
        self.state == State::Waiting
    }

    const fn is_unfinished(&self) -> bool {
        matches!(self.state, State::Waiting | State::Sent | State::Refused(_))
    }

    pub const fn was_refused(&self) -> bool {
        self.was_refused
    }

    pub const fn rounds(&self) -> Option<u32> {
        self.rounds
    }

    /// Whether it has failed in a sweep, and has been sent again.
    pub const fn is_retried_in_sweep(&self) -> bool {
        self.rounds.is_some() && self.sends > 1
    }

    /// Notes that its preview was refused before the target accepted another. Returns false if that is known.
    pub fn note_refused_preview(&mut self) -> bool {
        let is_new = !self.was_refused && self.rounds.is_none();
        if is_new {
            self.was_refused = true;
            self.rounds = Some(1);
        }
        is_new
    }

    pub const fn is_delivered(&self) -> bool {
        matches!(self.state, State::Done(Outcome::Delivered))
    }

    pub const fn is_retry(&self) -> bool {
        self.sends > 0 || self.repetition > 0
    }

    fn repeat(&mut self) {
        self.state = State::Waiting;
        self.sends = 0;
        self.repetition += 1;
    }

    /// How often it has failed alone.
    pub fn failures(&self) -> u32 {
        self.suspicion.as_ref().map_or(0, |suspicion| suspicion.failures())
    }
}

/// The messages that can show whether the target takes others.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Witnesses {
    /// The waiting message with the fewest failures that overtakes none of its key, and that number.
    pub in_order: Option<(u32, u64)>,
    /// The same among those that would.
    pub overtaking: Option<(u32, u64)>,
    /// The newest message that was delivered, which is therefore the last of its key.
    pub delivered: Option<u64>,
}

/// The pending messages, numbered from 0.
#[derive(Debug, Default)]
pub(super) struct Queue {
    entries: VecDeque<Entry>,
    /// The number of the first entry.
    front: u64,
    /// No entry before this one is waiting.
    cursor: u64,
    /// The entries from this one on are previews, if any are shown.
    previews_from: Option<u64>,
    /// At most this many of the messages that have yet to arrive were refused as previews. A target may have stored them anyway.
    previewed: u64,
    /// No entry from this one on is delivered.
    delivered_end: u64,
    /// The entries of messages that were returned to the broker after they had been sent, by ID.
    returned: BTreeMap<u128, Entry>,
    /// Includes the keys of the delivered ones.
    returned_keys: BTreeSet<u32>,
    /// The stream position of each key's latest message that was sent more than once.
    retried_positions: BTreeMap<u32, u64>,
}

impl Queue {
    pub fn shrink(&mut self) {
        self.entries.shrink_to_fit();
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn end(&self) -> u64 {
        self.front + self.entries.len() as u64
    }

    pub fn entry(&self, seq: u64) -> &Entry {
        &self.entries[(seq - self.front) as usize]
    }

    pub fn entry_mut(&mut self, seq: u64) -> &mut Entry {
        &mut self.entries[(seq - self.front) as usize]
    }

    fn from(&self, seq: u64) -> impl DoubleEndedIterator<Item = (u64, &Entry)> {
        let entries = self.entries.range((seq - self.front) as usize..);
        entries.enumerate().map(move |(offset, entry)| (seq + offset as u64, entry))
    }

    /// Returns whether the message waits and has never been sent.
    pub fn push(&mut self, message: Message, outcome: Option<Outcome>, held_slot: Option<u32>) -> bool {
        let mut entry = match message.id.and_then(|id| self.returned.remove(&id)) {
            Some(entry) if outcome.is_none() || entry.state != State::Waiting => Entry { message, ..entry },
            _ => {
                let state = outcome.map_or(State::Waiting, State::Done);
                // As a retry, it restores the order if a preview has overtaken it or if its own was stored.
                let is_retry = state == State::Waiting
                    && (self.take_previewed() || self.returned_keys.contains(&message.key));
                Entry {
                    message,
                    state,
                    sends: is_retry.into(),
                    repetition: 0,
                    was_refused: false,
                    rounds: None,
                    position: None,
                    suspicion: None,
                }
            }
        };
        if let Some(slot) = held_slot
            && entry.is_unfinished()
        {
            entry.state = State::Aside(slot);
        }
        if entry.is_delivered() {
            self.delivered_end = self.end() + 1;
        }
        let is_untried = entry.is_waiting() && !entry.is_retry();
        self.entries.push_back(entry);
        if self.returned.is_empty() {
            self.returned_keys.clear();
        }
        is_untried
    }

    /// Whether the message that is being pushed may have been refused as a preview.
    fn take_previewed(&mut self) -> bool {
        let is_previewed = self.previewed > 0 && self.previews_from.is_none();
        self.previewed -= u64::from(is_previewed);
        is_previewed
    }

    /// The outcome of the oldest message, if it has one.
    pub fn front_outcome(&self) -> Option<&Outcome> {
        match &self.entries.front()?.state {
            State::Done(outcome) => Some(outcome),
            State::Forgotten => Some(&Outcome::Delivered),
            State::Waiting | State::Sent | State::Refused(_) | State::Aside(_) => None,
        }
    }

    pub fn front_key(&self) -> Option<u32> {
        self.entries.front().map(|entry| entry.message.key)
    }

    pub fn front_slot(&self) -> Option<u32> {
        if let State::Aside(slot) = self.entries.front()?.state { Some(slot) } else { None }
    }

    pub fn pop(&mut self) {
        self.front += u64::from(self.entries.pop_front().is_some());
        self.cursor = self.cursor.max(self.front);
        let has_no_retry = self.returned.is_empty() && self.entries.is_empty() && self.previewed == 0;
        if has_no_retry || self.retried_positions.len() > MAX_RETURNED {
            self.retried_positions.clear();
        }
    }

    /// Removes the entries from index `len` on, and remembers them until their messages come back.
    pub fn truncate(&mut self, len: usize) {
        let first_preview = self.previews_from.map_or(usize::MAX, |seq| (seq - self.front) as usize);
        for (index, entry) in (len..).zip(self.entries.drain(len.min(self.entries.len())..)) {
            debug_assert!(entry.state != State::Sent);
            // Any number of previews can be refused, so those are only counted.
            if index >= first_preview && !entry.is_delivered() && !entry.is_waiting() {
                self.previewed += 1;
                continue;
            }
            if !entry.is_retry() {
                continue;
            }
            let Some(id) = entry.message.id else { continue };
            self.returned_keys.extend(entry.is_delivered().then_some(entry.message.key));
            self.returned.insert(id, entry);
        }
        while self.returned.len() > MAX_RETURNED {
            self.returned.pop_first();
        }
        self.entries.shrink_to_fit();
        self.cursor = self.cursor.min(self.end());
    }

    /// Makes previews of the messages that are pushed from now on.
    pub fn begin_previews(&mut self) {
        self.previews_from = Some(self.end());
    }

    pub fn is_preview(&self, seq: u64) -> bool {
        self.previews_from.is_some_and(|first| seq >= first)
    }

    /// The number of previews before `seq`.
    pub fn previews_before(&self, seq: u64) -> u64 {
        self.previews_from.map_or(0, |first| seq.saturating_sub(first))
    }

    /// Removes the previews, none of which may be in flight. Returns how many precede the first that still waits.
    pub fn remove_previews(&mut self) -> usize {
        let Some(first) = self.previews_from else { return 0 };
        let tried = self.from(first).take_while(|(_, entry)| !entry.is_waiting()).count();
        self.truncate((first - self.front) as usize);
        self.previews_from = None;
        tried
    }

    /// The oldest waiting message.
    pub fn first_waiting(&mut self) -> Option<u64> {
        let first = self.next_waiting(self.cursor, |_| true);
        self.cursor = first.unwrap_or_else(|| self.end());
        first
    }

    /// The first waiting message from `seq` on whose key is `wanted`.
    pub fn next_waiting(&self, seq: u64, wanted: impl Fn(u32) -> bool) -> Option<u64> {
        self.from(seq).find(|(_, entry)| entry.is_waiting() && wanted(entry.message.key)).map(|(seq, _)| seq)
    }

    /// Ends a waiting message if it has expired, and returns whether it has.
    pub fn expire(&mut self, seq: u64, now: Mono) -> bool {
        let entry = self.entry_mut(seq);
        let has_expired = entry.is_waiting() && entry.message.expires.is_some_and(|at| now >= at);
        if has_expired {
            entry.state = State::Done(Outcome::Expired);
        }
        has_expired
    }

    /// Marks a message as sent. A delivered one stays delivered.
    pub fn send(&mut self, seq: u64) -> Item {
        let index = (seq - self.front) as usize;
        let entry = &mut self.entries[index];
        let item = Item { index, repetition: entry.repetition, is_retry: entry.is_retry() };
        entry.sends = entry.sends.saturating_add(1);
        if entry.is_waiting() {
            entry.state = State::Sent;
        }
        item
    }

    /// Makes a message that was sent wait again. Returns false if it had been delivered before.
    pub fn unsend(&mut self, seq: u64) -> bool {
        self.cursor = self.cursor.min(seq);
        let entry = self.entry_mut(seq);
        let was_sent = matches!(entry.state, State::Sent | State::Refused(_));
        if was_sent {
            entry.state = State::Waiting;
        }
        was_sent
    }

    /// Ends a message that the target has refused.
    pub fn reject(&mut self, seq: u64, reason: String) {
        self.give_up(seq, Outcome::Rejected(RejectionCause::Target, reason));
    }

    /// Ends a message, unless it has been delivered.
    pub fn give_up(&mut self, seq: u64, outcome: Outcome) {
        let entry = self.entry_mut(seq);
        if !entry.is_delivered() {
            entry.state = State::Done(outcome);
        }
    }

    /// Ends the message at `index`, which must not be in flight. Returns its slot if it was to be set aside.
    pub fn erase(&mut self, index: usize) -> Option<u32> {
        let entry = self.entries.get_mut(index)?;
        let erased = if entry.is_delivered() { State::Forgotten } else { State::Done(Outcome::Skipped) };
        if let State::Aside(slot) = core::mem::replace(&mut entry.state, erased) { Some(slot) } else { None }
    }

    /// Makes the rejected messages that were returned to the broker wait again.
    pub fn retry_returned(&mut self) {
        for entry in self.returned.values_mut() {
            if matches!(entry.state, State::Refused(_) | State::Done(Outcome::Rejected(..))) {
                entry.state = State::Waiting;
            }
        }
    }

    /// Rejects a message provisionally.
    pub fn refuse(&mut self, seq: u64, reason: String) {
        let entry = self.entry_mut(seq);
        if !entry.is_delivered() {
            entry.state = State::Refused(reason);
        }
    }

    /// Makes a refused message a part of the sweep.
    pub fn note_swept(&mut self, seq: u64) {
        self.entry_mut(seq).rounds.get_or_insert(0);
    }

    /// The messages that are rejected provisionally, each with its reason.
    pub fn refused(&self) -> impl Iterator<Item = (u64, &str)> {
        self.from(self.front).filter_map(|(seq, entry)| {
            if let State::Refused(reason) = &entry.state { Some((seq, reason.as_str())) } else { None }
        })
    }

    /// Includes the messages that were returned to the broker. The caller may make any of them wait.
    fn all_mut(&mut self) -> impl Iterator<Item = &mut Entry> {
        self.cursor = self.front;
        self.entries.iter_mut().chain(self.returned.values_mut())
    }

    pub fn reject_refused(&mut self) {
        for entry in self.all_mut() {
            if let State::Refused(reason) = &mut entry.state {
                entry.state = State::Done(Outcome::Rejected(RejectionCause::Target, core::mem::take(reason)));
            }
        }
    }

    /// Notes that the target has accepted a message after the refused ones.
    pub fn count_round(&mut self) {
        for entry in self.all_mut().filter(|entry| matches!(entry.state, State::Refused(_))) {
            entry.was_refused = true;
            entry.rounds = entry.rounds.map(|rounds| rounds.saturating_add(1));
        }
    }

    pub fn forget_rounds(&mut self) {
        self.all_mut().for_each(|entry| entry.rounds = None);
    }

    pub fn retry_refused(&mut self) {
        for entry in self.all_mut().filter(|entry| matches!(entry.state, State::Refused(_))) {
            entry.state = State::Waiting;
        }
    }

    /// The slot of each message that waits to be set aside.
    pub fn aside_slots(&self) -> impl Iterator<Item = u32> {
        let received = self.from(self.front).filter(|(seq, _)| !self.is_preview(*seq));
        received.filter_map(|(_, entry)| if let State::Aside(slot) = entry.state { Some(slot) } else { None })
    }

    /// Marks the unfinished messages whose key is `in_slot` for the side queue. Returns false if there is none, or if one is in
    /// flight or has been overtaken, because only this queue can restore their order.
    pub fn set_aside(&mut self, slot: u32, in_slot: impl Fn(u32) -> bool) -> bool {
        let mut keys = BTreeSet::new();
        for entry in self.entries.iter().filter(|entry| in_slot(entry.message.key)) {
            if entry.state == State::Sent || entry.is_delivered() && keys.contains(&entry.message.key) {
                return false;
            }
            if entry.is_unfinished() {
                keys.insert(entry.message.key);
            }
        }
        if keys.is_empty() || self.returned_keys.iter().any(|key| in_slot(*key)) {
            return false;
        }
        for entry in self.all_mut().filter(|entry| entry.is_unfinished() && in_slot(entry.message.key)) {
            entry.state = State::Aside(slot);
        }
        true
    }

    /// Reverses [`Queue::set_aside`] for the messages that are still here.
    pub fn take_back(&mut self, slot: u32) {
        for entry in self.all_mut().filter(|entry| entry.state == State::Aside(slot)) {
            entry.state = State::Waiting;
        }
    }

    /// Whether a later message with the same key is delivered.
    pub fn is_overtaken(&self, seq: u64) -> bool {
        let key = self.entry(seq).message.key;
        let mut later = self.from(seq + 1).take_while(|(seq, _)| *seq < self.delivered_end);
        self.returned_keys.contains(&key)
            || later.any(|(_, entry)| entry.message.key == key && entry.is_delivered())
    }

    /// Ends a message that the target has accepted, and returns the suspicion against it.
    pub fn deliver(&mut self, seq: u64, position: Option<u64>) -> Option<Box<Suspicion>> {
        self.delivered_end = self.delivered_end.max(seq + 1);
        let entry = self.entry_mut(seq);
        entry.state = State::Done(Outcome::Delivered);
        entry.position = position;
        entry.was_refused = false;
        entry.rounds = None;
        entry.suspicion.take()
    }

    /// Queues the messages again that a stream has stored in the wrong order relative to `seq`, which it has just
    /// confirmed. Returns whether there are any.
    pub fn restore_stream_order(&mut self, seq: u64) -> bool {
        let Entry { message: Message { key, .. }, sends, repetition, position, .. } = *self.entry(seq);
        if sends > 1 && position < self.retried_positions.get(&key).copied() {
            self.entry_mut(seq).repeat();
            self.cursor = self.cursor.min(seq);
            return true;
        }
        if sends == 1 && repetition == 0 {
            return false;
        }
        self.retried_positions.extend(position.map(|position| (key, position)));
        self.is_overtaken(seq)
            && self.repeat_after(seq, |later| later.message.key == key && later.position < position)
    }

    /// Queues the delivered messages again that follow `seq` and are `chosen`. Returns whether there are any.
    pub fn repeat_after(&mut self, seq: u64, chosen: impl Fn(&Entry) -> bool) -> bool {
        let later =
            self.entries.range_mut((seq + 1 - self.front) as usize..).chain(self.returned.values_mut());
        let mut count = 0;
        for entry in later.filter(|entry| entry.is_delivered() && chosen(entry)) {
            entry.repeat();
            count += 1;
        }
        let delivered = self.returned.values().filter(|entry| entry.is_delivered());
        self.returned_keys = delivered.map(|entry| entry.message.key).collect();
        self.cursor = self.cursor.min(seq + 1);
        count > 0
    }

    /// The possible witnesses against `suspect` among the messages whose key is `eligible`.
    pub fn witnesses(&self, suspect: u64, eligible: impl Fn(u32) -> bool) -> Witnesses {
        let mut found = Witnesses::default();
        let mut unfinished_keys = BTreeSet::new();
        for (seq, entry) in self.from(self.front).filter(|(_, entry)| eligible(entry.message.key)) {
            let is_first = entry.is_unfinished() && unfinished_keys.insert(entry.message.key);
            if seq <= suspect || !entry.message.is_acknowledged {
                continue;
            }
            if entry.is_delivered() {
                found.delivered = Some(seq);
            } else if entry.is_waiting() {
                let best = if is_first { &mut found.in_order } else { &mut found.overtaking };
                let candidate = (entry.failures(), seq);
                *best = Some(best.map_or(candidate, |best| best.min(candidate)));
            }
        }
        found
    }
}
