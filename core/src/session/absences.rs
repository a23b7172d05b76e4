//! What comes to absent sessions: the end of their interval, and of the delay of their wills. It may be weeks away while
//! clients come and go, so it is taken back, unlike the timers of the wheel: each session has one of each at most.

use crate::field::{Field, Sink, Source};
use crate::ids::SessionId;
use crate::time::Mono;
use crate::timer;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// What may come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Due {
    /// The end of the session.
    End,
    /// Its will.
    Will,
}

/// All that is to come, and when.
#[derive(Debug, Default)]
pub(crate) struct Absences {
    at: BTreeMap<(SessionId, Due), Mono>,
    order: BTreeSet<(Mono, SessionId, Due)>,
}

impl Absences {
    /// Lets it come at `at` or up to 16 ms later, in the place of an earlier time.
    pub fn set(&mut self, session: SessionId, due: Due, at: Mono) {
        let at = timer::end_of_tick(at);
        if let Some(before) = self.at.insert((session, due), at) {
            self.order.remove(&(before, session, due));
        }
        self.order.insert((at, session, due));
    }

    /// The session is over.
    pub fn forget(&mut self, session: SessionId) {
        for due in [Due::End, Due::Will] {
            if let Some(at) = self.at.remove(&(session, due)) {
                self.order.remove(&(at, session, due));
            }
        }
    }

    /// Takes what has come.
    pub fn take(&mut self, now: Mono) -> Vec<(SessionId, Due)> {
        let mut came = Vec::new();
        while let Some(&(at, session, due)) = self.order.first()
            && at <= now
        {
            self.order.pop_first();
            self.at.remove(&(session, due));
            came.push((session, due));
        }
        came
    }

    /// When the next comes.
    pub fn next(&self) -> Option<Mono> {
        self.order.first().map(|(at, ..)| *at)
    }

    pub fn len(&self) -> usize {
        self.order.len()
    }
}

/// The order follows from the times.
impl Field for Absences {
    fn put(&self, out: &mut Sink) {
        self.at.put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<Absences> {
        let at: BTreeMap<(SessionId, Due), Mono> = Field::take(from)?;
        let order = at.iter().map(|((session, due), at)| (*at, *session, *due)).collect();
        Some(Absences { at, order })
    }
}
