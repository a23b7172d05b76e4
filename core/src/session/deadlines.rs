//! Session expiry and will delay deadlines of offline sessions. They can be weeks away while clients keep
//! reconnecting, so unlike the timer wheel's entries they are replaced or cancelled. A session has at most
//! one of each kind.

use crate::field::{Field, Sink, Source};
use crate::ids::SessionId;
use crate::time::Mono;
use crate::timer;
use alloc::collections::{BTreeMap, BTreeSet};

/// The kind of a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Due {
    /// The session expires.
    End,
    /// The Will Delay Interval ends.
    Will,
    /// Its presence message may have to be written.
    Presence,
}

/// The pending deadlines, indexed by session and by time.
#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    at: BTreeMap<(SessionId, Due), Mono>,
    order: BTreeSet<(Mono, SessionId, Due)>,
}

impl Deadlines {
    /// Sets a deadline to `at` or up to 16 ms later, replacing the previous one of the same kind.
    pub fn set(&mut self, session: SessionId, due: Due, at: Mono) {
        let at = timer::end_of_tick(at);
        if let Some(before) = self.at.insert((session, due), at) {
            self.order.remove(&(before, session, due));
        }
        self.order.insert((at, session, due));
    }

    /// Cancels the deadlines of a session that has ended.
    pub fn forget(&mut self, session: SessionId) {
        for due in [Due::End, Due::Will, Due::Presence] {
            if let Some(at) = self.at.remove(&(session, due)) {
                self.order.remove(&(at, session, due));
            }
        }
    }

    /// Removes and returns the earliest deadline, if it has passed.
    pub fn pop_due(&mut self, now: Mono) -> Option<(SessionId, Due)> {
        self.next().filter(|at| *at <= now)?;
        let (_, session, due) = self.order.pop_first()?;
        self.at.remove(&(session, due));
        Some((session, due))
    }

    /// The earliest deadline.
    pub fn next(&self) -> Option<Mono> {
        self.order.first().map(|(at, ..)| *at)
    }

    pub fn len(&self) -> usize {
        self.order.len()
    }
}

/// `order` is not serialized, because it can be rebuilt from `at`.
impl Field for Deadlines {
    fn put(&self, out: &mut Sink) {
        self.at.put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<Deadlines> {
        let at: BTreeMap<(SessionId, Due), Mono> = Field::take(from)?;
        let order = at.iter().map(|((session, due), at)| (*at, *session, *due)).collect();
        Some(Deadlines { at, order })
    }
}
