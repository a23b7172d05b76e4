//! Publishes wills when they are due, at most once each.

use crate::authz::{Access, Request, Verdict};
use crate::delivery::permissions::{self, Requester};
use crate::ids::{SessionId, TenantId};
use crate::message::{Message, QoS};
use crate::pending::ops::Op;
use crate::pending::timer::Timer;
use crate::persistence;
use crate::planted::{Planted, is_planted};
use crate::session::deadlines::Due;
use crate::session::outgoing::Outgoing;
use crate::session::will::Will;
use crate::shard::{Shard, unstored};
use crate::store::port::{Append, CommitResult, Refusal, Write};
use crate::store::position::EMBEDDED;
use crate::sys::Drop;
use crate::sys::drops::{Lost, Party, Role};
use crate::tenant::mount::MountedMessage;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Delay before retrying a will whose commit has failed, in ms.
const RETRY_MS: u64 = 1000;

impl Shard {
    /// Publishes a session's will, at most once. Returns the append, which must be in the same commit as the
    /// write that removes the will. A will that needs no storage is routed immediately, unless `again`
    /// indicates that a timed-out write may already have published it.
    pub(crate) fn fire_will(&mut self, id: SessionId, again: bool) -> Vec<Write> {
        let wall = self.cx.clients.now.wall;
        let Some(session) = self.cx.clients.session(id) else { return Vec::new() };
        let Some(will) = session.take_will() else { return Vec::new() };
        if is_planted(Planted::WillTwice) {
            session.return_will(will.clone());
        }
        let (tenant, client_id) = session.client_key();
        let principal = session.principal().map(alloc::string::String::from);
        let origin = self.cx.origin_on_behalf_of(
            tenant,
            crate::identity::publisher_of(&client_id),
            principal.as_deref(),
        );
        let emqx_prefixes = self.cx.clients.settings.emqx_prefixes;
        let Some(session) = self.cx.clients.live_session(id) else { return Vec::new() };
        let message = will.message(session.mount(), session.uid(), &origin, wall);
        let stored = session.is_stored();
        // The permission may have been revoked since CONNECT.
        let request = Request::publish(message.topic(), message.qos, message.retain);
        let verdict = Verdict::before_rules(&request)
            .or(super::presence::protect(emqx_prefixes, self.cx.policies.of(message.tenant), message.topic()))
            .or_else(|| session.permissions().map(|permissions| permissions.check(&request)))
            .unwrap_or(Verdict::OPEN);
        if !verdict.allowed {
            let lost = Lost::message(&message, message.qos);
            self.cx.clients.dropped_of(id, Role::Publisher, Drop::NotAuthorized, &lost);
            permissions::note_denial(
                &mut self.cx,
                Requester::Session(id),
                Access::Publish,
                message.topic(),
                verdict,
            );
            return Vec::new();
        }
        if self.is_over_match_budget(MountedMessage::of(&message).tenant_topic(), message.qos) {
            // There is no client to notify. A full offline backlog, by contrast, does not stop a will.
            let lost = Lost::message(&message, message.qos);
            self.cx.clients.dropped_of(id, Role::Publisher, Drop::MatchBudget, &lost);
            return Vec::new();
        }
        // If the session is stored, a will that must not be duplicated is published by the commit that
        // removes it. Otherwise a crash between the two would publish it again.
        let once = stored && (again || message.qos != QoS::AtLeastOnce);
        let append = self.append_of(&message, once);
        if !will.may_be_published() {
            // Connected subscribers have it, and QoS 0 allows no second copy. Only the retained value is left to store.
            if append.as_ref().is_some_and(|append| append.log) {
                let lost = Lost::message(&message, message.qos);
                self.cx.clients.dropped_of(id, Role::Publisher, Drop::StoreRefused, &lost);
            }
            let Some(mut append) = append.filter(|append| append.retain) else { return Vec::new() };
            append.mark_delivered();
            return alloc::vec![Write::Append(append)];
        }
        match append {
            Some(mut append) => {
                if !stored {
                    self.route_without_quorum(&mut append);
                }
                alloc::vec![Write::Append(append)]
            }
            None => {
                self.route(&mut Outgoing::shared(&message, None));
                Vec::new()
            }
        }
    }

    /// Publishes a will if its delay has passed, and otherwise reschedules it.
    pub(crate) fn will_due(&mut self, id: SessionId) {
        let now = self.cx.clients.now;
        let hold_secs = self.cx.will_hold_secs();
        let Some(session) = self.cx.clients.session(id).filter(|s| s.away().is_some()) else { return };
        if session.conn().is_some() {
            return;
        }
        let Some(will) = session.will() else { return };
        let left = session.offline_millis_left(will.delay_secs, hold_secs, now);
        if session.is_busy() && session.is_stored() || left > 0 {
            self.deadlines.set(id, Due::Will, now.mono.after_millis(left.max(20)));
            return;
        }
        if session.stored().is_unsure() {
            // Write the record alone first. Until its revision is known, a conflict on the will's commit is
            // ambiguous.
            session.begin_record_write();
            let mut writes = Vec::from_iter(persistence::unsaved_cursor_write(&mut self.cx, id));
            writes.push(persistence::session_write(&mut self.cx, id));
            let durability = self.cx.durability();
            self.cx.commit(Op::Offline { session: id, cursor: false }, writes, durability);
            self.deadlines.set(id, Due::Will, now.mono.after_millis(RETRY_MS));
            return;
        }
        self.send_will(id, false);
    }

    /// Handles [`Timer::RepeatWill`].
    pub(super) fn repeat_will(&mut self, id: SessionId) {
        if self.cx.clients.session(id).is_some_and(|session| session.will().is_some()) {
            self.send_will(id, true);
        } else {
            // The deletion of its tenant has discarded the will, and waits for the record.
            self.offline_record_stored(id, &CommitResult::Unknown);
        }
    }

    fn send_will(&mut self, id: SessionId, again: bool) {
        let found = self.cx.clients.session(id).and_then(|s| Some((s.tenant(), Box::new(s.will()?.clone()))));
        let Some((tenant, will)) = found else { return };
        let mut writes = self.fire_will(id, again);
        let stored = !writes.is_empty();
        let live = match writes.first() {
            Some(Write::Append(Append { message, spill: None, .. }))
                if !will.was_routed && unstored::applies_to_will(message) =>
            {
                Some(Arc::clone(message))
            }
            Some(_) | None => None,
        };
        let Some(session) = self.cx.clients.live_session(id) else { return };
        if session.is_stored() {
            session.begin_record_write();
            writes.extend(persistence::unsaved_cursor_write(&mut self.cx, id));
            // One commit publishes the will and removes it from the record, so it is published once.
            writes.push(persistence::session_write(&mut self.cx, id));
        }
        if writes.is_empty() {
            return;
        }
        let durability = self.cx.durability();
        // A will without an append has already been routed, whether or not the record is stored.
        let op = if stored {
            Op::Will { tenant, session: id, will, live, again }
        } else {
            Op::Offline { session: id, cursor: false }
        };
        self.cx.commit(op, writes, durability);
    }

    /// Whether an offline session has a will whose delay has passed.
    pub(crate) fn will_is_due(&mut self, id: SessionId) -> bool {
        let now = self.cx.clients.now;
        let hold_secs = self.cx.will_hold_secs();
        let Some(session) = self.cx.clients.session(id).filter(|s| s.away().is_some()) else { return false };
        let Some(will) = session.will() else { return false };
        session.conn().is_none() && session.offline_millis_left(will.delay_secs, hold_secs, now) == 0
    }

    /// Gives connected subscribers a will that a full store has refused, and schedules the retry of its commit.
    pub(super) fn route_refused_will(
        &mut self,
        id: SessionId,
        mut will: Box<Will>,
        message: Arc<Message>,
        again: bool,
    ) {
        let is_clustered = self.cx.is_clustered();
        let is_stored = self.cx.clients.session(id).map(|session| session.is_stored());
        let allows_no_copy = will.qos == QoS::AtMostOnce;
        match is_stored {
            // The commit that timed out may have published it.
            Some(true) if allows_no_copy && again => {}
            // The refusal does not show that this node still owns the session, and a restart would find the will in the record.
            // The session stays busy during this commit.
            Some(true) if is_clustered || allows_no_copy => {
                let writes = self.will_check_writes(id, &will);
                let durability = self.cx.durability();
                self.cx.commit(Op::WillCheck { session: id, will, message }, writes, durability);
                return;
            }
            // Another node has taken over the session and its will.
            None if is_clustered => {}
            Some(_) | None => {
                unstored::route(self, &message);
                will.was_routed = true;
            }
        }
        self.will_stored(message.tenant, id, will, again, &CommitResult::Refused(Refusal::Full));
    }

    /// Rewrites a session's record, which conflicts if the session has moved. A QoS 1 will stays in the record for offline
    /// subscribers. A QoS 0 will leaves it, because the next owner or process must not send a second copy.
    fn will_check_writes(&mut self, id: SessionId, will: &Will) -> Vec<Write> {
        if will.qos != QoS::AtMostOnce
            && let Some(session) = self.cx.clients.session(id)
        {
            session.return_will(Box::new(will.clone()));
        }
        let mut writes = Vec::from_iter(persistence::unsaved_cursor_write(&mut self.cx, id));
        writes.push(persistence::session_write(&mut self.cx, id));
        // The operation holds the will until it completes.
        if let Some(session) = self.cx.clients.session(id) {
            session.take_will();
        }
        writes
    }

    /// Handles the result of [`Op::WillCheck`].
    pub(super) fn will_checked(
        &mut self,
        id: SessionId,
        mut will: Box<Will>,
        message: &Arc<Message>,
        result: &CommitResult,
    ) {
        if !matches!(result, CommitResult::Done { .. }) {
            self.will_stored(message.tenant, id, will, false, result);
            return;
        }
        // The client may have moved to another node while the result was on its way.
        if self.cx.clients.session(id).is_some() {
            unstored::route(self, message);
            will.was_routed = true;
        }
        // The retry stores a QoS 1 will, or the retained value of a QoS 0 will.
        let retry_at = self.cx.clients.now.mono.after_millis(RETRY_MS);
        if let Some(session) = self.cx.clients.session(id)
            && !session.has_waiting_connect()
            && session.conn().is_none()
        {
            session.return_will(will);
            self.deadlines.set(id, Due::Will, retry_at);
        } else {
            let party = Party { tenant: message.tenant, role: Role::Publisher, name: "" };
            self.cx.clients.dropped(Drop::StoreRefused, &party, &Lost::message(message, message.qos));
        }
        self.offline_record_stored(id, result);
    }

    /// Handles the result of a will's commit. A refused commit is retried. One that timed out is retried only
    /// if the session has a record, because the retry then conflicts if the first attempt was applied.
    pub(crate) fn will_stored(
        &mut self,
        tenant: TenantId,
        id: SessionId,
        will: Box<Will>,
        again: bool,
        result: &CommitResult,
    ) {
        if self.cx.is_clustered()
            && matches!(result, CommitResult::Unknown | CommitResult::Refused(Refusal::Conflict { .. }))
        {
            // The stored session record shows whether the will was published.
            self.reload_session(id);
            return;
        }
        let recorded = self.cx.clients.session(id).is_some_and(|s| s.is_stored());
        let retry = match result {
            CommitResult::Done { .. } => None,
            CommitResult::Refused(Refusal::Conflict { .. }) => {
                if again {
                    // The first attempt was applied and changed the record's revision.
                    self.offline_record_stored(id, &CommitResult::Unknown);
                    self.offline_record_stored(id, result);
                    return;
                }
                None
            }
            CommitResult::Refused(_) => Some(again),
            CommitResult::Unknown => recorded.then_some(true),
        };
        let retry_at = self.cx.clients.now.mono.after_millis(RETRY_MS);
        if let (Some(again), Some(session)) = (retry, self.cx.clients.session(id))
            && !session.has_waiting_connect()
            && session.conn().is_none()
        {
            session.return_will(will);
            // The next write may differ, for example if the permission has been revoked.
            if *result == CommitResult::Unknown {
                session.stored_mut().mark_unsure();
            }
            if again {
                // The session stays busy, because any other write of its record would hide whether the will was published.
                self.cx.set_timer(retry_at, Timer::RepeatWill(id));
                return;
            }
            self.cx.readmit.extend(session.end_record_write());
            self.deadlines.set(id, Due::Will, retry_at);
            return;
        }
        if !matches!(result, CommitResult::Done { .. }) {
            // The session may have ended by now.
            let client_id =
                self.cx.clients.session(id).map(|s| Box::<str>::from(s.client_id())).unwrap_or_default();
            let party = Party { tenant, role: Role::Publisher, name: &client_id };
            let lost = Lost::packet(&will.topic, will.qos, &will.payload);
            self.cx.clients.dropped(Drop::StoreRefused, &party, &lost);
        }
        self.offline_record_stored(id, result);
    }

    /// Builds the append for a message that the broker publishes (a will), if it needs storing or `always` is
    /// set.
    pub(crate) fn append_of(&mut self, message: &Arc<Message>, always: bool) -> Option<Append> {
        let retain = message.retain && self.quotas.may_retain_will(&mut self.cx, message);
        self.append_retaining(message, retain, always)
    }

    pub(super) fn append_retaining(
        &mut self,
        message: &Arc<Message>,
        retain: bool,
        always: bool,
    ) -> Option<Append> {
        let topic = MountedMessage::of(message).tenant_topic();
        let log = self.may_log(topic, message.qos)
            && (self.wants_log(topic) || (message.retain || always) && self.wants_live(topic));
        (log || retain || always).then(|| Append {
            message: Arc::clone(message),
            partition: EMBEDDED,
            log,
            retain,
            spill: None,
        })
    }

    /// Whether the session's client was redirected to another node and its will is still held back.
    pub(crate) fn awaits_redirect(&mut self, id: SessionId) -> bool {
        let now = self.cx.clients.now;
        let hold_secs = self.cx.will_hold_secs();
        self.cx.clients.session(id).is_some_and(|s| s.awaits_redirect(hold_secs, now))
    }
}
