//! Applies a declared group's limits, and purges or rewinds its backlog.

use super::confirmations::Change;
use super::order::Keys;
use super::reservation::is_history_only;
use crate::admin_request::AdminResponse;
use crate::admin_request::inspect::PurgeCounts;
use crate::store::position::Position;
use alloc::vec::Vec;

use crate::context::Context;
use crate::delivery::discards;
use crate::effect::Effect;
use crate::group::{Finished, Group, Groups};
use crate::ids::{OpId, TenantId};
use crate::message::QoS;
use crate::pending::ops::{GroupRead, Op};
use crate::policy::gap::is_stopped;
use crate::session::feed::Queued;
use crate::store::read::{Measured, Measurement, Read, ReadResult};
use crate::sys::Drop;
use crate::sys::discards::Cause;
use crate::sys::drops::{Lost, Party, Role};
use crate::time::{Mono, Wall};

/// A measurement visits each message, so the next one waits a millisecond for this many of them.
const MEASURED_PER_MS: u64 = 20;

/// The part of a group's backlog that is only in the log.
#[derive(Debug, Default)]
pub(super) struct Estimate {
    /// At least its number of messages and bytes; `None` until it has been measured.
    at_most: Option<(u64, u64)>,
    /// It is not measured again before this time.
    due: Mono,
}

crate::field::fields! { Estimate { at_most, due } }

impl Estimate {
    /// Counts a message that matches the group.
    pub fn add(&mut self, size: usize) {
        self.at_most = self.at_most.map(|(count, bytes)| (count + 1, bytes + size as u64));
    }
}

/// Counts messages that have ended with their group, unless its tenant is gone too.
fn note_discarded(cx: &mut Context, tenant: TenantId, name: &str, count: u64) {
    if cx.serves(tenant) {
        let party = Party { tenant, role: Role::Group, name };
        cx.clients.dropped(Drop::Purged, &party, &Lost::unseen(count, None));
    }
}

/// A QoS 0 message counts only if it was logged to be queued. The others must not evict acknowledged messages.
fn counts_toward_limits(queued: &Queued) -> bool {
    queued.qos != QoS::AtMostOnce || (queued.pos.is_some() && !is_history_only(queued))
}

impl Group {
    /// The number and size of the messages that wait in memory.
    pub(super) fn in_memory(&self) -> (u64, u64) {
        let parked = self.parked_size();
        ((self.feed.pending().len() + parked.0) as u64, (self.feed.pending_bytes() + parked.1) as u64)
    }

    /// The messages and bytes that the limits count, if the log holds `logged` of them.
    fn limited_backlog(&self, logged: (u64, u64)) -> (u64, u64) {
        // A message that cannot be dropped yet must not evict a newer one.
        let parked = self.keys().into_iter().flat_map(Keys::droppable);
        let waiting = self.feed.pending().iter().chain(parked).chain(self.withheld.iter());
        waiting.filter(|queued| counts_toward_limits(queued)).fold(logged, |(count, bytes), queued| {
            (count.saturating_add(1), bytes.saturating_add(queued.message.size() as u64))
        })
    }

    /// Whether a backlog of these messages and bytes exceeds a limit.
    fn is_over(&self, backlog: (u64, u64)) -> bool {
        let (count, bytes) = backlog;
        self.kind
            .policy_state()
            .is_some_and(|state| count > state.policy.max_messages || bytes > state.policy.max_bytes)
    }

    /// Whether the [`Group::limited_backlog`] exceeds a limit. It visits the messages only if their totals do.
    fn exceeds_limits(&self, logged: (u64, u64)) -> bool {
        let (count, bytes) = self.in_memory();
        self.is_over((count.saturating_add(logged.0), bytes.saturating_add(logged.1)))
            && self.is_over(self.limited_backlog(logged))
    }

    /// Drops the queued messages that exceed the byte limit by themselves.
    fn drop_oversized(&mut self, cx: &mut Context) {
        let max_bytes = self.kind.policy_state().map_or(u64::MAX, |state| state.policy.max_bytes);
        let is_oversized =
            |queued: &Queued| counts_toward_limits(queued) && queued.message.size() as u64 > max_bytes;
        for queued in self.feed.pending() {
            if is_oversized(queued) {
                cx.clients.dropped(
                    Drop::OfflineLimit,
                    &self.party(),
                    &Lost::message(&queued.message, queued.qos),
                );
            }
        }
        if self.feed.retain(|queued| !is_oversized(queued)) > 0 {
            self.cursor.note_moved(cx);
            self.note_drop();
        }
    }

    /// Drops the oversized and then the oldest messages in memory until the rest, together with `logged`, is within the limits.
    fn drop_excess(&mut self, cx: &mut Context, logged: (u64, u64)) {
        if !self.exceeds_limits(logged) {
            return;
        }
        self.unpark();
        self.drop_oversized(cx);
        let (mut count, mut bytes) = self.limited_backlog(logged);
        while self.is_over((count, bytes))
            && let Some(oldest) = self.feed.pending().front()
        {
            if counts_toward_limits(oldest) {
                count -= 1;
                bytes -= oldest.message.size() as u64;
            }
            self.drop_front(cx, Drop::OfflineLimit);
            self.note_drop();
        }
    }

    /// Drops the messages that wait in memory, and returns their number.
    fn drop_waiting(&mut self, cx: &mut Context, reason: Drop) -> u64 {
        self.unpark();
        let count = self.feed.pending().len();
        for _ in 0..count {
            self.drop_front(cx, reason);
            self.note_drop();
        }
        count as u64
    }

    fn note_drop(&mut self) {
        if self.cursor.is_needed() && self.keys().is_some() {
            self.confirmations.note_drop();
        }
    }

    /// Counts dropped messages that were only in the log.
    fn count_skipped(&mut self, cx: &mut Context, reason: Drop, count: u64) {
        if count > 0 {
            self.assigned.raise_to(self.feed.read_pos());
            self.note_drop();
            cx.clients.dropped(reason, &self.party(), &Lost::unseen(count, None));
        }
    }

    /// Starts a read in place of the next page, so that the group keeps its read position.
    pub(super) fn read_instead(&mut self, cx: &mut Context, id: (u32, u32), purpose: GroupRead, read: Read) {
        self.feed.begin_read(cx.read(Op::GroupRead { id, purpose }, read));
    }

    /// Drops the oldest messages beyond the limits. Those that a rewind has added do not count.
    pub(super) fn apply_limits(&mut self, cx: &mut Context, id: (u32, u32)) {
        // The final cursor has been written, so these messages would be back after the restart.
        if cx.draining {
            return;
        }
        // With a slow store, further drops would delay the deliveries forever.
        if self.confirmations.has_unstored_drop() {
            return;
        }
        let now = cx.clients.now.mono;
        if !self.kind.is_declared() {
            return;
        }
        // Its backlog cannot grow, and a measurement would count the messages that it skips.
        if is_stopped(cx.policies.of(self.tenant).gaps_of(&self.name)) {
            return;
        }
        let Some(state) = self.kind.policy_state_mut() else { return };
        if !self.rewinds.is_empty() && self.rewinds.is_repeating(&self.feed.floor(&cx.clients.head)) {
            return;
        }
        if !self.feed.is_behind() {
            state.backlog.at_most = Some((0, 0));
            self.drop_excess(cx, (0, 0));
            return;
        }

        let at_most = state.backlog.at_most;
        let policy = &state.policy;
        let limits = Measurement::Limit { max_count: policy.max_messages, max_bytes: policy.max_bytes };
        let is_due = now >= state.backlog.due;
        if is_due && at_most.is_none_or(|logged| self.exceeds_limits(logged)) {
            // The measurement may miss the messages that arrive from now on, so they are added to its result.
            self.replace_estimate(Estimate { at_most: Some((0, 0)), due: Mono(u64::MAX) });
            let read = self.measurement(&cx.clients, limits);
            self.read_instead(cx, id, GroupRead::Limits, read);
        }
    }

    fn replace_estimate(&mut self, estimate: Estimate) -> Estimate {
        self.kind
            .policy_state_mut()
            .map(|state| core::mem::replace(&mut state.backlog, estimate))
            .unwrap_or_default()
    }

    /// Returns how many of the skipped messages were [`Group::unread`].
    fn skip_to(&mut self, position: &crate::store::position::Position) -> u64 {
        let skipped = self.unread().filter(|seq| position.covers(seq.partition(), *seq)).count();
        self.want_skipped_keys(position);
        self.feed.skip_to(position);
        self.key_lookup.forget_passed(&self.feed);
        skipped as u64
    }

    fn limits_measured(&mut self, cx: &mut Context, measured: &Measured, arrived: &Estimate) {
        let Measured { floor, dropped, kept, kept_bytes, .. } = measured;
        if *dropped > 0 {
            self.drop_waiting(cx, Drop::OfflineLimit);
        } else {
            self.drop_excess(cx, (*kept, *kept_bytes));
        }
        let dropped = dropped + self.skip_to(floor);
        self.count_skipped(cx, Drop::OfflineLimit, dropped);
        self.replace_estimate(Estimate {
            at_most: arrived.at_most.map(|(count, bytes)| (count + kept, bytes + kept_bytes)),
            due: cx.clients.now.mono.after_millis(kept / MEASURED_PER_MS),
        });
    }

    /// Drops all messages that no member has. `None` if reads have to count them first.
    pub(super) fn purge(&mut self, cx: &mut Context, id: (u32, u32), token: u64) -> Option<PurgeCounts> {
        if self.feed.is_behind() {
            self.count_for_purge(cx, id, token);
            return None;
        }
        Some(self.purge_waiting(cx, 0))
    }

    /// Drops the messages in memory, and adds them to the `logged` ones.
    fn purge_waiting(&mut self, cx: &mut Context, logged: u64) -> PurgeCounts {
        let dropped = logged + self.drop_waiting(cx, Drop::Purged);
        PurgeCounts { dropped, inflight: self.outstanding.len() as u64 }
    }

    /// Counts the backlog of a group that is ending. The rest of a replay or rewind stays in its history.
    pub(super) fn count_discarded(&mut self, cx: &mut Context, id: (u32, u32)) {
        self.finish_rewinds();
        let purpose = if self.kind.was_declared() {
            note_discarded(cx, self.tenant, &self.name, self.waiting());
            GroupRead::Discarded(self.tenant, self.name.clone())
        } else if !self.kind.is_replay() {
            discards::note(cx, Cause::Unsubscribed, &self.party(), self.waiting());
            GroupRead::Unsubscribed(self.tenant, self.name.clone())
        } else {
            return;
        };
        if self.feed.is_behind() && cx.serves(self.tenant) {
            cx.read(Op::GroupRead { id, purpose }, self.measurement(&cx.clients, Measurement::Purge));
        }
    }

    fn finish_rewinds(&mut self) {
        self.rewinds.ends().for_each(|end| self.finished.base.raise_to(end));
    }

    /// Ends a purge. It cancels the rest of a rewind, which had `repeats` messages left before the measured ones.
    fn purge_measured(&mut self, cx: &mut Context, measured: &Measured, repeats: u64) -> PurgeCounts {
        self.finish_rewinds();
        let logged = repeats + measured.dropped + measured.kept + self.skip_to(&measured.upto);
        self.count_skipped(cx, Drop::Purged, logged);
        self.purge_waiting(cx, logged)
    }

    /// Moves the read position back to where the store has found `since`.
    fn rewind(&mut self, cx: &Context, found: &Position, since: Wall) {
        let head = &cx.clients.head;
        self.unpark();
        // These are read again, and an earlier rewind would skip those that were in flight then.
        let offered = self.feed.offered_up_to(head);
        let mut unfinished = core::mem::take(&mut self.finished.unfinished);
        unfinished.retain(|seq| !offered.covers(seq.partition(), *seq));
        // Later messages may have passed those that wait, and are repeated only from `since` on.
        let end = self.cursor_base(head);
        let waiting = self.feed.pending().iter().filter_map(|queued| queued.pos);
        unfinished
            .extend(waiting.filter(|at| !self.rewinds.is_empty() || end.covers(at.0, at.1)).map(|at| at.1));
        unfinished.sort_unstable();
        // A member does not report that it has completed these, so they would never be repeated.
        let mut active = Vec::from_iter(
            self.unfinished().filter_map(|queued| queued.pos).chain(self.inherited_messages()),
        );
        active.sort_unstable();
        for member in &mut self.members {
            member.holds.retain(|at| !end.covers(at.0, at.1) || active.binary_search(at).is_ok());
        }
        let inherited = self.inherited_messages().filter(|at| end.covers(at.0, at.1));
        self.rewound_holds = super::rewound_holds::RewoundHolds::new(inherited.map(|(_, seq)| seq));
        for queued in self.feed.pending() {
            self.rewinds.note_unread(&queued.message);
        }
        self.rewinds.add(end, since, head);
        self.feed.rewind_to(head, found);
        self.finished = Finished { unfinished, ..Finished::default() };
        self.assigned = Default::default();
        self.claims = Default::default();
        self.reservation.cancel();
    }
}

impl Groups {
    /// Responds to a purge or rewind once it is stored.
    pub(super) fn confirm(&mut self, cx: &mut Context, id: (u32, u32), token: u64, change: Change) {
        match self.get(id).filter(|group| group.cursor.is_needed()) {
            Some(group) => {
                group.confirmations.wait(token, change);
                self.write_cursor(cx, id);
            }
            None => cx.effects.push(super::confirmations::response(token, change)),
        }
    }

    /// Handles the result of an [`Op::GroupRead`].
    pub(crate) fn read_done(
        &mut self,
        cx: &mut Context,
        (op, id): (OpId, (u32, u32)),
        purpose: GroupRead,
        result: ReadResult,
    ) {
        let failed = AdminResponse::ReadFailed;
        let Some(group) = self.get(id) else {
            let count = result.into_measured().map_or(0, |measured| measured.dropped + measured.kept);
            match purpose {
                GroupRead::Purge(token, _) | GroupRead::Rewind(token, _) => {
                    cx.effects.push(Effect::AdminResponse { token, response: AdminResponse::Missing });
                }
                GroupRead::Survey(survey) => {
                    cx.effects.push(Effect::AdminResponse {
                        token: survey.token,
                        response: AdminResponse::Missing,
                    });
                }
                GroupRead::Discarded(tenant, name) => note_discarded(cx, tenant, &name, count),
                GroupRead::Unsubscribed(tenant, name) => {
                    let party = Party { tenant, role: Role::Group, name: &name };
                    discards::note(cx, Cause::Unsubscribed, &party, count);
                }
                GroupRead::Limits | GroupRead::Keys(_) => {}
            }
            return;
        };
        // A failed read has to make way for the next page too.
        let is_current = group.feed.end_read(op);
        match purpose {
            GroupRead::Limits => {
                let arrived = group.replace_estimate(Estimate::default());
                if is_current
                    && !cx.draining
                    && let Some(measured) = result.into_measured()
                {
                    group.limits_measured(cx, &measured, &arrived);
                    group.look_up_keys(cx, id);
                    group.cursor.request_flush(cx);
                }
            }
            GroupRead::Purge(token, repeats) => match result.into_measured() {
                Some(measured) if is_current => {
                    let counts = group.purge_measured(cx, &measured, repeats);
                    group.look_up_keys(cx, id);
                    self.confirm(cx, id, token, Change::Purge(counts));
                }
                _ => cx.effects.push(Effect::AdminResponse { token, response: failed }),
            },
            GroupRead::Rewind(token, since) => match result.into_seek() {
                Some(found) => {
                    group.rewind(cx, &found.position, since);
                    self.confirm(cx, id, token, Change::Rewind);
                }
                None => cx.effects.push(Effect::AdminResponse { token, response: failed }),
            },
            GroupRead::Discarded(..) | GroupRead::Unsubscribed(..) => {
                debug_assert!(false, "the group has ended")
            }
            GroupRead::Keys(positions) => group.keys_read(&positions, result),
            GroupRead::Survey(survey) => {
                let token = survey.token;
                let response = group.survey_read(cx, id, *survey, is_current, result);
                cx.effects.extend(response.map(|response| Effect::AdminResponse { token, response }));
            }
        }
        self.assign(cx, id);
        self.read_next(cx, id);
    }
}

#[cfg(test)]
mod tests {
    use crate::context::fixture::{TENANT, message};
    use crate::declared::GroupPolicy;
    use crate::group::tests::group;
    use crate::policy::TenantPolicies;
    use crate::session::outgoing::Outgoing;

    #[test]
    fn the_limits_count_the_messages_in_memory_and_in_the_log() {
        let (mut groups, mut cx, at) = group();
        let id = (at.idx, at.generation);
        // Each member takes one, and the third waits.
        for _ in 0..3 {
            groups.offer(&mut cx, id, &mut Outgoing::shared(&message("a"), None));
        }
        let max_bytes = message("a").size() as u64 + 100;
        let mut policies = TenantPolicies::default();
        policies
            .entry(TENANT)
            .declare_group("g", GroupPolicy { max_messages: 3, max_bytes, ..GroupPolicy::new("#") });
        let group = groups.get(id).expect("the group exists");
        group.update_policy(&policies, 0);
        assert!(!group.exceeds_limits((2, 100)));
        assert!(group.exceeds_limits((3, 100)));
        assert!(group.exceeds_limits((2, 101)));
    }
}
