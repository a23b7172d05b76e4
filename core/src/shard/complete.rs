//! Answers from outside, led back to what waited for them. A late answer for an operation whose
//! deadline was faster finds nothing and is dropped.

use crate::codec::Reason;
use crate::conn::handshake::AuthAnswer;
use crate::ids::{OpId, ShardIx};
use crate::session::plane::Followup;
use crate::shard::Shard;
use crate::shard::input::LogEvent;
use crate::shard::ops::Op;
use crate::shard::peer::{MemberRef, PeerMsg, Settled};
use crate::store::port::{CommitResult, ReadResult, Refusal};
use crate::sys::Drop;
use crate::sys::drops::{Lost, Party, Role};

/// The MQTT 5 reason for what could not be stored.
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
        if let Some(op) = self.ops.end(id) {
            self.complete(op, result);
        }
    }

    fn complete(&mut self, op: Op, result: CommitResult) {
        // Where several nodes want the same, all but one meet a conflict.
        let by_many = matches!(op, Op::Lease | Op::Bring { .. } | Op::Lead { .. } | Op::Unlead { .. });
        // Its session went to another node meanwhile.
        let of_session = matches!(op, Op::Cursor { .. } | Op::Away { .. } | Op::Amend { .. });
        let contest = (by_many || of_session && self.cluster.is_some())
            && matches!(result, CommitResult::Refused(Refusal::Conflict { .. }));
        if !matches!(result, CommitResult::Done { .. }) && !contest {
            self.plane.counters.store_failures += 1;
            let what = name(&op);
            self.log(LogEvent::StoreTrouble { what, outcome: outcome(&result) });
        }
        match op {
            Op::Connect(connecting) => self.connect_stored(*connecting, &result),
            Op::Publish { conn, number, key, inbound, retained } => {
                self.publish_stored(conn, number, key, inbound, retained, &result)
            }
            Op::Release { conn, session, packet_id } => {
                self.release_stored(conn, session, packet_id, &result)
            }
            Op::Gate { idx, generation } => self.gate_stored((idx, generation), &result),
            Op::Cursor { session, version, flush } => self.cursor_stored(session, version, flush, &result),
            Op::Amend { session, filters } => self.amended(session, &filters, &result),
            Op::Spill { session } => self.spill_stored(session, &result),
            Op::GroupSpill { idx, generation } => self.group_spill_stored((idx, generation), &result),
            Op::GroupCursor { idx, generation } => self.group_cursor_stored((idx, generation), &result),
            Op::Will { tenant, session, will, again } => {
                self.will_stored((tenant, session), will, again, &result)
            }
            Op::Away { session, cursor: true } => self.left(session, &result),
            Op::Away { session, cursor: false } => self.away_stored(session, &result),
            Op::End { will } => {
                if let Some(will) = will.filter(|_| !matches!(result, CommitResult::Done { .. })) {
                    // Its session is no more, and its client's name with it.
                    let who = Party { tenant: will.tenant, role: Role::Publisher, name: "" };
                    self.plane.dropped(Drop::StoreRefused, &who, &Lost::message(&will, will.qos));
                }
            }
            Op::Watermark | Op::Lease => {}
            Op::Bring { client } => self.claimed(client, &result),
            Op::Lead { name } => self.lead_stored(name, &result),
            Op::Unlead { name } => self.unlead_stored(name, &result),
            Op::LedCursor { idx, generation, name } => {
                if self.led_cursor_stored(&name, &result) {
                    self.group_cursor_stored((idx, generation), &result);
                } else {
                    self.lose_group((idx, generation));
                }
            }
            Op::Asked { token, then } => self.asked_stored(token, then, &result),
            // Not commits.
            Op::Page { .. }
            | Op::Bound { .. }
            | Op::Backlog { .. }
            | Op::Expire { .. }
            | Op::Count { .. }
            | Op::Revive { .. }
            | Op::GroupPage { .. }
            | Op::Arrive { .. }
            | Op::Fence { .. }
            | Op::Auth { .. } => {}
        }
    }

    pub(crate) fn read_done(&mut self, id: OpId, result: ReadResult) {
        let Some(op) = self.ops.end(id) else { return };
        match op {
            Op::Page { session } => self.page_read(id, session, result),
            Op::Bound { session } => self.bound_read(id, session, result),
            Op::Backlog { session } => self.backlog_read(id, session, result),
            Op::Expire { session, epoch } => self.backlog_front_read(session, epoch, result),
            Op::Count { session, token } => self.backlog_counted(token, session, &result),
            Op::Revive { session } => self.revived(id, session, result),
            Op::GroupPage { idx, generation } => self.group_page_read(id, (idx, generation), result),
            Op::Arrive { conn, admission } => {
                let at = if let ReadResult::Barrier { at } = result { Some(at) } else { None };
                self.arrival_told(conn, admission, at);
            }
            Op::Fence { conn } => self.fence_read(conn),
            Op::Bring { client } => self.brought(client, result),
            // Not reads.
            Op::Connect(_)
            | Op::Publish { .. }
            | Op::Release { .. }
            | Op::Gate { .. }
            | Op::Cursor { .. }
            | Op::Amend { .. }
            | Op::Spill { .. }
            | Op::GroupSpill { .. }
            | Op::GroupCursor { .. }
            | Op::Will { .. }
            | Op::Away { .. }
            | Op::End { .. }
            | Op::Watermark
            | Op::Lease
            | Op::Lead { .. }
            | Op::Unlead { .. }
            | Op::LedCursor { .. }
            | Op::Asked { .. }
            | Op::Auth { .. } => {}
        }
    }

    /// No answer came in time: the outcome is unknown.
    pub(crate) fn overdue(&mut self, id: OpId, op: Op) {
        match op {
            Op::Page { .. }
            | Op::Bound { .. }
            | Op::Backlog { .. }
            | Op::Expire { .. }
            | Op::Count { .. }
            | Op::Revive { .. }
            | Op::GroupPage { .. }
            | Op::Arrive { .. }
            | Op::Fence { .. } => {
                self.plane.counters.store_failures += 1;
                let failed = ReadResult::Failed(Refusal::Unavailable);
                match op {
                    Op::Page { session } => self.page_read(id, session, failed),
                    Op::Bound { session } => self.bound_read(id, session, failed),
                    Op::Backlog { session } => self.backlog_read(id, session, failed),
                    Op::Expire { session, epoch } => self.backlog_front_read(session, epoch, failed),
                    Op::Count { session, token } => self.backlog_counted(token, session, &failed),
                    Op::Revive { session } => self.revived(id, session, failed),
                    Op::GroupPage { idx, generation } => {
                        self.group_page_read(id, (idx, generation), failed);
                    }
                    Op::Arrive { conn, admission } => self.arrived(conn, admission, None),
                    Op::Fence { conn } => self.fence_read(conn),
                    _ => {}
                }
            }
            Op::Auth { conn } => {
                self.reauthenticated(conn, AuthAnswer::Refuse { reason: Reason::SERVER_BUSY });
            }
            // A read or a commit: either way the store is asked again.
            Op::Bring { client } => self.brought(client, ReadResult::Failed(Refusal::Unavailable)),
            op => self.complete(op, CommitResult::Unknown),
        }
    }

    pub(crate) fn auth_done(&mut self, id: OpId, answer: AuthAnswer) {
        if let Some(Op::Auth { conn }) = self.ops.end(id) {
            self.reauthenticated(conn, answer);
        }
    }

    pub(crate) fn follow_up(&mut self, followup: Followup) {
        match followup {
            Followup::Read(session) => self.read_on(session),
            Followup::Store(session) => self.store_cursor(session),
            Followup::Moved(session) => {
                self.moved.push(session);
                self.arm_flush();
            }
            Followup::Spill { session, message } => self.spill(session, message),
            Followup::Settled { group, delivery, session, done } => {
                let uid = self.plane.uid_of(session);
                let member = MemberRef { shard: self.me, session, uid };
                let outcome = if done { Settled::Done } else { Settled::Returned };
                self.send(group.leader, PeerMsg::GroupSettled { group, delivery, member, outcome });
            }
            Followup::Scan(session) => self.scans.wake(session),
            Followup::Tokens(tenant) => self.tokens_missed(tenant),
        }
    }

    pub(crate) fn peer(&mut self, from: ShardIx, msg: PeerMsg) {
        match msg {
            PeerMsg::Interest { token, changes } => self.interest(from, token, changes),
            PeerMsg::InterestSeen { token } => self.gate_token(token),
            PeerMsg::Fence { conn } => self.fence_read(conn),
            PeerMsg::Full { tenant, session, filters, full } => {
                self.session_full(tenant, session, &filters, full);
            }
            PeerMsg::Route { message } => self.routed(message),
            PeerMsg::Routes(batch) => self.routed_all(&batch),
            PeerMsg::RetainedRead { tenant, cursor, fence, max, token } => {
                self.retained_read(from, tenant, cursor, fence, max, token);
            }
            PeerMsg::RetainedPage { token, cursor, entries, done } => {
                self.retained_page(token, cursor, entries, done);
            }
            PeerMsg::RetainedGet { tenant, session, fence, names } => {
                self.retained_get(from, tenant, session, fence, names);
            }
            PeerMsg::RetainedGot { session, entries } => self.retained_got(session, &entries),
            PeerMsg::GroupJoin(join) => self.group_join(*join),
            PeerMsg::Joined { token, member, group, ok } => self.joined(token, member, group, ok),
            PeerMsg::GroupLeave { group, member } => self.group_leave(group, member),
            PeerMsg::GroupPresence { group, member, window } => self.group_presence(group, member, window),
            PeerMsg::GroupDeliver { group, delivery, member, message, seq, qos } => {
                self.group_deliver(group, delivery, member, message, seq, qos);
            }
            PeerMsg::GroupSettled { group, delivery, member, outcome } => {
                self.group_settled(group, delivery, member, outcome);
            }
            PeerMsg::Remains { node, any: None } => self.remains_asked(from, node),
            PeerMsg::Remains { node, any: Some(any) } => self.remains_told(node, any),
            PeerMsg::GroupRecall { group, member } => self.group_recall(group, member),
            PeerMsg::GroupAsk { group, member } => self.join_if_member(group, member),
            PeerMsg::Quota(msg) => self.quota_msg(from, *msg),
            PeerMsg::SysReport { tenant, counters } => self.sys_report(from, tenant, *counters),
        }
    }
}

fn name(op: &Op) -> &'static str {
    match op {
        Op::Connect(_) => "session at connect",
        Op::Publish { .. } => "publish",
        Op::Release { .. } => "release of a QoS 2 id",
        Op::Gate { .. } => "subscription",
        Op::Cursor { .. } => "cursor",
        Op::Spill { .. } | Op::GroupSpill { .. } => "overflow of a slow consumer",
        Op::Page { .. } | Op::GroupPage { .. } => "replay",
        Op::Bound { .. } | Op::Backlog { .. } | Op::Expire { .. } | Op::Count { .. } => "offline limit",
        Op::Revive { .. } => "messages in flight",
        Op::Away { .. } => "session going away",
        Op::End { .. } => "session end",
        Op::Amend { .. } => "filters in doubt",
        Op::Will { .. } => "will",
        Op::GroupCursor { .. } => "group cursor",
        Op::Watermark => "watermark",
        Op::Arrive { .. } | Op::Fence { .. } => "barrier",
        Op::Bring { .. } => "session on its way here",
        Op::Lead { .. } | Op::Unlead { .. } => "leader of a group",
        Op::LedCursor { .. } => "group cursor",
        Op::Lease => "sign of life",
        Op::Asked { .. } => "a change by administration",
        Op::Auth { .. } => "authentication",
    }
}
