//! Executes the shard's effects. All decisions are made in `mast-core`.

use crate::driver::Driver;
use crate::store_handle::StoreHandle;
use mast_core::admin_request::{AdminResponse, SessionInfo};
use mast_core::cluster::wire;
use mast_core::effect::{Effect, LogEvent};
use mast_core::ids::OpId;
use mast_core::shard::input::Input;
use mast_core::store::port::{CommitResult, Durability, Write};
use mast_core::store::read::{Read, ReadResult};
use mast_mailbox::ShardMessage;
use mast_net::auth::refused::{Attempt, RefusalReason};
use std::iter;
use std::vec::Drain;

/// Takes the next effect if it is a commit.
fn next_commit(effects: &mut Drain<'_, Effect>) -> Option<(OpId, Vec<Write>, Durability)> {
    if matches!(effects.as_slice(), [Effect::Commit { .. }, ..])
        && let Some(Effect::Commit { op, writes, class }) = effects.next()
    {
        Some((op, writes, class))
    } else {
        None
    }
}

impl Driver {
    /// Executes one poll's output.
    pub(super) fn execute(&mut self) {
        while let Some(id) = self.outbox.dirty.pop() {
            self.mark_dirty(id);
        }
        if let Some(report) = self.shard.requested_filters() {
            self.store.report_filters(self.setup.shard, report);
        }
        while let Some((tenant, shapes)) = self.outbox.interest.pop() {
            self.store.set_interest(self.setup.shard, tenant, shapes);
        }
        if self.drop_reports.poll(self.shard.drop_counts(), &self.outbox.effects) {
            self.report_drops();
        }
        if self.outbox.effects.is_empty() {
            return;
        }
        let mut effects = std::mem::take(&mut self.outbox.effects);
        let mut rest = effects.drain(..);
        while let Some(effect) = rest.next() {
            self.effect(effect, &mut rest);
        }
        drop(rest);
        self.outbox.effects = effects;
        // The flusher task sends the messages for other shards and nodes.
        if !self.bus_batch.is_empty() || self.outgoing.iter().any(|node_message| !node_message.is_empty()) {
            self.wake_flusher();
        }
    }

    /// Sends this turn's messages to other nodes, and to the other shards with one lock and at most one wakeup for each.
    pub(super) fn send_to_shards(&mut self) {
        if let Some(bus) = &self.setup.bus {
            self.bus_batch.send(bus);
        }
        for (to, node_message) in self.outgoing.iter_mut().enumerate() {
            if node_message.is_empty() {
                continue;
            }
            if let Some(mailbox) = self.setup.mailboxes.get(to) {
                mailbox.push_all(node_message.drain(..));
            }
        }
    }

    /// A commit also takes the commits that follow it directly from `rest`.
    fn effect(&mut self, effect: Effect, rest: &mut Drain<'_, Effect>) {
        match effect {
            Effect::Close { conn, flush } => self.close(conn, flush),
            Effect::Pause { conn } => {
                if let Some(io) = self.slot(conn)
                    && !std::mem::replace(&mut io.paused, true)
                {
                    self.paused += 1;
                }
            }
            Effect::Resume { conn } => {
                if let Some(io) = self.slot(conn)
                    && std::mem::take(&mut io.paused)
                {
                    if let Some(waker) = &io.waker {
                        waker.wake_by_ref();
                    }
                    self.paused -= 1;
                }
            }
            Effect::Peer { to, msg } => {
                if let Some(node_message) = self.outgoing.get_mut(to.0 as usize) {
                    node_message.push(ShardMessage::Peer(self.setup.shard, msg));
                }
            }
            // A cast is a broadcast to the shards of all other nodes.
            Effect::Broadcast(broadcast_message) => {
                if let Some(bus) = &self.setup.bus {
                    self.bus_batch.push(bus, None, wire::NodeMessage::Broadcast(broadcast_message));
                }
            }
            Effect::Sequenced { to, shard, sequenced } => {
                if let Some(bus) = &self.setup.bus {
                    let node_message =
                        wire::NodeMessage::Sequenced { from: self.setup.shard, to: shard, sequenced };
                    self.bus_batch.push(bus, Some(to), node_message);
                }
            }
            Effect::Commit { op, writes, class } => {
                // Earlier messages to other shards must arrive before the store announces this commit.
                self.send_to_shards();
                let commits = iter::once((op, writes, class)).chain(iter::from_fn(|| next_commit(rest)));
                for (op, refusal) in self.store.commit_all(self.setup.shard, commits) {
                    let refused = CommitResult::Refused(refusal);
                    let now = self.now();
                    self.shard.handle(now, Input::CommitDone { op, result: refused });
                    self.poll_again = true;
                }
            }
            Effect::Read { op, read: read @ Read::Log { .. } }
                if matches!(self.store, StoreHandle::Own(_)) =>
            {
                let was_waiting = self.page_reads.is_waiting();
                self.page_reads.push(op, read);
                self.start_page_reads();
                if self.page_reads.is_waiting() && !was_waiting {
                    self.wake_timer();
                }
            }
            Effect::Read { op, read } => self.read(op, read),
            Effect::Auth { op, conn, credential_check } => {
                let tenant = self.slot(conn).map(|io| io.tenant);
                let basis = self.slot(conn).and_then(|io| io.login_basis.clone());
                self.setup.logins.reauthenticate(op, tenant, basis, credential_check);
            }
            Effect::Authorize { op, conn, request } => {
                let tenant = self.slot(conn).map(|io| io.tenant);
                let (guard, cancelled) = tokio::sync::oneshot::channel();
                if let Some(io) = self.slot(conn) {
                    drop(io.authorization.replace(Box::new(guard)));
                }
                self.setup.logins.authorize(op, tenant, *request, cancelled);
            }
            Effect::CheckOwner(check) => {
                let status = self.setup.logins.owner_status(&check);
                let now = self.now();
                self.shard.handle(now, Input::OwnerChecked { conn: check.conn, status });
                self.poll_again = true;
            }
            // The floor is the position up to which this shard no longer needs the tenant's log.
            Effect::Floor { tenant, floor } => {
                self.store.set_floor(self.setup.shard, tenant, Some(floor));
                // The floors of all tenants come together.
                if let (StoreHandle::Own(store), 0) = (&self.store, tenant.0)
                    && let Some(needs) = self.shard.take_log_needs()
                {
                    store.report_needs(self.setup.shard, needs);
                }
            }
            Effect::AdminResponse { token, response } => {
                // So much activity means that the request has collected the connections' traffic.
                if self.shard.activity().pending() > super::ACTIVITY_BATCH {
                    self.leftovers.note_sweep();
                }
                // The requester may read the activity next.
                self.report_activity(0);
                let peers = self.peers_of(&response);
                (self.setup.response)(token, response, peers);
            }
            Effect::Log(event) => {
                let is_refusal = matches!(event, LogEvent::Refused { .. });
                let cause = if is_refusal { self.shard.activity().take_refusal() } else { None };
                self.log(&event, cause);
            }
        }
    }

    /// Passes the shard's activity on, if it has more than `min_entries`.
    pub(super) fn report_activity(&mut self, min_entries: usize) {
        if self.shard.activity().pending() > min_entries {
            let logins = &self.setup.logins;
            logins.published(self.shard.activity().take_publications());
            logins.observed(self.shard.activity().take());
        }
    }

    fn read(&mut self, op: OpId, read: Read) {
        if let Err(refusal) = self.store.read(self.setup.shard, op, read) {
            let failed = ReadResult::Failed(refusal);
            let now = self.now();
            self.page_reads.finished(op);
            self.shard.handle(now, Input::ReadDone { op, result: failed });
            self.poll_again = true;
        }
    }

    pub(super) fn start_page_reads(&mut self) {
        while let Some((op, read)) = self.page_reads.start(self.now.mono, self.setup.pressure.pauses()) {
            self.read(op, read);
        }
    }

    /// The client addresses of the sessions in an admin response, in order.
    fn peers_of(&mut self, response: &AdminResponse) -> Vec<Box<str>> {
        let mut peer = |session: &SessionInfo| {
            let conn = session.connection.as_ref().map(|c| c.id);
            conn.and_then(|id| self.slot(id)).map(|io| io.peer.clone()).unwrap_or_default()
        };
        match response {
            AdminResponse::Sessions { sessions, .. } => sessions.iter().map(peer).collect(),
            AdminResponse::Session(session) => vec![peer(session)],
            AdminResponse::Done
            | AdminResponse::Missing
            | AdminResponse::Connections(_)
            | AdminResponse::Nodes { .. }
            | AdminResponse::Busy
            | AdminResponse::Failed(_)
            | AdminResponse::ReadFailed
            | AdminResponse::Subscriptions { .. }
            | AdminResponse::Retained { .. }
            | AdminResponse::Usage(_)
            | AdminResponse::Limits(_)
            | AdminResponse::Denials(_)
            | AdminResponse::Inspected(_)
            | AdminResponse::Drops(_)
            | AdminResponse::DropSums(_)
            | AdminResponse::Loading(_)
            | AdminResponse::Left { .. } => Vec::new(),
        }
    }

    fn log(&mut self, event: &LogEvent, cause: Option<mast_core::activity::RefusalCause>) {
        let mut peer_of = |conn| self.slot(conn).map(|io| io.peer.clone()).unwrap_or_default();
        match event {
            LogEvent::Violation { conn, reason, why, statement } => {
                let peer = peer_of(*conn);
                (self.setup.log)("violation", &|| {
                    mast_base::warn!(%peer, reason = format_args!("{reason:#04x}"), statement, "disconnected: {why}");
                });
            }
            LogEvent::Refused { tenant, client_id, user, source, reason } => {
                let attempt = Attempt::new(
                    client_id,
                    user.as_deref(),
                    *source,
                    vec![RefusalReason::by_shard(*reason, cause)],
                );
                self.setup.logins.refused(tenant, attempt);
            }
            LogEvent::TakenOver { conn } => {
                let peer = peer_of(*conn);
                (self.setup.log)("taken over", &|| {
                    mast_base::info!(%peer, "session taken over by another connection");
                });
            }
            LogEvent::StoreTrouble { what, outcome: "full" } => (self.setup.log)("store full", &|| {
                mast_base::warn!(
                    what,
                    outcome = "full",
                    "not stored: no room; `mast status` names the refused tenants"
                );
            }),
            LogEvent::StoreTrouble { what, outcome } => (self.setup.log)("store trouble", &|| {
                mast_base::error!(what, outcome, "not stored");
            }),
            LogEvent::BadRecord { space } => (self.setup.log)("bad record", &|| {
                mast_base::error!(space, "this version cannot decode a stored record; leaving it unchanged");
            }),
            LogEvent::Invariant { what } => (self.setup.log)("invariant", &|| {
                mast_base::error!(what, "internal invariant violated; please report this");
            }),
        }
    }
}
