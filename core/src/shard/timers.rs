//! The shard's timers: lazy entries on one wheel. Nothing there is ever cancelled; whoever fires looks whether
//! it is still due. What may be weeks away is in [`Absences`](crate::session::absences::Absences).

use crate::ids::{ConnId, SessionId, TenantId};
use crate::session::absences::Due;
use crate::shard::Shard;
use crate::time::Mono;

/// What may be due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timer {
    /// Silence, or a stalled socket, of a connection.
    Idle(ConnId),
    /// Operations whose answer is overdue.
    Sweep,
    /// Cursors of busy sessions are written.
    Flush,
    /// The log may be cut.
    Floor,
    /// `$SYS`.
    Sys,
    /// A session's failed cursor write.
    Retry(SessionId),
    /// A group without members waits for those that it had under another leader.
    EmptyGroup((u32, u32)),
    /// The nodes tell each other what tenants use.
    Sharing,
    /// A session was brought here for a connection that may have been refused.
    Brought(SessionId),
    /// Joins of groups may be without an answer.
    Joins,
    /// Filters of a session are in doubt.
    Amend(SessionId),
    /// What is kept for an absent session is looked at again.
    Backlog(SessionId),
    /// A member has been away long enough for its messages to move.
    Absence { group: (u32, u32), member: u64 },
    /// Tokens for what waits on a tenant's rates.
    Rates(TenantId),
    /// Sessions that could not be brought here at once.
    Bring,
    /// This node's sign of life.
    Lease,
    /// Sessions of nodes that are gone.
    Inherit,
    /// Records of groups that ended here are removed again.
    Unlead,
    /// Letters to other nodes that were not confirmed.
    Letters,
    /// More clients are to go to other nodes.
    Move,
}

/// How often overdue operations are looked for, ms.
const SWEEP_MS: u64 = 500;
/// How often the floor of the log is told to the store, ms.
pub(crate) const FLOOR_MS: u64 = 5_000;

impl Shard {
    pub(crate) fn arm_periodic(&mut self) {
        let now = self.plane.now.mono;
        self.wheel.insert(now.after_millis(FLOOR_MS), Timer::Floor);
        if self.plane.settings.sys_interval_ms > 0 {
            self.wheel.insert(now.after_millis(self.plane.settings.sys_interval_ms), Timer::Sys);
        }
    }

    pub(crate) fn arm_sweep(&mut self) {
        if !self.sweep_armed {
            self.sweep_armed = true;
            self.wheel.insert(self.plane.now.mono.after_millis(SWEEP_MS), Timer::Sweep);
        }
    }

    pub(crate) fn arm_flush(&mut self) {
        if !self.flush_armed {
            self.flush_armed = true;
            self.wheel
                .insert(self.plane.now.mono.after_millis(self.plane.settings.cursor_flush_ms), Timer::Flush);
        }
    }

    pub(crate) fn at(&mut self, at: Mono, timer: Timer) {
        self.wheel.insert(at, timer);
    }

    /// When something is due next.
    pub(crate) fn next_timer(&self) -> Option<Mono> {
        self.wheel.next_wake().into_iter().chain(self.absences.next()).min()
    }

    pub(crate) fn run_timers(&mut self) {
        let now = self.plane.now.mono;
        if self.next_timer().is_none_or(|at| at > now) {
            return;
        }
        for (session, due) in self.absences.take(now) {
            match due {
                Due::End => self.expiry_due(session),
                Due::Will => self.will_due(session),
            }
        }
        let mut fired = core::mem::take(&mut self.fired);
        self.wheel.expire(now, &mut fired);
        for (_, timer) in fired.drain(..) {
            self.fire(timer);
        }
        self.fired = fired;
    }

    fn fire(&mut self, timer: Timer) {
        let now = self.plane.now.mono;
        match timer {
            Timer::Idle(conn) => self.idle_due(conn),
            Timer::Sweep => {
                self.sweep_armed = false;
                for (id, op) in self.ops.overdue(now) {
                    self.overdue(id, op);
                }
                if !self.ops.is_empty() {
                    self.arm_sweep();
                }
            }
            Timer::Flush => {
                self.flush_armed = false;
                self.flush_cursors();
            }
            Timer::Floor => {
                self.tell_floors();
                self.strays_due();
                self.bury_retained();
                self.sweep_expired();
                self.at(now.after_millis(FLOOR_MS), Timer::Floor);
            }
            Timer::Sys => {
                self.publish_sys();
                let every = self.plane.settings.sys_interval_ms;
                if every > 0 {
                    self.at(now.after_millis(every), Timer::Sys);
                }
            }
            Timer::Retry(session) => self.retry_store(session),
            Timer::EmptyGroup(id) => self.end_if_empty(id),
            Timer::Sharing => self.sharing_due(),
            Timer::Brought(session) => self.brought_for(session),
            Timer::Joins => self.joins_due(),
            Timer::Amend(session) => self.amend(session),
            Timer::Backlog(session) => self.backlog_due(session),
            Timer::Absence { group, member } => self.absence_due(group, member),
            Timer::Rates(tenant) => self.rates_due(tenant),
            Timer::Bring => self.bring_due(),
            Timer::Lease => self.lease_due(),
            Timer::Inherit => self.inherit_due(),
            Timer::Unlead => self.unlead_due(),
            Timer::Letters => self.letters_due(),
            Timer::Move => self.move_due(),
        }
    }
}
