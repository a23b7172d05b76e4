//! EMQX's `$delayed/SECONDS/TOPIC`. The message becomes the will of a hidden offline session, its *holder*, which expires
//! after the delay. It is therefore stored, backed up, charged to its tenant and taken over by other nodes like any session.

use crate::codec::Publish;
use crate::conn::acks::AckState;
use crate::delivery::permissions;
use crate::erasure::Erasure;
use crate::ids::{ConnId, SessionId, SessionUid};
use crate::pending::ops::Op;
use crate::persistence;
use crate::session::deadlines::Due;
use crate::session::holder::{self, Holder, is_holder};
use crate::session::will::{Will, cap_expiry};
use crate::session::{Login, Session};
use crate::shard::Shard;
use crate::shard::publish::ack_kind;
use crate::store::port::{CommitResult, Refusal};
use crate::store::position::Seq;
use crate::sys::drops::{Lost, Role};
use crate::sys::{Drop, Refused};
use crate::tenant::limits::Row;
use crate::tenant::mount::{Content, MountedMessage};
use crate::time::Mono;
use crate::topic::emqx::DELAYED;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// A holder's client ID contains its publisher's, and has to fit into a key.
const MAX_CLIENT_ID_BYTES: usize = 4096;
/// Covers the rounding of a session's remaining time.
const MARGIN_MS: u64 = 2;

/// Gives each delayed publish its own starting time, so that those with the same delay stay in order.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Sequence {
    latest: Mono,
}

crate::field::fields! { Sequence { latest } }

impl Sequence {
    fn next(&mut self, now: Mono) -> Mono {
        self.latest = now.max(self.latest.after_micros(1));
        self.latest
    }
}

/// Stores an authorized publish, whose topic has lost its prefix, and acknowledges it after that.
#[cold]
pub(super) fn accept(
    shard: &mut Shard,
    id: ConnId,
    publisher: SessionId,
    publish: &Publish<'_>,
    delay_secs: u32,
) {
    let Some(session) = shard.cx.clients.live_session(publisher) else { return };
    let mount = session.mount();
    let tenant = mount.tenant();
    let kind = ack_kind(publish.qos);
    let refusal = if session.client_id().len() > MAX_CLIENT_ID_BYTES {
        Some(AckState::TooLargeToStore)
    } else if shard.cx.restrictions.of(tenant).is_some_and(|restriction| restriction.retained) {
        Some(AckState::OverMemoryShare)
    } else if !shard.quotas.acquire_local(&shard.cx.tenants, tenant, Row::PersistentSessions) {
        Some(AckState::TooManyDelayed)
    } else {
        None
    };
    if let Some(state) = refusal {
        let content =
            Content { qos: publish.qos, retain: publish.retain, ..Content::retained(publish.payload) };
        let message = MountedMessage::new(mount.mount(publish.topic), content);
        return shard.refuse(id, publisher, publish.packet_id, kind, &message, (Refused::OfflineFull, state));
    }
    let Some(holder) = add_holder(shard, id, publisher, publish, delay_secs) else { return };
    let mut writes = Vec::new();
    let inbound = shard.begin_inbound(publisher, publish.qos, publish.packet_id, &mut writes);
    shard.add_session_write(holder, &mut writes);
    let key = shard.order_key(DELAYED, publish.qos);
    let Some(conn) = shard.cx.clients.live_conn(id) else { return };
    let number = kind.map(|kind| conn.acks_mut().push(kind, publish.packet_id, AckState::Waiting));
    conn.publishes_mut().begin_append(key);
    let op = Op::DelayedPublish { conn: id, number, key, inbound, holder };
    persistence::commit_for(&mut shard.cx, publisher, op, writes);
}

/// Creates a holder with the publisher's identity, so that the rules apply again when the message is due.
fn add_holder(
    shard: &mut Shard,
    id: ConnId,
    publisher: SessionId,
    publish: &Publish<'_>,
    delay_secs: u32,
) -> Option<SessionId> {
    let now = shard.cx.clients.now;
    let session = shard.cx.clients.live_session(publisher)?;
    let mount = session.mount();
    let (tenant, publisher_id) = session.client_key();
    let principal = session.principal().map(Box::<str>::from);
    let claims = session.claims().clone();
    let start = shard.delayed.next(now.mono);
    let name = Holder {
        publisher: &publisher_id,
        due: now.wall.after_secs(delay_secs.into()),
        serial: start,
        erasure_number: shard.cx.policies.of(tenant).erasure_number,
    };
    let client_id = name.client_id(shard.cx.rng.next_u64());
    let mut props = Vec::new();
    publish.props.forwardable(&mut props);
    let will = Will {
        qos: publish.qos,
        was_routed: false,
        retain: publish.retain,
        // The end of the session publishes it, in the commit that deletes the record.
        delay_secs: u32::MAX,
        expiry_secs: cap_expiry(publish.props.message_expiry(), &shard.cx.clients.settings),
        topic: publish.topic.into(),
        props: props.into(),
        payload: publish.payload.into(),
    };
    let permissions = permissions::resolve(&shard.cx, tenant, principal.as_deref(), &client_id, &claims);
    let uid = SessionUid::from_random(shard.cx.rng.next_u64());
    let mut holder = Session::new(mount, uid, client_id.into(), principal);
    holder.attach(Login {
        conn: id,
        arrival: Seq(0),
        previous_epoch: 0,
        expiry_secs: delay_secs,
        window: 1,
        claims,
        permissions,
        will: Some(Box::new(will)),
    });
    holder.detach(now);
    holder.begin_record_write();
    let holder = shard.add_session(holder);
    shard.quotas.charge(&mut shard.cx, tenant, Row::PersistentSessions, 1);
    let due = start.after_millis(u64::from(delay_secs) * 1000 + MARGIN_MS);
    shard.deadlines.set_exactly(holder, Due::End, due);
    Some(holder)
}

/// Schedules a session that was loaded from the store, if it is a holder. A restart loads them in the order of their client IDs,
/// so overdue messages stay in order too.
pub(super) fn resume(shard: &mut Shard, id: SessionId) {
    let now = shard.cx.clients.now;
    let Some(session) = shard.cx.clients.session(id).filter(|session| is_holder(session.client_id())) else {
        return;
    };
    let tenant = session.tenant();
    let left = session.offline_millis_left(session.expiry_secs(), 0, now);
    let due = shard.delayed.next(now.mono).after_millis(left + MARGIN_MS);
    shard.deadlines.set_exactly(id, Due::End, due);
    let erasures = shard.cx.policies.of(tenant).erasures().cloned().unwrap_or_default();
    erase(shard, id, &erasures);
}

/// Discards a holder's message if one of `erasures` covers it. Other sessions stay as they are.
pub(super) fn erase(shard: &mut Shard, id: SessionId, erasures: &[Erasure]) {
    let Some(session) = shard.cx.clients.session(id).filter(|session| is_holder(session.client_id())) else {
        return;
    };
    if let (Some(will), Some(away)) = (session.will(), session.away())
        && holder::is_erased(erasures, session.client_id(), &will.topic, away.since)
        && let Some(will) = session.take_will()
    {
        let lost = Lost::packet(&will.topic, will.qos, &will.payload);
        shard.cx.clients.dropped_of(id, Role::Publisher, Drop::NotAuthorized, &lost);
    }
    end_if_empty(shard, id);
}

/// Whether a session is a holder whose message was discarded.
pub(super) fn is_empty_holder(session: &Session) -> bool {
    is_holder(session.client_id()) && session.will().is_none()
}

/// Ends such a holder early, which frees its place in the tenant's limit.
pub(super) fn end_if_empty(shard: &mut Shard, id: SessionId) {
    if shard.cx.clients.session(id).is_some_and(|session| is_empty_holder(session)) {
        shard.deadlines.set_exactly(id, Due::End, shard.cx.clients.now.mono);
    }
}

/// Handles the result of storing a holder. Returns the result as it would be for an ordinary publish.
pub(super) fn holder_stored(shard: &mut Shard, holder: SessionId, result: CommitResult) -> CommitResult {
    shard.offline_record_stored(holder, &result);
    // After a timeout, the message may be stored, so it stays due.
    if matches!(result, CommitResult::Refused(_))
        && let Some(session) = shard.cx.clients.session(holder)
    {
        session.take_will();
        let writes = shard.end_session_writes(holder);
        shard.commit_end(writes);
    }
    match result {
        // The commit began with the holder's entry in the owner index.
        CommitResult::Refused(Refusal::Conflict { part, current }) if shard.cx.is_clustered() => {
            CommitResult::Refused(Refusal::Conflict { part: part.saturating_sub(1), current })
        }
        other => other,
    }
}
