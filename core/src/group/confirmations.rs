//! Delays the response to a rewind or purge until the group's cursor is stored, so that no crash or backup undoes it.
//! An ordered group also delays its deliveries after a drop. The dropped message could otherwise return, and follow a later one.

use crate::admin_request::AdminResponse;
use crate::admin_request::inspect::{Inspected, PurgeCounts};
use crate::effect::Effect;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// Beyond this many, the oldest request gets no response and times out.
const MAX_WAITING: usize = 64;

#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Rewind,
    Purge(PurgeCounts),
}

crate::field::variants! { Change { 0 Rewind, 1 Purge(counts) } }

#[derive(Debug)]
struct Request {
    token: u64,
    change: Change,
    /// The number of cursor writes that began before the change.
    after: u64,
}

/// A group's cursor writes end in the order in which they begin.
#[derive(Debug, Default)]
pub(crate) struct Confirmations {
    begun: u64,
    ended: u64,
    waiting: VecDeque<Request>,
    /// The number of cursor writes that began before the latest drop, until a later one has ended.
    dropped_after: Option<u64>,
    /// The same for the latest denial. Nothing can overtake that message until the members or their permissions change.
    denied_after: Option<u64>,
}

crate::field::fields! { Request { token, change, after } Confirmations { begun, ended, waiting, denied_after, dropped_after } }

impl Confirmations {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn wait(&mut self, token: u64, change: Change) {
        if self.waiting.len() >= MAX_WAITING {
            self.waiting.pop_front();
        }
        self.waiting.push_back(Request { token, change, after: self.begun });
    }

    pub(super) const fn note_drop(&mut self) {
        self.dropped_after = Some(self.begun);
    }

    pub(super) fn note_denial(&mut self) {
        self.denied_after = Some(self.begun);
    }

    /// Treats an unstored denial like any other drop from now on.
    pub(super) fn await_denials(&mut self) {
        self.dropped_after = self.dropped_after.max(self.denied_after);
    }

    pub(super) const fn has_unstored_drop(&self) -> bool {
        self.dropped_after.is_some()
    }

    pub(super) const fn is_writing(&self) -> bool {
        self.begun > self.ended
    }

    pub(super) const fn writes_in_flight(&self) -> u64 {
        self.begun.saturating_sub(self.ended)
    }

    /// The number of the next cursor write. They count from 1.
    pub(super) const fn next_write(&self) -> u64 {
        self.begun + 1
    }

    /// The number of the latest cursor write that has ended.
    pub(super) const fn last_write(&self) -> u64 {
        self.ended
    }

    pub(super) const fn begin_write(&mut self) {
        self.begun += 1;
    }

    pub(super) fn end_write(&mut self, is_stored: bool, effects: &mut Vec<Effect>) {
        self.ended += 1;
        // Even after a failure, because a full store needs its consumers.
        self.dropped_after.take_if(|after| *after < self.ended);
        self.denied_after.take_if(|after| *after < self.ended);
        while is_stored && let Some(request) = self.waiting.pop_front_if(|request| request.after < self.ended)
        {
            effects.push(response(request.token, request.change));
        }
    }
}

pub(super) fn response(token: u64, change: Change) -> Effect {
    let response = match change {
        Change::Rewind => AdminResponse::Done,
        Change::Purge(counts) => AdminResponse::Inspected(Inspected::Purged(counts)),
    };
    Effect::AdminResponse { token, response }
}
