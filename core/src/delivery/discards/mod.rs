//! Counts the backlogs that end with their subscription or session.
//!
//! The logged part is read in the background, one page at a time per shard, with tenants taking turns. A measurement by
//! the store would be cheaper, but it would include later messages, and ignore No Local and the remaining subscriptions.

mod backlog;

pub(crate) use backlog::{Backlog, Subscriptions};

use crate::context::Context;
use crate::identity::CONNECTOR_PREFIX;
use crate::ids::{OpId, SessionId, TenantId};
use crate::message::QoS;
use crate::pending::ops::Op;
use crate::pending::timer::Timer;
use crate::pending::turns::TenantTurns;
use crate::session::Session;
use crate::session::feed::{Queued, Source};
use crate::session::window::Stage;
use crate::store::port::{CommitResult, Committed, Refusal};
use crate::store::position::Position;
use crate::store::read::ReadResult;
use crate::sys::discards::Cause;
use crate::sys::drops::{Party, Role};
use crate::topic;
use alloc::collections::BTreeMap;

/// The estimated memory of a shard's unfinished counts. A tenant may use as much as it leaves free.
const MAX_BYTES: usize = 32 << 20;
/// The first read waits until the CONNACK or UNSUBACK has been sent.
const START_MS: u64 = 20;
const RETRY_MS: u64 = 1000;

/// Counts discarded messages, unless their tenant is gone too.
pub(crate) fn note(cx: &mut Context, cause: Cause, party: &Party<'_>, count: u64) {
    if count > 0 && cx.serves(party.tenant) {
        cx.clients.drops.note_discarded(cx.clients.system_now.wall, cause, party, count);
    }
}

/// The number of queued and unacknowledged messages. Those of groups return to them, and retained ones stay retained.
fn in_memory(session: &Session) -> u64 {
    let queued =
        session.feed().pending().iter().filter(|queued| matches!(queued.source, Source::Log | Source::Live));
    let inflight = session.window().inflight().iter().filter(|entry| {
        // A group's delivery is restored as a live one with a position.
        let is_own = entry.source == Source::Log || entry.source == Source::Live && entry.pos.is_none();
        is_own && matches!(entry.stage, Stage::Reserving | Stage::Sent)
    });
    (queued.count() + inflight.count()) as u64
}

/// Counts the queued messages that have outlived an UNSUBSCRIBE only because a QoS 0 subscription matches them. They end
/// with the connection, because the session does not read them from the log again.
pub(crate) fn count_live_only(cx: &mut Context, id: SessionId) {
    let Some(session) = cx.clients.sessions.get_mut(id.idx, id.generation) else { return };
    if session.client_id().starts_with(CONNECTOR_PREFIX) {
        return;
    }
    let queue = session.feed().pending();
    let logged = queue.iter().filter(|queued| queued.source == Source::Log && queued.qos > QoS::AtMostOnce);
    cx.meter.charge(logged.clone().count());
    let count = logged.filter(|queued| !is_read_again(session, queued)).count() as u64;
    if count > 0 {
        let (tenant, client_id) = session.client_key();
        note(cx, Cause::Unsubscribed, &Party { tenant, role: Role::Receiver, name: &client_id }, count);
    }
}

fn is_read_again(session: &Session, queued: &Queued) -> bool {
    let Some((partition, seq)) = queued.pos else { return false };
    let is_own = queued.message.publisher == session.uid();
    let mut is_owed = false;
    topic::ordered::for_each_match(session.subscriptions(), queued.message.topic(), |subscription| {
        let has_started = !subscription.start().covers(partition, seq);
        let is_excluded = is_own && subscription.is_no_local_at((partition, seq));
        is_owed |= has_started && !is_excluded && subscription.qos_at((partition, seq)) > QoS::AtMostOnce;
    });
    is_owed
}

/// A shard's unfinished counts.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Discards {
    /// Messages up to here may have been acknowledged, even if they still wait for their fan-out.
    announced: Position,
    /// By the commit that deletes their session.
    committing: BTreeMap<OpId, Backlog>,
    waiting: TenantTurns<Backlog>,
    reading: Option<Backlog>,
    /// The memory of `waiting` and `reading`.
    tenant_bytes: BTreeMap<TenantId, usize>,
    total_bytes: usize,
}

crate::field::fields! { Discards { announced, committing, waiting, reading, tenant_bytes, total_bytes } }

impl Discards {
    #[inline]
    pub fn announced(&mut self, batch: &Committed) {
        if let Some(last) = batch.entries.last() {
            self.announced.raise(batch.partition, last.seq);
        }
    }

    /// The backlogs that are still needed from the log.
    pub fn unread(&self) -> impl Iterator<Item = &Backlog> {
        self.reading
            .iter()
            .chain(self.waiting.iter())
            .chain(self.committing.values())
            .filter(|backlog| backlog.has_unread())
    }

    fn of_session(&self, cx: &Context, session: &Session, cause: Cause) -> Backlog {
        let ended = session.durable_subscriptions();
        Backlog::new(&cx.clients, session, cause, in_memory(session), ended, &self.announced)
    }

    /// The backlog of an offline session that is about to end, for [`Discards::count_after`]. `None` if it was counted
    /// when its connection ended.
    pub fn of_offline(&self, cx: &Context, id: SessionId, cause: Cause) -> Option<Backlog> {
        let session = cx.clients.sessions.get(id.idx, id.generation)?;
        session.outlives_connection().then(|| self.of_session(cx, &session, cause))
    }

    /// Counts a backlog once the commit that deletes its session, if there is one, has completed.
    pub fn count_after(&mut self, cx: &mut Context, commit: Option<OpId>, backlog: Option<Backlog>) {
        let Some(backlog) = backlog else { return };
        if let Some(commit) = commit {
            self.committing.insert(commit, backlog);
        } else {
            self.count(cx, backlog);
        }
    }

    #[inline]
    pub fn commit_done(&mut self, cx: &mut Context, commit: OpId, result: &CommitResult) {
        let Some(backlog) = self.committing.remove(&commit) else { return };
        // Another node has the session, or will load it.
        let has_survived = cx.is_clustered()
            && matches!(result, CommitResult::Refused(Refusal::Conflict { .. } | Refusal::Unavailable));
        if !has_survived {
            self.count(cx, backlog);
        }
    }

    /// Counts a session's backlog if no later connection can resume it.
    pub fn connection_ended(&mut self, cx: &mut Context, id: SessionId) {
        let Some(session) = cx.clients.sessions.get(id.idx, id.generation) else { return };
        // A persistent session without a record continues on another node.
        let has_moved = session.is_persistent() && !session.is_stored();
        if !session.outlives_connection() && !has_moved {
            let backlog = self.of_session(cx, &session, Cause::SessionExpired);
            drop(session);
            self.count(cx, backlog);
        }
    }

    /// Counts the backlog of the `ended` subscriptions, of which `queued` messages were in memory.
    pub fn unsubscribed(&mut self, cx: &mut Context, id: SessionId, ended: &Subscriptions, queued: u64) {
        let Some(session) = cx.clients.sessions.get(id.idx, id.generation) else { return };
        // A connector keeps a former route's subscription until it has delivered or counted that backlog.
        if session.client_id().starts_with(CONNECTOR_PREFIX) {
            return;
        }
        let backlog =
            Backlog::new(&cx.clients, &session, Cause::Unsubscribed, queued, ended.iter(), &self.announced);
        if backlog.has_unread() {
            cx.meter.charge(session.subscriptions().len());
        }
        drop(session);
        self.count(cx, backlog);
    }

    fn count(&mut self, cx: &mut Context, mut backlog: Backlog) {
        backlog.count_in_memory(cx);
        if !backlog.has_unread() {
            return;
        }
        let tenant = backlog.tenant();
        let used = self.tenant_bytes.get(&tenant).copied().unwrap_or(0);
        if used + self.total_bytes >= MAX_BYTES {
            return;
        }
        let bytes = backlog.bytes();
        self.tenant_bytes.insert(tenant, used + bytes);
        self.total_bytes += bytes;
        self.waiting.push(tenant, backlog);
        cx.arm_once(Timer::Discards, START_MS);
    }

    fn release(&mut self, backlog: &Backlog) {
        let bytes = backlog.bytes();
        self.total_bytes -= bytes;
        if let Some(used) = self.tenant_bytes.remove(&backlog.tenant())
            && used > bytes
        {
            self.tenant_bytes.insert(backlog.tenant(), used - bytes);
        }
    }

    /// Starts a read, unless one is running.
    pub fn read_next(&mut self, cx: &mut Context) {
        while self.reading.is_none()
            && let Some(backlog) = self.waiting.pop()
        {
            if backlog.is_abandoned(cx) {
                self.release(&backlog);
            } else {
                let read = backlog.next_page(cx);
                cx.read(Op::Discarded, read);
                self.reading = Some(backlog);
            }
        }
    }

    /// Handles the result of an [`Op::Discarded`].
    pub fn page_read(&mut self, cx: &mut Context, result: ReadResult) {
        let Some(mut backlog) = self.reading.take() else { return };
        let has_advanced = result.into_page().is_some_and(|page| backlog.count_page(cx, &page));
        if backlog.has_unread() {
            self.waiting.push(backlog.tenant(), backlog);
        } else {
            self.release(&backlog);
        }
        if has_advanced {
            self.read_next(cx);
        } else {
            cx.arm_once(Timer::Discards, RETRY_MS);
        }
    }
}
