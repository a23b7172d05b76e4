//! Moves the delayed publishes of 0.1.5, which are the wills of [holders](crate::session::holder), into a queue. They can come from
//! a store, a backup or a departed edge. One commit appends the message and removes the will.
//!
//! While the tenant has no room for it, a message stays with its holder until it is due.

use super::envelope::{Envelope, Publisher};
use super::queue::{MARGIN_MS, Queue};
use super::{TenantDelays, accept, max_bytes, record, schedule, with_tenant};
use crate::erasure::Erasure;
use crate::identity::publisher_of;
use crate::ids::{SessionId, TenantId};
use crate::origin::Origin;
use crate::pending::ops::{DelayedAppend, Op};
use crate::persistence;
use crate::session::Session;
use crate::session::deadlines::Due;
use crate::session::holder::{self, is_holder};
use crate::session::will::Will;
use crate::shard::Shard;
use crate::store::port::{CommitResult, Refusal, Write};
use crate::sys::Drop;
use crate::sys::drops::{Lost, Role};
use crate::time::Wall;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

const BATCH_HOLDERS: usize = 256;

/// The holders that have yet to move, by their due time and client ID. That is the order of their messages.
#[derive(Debug, Default)]
pub(super) struct Holders(BTreeMap<(Wall, Box<str>), SessionId>);

crate::field::newtypes!(Holders);

impl Holders {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn next_due(&self) -> Option<Wall> {
        self.0.first_key_value().map(|((due, _), _)| *due)
    }

    fn add(&mut self, id: SessionId, session: &Session) {
        if let Some(away) = session.away() {
            let due = Wall(away.since.after_secs(session.expiry_secs().into()).0 + MARGIN_MS);
            self.0.insert((due, session.client_id().into()), id);
        }
    }
}

/// Schedules the move of a session that was loaded from the store, if it is a holder.
pub(super) fn resume(shard: &mut Shard, id: SessionId) {
    let Some(session) = shard.cx.clients.session(id).filter(|session| is_holder(session.client_id())) else {
        return;
    };
    let tenant = session.tenant();
    let erasures = shard.cx.policies.of(tenant).erasures().cloned().unwrap_or_default();
    erase(shard, id, &erasures);
    with_tenant(shard, tenant, |shard, own| {
        if let Some(session) = shard.cx.clients.session(id) {
            own.holders.add(id, session);
        }
        schedule::wake_soon(shard, tenant, own);
    });
}

/// Discards a holder's message if one of `erasures` covers it. Other sessions stay as they are.
pub(in crate::shard) fn erase(shard: &mut Shard, id: SessionId, erasures: &[Erasure]) {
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

/// Ends a holder whose message has moved or was discarded.
fn end_if_empty(shard: &mut Shard, id: SessionId) {
    if shard.cx.clients.session(id).is_some_and(|session| session.will().is_none()) {
        shard.deadlines.set_exactly(id, Due::End, shard.cx.clients.now.mono);
    }
}

/// Starts to move the next holders, or creates the queue for them.
pub(super) fn migrate(shard: &mut Shard, tenant: TenantId, own: &mut TenantDelays) {
    let now = shard.cx.clients.now;
    let mut room = max_bytes(shard, tenant).saturating_sub(own.used_bytes());
    let Some(at) = own.queues.iter().position(|queue| queue.is_open) else {
        return own.queues.push(record::create(shard, tenant));
    };
    for _ in 0..BATCH_HOLDERS {
        let Some(first) = own.holders.0.first_entry() else { return };
        let (due, id) = (first.key().0, *first.get());
        if room == 0 && due > now.wall {
            return;
        }
        if shard.cx.clients.session(id).is_some_and(|session| session.is_busy()) {
            return own.pause(now.mono);
        }
        first.remove();
        match begin_move(shard, &mut own.queues[at], id, due) {
            Some(size) => (own.appends, room) = (own.appends + 1, room.saturating_sub(size)),
            None => end_if_empty(shard, id),
        }
    }
}

/// Returns the size of the message. `None` if the holder has none any more.
fn begin_move(shard: &mut Shard, queue: &mut Queue, id: SessionId, due: Wall) -> Option<u64> {
    let topic = record::stored_topic(shard, queue)?;
    let serial = shard.cx.first_serial();
    let now = shard.cx.clients.now.wall;
    let session = shard.cx.clients.session(id)?;
    let received = shard.cx.timeline.system_time(session.away()?.since);
    let will = session.take_will()?;
    session.begin_record_write();
    let client_id = publisher_of(session.client_id());
    let publisher = Publisher { client_id, user: session.principal(), claims: session.claims().clone() };
    let erasure_number = holder::erasure_number(session.client_id());
    let mut origin = Vec::new();
    Origin { serial, erasure_number, ..Origin::new(received, client_id, publisher.user) }.encode(&mut origin);
    let envelope = Envelope {
        topic: &will.topic,
        rank: queue.next_rank(due),
        stored_at: now,
        is_copy: false,
        delay_secs: session.expiry_secs(),
        qos: will.qos,
        retain: will.retain,
        expiry_secs: will.expiry_secs,
        publisher: &publisher.encode(),
        props: &will.props,
    };
    let append = envelope.append(session.mount().mount(&topic), session.uid(), &origin, &will.payload);
    let pending = accept::begin_append(shard, queue, &append);
    // It may be due already.
    queue.expect_message(0, shard.cx.clients.now.mono);
    let size = pending.size;
    let writes = alloc::vec![Write::Append(append), persistence::session_write(&mut shard.cx, id)];
    accept::commit(
        shard,
        queue.session,
        Op::MoveHolder { holder: id, will, append: Box::new(pending) },
        writes,
    );
    Some(size)
}

/// Handles the result of [`Op::MoveHolder`].
pub(in crate::shard) fn moved(
    shard: &mut Shard,
    id: SessionId,
    will: Box<Will>,
    append: &DelayedAppend,
    result: CommitResult,
) {
    // On a single node, a conflict shows that an attempt was applied after its timeout.
    let is_moved = match result {
        CommitResult::Done { .. } => true,
        CommitResult::Refused(Refusal::Conflict { .. }) => !shard.cx.is_clustered(),
        CommitResult::Refused(_) | CommitResult::Unknown => false,
    };
    shard.offline_record_stored(id, &result);
    let is_too_large = result == CommitResult::Refused(Refusal::TooLarge);
    if is_too_large {
        let lost = Lost::packet(&will.topic, will.qos, &will.payload);
        shard.cx.clients.dropped_of(id, Role::Publisher, Drop::StoreRefused, &lost);
    } else if !is_moved && let Some(session) = shard.cx.clients.session(id) {
        session.return_will(will);
        with_tenant(shard, append.tenant, |shard, own| own.pause(shard.cx.clients.now.mono));
        resume(shard, id);
    }
    end_if_empty(shard, id);
    accept::appended(shard, append, result);
}
