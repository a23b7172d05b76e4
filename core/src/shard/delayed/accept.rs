//! Appends a client's delayed publish to its shard's open queue.

use super::envelope::{Envelope, Publisher};
use super::queue::{MARGIN_MS, Queue};
use super::{TenantDelays, max_bytes, record, schedule, with_tenant};
use crate::codec::{Frame, PacketType, Publish, Reason};
use crate::conn::acks::AckState;
use crate::ids::{ConnId, SessionId};
use crate::pending::ops::{DelayedAppend, Op};
use crate::persistence;
use crate::session::will::cap_expiry;
use crate::shard::publish::ack_kind;
use crate::shard::{Shard, service_checks};
use crate::store::port::{Append, CommitResult, Refusal, Write};
use crate::sys::Refused;
use crate::tenant::mount::{Content, MountedMessage};
use crate::time::Wall;
use crate::topic::emqx::DELAYED;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// A new message reaches the index within this time, which is less than the shortest delay.
const SCAN_AFTER_MS: u64 = 500;

/// Whether a packet can be a delayed publish. An empty topic stands for an alias.
fn may_be_delayed(frame: &Frame<'_>) -> bool {
    let Some((len, topic)) = frame.body.split_first_chunk::<2>() else { return false };
    frame.first >> 4 == PacketType::Publish as u8 && (*len == [0, 0] || topic.starts_with(DELAYED.as_bytes()))
}

/// Whether the packet at the front of a connection's buffer may be handled now. If not, the connection resumes later.
#[inline]
pub(in crate::shard) fn may_proceed(shard: &mut Shard, id: ConnId, frame: &Frame<'_>) -> bool {
    !shard.cx.clients.settings.emqx_prefixes || !may_be_delayed(frame) || has_turn(shard, id, frame)
}

#[inline(never)]
fn has_turn(shard: &mut Shard, id: ConnId, frame: &Frame<'_>) -> bool {
    let cx = &shard.cx;
    let delay =
        service_checks::publish_in(cx, id, frame).map(|(_, topic)| cx.clients.settings.split_delay(topic).0);
    if delay.is_none_or(|secs| secs == 0) {
        return true;
    }
    let Some(tenant) = shard.cx.clients.conn(id).map(|conn| conn.tenant()) else { return true };
    with_tenant(shard, tenant, |shard, own| {
        own.forget_ended(shard, tenant);
        let can_store = !shard.cx.is_cut_off() && !shard.cx.lacks_quorum && shard.cx.serves(tenant);
        if own.open_queue().is_none() && can_store {
            own.queues.push(record::create(shard, tenant));
            // The publishers go next, or a sweep could end the empty queue.
            own.has_worked = true;
            schedule::advance(shard, tenant, own);
        }
        if own.is_working()
            && let Some(conn) = shard.cx.clients.conn(id)
        {
            conn.pipeline_mut().block();
            own.publishers.push(id);
        }
        !own.is_working()
    })
}

/// Stores an authorized publish, whose topic has lost its prefix, and acknowledges it after that.
#[cold]
pub(in crate::shard) fn accept(
    shard: &mut Shard,
    id: ConnId,
    publisher: SessionId,
    publish: &Publish<'_>,
    delay_secs: u32,
) {
    let Some(mount) = shard.cx.clients.live_session(publisher).map(|session| session.mount()) else { return };
    let tenant = mount.tenant();
    let kind = ack_kind(publish.qos);
    let admitted = if shard.is_over_match_budget(mount.mount(publish.topic), publish.qos) {
        Err((Refused::MatchBudget, AckState::Refused(Refused::MatchBudget)))
    } else {
        with_tenant(shard, tenant, |shard, own| admit(shard, own, publisher, publish, delay_secs))
            .map_err(|state| (Refused::OfflineFull, state))
    };
    let (pending, append) = match admitted {
        Ok(admitted) => admitted,
        Err(refusal) => {
            let content =
                Content { qos: publish.qos, retain: publish.retain, ..Content::retained(publish.payload) };
            let message = MountedMessage::new(mount.mount(publish.topic), content);
            return shard.refuse(id, publisher, publish.packet_id, kind, &message, refusal);
        }
    };
    let mut writes = alloc::vec![Write::Append(append)];
    let inbound = shard.begin_inbound(publisher, publish.qos, publish.packet_id, &mut writes);
    persistence::make_conditional(&mut shard.cx, publisher, &mut writes);
    let key = shard.order_key(DELAYED, publish.qos);
    let number = shard.cx.clients.live_conn(id).and_then(|conn| {
        conn.publishes_mut().begin_append(key);
        kind.map(|kind| conn.acks_mut().push(kind, publish.packet_id, AckState::Waiting))
    });
    let queue = pending.queue;
    commit(
        shard,
        queue,
        Op::DelayedPublish { conn: id, number, key, inbound, append: Box::new(pending) },
        writes,
    );
}

/// Builds the append of a publish, unless a limit refuses it.
fn admit(
    shard: &mut Shard,
    own: &mut TenantDelays,
    publisher: SessionId,
    publish: &Publish<'_>,
    delay_secs: u32,
) -> Result<(DelayedAppend, Append), AckState> {
    const FAILED: AckState = AckState::Ready(Reason::UNSPECIFIED_ERROR);
    debug_assert!(!own.is_working(), "publishers wait for their turn");
    let session = shard.cx.clients.live_session(publisher).ok_or(FAILED)?;
    let (mount, uid) = (session.mount(), session.uid());
    let (tenant, client_id) = session.client_key();
    let user = session.principal().map(Box::<str>::from);
    let identity =
        Publisher { client_id: &client_id, user: user.as_deref(), claims: session.claims().clone() };
    if shard.cx.restrictions.of(tenant).is_some_and(|restriction| restriction.retained) {
        return Err(AckState::OverMemoryShare);
    }
    let room = max_bytes(shard, tenant).saturating_sub(own.used_bytes());
    let queue = own.open_queue().ok_or(FAILED)?;
    let topic = record::stored_topic(shard, queue).ok_or(AckState::StoreFull)?;
    let now = shard.cx.clients.now.wall;
    let mut props = Vec::new();
    publish.props.forwardable(&mut props);
    let envelope = Envelope {
        topic: publish.topic,
        rank: queue.next_rank(Wall(now.after_secs(delay_secs.into()).0 + MARGIN_MS)),
        stored_at: now,
        is_copy: false,
        delay_secs,
        qos: publish.qos,
        retain: publish.retain,
        expiry_secs: cap_expiry(publish.props.message_expiry(), &shard.cx.clients.settings),
        publisher: &identity.encode(),
        props: &props,
    };
    let origin = shard.cx.origin_on_behalf_of(tenant, &client_id, user.as_deref());
    let append = envelope.append(mount.mount(&topic), uid, &origin, publish.payload);
    if append.message.stored_size() as u64 > room {
        return Err(AckState::TooManyDelayed);
    }
    let pending = begin_append(shard, queue, &append);
    own.appends += 1;
    Ok((pending, append))
}

/// Charges a message to its queue. The caller counts it among the tenant's appends.
pub(super) fn begin_append(shard: &mut Shard, queue: &mut Queue, append: &Append) -> DelayedAppend {
    let size = append.message.stored_size() as u64;
    queue.expect_message(size, shard.cx.clients.now.mono.after_millis(SCAN_AFTER_MS));
    shard.cx.clients.counters.appended += 1;
    DelayedAppend { tenant: append.message.tenant, queue: queue.session, size }
}

/// Commits an append. In a cluster, it fails once another node has taken the queue over.
pub(super) fn commit(shard: &mut Shard, queue: SessionId, op: Op, mut writes: Vec<Write>) {
    if shard.cx.is_clustered() {
        writes.insert(0, record::check(shard, queue));
    }
    let durability = shard.cx.durability();
    shard.cx.commit(op, writes, durability);
}

/// Handles the result of [`commit`]. Returns the result as it would be without the queue's condition.
pub(in crate::shard) fn appended(
    shard: &mut Shard,
    append: &DelayedAppend,
    result: CommitResult,
) -> CommitResult {
    let is_clustered = shard.cx.is_clustered();
    let (is_in_doubt, result) = match result {
        CommitResult::Refused(Refusal::Conflict { part: 0, .. }) if is_clustered => {
            (true, CommitResult::Refused(Refusal::Unavailable))
        }
        CommitResult::Refused(Refusal::Conflict { part, current }) if is_clustered => {
            (false, CommitResult::Refused(Refusal::Conflict { part: part - 1, current }))
        }
        other => (other == CommitResult::Unknown, other),
    };
    // Either step rules out that the message reaches the log after the queue has been read.
    if is_in_doubt && is_clustered {
        shard.reload_session(append.queue);
    }
    with_tenant(shard, append.tenant, |shard, own| {
        own.appends -= 1;
        if let Some(queue) = own.queue_mut(append.queue) {
            if is_in_doubt {
                queue.change.get_or_insert_default();
            } else if matches!(result, CommitResult::Refused(_)) {
                queue.unscanned_bytes = queue.unscanned_bytes.saturating_sub(append.size);
            }
        }
        schedule::advance(shard, append.tenant, own);
    });
    result
}
