//! The session lifecycle: attaching to a connection, going offline and expiring. Every way to end a session
//! runs the same cleanup: will, groups, indexes, interest, counters and stored keys.

use crate::clients::Followup;
use crate::codec::SubOptions;
use crate::context::meter::FILTER_WORK;
use crate::delivery::{discards, flow_control, offline, pages, permissions, sharing};
use crate::group::ended_replays::MAX_AT_ONCE;
use crate::ids::{ConnId, OpId, SessionId};
use crate::message::QoS;
use crate::peer::delivery::Outcome;
use crate::peer::{InterestChange, MemberRef, PeerMsg};
use crate::pending::fallback::Fallback;
use crate::pending::ops::Op;
use crate::persistence;
use crate::session::deadlines::Due;
use crate::session::holder::is_holder;
use crate::session::record::inbound_tail;
use crate::session::will::Will;
use crate::session::{Session, Sub, SubKey};
use crate::shard::{Shard, unstored};
use crate::store::key::{Key, Space};
use crate::store::port::{CommitResult, Durability, Expect, Refusal, Write};
use crate::store::portions::{is_one_portion, key_deletions};
use crate::store::position::Seq;
use crate::sys::Drop;
use crate::sys::discards::Cause;
use crate::sys::drops::{Lost, Party, Role};
use crate::tenant::limits::Row;
use crate::topic;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Whether a session counts as one of its tenant's. Those of the HTTP API, shared connectors and services do not.
fn is_counted_session(client_id: &str) -> bool {
    !crate::identity::is_http_session(client_id) && !crate::identity::is_shared_session(client_id)
}

impl Shard {
    pub(crate) fn add_session(&mut self, session: Session) -> SessionId {
        let (tenant, client_id) = session.client_key();
        let persistent = session.counts_as_persistent();
        let (idx, generation) = self.cx.clients.sessions.insert(session);
        let id = SessionId { idx, generation };
        if let Some(tenant) = self.cx.tenants.state_mut(tenant) {
            if is_counted_session(&client_id) {
                tenant.counters.sessions += 1;
            }
            tenant.clients.insert(client_id, id);
            tenant.usage.persistent_sessions += u64::from(persistent);
        }
        id
    }

    /// Activates a session's subscriptions and resends its unfinished deliveries once its connection is
    /// online.
    pub(crate) fn attach(&mut self, conn: ConnId, id: SessionId) {
        let cluster_head = self.cx.is_clustered().then(|| self.cx.clients.head.clone());
        let Some(session) = self.cx.clients.live_session(id) else { return };
        if let Some(head) = &cluster_head {
            session.extend_unlisted_deliveries(head);
        }
        let mount = session.mount();
        let subscriptions: Vec<(Box<str>, SubOptions, u32)> =
            session.subscriptions().iter().map(|(filter, s)| (filter.clone(), s.options(), s.id())).collect();
        self.cx.meter.charge(subscriptions.len() * FILTER_WORK);
        for (filter, options, sub_id) in &subscriptions {
            if let Ok(None) = topic::split_share(filter)
                && let Some(mut entry) = self.cx.tenants.filter(mount.mount(filter))
            {
                entry.insert(Sub::new(SubKey::session(id), *options, *sub_id));
            } else if let Some(shared) = self.cx.clients.session(id).and_then(|s| s.subscription_mut(filter))
            {
                shared.interrupt_order();
            }
        }
        debug_assert!(self.cx.clients.conn(conn).is_some_and(|c| c.is_online()));
        offline::unwatch_backlog(&mut self.cx, id);
        sharing::return_denied(&mut self.cx, id);
        permissions::withhold_unsent(&mut self.cx.clients, id);
        sharing::report_presence(&mut self.cx, id);
        persistence::store_pending(&mut self.cx, id);
        flow_control::start_closed(&mut self.cx.clients, id);
        self.scans.resume_replays(&mut self.cx, id);
        pages::resume_flow(&mut self.cx, &self.quotas, id);
    }

    /// Detaches a closing connection from its session.
    pub(crate) fn detach(&mut self, conn: ConnId, id: SessionId, publish_will: bool, was_online: bool) {
        let now = self.cx.clients.now;
        if let Some((tenant, counted)) = self.cx.clients.conn(conn).map(|c| (c.tenant(), c.is_counted()))
            && let Some(state) = self.cx.tenants.state_mut(tenant)
        {
            state.counters.connected = state.counters.connected.saturating_sub(counted.into());
            self.quotas.release_conn(&mut self.cx, conn, tenant);
        }
        let head = self.cx.clients.head.clone();
        // A connection that is still waiting for its session has none.
        let Some(session) = self.cx.clients.session(id) else { return };
        if session.conn() != Some(conn) {
            return;
        }
        session.detach(now);
        if !publish_will {
            // [MQTT-3.1.2-10]
            session.take_will();
        }
        if !was_online {
            // The CONNECT is still being stored. Its completion does the remaining cleanup.
            return;
        }
        discards::count_live_only(&mut self.cx, id);
        let Some(session) = self.cx.clients.live_session(id) else { return };
        let lost = Lost::unseen(session.suspend_deliveries(&head), Some(QoS::AtMostOnce));
        let next_write = session.stored().version() + 1;
        session.window_mut().end_purged(next_write);
        self.cx.clients.dropped_of(id, Role::Receiver, Drop::OfflineQos0, &lost);
        // A connector is offline only while it restarts. It stays a subscriber, so the QoS 0 messages of that time are counted.
        if !self.cx.clients.conn(conn).is_some_and(|conn| conn.controls_flow()) {
            self.deactivate_subscriptions(id);
        }
        self.scans.cancel(id);

        self.end_or_go_offline(id);
    }

    fn deactivate_subscriptions(&mut self, id: SessionId) {
        let Some(session) = self.cx.clients.live_session(id) else { return };
        let mount = session.mount();
        self.cx.meter.charge(session.subscriptions().len() * FILTER_WORK);
        for filter in session.subscriptions().keys() {
            if let Some(mut entry) = self.cx.tenants.filter(mount.mount(filter)) {
                entry.remove(SubKey::session(id));
            }
        }
    }

    /// Ends a session that has lost its connection, or takes it offline if it has to remain.
    pub(crate) fn end_or_go_offline(&mut self, id: SessionId) {
        self.discards.connection_ended(&mut self.cx, id);
        let redirected = self.awaits_redirect(id);
        let is_expected = self.presence_hold_ms(id) > 0;
        let Some(session) = self.cx.clients.live_session(id) else { return };
        let stays = session.outlives_connection() || redirected;
        if !stays && !session.presence().is_owed() {
            let writes = self.end_session_writes(id);
            self.commit_end(writes);
            return;
        }
        sharing::report_presence(&mut self.cx, id);
        sharing::return_queued(&mut self.cx, id);
        if stays || is_expected {
            self.persistence.store_offline(&mut self.cx, id);
        }
        self.schedule_deadlines(id);
        offline::watch_backlog(&mut self.cx, id);
    }

    /// Schedules an offline session's expiry, will and presence message.
    pub(crate) fn schedule_deadlines(&mut self, id: SessionId) {
        let now = self.cx.clients.now.mono;
        let Some(session) = self.cx.clients.live_session(id) else { return };
        let expiry = session.expiry_secs();
        let will = session.will().map(|w| w.delay_secs);
        if expiry != u32::MAX {
            self.deadlines.set(id, Due::End, now.after_millis(u64::from(expiry) * 1000));
        }
        match will {
            Some(0) => self.will_due(id),
            Some(delay) => self.deadlines.set(id, Due::Will, now.after_millis(u64::from(delay) * 1000)),
            None => {}
        }
        self.update_presence(id);
    }

    /// Schedules a restored session's expiry after the rest of its interval instead of the whole interval.
    pub(crate) fn schedule_remaining_expiry(&mut self, id: SessionId) {
        let now = self.cx.clients.now;
        let Some(session) = self.cx.clients.live_session(id) else { return };
        let Some(away) = session.away() else { return };
        if session.expiry_secs() != u32::MAX {
            let (downtime, registry) = (self.cx.timeline.downtime(), &self.cx.tenancy.registry);
            let left = away.millis_left(session.lifetime_secs(downtime, registry, now), now);
            self.deadlines.set(id, Due::End, now.mono.after_millis(left));
        }
    }

    /// Ends a session if its expiry interval has passed.
    pub(crate) fn expiry_due(&mut self, id: SessionId) {
        let now = self.cx.clients.now;
        let hold_secs = self.cx.will_hold_secs();
        let Some(session) = self.cx.clients.session(id).filter(|s| s.away().is_some()) else { return };
        if session.expiry_secs() == u32::MAX || session.conn().is_some() || session.presence().is_owed() {
            return;
        }
        // A holder's message is published by the queue to which it moves.
        if is_holder(session.client_id()) && session.will().is_some() {
            return;
        }
        let (downtime, registry) = (self.cx.timeline.downtime(), &self.cx.tenancy.registry);
        let expiry_secs =
            if is_holder(session.client_id()) { 0 } else { session.lifetime_secs(downtime, registry, now) };
        let left = session.offline_millis_left(expiry_secs, hold_secs, now);
        if session.is_busy() || left > 0 {
            // Too early (the client reconnected and left again, or could not connect), or a write is in flight.
            self.deadlines.set(id, Due::End, now.mono.after_millis(left.max(100)));
            return;
        }
        let tenant = session.tenant();
        if let Some(tenant) = self.cx.tenants.state_mut(tenant) {
            tenant.counters.sessions_expired += 1;
        }
        let backlog = self.discards.of_offline(&self.cx, id, Cause::SessionExpired);
        let writes = self.end_session_writes(id);
        let commit = self.commit_end(writes);
        self.discards.count_after(&mut self.cx, commit, backlog);
    }

    /// Commits writes that undo an earlier write of an existing session.
    pub(crate) fn commit_undo(&mut self, id: SessionId, mut writes: Vec<Write>) {
        persistence::make_conditional(&mut self.cx, id, &mut writes);
        self.commit_end(writes);
    }

    /// Commits the writes that end a session, if there are any.
    pub(crate) fn commit_end(&mut self, writes: Vec<Write>) -> Option<OpId> {
        if writes.is_empty() {
            return None;
        }
        let will = writes.iter().find_map(|write| match write {
            Write::Append(append) => Some(Arc::clone(&append.message)),
            _ => None,
        });
        let durability = self.cx.durability();
        Some(self.cx.commit(Op::End { fallback: Fallback::of(&writes), will }, writes, durability))
    }

    /// Counts the messages that a commit is about to be repeated without.
    pub(super) fn drop_messages(&mut self, fallback: &Fallback, client_id: &str) {
        for (message, _) in fallback.messages() {
            let party = Party { tenant: message.tenant, role: Role::Publisher, name: client_id };
            self.cx.clients.dropped(Drop::StoreRefused, &party, &Lost::message(message, message.qos));
        }
    }

    /// Deletes an ended session's records after the store has refused its messages.
    pub(super) fn end_without_messages(&mut self, fallback: Fallback) {
        let client_id = fallback.client_id().unwrap_or_default();
        self.drop_messages(&fallback, client_id);
        let tenant =
            fallback.messages().first().and_then(|(message, _)| self.cx.tenants.state_mut(message.tenant));
        let successor = tenant.and_then(|tenant| tenant.clients.get(client_id).copied());
        // If the client has returned meanwhile, its new session may be using the same keys.
        let are_keys_in_use = successor
            .and_then(|id| self.cx.clients.session(id))
            .is_some_and(|new| new.is_stored() || new.is_busy());
        if self.cx.is_clustered() && fallback.client_id().is_some() {
            // Unless this node deletes the record, the client's next session finds the will there and publishes it.
            if !are_keys_in_use {
                let writes = fallback.clone().into_writes();
                let durability = self.cx.durability();
                self.cx.commit(Op::EndWithoutMessages { fallback }, writes, durability);
            }
            return;
        }
        unstored::route_undelivered(self, &fallback);
        if !are_keys_in_use {
            self.commit_end(fallback.into_writes());
        }
    }

    /// Ends a session in memory. Returns the writes that delete its records and publish its will.
    pub(crate) fn end_session_writes(&mut self, id: SessionId) -> Vec<Write> {
        offline::unwatch_backlog(&mut self.cx, id);
        let mut writes = self.fire_will(id, false);
        let now = self.cx.clients.now;
        if self.cx.clients.session(id).is_some_and(|session| session.presence().is_owed()) {
            writes.extend(self.presence_append(id, false));
        }
        if let Some(session) = self.cx.clients.session(id) {
            // Otherwise groups could reassign the returned messages to it before they learn that it has left.
            session.detach(now);
        }
        sharing::report_presence(&mut self.cx, id);
        sharing::return_queued(&mut self.cx, id);
        sharing::return_inflight(&mut self.cx, id, None);
        sharing::return_unsent(&mut self.cx, id, Outcome::Returned);
        sharing::count_abandoned(&mut self.cx, id);
        sharing::keep_inflight(&mut self.cx, id);
        let me = self.cx.me;
        // A clean session that is taken over by another node has already ended with its connection.
        let Some(mut session) = self.cx.clients.sessions.remove(id.idx, id.generation) else { return writes };
        self.deadlines.forget(id);
        if session.is_persistent() && self.cx.policies.of(session.tenant()).erasures().is_some() {
            crate::context::survey::note_erasure(&mut self.cx);
        }
        self.groups.check_departures_of(&mut self.cx, id);
        self.cx.meter.charge(session.subscriptions().len() * FILTER_WORK);
        self.cx.readmit.extend(session.take_waiting_connect());
        let tenant_id = session.tenant();
        let member = MemberRef { shard: me, session: id, uid: session.uid() };
        let mut changes: Vec<InterestChange> = Vec::new();
        let mut name = Box::from("");
        let subscriptions = session.counted_subscriptions();
        if let Some(tenant) = self.cx.tenants.get_mut(tenant_id.0 as usize) {
            name = tenant.name.clone();
            tenant.clients.remove(session.client_id());
            if is_counted_session(session.client_id()) {
                tenant.counters.sessions -= 1;
            }
            tenant.counters.subscriptions -= subscriptions;
        }
        for (filter, subscription) in session.subscriptions() {
            if matches!(topic::split_share(filter), Ok(None))
                && let Some(mut entry) = self.cx.tenants.filter(session.mount().mount(filter))
            {
                entry.remove(SubKey::session(id));
                changes.extend(entry.remove_live());
                if session.is_persistent() && subscription.is_durable() {
                    changes.extend(entry.remove_durable());
                }
            }
        }
        let is_paced =
            session.subscriptions().len() > MAX_AT_ONCE && self.cx.tenancy.registry.ids().nth(1).is_some();
        for (filter, subscription) in session.subscriptions() {
            let Some(group) = subscription.group() else { continue };
            if is_paced && filter.starts_with(crate::history::STORED_PREFIX) {
                self.ended_replays.push(&mut self.cx, tenant_id, group, member);
            } else {
                self.cx.send(group.leader, PeerMsg::GroupLeave { group, member });
            }
        }
        self.cx.announce(changes);
        self.quotas.release(&mut self.cx, tenant_id, Row::Subscriptions, subscriptions);
        if session.counts_as_persistent() {
            self.quotas.release_session(&mut self.cx, tenant_id);
        }
        self.scans.cancel(id);
        if let Some(revision) = session.stored().revision() {
            let client = session.client_id().as_bytes();
            // In a cluster, delete the record only if this node still owns it.
            let expect = if self.cx.is_clustered() { Expect::Revision(revision) } else { Expect::Any };
            writes.push(Write::Delete { key: Key::new(Space::Session, &name, &[client]), expect });
            writes
                .push(Write::Delete { key: Key::new(Space::Cursor, &name, &[client]), expect: Expect::Any });
            let known = |filter: &str| session.subscriptions().contains_key(filter);
            let stored = session.stored();
            let uncertain = stored.uncertain_filters().filter(|filter| !stored.has_removed(filter));
            let doubtful = uncertain.chain(stored.removed_filters()).filter(|f| !known(f));
            let filters = session.subscriptions().keys().chain(doubtful);
            let mut keys =
                Vec::from_iter(filters.map(|f| Key::new(Space::Filter, &name, &[client, f.as_bytes()])));
            let id_key = |id| Key::new(Space::Inbound, &name, &[client, &inbound_tail(session.uid(), id)]);
            keys.extend(session.inbound().iter().map(id_key));
            // A cluster's store divides a large commit itself, and keeps its condition.
            if self.cx.is_clustered() || is_one_portion(&keys) {
                writes.extend(keys.into_iter().map(|key| Write::Delete { key, expect: Expect::Any }));
            } else {
                // They follow the caller's commit, so that a crash cannot leave the session with only some of its filters.
                self.cx.clients.followups.push(Followup::DeleteKeys(keys));
            }
        }
        writes
    }

    /// Deletes the keys of ended sessions, in commits that the smallest store accepts. Keys that a failure leaves are
    /// deleted at the next start.
    pub(super) fn delete_in_portions(&mut self, keys: Vec<Key>) {
        for writes in key_deletions(keys) {
            self.cx.commit(Op::End { fallback: Default::default(), will: None }, writes, Durability::Stored);
        }
    }

    /// Handles a CONNECT that was stored after its client had disconnected.
    pub(crate) fn left_while_connecting(&mut self, id: SessionId) {
        let now = self.cx.clients.now;
        let Some(session) = self.cx.clients.live_session(id) else { return };
        if session.conn().is_none() {
            session.detach(now);
            self.end_or_go_offline(id);
        }
    }

    /// Rolls a session back after its CONNECT could not be stored.
    pub(crate) fn connect_failed(&mut self, id: SessionId, present: bool, previous: Option<Box<Will>>) {
        let now = self.cx.clients.now;
        let Some(session) = self.cx.clients.live_session(id) else { return };
        session.cancel_connect(previous, now);
        if present {
            if self.survives_deletion(id) {
                self.schedule_deadlines(id);
            }
        } else {
            session.take_will();
            // The new session must leave nothing behind. If the store did apply the write, the delete undoes
            // it.
            let revision = session.stored().revision().unwrap_or(Seq(0));
            session.stored_mut().assume_revision(Some(revision));
            let writes = self.end_session_writes(id);
            self.commit_end(writes);
        }
    }

    /// Handles the result of storing an offline session's cursor and record. After a failure, the next flush
    /// writes them again.
    pub(crate) fn offline_cursor_stored(&mut self, id: SessionId, result: &CommitResult) {
        let Some(session) = self.cx.clients.session(id) else { return };
        session.stored_mut().end_leaving(result);
        self.offline_record_stored(id, result);
        self.persistence.store_if_changed_offline(&mut self.cx, id);
    }

    /// Handles the result of storing an offline session's record.
    pub(crate) fn offline_record_stored(&mut self, id: SessionId, result: &CommitResult) {
        if self.cx.is_clustered()
            && matches!(result, CommitResult::Unknown | CommitResult::Refused(Refusal::Conflict { .. }))
        {
            self.reload_session(id);
            return;
        }
        let Some(session) = self.cx.clients.session(id) else { return };
        self.cx.readmit.extend(session.end_record_write());
        match result {
            CommitResult::Done { last } => {
                session.stored_mut().confirm_revision(Some(*last));
                self.still_owned(id, *last);
            }
            CommitResult::Refused(_) | CommitResult::Unknown => {
                session.stored_mut().adopt_revision(result);
                self.survives_deletion(id);
            }
        }
        self.update_presence(id);
        self.cx.clients.sessions.may_rest(id.idx);
    }
}
