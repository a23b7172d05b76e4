//! Session expiry and will delay deadlines of offline sessions. They can be weeks away while clients keep
//! reconnecting, so unlike the timer wheel's entries they are replaced or cancelled. A session has at most
//! one of each kind.

use crate::chunked::Chunked;
use crate::field::{Field, Sink, Source};
use crate::ids::SessionId;
use crate::time::Mono;
use crate::timer;
use alloc::collections::BTreeMap;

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

const KINDS: [Due; 3] = [Due::End, Due::Will, Due::Presence];
/// The place of a session without a deadline.
const NOWHERE: u32 = u32::MAX;

/// The deadlines of one kind, as a binary heap. Nearly every offline session has one, and it takes 20 bytes.
#[derive(Debug, Default)]
struct Heap {
    entries: Chunked<(Mono, SessionId)>,
    /// Each session's index in `entries`, by its slot.
    places: Chunked<u32>,
}

impl Heap {
    fn place_of(&self, session: SessionId) -> Option<usize> {
        self.places.get(session.idx as usize).filter(|place| **place != NOWHERE).map(|place| *place as usize)
    }

    fn set(&mut self, session: SessionId, at: Mono) {
        while self.places.len() <= session.idx as usize {
            self.places.push(NOWHERE);
        }
        let place = self.place_of(session).unwrap_or_else(|| {
            self.entries.push((at, session));
            self.entries.len() - 1
        });
        self.settle(place, (at, session));
    }

    fn remove(&mut self, session: SessionId) {
        let Some(place) = self.place_of(session).filter(|place| self.entries[*place].1 == session) else {
            return;
        };
        self.places[session.idx as usize] = NOWHERE;
        if let Some(last) = self.entries.pop()
            && place < self.entries.len()
        {
            self.settle(place, last);
        }
    }

    /// Overwrites `place` with `entry`, and restores the order.
    fn settle(&mut self, mut place: usize, entry: (Mono, SessionId)) {
        while place > 0 && entry < self.entries[(place - 1) / 2] {
            self.write(place, self.entries[(place - 1) / 2]);
            place = (place - 1) / 2;
        }
        loop {
            let children = [2 * place + 1, 2 * place + 2].into_iter();
            match children.filter_map(|child| Some((*self.entries.get(child)?, child))).min() {
                Some((earliest, child)) if earliest < entry => {
                    self.write(place, earliest);
                    place = child;
                }
                Some(_) | None => return self.write(place, entry),
            }
        }
    }

    fn write(&mut self, place: usize, entry: (Mono, SessionId)) {
        self.entries[place] = entry;
        self.places[entry.1.idx as usize] = place as u32;
    }
}

/// The pending deadlines, indexed by session and by time.
#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    by_kind: [Heap; KINDS.len()],
    /// The earliest, which every step asks for.
    first: Option<(Mono, SessionId, Due)>,
}

impl Deadlines {
    /// Sets a deadline of an existing session to `at` or up to 16 ms later, replacing the previous one of the same kind.
    pub fn set(&mut self, session: SessionId, due: Due, at: Mono) {
        self.set_exactly(session, due, timer::end_of_tick(at));
    }

    /// Like [`Deadlines::set`], for deadlines whose order matters.
    pub fn set_exactly(&mut self, session: SessionId, due: Due, at: Mono) {
        self.by_kind[due as usize].set(session, at);
        self.find_first();
    }

    /// Cancels the deadlines of a session that has ended.
    pub fn forget(&mut self, session: SessionId) {
        self.by_kind.iter_mut().for_each(|heap| heap.remove(session));
        self.find_first();
    }

    /// Removes and returns the earliest deadline, if it has passed.
    pub fn pop_due(&mut self, now: Mono) -> Option<(SessionId, Due)> {
        let (_, session, due) = self.first.filter(|(at, ..)| *at <= now)?;
        self.by_kind[due as usize].remove(session);
        self.find_first();
        Some((session, due))
    }

    fn find_first(&mut self) {
        let first_of = |due: Due| self.by_kind[due as usize].entries.get(0).map(|(at, id)| (*at, *id, due));
        self.first = KINDS.into_iter().filter_map(first_of).min();
    }

    /// The earliest deadline.
    pub fn next(&self) -> Option<Mono> {
        self.first.map(|(at, ..)| at)
    }

    pub fn len(&self) -> usize {
        self.by_kind.iter().map(|heap| heap.entries.len()).sum()
    }
}

/// Encoded as a map from session and kind to time.
impl Field for Deadlines {
    fn put(&self, out: &mut Sink) {
        let of_kind =
            |due: Due| self.by_kind[due as usize].entries.iter().map(move |(at, id)| ((*id, due), *at));
        BTreeMap::from_iter(KINDS.into_iter().flat_map(of_kind)).put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<Deadlines> {
        /// No shard has so many sessions, so a higher slot is corrupt and must not be allocated.
        const MAX_SLOT: u32 = 1 << 26;
        let mut deadlines = Deadlines::default();
        for ((session, due), at) in BTreeMap::<(SessionId, Due), Mono>::take(from)? {
            (session.idx < MAX_SLOT).then(|| deadlines.by_kind[due as usize].set(session, at))?;
        }
        deadlines.find_first();
        Some(deadlines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn deadlines_come_due_in_order_however_they_were_replaced_or_cancelled() {
        let mut deadlines = Deadlines::default();
        let mut model = BTreeMap::new();
        let mut rng = Rng::new(3);
        for _ in 0..20_000 {
            let session = SessionId { idx: rng.below(300) as u32, generation: 0 };
            let due = KINDS[rng.below(3) as usize];
            let at = timer::end_of_tick(Mono(rng.below(1_000_000)));
            match rng.below(8) {
                0 => {
                    deadlines.forget(session);
                    model.retain(|(own, _), _| *own != session);
                }
                1 => {
                    let first = model.iter().map(|(key, at)| (*at, *key)).min();
                    let expected = first.filter(|(first, _)| *first <= at).map(|(_, key)| key);
                    assert_eq!(deadlines.pop_due(at), expected);
                    model.retain(|key, _| Some(*key) != expected);
                }
                2 => deadlines.forget(SessionId { generation: 1, ..session }),
                _ => {
                    deadlines.set(session, due, at);
                    model.insert((session, due), timer::end_of_tick(at));
                }
            }
            assert_eq!((deadlines.len(), deadlines.next()), (model.len(), model.values().min().copied()));
        }
    }
}
