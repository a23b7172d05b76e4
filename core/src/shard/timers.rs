//! The shard's timers: lazy entries on one wheel. Nothing there is ever cancelled; whoever fires looks whether
//! it is still due. What may be weeks away is in [`Absences`](crate::session::absences::Absences).

use crate::cluster::links::RESEND_MS;
use crate::conn::timing;
use crate::ids::{ConnId, SessionId, TenantId};
use crate::session::absences::Due;
use crate::session::offline;
use crate::session::pages;
use crate::session::persistence;
use crate::shard::Shard;
use crate::shard::input::Effect;
use crate::store::position::Position;
use crate::subscribe::amend;
use crate::sys::topics;
use crate::time::Mono;
use alloc::vec::Vec;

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

/// How often the floor of the log is told to the store, ms.
pub(crate) const FLOOR_MS: u64 = 5_000;

impl Shard {
    pub(crate) fn arm_periodic(&mut self) {
        let now = self.cx.plane.now.mono;
        self.cx.wheel.insert(now.after_millis(FLOOR_MS), Timer::Floor);
        if self.cx.plane.settings.sys_interval_ms > 0 {
            self.cx.wheel.insert(now.after_millis(self.cx.plane.settings.sys_interval_ms), Timer::Sys);
        }
    }

    pub(crate) fn flush_cursors(&mut self) {
        self.persistence.flush(&mut self.cx, |cx| self.groups.flush_cursors(cx));
    }

    /// When something is due next.
    pub(crate) fn next_timer(&self) -> Option<Mono> {
        self.cx.wheel.next_wake().into_iter().chain(self.absences.next()).min()
    }

    pub(crate) fn run_timers(&mut self) {
        let now = self.cx.plane.now.mono;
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
        self.cx.wheel.expire(now, &mut fired);
        for (_, timer) in fired.drain(..) {
            self.cx.disarm(timer);
            self.fire(timer);
        }
        self.fired = fired;
    }

    fn narrow_demand(&mut self) {
        let subscribed = self.cx.plane.sessions.iter().flat_map(|(_, _, session)| {
            let own = session.subscriptions.keys().filter(|filter| !filter.starts_with("$share/"));
            own.map(|filter| (session.mount.tenant(), &**filter))
        });
        self.cx.demand.narrow(
            self.cx.plane.now.mono,
            subscribed.chain(self.groups.filters()).chain(self.scans.cache().filters()),
        );
    }

    fn fire(&mut self, timer: Timer) {
        let now = self.cx.plane.now.mono;
        match timer {
            Timer::Idle(conn) => {
                if let Some(reason) = timing::idle_due(&mut self.cx, conn) {
                    self.disconnect(conn, reason);
                }
            }
            Timer::Sweep => {
                for (id, op) in self.cx.ops.overdue(now) {
                    self.overdue(id, op);
                }
                if !self.cx.ops.is_empty() {
                    self.cx.arm_sweep();
                }
            }
            Timer::Flush => {
                self.flush_cursors();
            }
            Timer::Floor => {
                self.tell_floors();
                self.narrow_demand();
                self.review_directory();
                self.scans.cache().evict(&mut self.cx, &self.quotas);
                self.groups.expire_orphans(&mut self.cx);
                self.scans.sweep_expired(&mut self.cx);
                self.expiry.sweep_expired(&mut self.cx);
                self.groups.expire_backlogs(&mut self.cx);
                self.cx.at(now.after_millis(FLOOR_MS), Timer::Floor);
            }
            Timer::Sys => {
                topics::publish_sys(&mut self.cx);
                let every = self.cx.plane.settings.sys_interval_ms;
                if every > 0 {
                    self.cx.at(now.after_millis(every), Timer::Sys);
                }
            }
            Timer::Retry(session) => {
                persistence::retry_store(&mut self.cx, session);
                pages::read_next(&mut self.cx, &self.quotas, session);
            }
            Timer::EmptyGroup(id) => self.groups.end_if_empty(&mut self.cx, &self.quotas, id),
            Timer::Sharing => self.quotas.report_due(&mut self.cx),
            Timer::Brought(session) => self.brought_for(session),
            Timer::Joins => self.groups.joins_due(&mut self.cx, &self.quotas),
            Timer::Amend(session) => amend::amend(&mut self.cx, session),
            Timer::Backlog(session) => offline::backlog_due(&mut self.cx, session),
            Timer::Absence { group, member } => self.groups.absence_due(&mut self.cx, group, member),
            Timer::Rates(tenant) => {
                if self.quotas.refill(&mut self.cx, tenant) {
                    self.wake_publishers(tenant);
                    self.quotas.wake_deliveries(&mut self.cx, tenant);
                }
            }
            Timer::Bring => {
                self.bring_due();
                self.scans.retry(&mut self.cx);
            }
            Timer::Lease => self.lease_due(),
            Timer::Inherit => self.inherit_due(),
            Timer::Unlead => self.groups.retry_resignations(&mut self.cx),
            Timer::Letters => {
                if self.cx.links.retransmit(&mut self.cx.effects) {
                    self.cx.arm_once(Timer::Letters, RESEND_MS);
                }
            }
            Timer::Move => self.move_some(),
        }
    }

    /// Tells the store, per tenant, up to where its sessions here need nothing.
    pub(crate) fn tell_floors(&mut self) {
        self.groups.delete_memberless(&mut self.cx);
        let head = self.cx.plane.head.clone();
        // What comes after the head may be for a session that does not exist yet.
        let mut floors: Vec<Position> = self.cx.tenants.iter().map(|_| head.clone()).collect();
        for (_, _, session) in self.cx.plane.sessions.iter() {
            if session.needs_log()
                && !session.subscriptions.is_empty()
                && let Some(floor) = floors.get_mut(session.mount.tenant().0 as usize)
            {
                floor.lower_to(&session.floor(&head));
            }
        }
        self.groups.lower_floors(&head, &mut floors);
        for (index, floor) in floors.into_iter().enumerate() {
            self.cx.effects.push(Effect::Floor { tenant: TenantId(index as u32), floor });
        }
    }
}
