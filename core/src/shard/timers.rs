//! Runs the shard's timers, which are all on one wheel. Deadlines that can be weeks away are in
//! [`Deadlines`](crate::session::deadlines::Deadlines).

use crate::cluster::links::RESEND_MS;
use crate::context::meter::SESSION_WORK;
use crate::context::survey;
use crate::delivery::{offline, pages};
use crate::pending::timer::Timer;
use crate::persistence::{self, filters};
use crate::report::sys_topics;
use crate::session::deadlines::Due;
use crate::shard::{Shard, delayed, log_needs, timeouts};
use crate::time::Mono;

/// The interval of `Timer::Floor`, in ms. That timer is named after its first task, reporting the log's
/// low-water marks (*floors*), but it runs all of the shard's periodic housekeeping.
pub(crate) const FLOOR_MS: u64 = 5_000;

impl Shard {
    /// Starts the housekeeping timer and, if it is enabled, the `$SYS` timer. Each sets itself again when it
    /// fires.
    pub(crate) fn arm_periodic(&mut self) {
        let now = self.cx.clients.now.mono;
        self.cx.wheel.insert(now.after_millis(FLOOR_MS), Timer::Floor);
        if self.cx.clients.settings.sys_interval_ms > 0 {
            self.cx.wheel.insert(now.after_millis(self.cx.clients.settings.sys_interval_ms), Timer::Sys);
        }
    }

    /// Starts storing the log positions of the sessions and groups that have made progress.
    pub(crate) fn flush_cursors(&mut self) {
        self.persistence.flush(&mut self.cx, |cx| self.groups.flush_cursors(cx));
    }

    /// The earliest pending timer or session deadline.
    pub(crate) fn next_timer(&self) -> Option<Mono> {
        self.cx.wheel.next_wake().into_iter().chain(self.deadlines.next()).min()
    }

    /// Handles the session deadlines and timers that are due.
    pub(crate) fn run_timers(&mut self) {
        let now = self.cx.clients.now.mono;
        if self.next_timer().is_none_or(|at| at > now) {
            return;
        }
        if !self.schedule.has_due_deadlines() {
            self.run_deadlines();
        }
        let mut fired = core::mem::take(&mut self.fired);
        self.cx.wheel.expire(now, &mut fired);
        for (_, timer) in fired.drain(..) {
            self.cx.disarm(timer);
            self.fire(timer);
        }
        self.fired = fired;
    }

    /// Handles the session deadlines that are due, until the step is over.
    pub(super) fn run_deadlines(&mut self) {
        let now = self.cx.clients.now.mono;
        while !self.cx.is_step_over()
            && let Some((session, due)) = self.deadlines.pop_due(now)
        {
            self.cx.meter.charge(SESSION_WORK);
            match due {
                Due::End => self.expiry_due(session),
                Due::Will => self.will_due(session),
                Due::Presence => self.presence_due(session),
            }
        }
        self.schedule.set_due_deadlines(self.deadlines.next().is_some_and(|at| at <= now));
    }

    /// Takes a step of the pass over the sessions. After one that has renewed their filters, it stops requesting topics from
    /// the cluster that no subscription, group or cached retained filter needs any more.
    fn advance_survey(&mut self) {
        let Some(found) = survey::step(&mut self.cx) else {
            return self.cx.set_timer(self.cx.clients.now.mono.after_millis(1), Timer::Survey);
        };
        if found.has_renewed_demand {
            let others = self.groups.filters().chain(self.scans.cache().filters());
            self.cx.demand.narrow(self.cx.clients.now.mono, others);
        }
        log_needs::report_floors(&mut self.cx, &self.groups, &self.discards, found);
    }

    fn fire(&mut self, timer: Timer) {
        let now = self.cx.clients.now.mono;
        match timer {
            Timer::Idle(conn) => {
                if let Some(reason) = timeouts::idle_due(&mut self.cx, conn) {
                    self.disconnect(conn, reason);
                }
            }
            Timer::OpTimeouts => {
                for (id, op) in self.cx.ops.overdue(now) {
                    self.overdue(id, op);
                }
                if !self.cx.ops.is_empty() {
                    self.cx.arm_op_timeouts();
                }
            }
            Timer::Flush => {
                self.flush_cursors();
            }
            // Periodic housekeeping: lets the store trim the log, and discards state that is unused or has
            // expired.
            Timer::Floor => {
                #[cfg(debug_assertions)]
                self.cx.clients.check_invariants();
                self.groups.delete_memberless(&mut self.cx);
                if self.cx.survey.is_due(now) {
                    self.advance_survey();
                }
                self.review_directory();
                self.scans.cache().evict(&mut self.cx, &self.quotas);
                self.groups.expire_orphans(&mut self.cx);
                self.cx.clients.drops.forget_deleted(|tenant| self.cx.tenants.is_deleted(tenant));
                self.scans.sweep_expired(&self.cx.clients, &mut self.cx.tenants);
                self.expiry.sweep_expired(&mut self.cx);
                self.groups.expire_backlogs(&mut self.cx);
                self.cx.set_timer(now.after_millis(FLOOR_MS), Timer::Floor);
            }
            Timer::Delayed(tenant) => delayed::timer_due(self, tenant),
            Timer::Survey => self.advance_survey(),
            Timer::Expiry => self.expiry.read_backlog_front(&mut self.cx, false),
            Timer::BacklogReview => offline::review_backlogs(&mut self.cx),
            Timer::Sys => {
                sys_topics::publish_sys(&mut self.cx);
                let every = self.cx.clients.settings.sys_interval_ms;
                if every > 0 {
                    self.cx.set_timer(now.after_millis(every), Timer::Sys);
                }
            }
            Timer::Retry(session) => {
                persistence::retry_store(&mut self.cx, session);
                pages::read_next(&mut self.cx, &self.quotas, session);
            }
            Timer::EmptyGroup(id) => self.groups.end_if_empty(&mut self.cx, &self.quotas, id),
            Timer::GroupReservation(id) => self.groups.resume_reservations(&mut self.cx, id),
            Timer::UsageReport => self.quotas.report_due(&mut self.cx),
            Timer::LoadedSession(session) => self.check_loaded_session(session),
            Timer::Joins => self.groups.joins_due(&mut self.cx, &self.quotas),
            Timer::RewriteFilters(session) => filters::rewrite(&mut self.cx, session),
            Timer::Refused(id) => {
                if let Some(reason) = self.cx.clients.conn(id).and_then(|conn| conn.acks().due_disconnect()) {
                    self.disconnect(id, reason);
                }
            }
            Timer::RepeatWill(session) => self.repeat_will(session),
            Timer::Predecessor(conn) => self.successors.time_out(&mut self.cx, conn),
            Timer::Backlog(session) => offline::backlog_due(&mut self.cx, session),
            Timer::OfflineMember { group, member } => {
                self.groups.offline_member_due(&mut self.cx, group, member)
            }
            Timer::Rates(tenant) => {
                if self.quotas.refill(&mut self.cx, tenant) {
                    self.wake_publishers(tenant);
                    self.quotas.wake_deliveries(&mut self.cx, tenant);
                }
            }
            Timer::RetryFailed => {
                self.retry_takeovers();
                self.scans.retry(&mut self.cx);
            }
            Timer::Lease => self.lease_due(),
            Timer::Inherit => self.inherit_due(),
            Timer::Resign => self.groups.retry_resignations(&mut self.cx),
            Timer::Retransmit => {
                if self.cx.links.retransmit(&mut self.cx.effects) {
                    self.cx.arm_once(Timer::Retransmit, RESEND_MS);
                }
            }
            Timer::EndedReplays => self.ended_replays.timer_due(&mut self.cx),
            Timer::Receipts => self.receipts.retry(&mut self.cx, &mut self.persistence),
            Timer::Discards => self.discards.read_next(&mut self.cx),
            Timer::GroupCheck => self.groups.run_periodic_check(&mut self.cx),
            Timer::Claim { session, repeats } => self.claims.repeat(&mut self.cx, session, repeats),
            Timer::Claims => self.claim_next_clients(),
            Timer::Move => self.redirect_due_clients(),
        }
    }
}
