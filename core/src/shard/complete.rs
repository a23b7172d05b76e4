//! Dispatches completions and shard messages to the components that wait for them. A response that arrives
//! after its operation timed out is ignored.

use crate::admin::{queue, read};
use crate::clients::Followup;
use crate::codec::Reason;
use crate::conn::handshake::AuthOutcome;
use crate::conn::service::Decision;
use crate::delivery::{completions, offline, pages, previews, receipts, sharing};
use crate::effect::{Effect, LogEvent};
use crate::ids::{OpId, SessionId, ShardIx};
use crate::peer::delivery::{Bounce, Claim, Delivery, Outcome, Recall};
use crate::peer::{InterestChange, InterestKind, MemberRef, PeerMsg};
use crate::pending::ops::Op;
use crate::persistence::{self, Fenced, filters};
use crate::quota::Unblocked;
use crate::report::sys_topics;
use crate::retained::cache::Waiter;
use crate::retained::scan::PageRequest;
use crate::session::outgoing::Outgoing;
use crate::shard::Shard;
use crate::shard::{delayed, service_checks, unstored};
use crate::store::port::{CommitResult, Refusal};
use crate::store::read::ReadResult;
use crate::sys::Drop;
use crate::sys::drops::{Lost, Party, Role};
use crate::tenant_state::RemoteInterest;
use crate::topic::Interest;
use alloc::vec::Vec;

/// The MQTT 5 reason code for a commit result.
pub(crate) fn reason_of(result: &CommitResult) -> Reason {
    match result {
        CommitResult::Done { .. } => Reason::SUCCESS,
        CommitResult::Refused(Refusal::Full | Refusal::TooLarge) => Reason::QUOTA_EXCEEDED,
        CommitResult::Refused(Refusal::Unavailable | Refusal::Conflict { .. }) | CommitResult::Unknown => {
            Reason::UNSPECIFIED_ERROR
        }
    }
}

fn outcome(result: &CommitResult) -> &'static str {
    match result {
        CommitResult::Done { .. } => "done",
        CommitResult::Refused(Refusal::Full) => "full",
        CommitResult::Refused(Refusal::TooLarge) => "too large",
        CommitResult::Refused(Refusal::Unavailable) => "unavailable",
        CommitResult::Refused(Refusal::Conflict { .. }) => "conflict",
        CommitResult::Unknown => "no answer",
    }
}

impl Shard {
    pub(crate) fn commit_done(&mut self, id: OpId, result: CommitResult) {
        if let Some(op) = self.cx.ops.end(id) {
            self.discards.commit_done(&mut self.cx, id, &result);
            self.complete(op, result);
        }
    }

    fn complete(&mut self, op: Op, result: CommitResult) {
        // When several nodes compete for a record, all but one get a conflict.
        let contested = matches!(op, Op::Lease | Op::Takeover { .. } | Op::Lead { .. } | Op::Resign { .. });
        // These conflict if the session has moved to another node.
        let of_session = matches!(
            op,
            Op::Cursor { .. } | Op::Offline { .. } | Op::RewriteFilters { .. } | Op::Presence { .. }
        );
        let expected_conflict = (contested || of_session && self.cx.is_clustered())
            && matches!(result, CommitResult::Refused(Refusal::Conflict { .. }));
        if !matches!(result, CommitResult::Done { .. }) && !expected_conflict {
            self.cx.clients.counters.store_failures += 1;
            let what = name(&op);
            self.cx.log(LogEvent::StoreTrouble { what, outcome: outcome(&result) });
        }
        let is_full = matches!(result, CommitResult::Refused(Refusal::Full));
        match op {
            Op::Connect(connecting) => self.connect_stored(*connecting, &result),
            Op::Publish { conn, number, key, live, inbound, retained } => {
                if is_full && let Some(message) = &live {
                    unstored::route(self, message);
                }
                self.publish_stored(conn, number, key, inbound, retained, &result)
            }
            Op::DelayedPublish { conn, number, key, inbound, append } => {
                let result = delayed::appended(self, &append, result);
                self.publish_stored(conn, number, key, inbound, None, &result);
            }
            Op::MoveHolder { holder, will, append } => {
                delayed::holders::moved(self, holder, will, &append, result)
            }
            Op::DelayedCommit { tenant } => delayed::commit_done(self, tenant, result),
            Op::Release { conn, session, packet_id } => {
                self.release_stored(conn, session, packet_id, &result)
            }
            Op::Subscription { idx, generation } | Op::RetainedProbe { ack: (idx, generation), .. } => {
                self.subscription_stored((idx, generation), &result)
            }
            Op::Cursor { session, version, flush } => self.cursor_stored(session, version, flush, &result),
            Op::CursorPage { members } => {
                for (session, version) in members {
                    self.cursor_stored(session, version, true, &result);
                }
            }
            Op::RewriteFilters { session, filters } => {
                filters::rewritten(&mut self.cx, session, &filters, &result)
            }
            Op::Spill { session } => pages::spill_stored(&mut self.cx, &self.quotas, session, &result),
            Op::GroupSpill { idx, generation } => {
                self.groups.spill_stored(&mut self.cx, (idx, generation), &result)
            }
            Op::GroupCursor { idx, generation } => {
                self.groups.cursor_stored(&mut self.cx, (idx, generation), &result)
            }
            Op::Will { tenant, session, will, live, again } => match live {
                Some(message) if is_full => self.route_refused_will(session, will, message, again),
                Some(_) | None => self.will_stored(tenant, session, will, again, &result),
            },
            Op::WillCheck { session, will, message } => self.will_checked(session, will, &message, &result),
            Op::Offline { session, cursor: true } => self.offline_cursor_stored(session, &result),
            Op::Offline { session, cursor: false } => self.offline_record_stored(session, &result),
            Op::Presence { session, is_online, has_record } => {
                self.presence_stored(session, is_online, has_record, &result)
            }
            Op::Receipt(receipt) => {
                // Only the first refusal finds the command in flight.
                if is_full && receipt.packet_id.is_some() {
                    unstored::route(self, &receipt.message);
                }
                self.receipts.commit_done(&mut self.cx, &mut self.persistence, receipt, &result)
            }
            Op::End { mut fallback, .. } if fallback.applies_to(&result) => {
                self.end_without_messages(core::mem::take(&mut fallback));
            }
            Op::End { will, .. } => {
                if !matches!(result, CommitResult::Done { .. })
                    && let Some(will) = will
                {
                    // The session has ended, so the client ID is no longer known.
                    let party = Party { tenant: will.tenant, role: Role::Publisher, name: "" };
                    self.cx.clients.dropped(Drop::StoreRefused, &party, &Lost::message(&will, will.qos));
                }
            }
            Op::EndWithoutMessages { fallback } => {
                if matches!(result, CommitResult::Done { .. }) {
                    unstored::route_undelivered(self, &fallback);
                }
            }
            Op::Event { message } => {
                if !matches!(result, CommitResult::Done { .. }) {
                    if message.retain
                        && !message.payload().is_empty()
                        && self.quotas.limits_retained(message.tenant)
                    {
                        self.quotas.retain_failed(&mut self.cx, message.tenant, message.topic());
                    }
                    let party = Party { tenant: message.tenant, role: Role::Publisher, name: "" };
                    self.cx.clients.dropped(
                        Drop::StoreRefused,
                        &party,
                        &Lost::message(&message, message.qos),
                    );
                }
            }
            Op::Watermark | Op::Lease => {}
            Op::Takeover { client } => self.claim_stored(client, &result),
            Op::Lead { name } => self.groups.election_stored(&mut self.cx, &mut self.quotas, name, &result),
            Op::Resign { name } => self.groups.resignation_stored(&mut self.cx, name, &result),
            Op::LeaderCursor { idx, generation, name } => {
                if self.groups.leader_cursor_stored(&name, &result) {
                    self.groups.cursor_stored(&mut self.cx, (idx, generation), &result);
                } else {
                    self.groups.step_down(&mut self.cx, &self.quotas, (idx, generation));
                }
            }
            Op::Admin { token, purpose } => self.admin_commit_done(token, purpose, &result),
            Op::LowWaterBarrier { request } => {
                if matches!(result, CommitResult::Done { .. }) {
                    crate::shard::cluster::trimming::report_low_water(
                        &mut self.cx,
                        &mut self.groups,
                        &self.discards,
                        request,
                    );
                }
            }
            // Not commits.
            Op::Owned { .. }
            | Op::DelayedRead { .. }
            | Op::Verify { .. }
            | Op::Retained { .. }
            | Op::Payloads(_)
            | Op::LowWaterReport
            | Op::Page { .. }
            | Op::Bound { .. }
            | Op::Backlog { .. }
            | Op::Expire { .. }
            | Op::Count { .. }
            | Op::Discarded
            | Op::Inspect { .. }
            | Op::Reload { .. }
            | Op::Preview { .. }
            | Op::GroupPage { .. }
            | Op::GroupRead { .. }
            | Op::ReplayGap { .. }
            | Op::ConnectBarrier { .. }
            | Op::Fence { .. }
            | Op::CatchUp { .. }
            | Op::Auth { .. }
            | Op::Authorize { .. }
            | Op::AuthorizeWill { .. } => {}
        }
    }

    fn cursor_stored(&mut self, id: SessionId, version: u64, flush: bool, result: &CommitResult) {
        if self.persistence.cursor_stored(&mut self.cx, id, version, flush, result) == Err(Fenced) {
            self.session_fenced(id);
        }
    }

    /// Stops serving a session whose record was written by another owner.
    fn session_fenced(&mut self, id: SessionId) {
        if self.cx.is_clustered() {
            self.reload_session(id);
        } else if let Some(conn) = self.cx.clients.session(id).and_then(|session| session.conn()) {
            self.disconnect(conn, Reason::SESSION_TAKEN_OVER);
        }
    }

    pub(crate) fn read_done(&mut self, id: OpId, result: ReadResult) {
        if let Some(op) = self.cx.ops.end(id) {
            self.complete_read(id, op, result);
        }
    }

    fn complete_read(&mut self, id: OpId, op: Op, result: ReadResult) {
        match op {
            Op::Page { session } => pages::page_read(&mut self.cx, &self.quotas, id, session, result),
            Op::Preview { conn, session, from, max_bytes } => {
                previews::page_read(&mut self.cx, conn, session, *from, max_bytes as usize, result)
            }
            Op::Bound { session } => pages::bound_read(&mut self.cx, &mut self.quotas, id, session, result),
            Op::Backlog { session } => {
                offline::backlog_read(&mut self.cx, &mut self.quotas, id, session, result)
            }
            Op::Expire { session, epoch } => {
                self.expiry.backlog_front_read(&mut self.cx, &mut self.persistence, session, epoch, result)
            }
            Op::Inspect { token, purpose } => {
                let response = queue::finish(
                    purpose,
                    &mut self.cx,
                    &self.quotas,
                    &mut self.persistence,
                    &mut |session, purged| self.delays.remove_purged(session, purged),
                    (id, token),
                    result,
                );
                self.cx.effects.extend(response.map(|response| Effect::AdminResponse { token, response }));
            }
            Op::Count { session, token, in_memory } => read::backlog_counted(
                &mut self.cx.clients,
                &mut self.cx.effects,
                token,
                session,
                in_memory,
                result,
            ),
            Op::Discarded => self.discards.page_read(&mut self.cx, result),
            Op::Reload { session } => pages::bodies_read(&mut self.cx, &self.quotas, id, session, result),
            Op::GroupPage { idx, generation } => {
                self.groups.page_read(&mut self.cx, id, (idx, generation), result)
            }
            Op::GroupRead { id: group, purpose } => {
                self.groups.read_done(&mut self.cx, (id, group), purpose, result)
            }
            Op::ConnectBarrier { conn, admission } => {
                let found = match result {
                    ReadResult::Barrier { at } => Some((at, false)),
                    ReadResult::Session { at, stored } => Some((at, stored)),
                    _ => None,
                };
                self.connect_barrier_done(conn, admission, found);
            }
            Op::ReplayGap { ack, note } => self.replay_gap_read(ack, &note, result),
            Op::DelayedRead { tenant } => delayed::read_done(self, tenant, result),
            Op::Fence { conn } => self.fence_reached(conn),
            Op::CatchUp { conn } => self.caught_up(conn),
            Op::Takeover { client } => {
                self.takeover_read(client, result);
                self.start_waiting_takeovers();
            }
            Op::Owned { node } => self.owned_read(node, result),
            Op::Verify { client } => self.verification_read(client, result),
            Op::Retained { tenant, filter, token } => {
                self.scans.cache().page_read(&mut self.cx, (tenant, filter), token, result);
                self.serve_retained();
            }
            Op::Payloads(page) => self.scans.payloads_read(&mut self.cx, *page, result),
            Op::LowWaterReport => {}
            // Not reads.
            Op::Connect(_)
            | Op::LowWaterBarrier { .. }
            | Op::Publish { .. }
            | Op::DelayedPublish { .. }
            | Op::MoveHolder { .. }
            | Op::DelayedCommit { .. }
            | Op::Release { .. }
            | Op::Subscription { .. }
            | Op::RetainedProbe { .. }
            | Op::Cursor { .. }
            | Op::CursorPage { .. }
            | Op::RewriteFilters { .. }
            | Op::Spill { .. }
            | Op::GroupSpill { .. }
            | Op::GroupCursor { .. }
            | Op::Will { .. }
            | Op::WillCheck { .. }
            | Op::Offline { .. }
            | Op::End { .. }
            | Op::EndWithoutMessages { .. }
            | Op::Event { .. }
            | Op::Presence { .. }
            | Op::Receipt(_)
            | Op::Watermark
            | Op::Lease
            | Op::Lead { .. }
            | Op::Resign { .. }
            | Op::LeaderCursor { .. }
            | Op::Admin { .. }
            | Op::Auth { .. }
            | Op::Authorize { .. }
            | Op::AuthorizeWill { .. } => {}
        }
    }

    /// Fails an operation that timed out. The outcome of a commit is then unknown.
    pub(crate) fn overdue(&mut self, id: OpId, op: Op) {
        match op {
            Op::Page { .. }
            | Op::DelayedRead { .. }
            | Op::Bound { .. }
            | Op::Backlog { .. }
            | Op::Expire { .. }
            | Op::Count { .. }
            | Op::Discarded
            | Op::Inspect { .. }
            | Op::Reload { .. }
            | Op::Preview { .. }
            | Op::GroupPage { .. }
            | Op::GroupRead { .. }
            | Op::ReplayGap { .. }
            | Op::ConnectBarrier { .. }
            | Op::Owned { .. }
            | Op::Verify { .. }
            | Op::Retained { .. }
            | Op::Payloads(_)
            | Op::Fence { .. } => {
                self.cx.clients.counters.store_failures += 1;
                self.complete_read(id, op, ReadResult::Failed(Refusal::Unavailable));
            }
            Op::CatchUp { conn } => self.caught_up(conn),
            Op::Authorize { conn, revision } => {
                service_checks::packet_decided(self, conn, revision, Decision::Failed)
            }
            Op::AuthorizeWill { conn, admission } => {
                service_checks::will_decided(self, conn, admission, Decision::Failed)
            }
            Op::Auth { conn } => {
                self.reauthenticated(conn, AuthOutcome::Refuse { reason: Reason::SERVER_BUSY });
            }
            // This can be a read or a commit. Either way, the load is retried.
            Op::Takeover { client } => self.takeover_read(client, ReadResult::Failed(Refusal::Unavailable)),
            op => {
                self.discards.commit_done(&mut self.cx, id, &CommitResult::Unknown);
                self.complete(op, CommitResult::Unknown);
            }
        }
    }

    /// Repeats the requests that waited for retained messages to be loaded.
    pub(crate) fn serve_retained(&mut self) {
        for waiter in self.scans.cache().take_ready() {
            match waiter {
                Waiter::Peer(from, msg) => self.handle_peer(from, msg),
                Waiter::Admin(token, request) => self.handle_admin(token, request),
            }
        }
    }

    pub(crate) fn auth_done(&mut self, id: OpId, response: AuthOutcome) {
        if let Some(Op::Auth { conn }) = self.cx.ops.end(id) {
            self.reauthenticated(conn, response);
        }
    }

    pub(crate) fn follow_up(&mut self, followup: Followup) {
        match followup {
            Followup::Read(session) => pages::read_next(&mut self.cx, &self.quotas, session),
            Followup::Store(session) => persistence::store_cursor(&mut self.cx, session),
            Followup::Moved(session) => self.persistence.cursor_moved(&mut self.cx, session),
            Followup::Spill { session, message } => pages::spill(&mut self.cx, session, message),
            Followup::Settled { group, delivery, session, done } => {
                let uid = self.cx.clients.uid_of(session);
                let member = MemberRef { shard: self.cx.me, session, uid };
                let outcome = if done { Outcome::Done } else { Outcome::Returned };
                self.cx.send(group.leader, outcome.encode(group, delivery, member));
            }
            Followup::Receipt(receipt) => self.receipts.store(&mut self.cx, receipt),
            Followup::CommandDropped { session, command, reason } => {
                if let Some(receipt) = receipts::of_drop(&mut self.cx, session, &command, reason) {
                    self.receipts.store(&mut self.cx, receipt);
                }
            }
            Followup::Completions(session) => completions::review(&mut self.cx, session),
            Followup::DeleteKeys(keys) => self.delete_in_portions(keys),
            Followup::Scan(session) => self.scans.wake(session),
            Followup::Tokens(tenant) => self.quotas.tokens_missed(&mut self.cx, tenant),
        }
    }

    pub(crate) fn handle_peer(&mut self, from: ShardIx, msg: PeerMsg) {
        match msg {
            PeerMsg::Interest { token, changes } => self.interest(from, token, changes),
            PeerMsg::InterestSeen { token } => self.interest_confirmed(token),
            PeerMsg::Fence { conn } => self.fence_reached(conn),
            PeerMsg::Full { tenant, session, filters, full } => {
                offline::session_full(&mut self.cx.tenants, tenant, session, &filters, full);
            }
            PeerMsg::DelayedBytes { tenant, bytes } => delayed::usage_reported(self, from, tenant, bytes),
            PeerMsg::Route { message } => self.handle_routed(message),
            PeerMsg::Routes(batch) => self.handle_routed_batch(&batch),
            PeerMsg::RetainedRead { tenant, cursor, fence, max, token } => {
                self.scans.page_requested(PageRequest { from, tenant, cursor, fence, max, token });
            }
            PeerMsg::RetainedPage { token, cursor, entries, done } => {
                self.cx.meter.charge(entries.len());
                match crate::retained::probe::operation_of(token) {
                    Some(op) => self.retained_probed(op, done && entries.is_empty()),
                    None => self.scans.retained_page(&mut self.cx.clients, token, cursor, entries, done),
                }
            }
            PeerMsg::RetainedGet { tenant, session, fence, names } => {
                self.scans.retained_get(&mut self.cx, from, tenant, session, fence, names);
            }
            PeerMsg::RetainedLoad { tenant, filters, conn } => {
                self.scans.cache().preload(&mut self.cx, from, tenant, filters, conn)
            }
            PeerMsg::RetainedGot { session, entries } => {
                pages::retained_bodies_read(&mut self.cx, &self.quotas, session, &entries)
            }
            PeerMsg::GroupJoin(join) => self.admit_join(join),
            PeerMsg::Joined { token, member, group, ok } => self.join_answered(token, member, group, ok),
            PeerMsg::GroupLeave { group, member } => {
                self.groups.leave(&mut self.cx, &self.quotas, group, member)
            }
            PeerMsg::GroupPresence { group, member, window } => {
                self.groups.set_window(&mut self.cx, group, member, window)
            }
            PeerMsg::GroupDeliver { group, delivery, member, message, seq, qos } => {
                if let Some(bounce) = Bounce::decode(delivery, &message, seq) {
                    return self.groups.bounced(&mut self.cx, group, member, bounce);
                }
                sharing::deliver(&mut self.cx, group, Delivery::decode(delivery), member, message, seq, qos);
            }
            PeerMsg::GroupSettled { group, delivery, member, outcome } => {
                if let Some(Claim(seq)) = Claim::decode(delivery) {
                    return self.groups.claim(&mut self.cx, group, member, seq);
                }
                let (number, outcome) = Outcome::decode(delivery, outcome);
                self.groups.settled(&mut self.cx, group, number, member, outcome);
            }
            PeerMsg::GroupStored { group, member, numbers } => {
                completions::confirmed(&mut self.cx, group, member, &numbers)
            }
            PeerMsg::Remains { node, any: None } => self.report_remaining_sessions(from, node),
            PeerMsg::Remains { node, any: Some(any) } => self.remaining_sessions_reported(node, any),
            PeerMsg::GroupRecall { group, member } => match Recall::decode(member) {
                Recall::Stalled => self.disconnect_stalled_member(group, member.session),
                Recall::Offline => {
                    sharing::recall(&mut self.cx, group, member);
                    self.persistence.store_if_changed_offline(&mut self.cx, member.session);
                }
            },
            PeerMsg::GroupRequest { group, member } => {
                self.groups.join_if_member(&mut self.cx, group, member)
            }
            PeerMsg::Quota(msg) => match self.quotas.receive(&mut self.cx, from, *msg) {
                Some(Unblocked::Refuse(conn, reason)) => self.refuse_admission(conn, reason),
                Some(Unblocked::Join { from, join, granted, current }) => {
                    self.groups.quota_decided(&mut self.cx, &mut self.quotas, from, *join, granted, current)
                }
                Some(Unblocked::Publishers(tenant)) => {
                    self.wake_publishers(tenant);
                    self.quotas.request_leases(&mut self.cx, tenant);
                }
                None => {}
            },
            PeerMsg::SysReport { tenant, counters } => {
                // Each node publishes its own figures to its own clients.
                for message in sys_topics::sys_report(&mut self.cx, from, tenant, *counters, self.started) {
                    self.route_on_node(&mut Outgoing::shared(&message, None));
                }
            }
        }
    }

    /// Applies another shard's interest changes and acknowledges them.
    pub(crate) fn interest(&mut self, from: ShardIx, token: u64, mut changes: Vec<InterestChange>) {
        if changes.is_empty() {
            self.cx.restoring_shards.remove(&from);
            self.groups.read_claimed(&mut self.cx);
            self.quotas.respond_to_early_requests(&mut self.cx);
        }
        // A restart announces every filter. The sort is stable, so the changes of one key stay in order.
        changes.sort_by_key(|change| change.key.part());
        for change in changes {
            // The sender may know a tenant that this shard does not know yet.

            let Some(tenant) = self.cx.tenants.get_mut(change.tenant.0 as usize) else { continue };
            if from.0 < self.cx.shards && tenant.remote.len() <= usize::from(from.0) {
                let none = || Interest::new(self.cx.interest_seed);
                tenant.remote.reserve_exact(usize::from(from.0) + 1 - tenant.remote.len());
                tenant.remote.resize_with(usize::from(from.0) + 1, || RemoteInterest {
                    live: none(),
                    durable: none(),
                });
            }
            let Some(remote) = tenant.remote.get_mut(from.0 as usize) else { continue };
            tenant.remote_version += 1;
            let counters = match change.kind {
                InterestKind::Live => &mut remote.live,
                InterestKind::Durable => &mut remote.durable,
            };
            if change.on {
                counters.add(change.key);
            } else {
                counters.remove(change.key);
            }
        }
        self.cx.send(from, crate::peer::PeerMsg::InterestSeen { token });
    }
}

fn name(op: &Op) -> &'static str {
    match op {
        Op::Connect(_) => "session at connect",
        Op::Publish { .. } | Op::DelayedPublish { .. } => "publish",
        Op::MoveHolder { .. } | Op::DelayedRead { .. } | Op::DelayedCommit { .. } => "delayed publish",
        Op::Release { .. } => "release of a QoS 2 id",
        Op::Subscription { .. } | Op::RetainedProbe { .. } => "subscription",
        Op::Cursor { .. } | Op::CursorPage { .. } => "cursor",
        Op::Spill { .. } | Op::GroupSpill { .. } => "overflow of a slow consumer",
        Op::Page { .. }
        | Op::Preview { .. }
        | Op::GroupPage { .. }
        | Op::GroupRead { .. }
        | Op::ReplayGap { .. } => "replay",
        Op::Bound { .. }
        | Op::Backlog { .. }
        | Op::Expire { .. }
        | Op::Count { .. }
        | Op::Discarded
        | Op::Inspect { .. } => "offline limit",
        Op::Reload { .. } => "messages in flight",
        Op::Offline { .. } => "session going offline",
        Op::End { .. } | Op::EndWithoutMessages { .. } => "session end",
        Op::Event { .. } => "client event",
        Op::Presence { .. } => "presence",
        Op::Receipt(_) => "receipt",
        Op::RewriteFilters { .. } => "subscription rewrite",
        Op::Will { .. } | Op::WillCheck { .. } => "will",
        Op::GroupCursor { .. } => "group cursor",
        Op::Owned { .. } | Op::Verify { .. } => "session lookup",
        Op::Retained { .. } | Op::Payloads(_) => "retained messages",
        Op::LowWaterBarrier { .. } | Op::LowWaterReport | Op::Watermark => "watermark",
        Op::ConnectBarrier { .. } | Op::Fence { .. } | Op::CatchUp { .. } => "barrier",
        Op::Takeover { .. } => "session takeover",
        Op::Lead { .. } | Op::Resign { .. } => "leader of a group",
        Op::LeaderCursor { .. } => "group cursor",
        Op::Lease => "lease",
        Op::Admin { .. } => "admin change",
        Op::Auth { .. } => "authentication",
        Op::Authorize { .. } | Op::AuthorizeWill { .. } => "authorization",
    }
}
