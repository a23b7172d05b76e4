//! Chooses the messages whose deletion brings a tenant's largest queues down to one size, the *level*. No I/O.
//!
//! A message's *depth* in a queue is the size of that queue from the message to its end. Queues overlap, so the lowest depth
//! among those that need the message decides. A [`Survey`] of the log finds the level, and a [`Cutter`] then takes the
//! messages that are deeper. Both get the messages in log order.

use crate::index::cuts::Cuts;
use std::collections::BTreeMap;

/// Depths are rounded down to this many binary digits, which bounds the memory of a survey.
const DEPTH_DIGITS: u32 = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Its readers find its cut by its name.
    Named,
    /// Like `Named`, for delayed publishes. Their admission bounds them, so they go only if no other message can.
    Delayed,
    /// It stands for readers with other filters. They would not find a cut, so it gets none.
    Merged,
    /// It holds the messages that no other queue needs, such as those in flight for an ended subscription.
    Remainder,
}

#[derive(Clone, Debug)]
pub(super) struct Queue {
    pub name: Box<str>,
    pub kind: Kind,
    /// Its readers need the messages after this sequence.
    pub after: u64,
    /// They have lost those up to this sequence.
    pub cut: u64,
    /// The size of all of its messages in the log, including those before `after`.
    pub bytes: u64,
}

impl Queue {
    fn needs(&self, seq: u64) -> bool {
        self.kind != Kind::Remainder && seq > self.after
    }

    /// The depth of its next message.
    fn depth(&self) -> u64 {
        if self.kind == Kind::Delayed { 0 } else { self.bytes }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Message<'a> {
    pub seq: u64,
    pub size: u64,
    /// The positions of its queues in the list of all.
    pub queues: &'a [usize],
}

/// Passes a message, so that the `bytes` of its queues are those of the later ones. Returns its rounded depth.
fn pass(queues: &mut [Queue], message: Message<'_>) -> u64 {
    let mut lowest: Option<u64> = None;
    let mut in_remainder = 0;
    for at in message.queues {
        let queue = &mut queues[*at];
        let depth = if message.seq <= queue.cut { u64::MAX } else { queue.depth() };
        queue.bytes = queue.bytes.saturating_sub(message.size);
        if queue.needs(message.seq) {
            lowest = Some(lowest.map_or(depth, |lowest| lowest.min(depth)));
        } else if queue.kind == Kind::Remainder {
            in_remainder = depth;
        }
    }
    let depth = lowest.unwrap_or(in_remainder);
    let dropped_digits = (u64::BITS - depth.leading_zeros()).saturating_sub(DEPTH_DIGITS);
    (depth >> dropped_digits) << dropped_digits
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Level {
    depth: u64,
    /// Of the messages at exactly that depth, the oldest ones are taken until they make up this size.
    tied_bytes: u64,
}

pub(super) struct Survey {
    queues: Vec<Queue>,
    excess: u64,
    bytes_by_depth: BTreeMap<u64, u64>,
}

impl Survey {
    /// Looks for the level that frees `excess` bytes.
    pub fn new(queues: Vec<Queue>, excess: u64) -> Survey {
        Survey { queues, excess, bytes_by_depth: BTreeMap::new() }
    }

    pub fn add(&mut self, message: Message<'_>) {
        let depth = pass(&mut self.queues, message);
        *self.bytes_by_depth.entry(depth).or_default() += message.size;
    }

    /// `None` if the messages so far are smaller than the excess.
    pub fn level(&self) -> Option<Level> {
        let mut missing = self.excess;
        for (depth, bytes) in self.bytes_by_depth.iter().rev() {
            if *bytes >= missing {
                return Some(Level { depth: *depth, tied_bytes: missing });
            }
            missing -= *bytes;
        }
        None
    }

    /// Whether later messages cannot change the level, because no queue is that large any more.
    pub fn is_complete(&self) -> bool {
        self.level().is_some_and(|level| self.queues.iter().all(|queue| queue.depth() <= level.depth))
    }
}

pub(super) struct Cutter {
    queues: Vec<Queue>,
    level: Level,
    /// See [`Cuts::room`].
    room: usize,
}

impl Cutter {
    pub const fn new(queues: Vec<Queue>, level: Level, room: usize) -> Cutter {
        Cutter { queues, level, room }
    }

    /// Returns true if the message is to be deleted. Every queue that needs it is then cut after it.
    pub fn take(&mut self, message: Message<'_>) -> bool {
        let depth = pass(&mut self.queues, message);
        if depth == self.level.depth && self.level.tied_bytes > 0 {
            self.level.tied_bytes = self.level.tied_bytes.saturating_sub(message.size);
        } else if depth <= self.level.depth {
            return false;
        }
        let mut new_bytes = 0;
        for queue in
            message.queues.iter().map(|at| &self.queues[*at]).filter(|queue| queue.needs(message.seq))
        {
            if queue.kind == Kind::Merged {
                return false;
            }
            if queue.cut == 0 {
                new_bytes += Cuts::bytes_of(&queue.name);
            }
        }
        let Some(room) = self.room.checked_sub(new_bytes) else { return false };
        self.room = room;
        for at in message.queues {
            let queue = &mut self.queues[*at];
            if queue.needs(message.seq) {
                queue.cut = queue.cut.max(message.seq);
            }
        }
        true
    }

    /// The queues that have a cut, whether new or old.
    pub fn into_cut_queues(self) -> Vec<Queue> {
        self.queues.into_iter().filter(|queue| queue.cut > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 10;

    fn queues(count: usize) -> Vec<Queue> {
        let queue =
            |at: usize| Queue { name: at.to_string().into(), kind: Kind::Named, after: 0, cut: 0, bytes: 0 };
        (0..count).map(queue).collect()
    }

    /// Frees the size of `count` messages. `log` has the queues of each message, from sequence 1 on.
    fn shorten(mut queues: Vec<Queue>, log: &[&[usize]], count: u64, room: usize) -> (Vec<u64>, Vec<u64>) {
        for at in log.iter().copied().flatten() {
            queues[*at].bytes += SIZE;
        }
        let messages = Vec::from_iter((1..).zip(log.iter().copied()).map(|(seq, queues)| Message {
            seq,
            size: SIZE,
            queues,
        }));
        let mut survey = Survey::new(queues.clone(), count * SIZE);
        let mut surveyed = 0;
        while surveyed < messages.len() && !survey.is_complete() {
            survey.add(messages[surveyed]);
            surveyed += 1;
        }
        let mut cutter = Cutter::new(queues, survey.level().expect("enough messages"), room);
        let mut taken = Vec::new();
        for message in &messages[..surveyed] {
            if cutter.take(*message) {
                taken.push(message.seq);
            }
        }
        (taken, cutter.queues.iter().map(|queue| queue.cut).collect())
    }

    #[test]
    fn the_largest_queue_loses_first_and_then_both_alike() {
        let log: [&[usize]; 7] = [&[0], &[0], &[1], &[1], &[1], &[1], &[1]];
        assert_eq!(shorten(queues(2), &log, 3, usize::MAX), (vec![3, 4, 5], vec![0, 5]));
        assert_eq!(shorten(queues(2), &log, 5, usize::MAX), (vec![1, 3, 4, 5, 6], vec![1, 6]));
    }

    #[test]
    fn a_message_stays_for_a_small_queue_that_needs_it() {
        let log: [&[usize]; 5] = [&[0, 1], &[1], &[1], &[1], &[1]];
        assert_eq!(shorten(queues(2), &log, 2, usize::MAX), (vec![2, 3], vec![0, 3]));
        let mut passed = queues(2);
        passed[0].after = 1;
        assert_eq!(shorten(passed, &log, 2, usize::MAX), (vec![1, 2], vec![0, 2]));
    }

    #[test]
    fn delayed_publishes_go_last_even_if_their_queue_is_the_largest() {
        let log: [&[usize]; 6] = [&[0], &[0], &[0], &[0], &[1], &[1]];
        let mut delayed = queues(2);
        delayed[0].kind = Kind::Delayed;
        assert_eq!(shorten(delayed.clone(), &log, 2, usize::MAX), (vec![5, 6], vec![0, 6]));
        assert_eq!(shorten(delayed, &log, 3, usize::MAX), (vec![1, 5, 6], vec![1, 6]));
    }

    #[test]
    fn equal_queues_lose_no_more_than_the_excess() {
        let log: [&[usize]; 4] = [&[0], &[1], &[2], &[3]];
        assert_eq!(shorten(queues(4), &log, 1, usize::MAX), (vec![1], vec![1, 0, 0, 0]));
    }

    #[test]
    fn a_message_that_is_already_lost_goes_first() {
        let log: [&[usize]; 4] = [&[0], &[1], &[1], &[1]];
        let mut cut = queues(2);
        cut[0].cut = 1;
        assert_eq!(shorten(cut, &log, 1, usize::MAX), (vec![1], vec![1, 0]));
    }

    #[test]
    fn a_queue_that_cannot_be_cut_loses_nothing_and_does_not_shift_its_loss_to_a_smaller_one() {
        let log: [&[usize]; 4] = [&[0], &[1], &[1], &[1]];
        let mut merged = queues(2);
        merged[1].kind = Kind::Merged;
        assert_eq!(shorten(merged, &log, 2, usize::MAX), (vec![], vec![0, 0]));
        assert_eq!(shorten(queues(2), &log, 2, 0), (vec![], vec![0, 0]));
    }

    #[test]
    fn messages_without_a_reader_go_without_a_cut() {
        let log: [&[usize]; 4] = [&[0], &[1], &[1], &[1]];
        let mut remainder = queues(2);
        remainder[1].kind = Kind::Remainder;
        assert_eq!(shorten(remainder, &log, 2, 0), (vec![2, 3], vec![0, 0]));
    }
}
