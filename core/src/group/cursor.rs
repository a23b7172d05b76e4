//! The state of a group's cursor: whether it has to be written, and whether it has been stored yet. The transitions are listed
//! in docs/adr/0013, and `log.rs` builds the cursor's contents.

use super::first_cursor::HeldJoin;
use crate::context::Context;
use crate::peer::MemberRef;
use alloc::vec::Vec;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// No member needs the group's position to survive a crash of this node.
    Unneeded,
    /// The same, but the next flush has to retry a read, or the write for which joins are held.
    UnneededFlushDue,
    /// The group has not moved since its last flush.
    Current,
    /// The next flush writes the cursor.
    Changed,
}

#[derive(Debug)]
enum FirstWrite {
    /// The joins that wait for it; at most one per member and SUBSCRIBE.
    Pending(Vec<HeldJoin>),
    Done,
}

#[derive(Debug)]
pub(super) struct Cursor {
    state: State,
    first_write: FirstWrite,
}

impl Cursor {
    /// `is_stored` is true for a group that resumes from a stored cursor.
    pub fn new(is_stored: bool) -> Cursor {
        let first_write = if is_stored { FirstWrite::Done } else { FirstWrite::Pending(Vec::new()) };
        Cursor { state: State::Unneeded, first_write }
    }

    /// Whether the group keeps its stored cursor current.
    pub fn is_needed(&self) -> bool {
        matches!(self.state, State::Current | State::Changed)
    }

    /// Whether it is needed, and the group has moved since its last flush.
    pub fn is_changed(&self) -> bool {
        self.state == State::Changed
    }

    pub fn is_flush_due(&self) -> bool {
        matches!(self.state, State::UnneededFlushDue | State::Changed)
    }

    pub fn is_stored(&self) -> bool {
        matches!(self.first_write, FirstWrite::Done)
    }

    /// Whether joins wait for the first write.
    pub fn is_awaited(&self) -> bool {
        !self.held_joins().is_empty()
    }

    pub fn holds_join(&self, member: MemberRef, token: u64) -> bool {
        self.held_joins().iter().any(|join| join.member == member && join.token == token)
    }

    fn held_joins(&self) -> &[HeldJoin] {
        match &self.first_write {
            FirstWrite::Pending(held) => held.as_slice(),
            FirstWrite::Done => &[],
        }
    }

    /// Follows a change of the members.
    pub fn set_needed(&mut self, cx: &mut Context, is_needed: bool) {
        if is_needed == self.is_needed() {
            return;
        }
        if is_needed {
            self.state = State::Changed;
            cx.arm_flush();
        } else if self.is_awaited() {
            self.state = State::UnneededFlushDue;
        } else {
            self.state = State::Unneeded;
        }
    }

    /// Has the next flush write the cursor, if it is needed.
    pub fn note_moved(&mut self, cx: &mut Context) {
        if self.is_needed() {
            self.request_flush(cx);
        }
    }

    /// Has the next flush visit the group, even if its cursor is not needed.
    pub fn request_flush(&mut self, cx: &mut Context) {
        self.state = if self.is_needed() { State::Changed } else { State::UnneededFlushDue };
        cx.arm_flush();
    }

    pub fn begin_flush(&mut self) {
        debug_assert!(self.is_flush_due(), "a flush visits only the groups that are due");
        self.state = if self.is_needed() { State::Current } else { State::Unneeded };
    }

    /// Returns true for the first join, which has to start the write.
    pub fn hold_join(&mut self, join: HeldJoin) -> bool {
        debug_assert!(self.is_needed() && !self.is_stored(), "a join waits only for a needed first write");
        let FirstWrite::Pending(held) = &mut self.first_write else { return false };
        held.push(join);
        held.len() == 1
    }

    /// Ends the wait for the first write, and returns the held joins.
    pub fn end_first_write(&mut self) -> Vec<HeldJoin> {
        match core::mem::replace(&mut self.first_write, FirstWrite::Done) {
            FirstWrite::Pending(held) => held,
            FirstWrite::Done => Vec::new(),
        }
    }
}

crate::field::fields! { Cursor { state, first_write } }
crate::field::variants! {
    State { 0 Unneeded, 1 UnneededFlushDue, 2 Current, 3 Changed }
    FirstWrite { 0 Pending(joins), 1 Done }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::fixture::context;

    #[test]
    fn an_unneeded_cursor_ignores_moves_but_gets_a_requested_flush() {
        let mut cx = context(1);
        let mut cursor = Cursor::new(false);
        cursor.note_moved(&mut cx);
        assert!(!cursor.is_flush_due());
        cursor.request_flush(&mut cx);
        assert!(cursor.is_flush_due() && !cursor.is_changed());
        cursor.begin_flush();
        assert_eq!(cursor.state, State::Unneeded);
    }
}
