//! A queue's session, and the writes of its record. Each is conditional on the previous one, so no message is published twice.

use super::queue::{Queue, Rank};
use super::release::{self, Loss};
use super::schedule::{Progress, Step};
use super::sweep;
use crate::codec::SubOptions;
use crate::identity::{
    CONNECTOR_PREFIX, CONNECTOR_USER, Claims, ClientType, DELAY_QUEUE_PREFIX, RESERVED_PREFIX,
};
use crate::ids::{SessionId, SessionUid, TenantId};
use crate::message::QoS;
use crate::pending::ops::Op;
use crate::persistence;
use crate::session::Session;
use crate::session::feed::Feed;
use crate::session::record::{FilterRecord, SessionRecord};
use crate::shard::Shard;
use crate::store::key::Space;
use crate::store::port::{Append, CommitResult, Expect, Refusal, Write};
use crate::store::position::{Position, Seq};
use crate::sys::Drop;
use crate::tenant::mount::Mount;
use crate::time::Wall;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// How many IDs are drawn for each shard of the node, to find one that a restart assigns to the queue's creator.
const DRAWS_PER_SHARD: u32 = 64;

/// One write of the record. By default it only stores the cursor.
#[derive(Debug, Default)]
pub(super) struct Change {
    /// It releases the messages up to this rank.
    pub upto: Rank,
    /// Those that it publishes.
    pub appends: Vec<Append>,
    /// Those that it drops.
    pub losses: Vec<Loss>,
    /// An attempt has timed out on a single node. The session stays busy until the store has shown what became of it.
    pub is_repeated: bool,
}

crate::field::fields! { Change { upto, appends, losses, is_repeated } }

fn topic_of(client_id: &str) -> String {
    [RESERVED_PREFIX, client_id.strip_prefix(CONNECTOR_PREFIX).unwrap_or(client_id)].concat()
}

/// The topic of a queue's messages. `None` until its subscription is stored.
pub(super) fn stored_topic(shard: &mut Shard, queue: &Queue) -> Option<String> {
    let session = shard.cx.clients.session(queue.session).filter(|session| session.is_stored())?;
    Some(topic_of(session.client_id()))
}

pub(super) fn released_of(session: &Session) -> Rank {
    let parse = |text: &str| {
        let (due, serial) = text.split_once('.')?;
        Some(Rank { due: Wall(due.parse().ok()?), serial: serial.parse().ok()? })
    };
    session.claims().released_rank().and_then(parse).unwrap_or_default()
}

fn set_released(shard: &mut Shard, id: SessionId, Rank { due: Wall(due), serial }: Rank) {
    if let Some(session) = shard.cx.clients.session(id) {
        let claims = session.claims().clone().with_released_rank(&format!("{due}.{serial}"));
        session.renew_claims(claims);
    }
}

fn filter_record(shard: &Shard, start: Position) -> FilterRecord {
    let written = shard.cx.is_clustered().then(|| start.clone());
    FilterRecord { options: SubOptions::new(QoS::AtLeastOnce), start, written, ..FilterRecord::default() }
}

fn draw_client_id(shard: &mut Shard, tenant: TenantId) -> Box<str> {
    let mut draws_left = DRAWS_PER_SHARD * u32::from(shard.cx.shards);
    loop {
        let client_id = format!("{DELAY_QUEUE_PREFIX}{:016x}", shard.cx.rng.next_u64());
        draws_left -= 1;
        if draws_left == 0 || shard.cx.shard_for(tenant, &client_id) == shard.cx.me {
            return client_id.into();
        }
    }
}

/// Creates an open queue in memory. Its session is offline, and never expires.
pub(super) fn create(shard: &mut Shard, tenant: TenantId) -> Queue {
    let (now, head) = (shard.cx.clients.now, shard.cx.clients.head.clone());
    let mount = Mount::new(tenant);
    let client_id = draw_client_id(shard, tenant);
    let topic = topic_of(&client_id);
    let uid = SessionUid::from_random(shard.cx.rng.next_u64());
    let blank = Session::new(mount, uid, client_id.clone(), Some(CONNECTOR_USER.into()));
    let record = SessionRecord {
        persistent: true,
        expiry_secs: u32::MAX,
        claims: Claims::default().with_client_type(Some(ClientType::Application)),
        ..blank.to_record(shard.cx.me, shard.cx.node().unwrap_or_default())
    };
    let mut session = Session::restored(mount, client_id, record, Seq(0), now);
    session.stored_mut().confirm_revision(None);
    *session.feed_mut() = Feed::reading_from(head.clone());
    let id = shard.add_session(session);
    let mut changes = Vec::new();
    let filter = filter_record(shard, head);
    shard.restore_filter(id, topic.into(), filter, None, &mut changes);
    shard.cx.announce(changes);
    Queue::created(id, now.mono.after_millis(sweep::interval_ms(shard)))
}

/// Ends a queue in which no message waits.
pub(super) fn end(shard: &mut Shard, queue: &Queue) {
    let writes = shard.end_session_writes(queue.session);
    shard.commit_end(writes);
}

/// The condition that a queue's record is unchanged.
pub(super) fn check(shard: &mut Shard, id: SessionId) -> Write {
    let Some(session) = shard.cx.clients.live_session(id) else { return persistence::write_barrier() };
    let expect = session.stored().revision().map_or(Expect::Absent, Expect::Revision);
    let (tenant, client_id) = session.client_key();
    Write::Check { key: shard.cx.tenants.key(tenant, Space::Session, &[client_id.as_bytes()]), expect }
}

/// The write of the subscription for a queue that is not stored yet, and otherwise that of its cursor.
fn position_write(shard: &mut Shard, id: SessionId) -> Option<Write> {
    let session = shard.cx.clients.session(id)?;
    if session.is_stored() {
        return persistence::extra_cursor_write(&mut shard.cx, id);
    }
    let (uid, start) = (session.uid(), session.feed().read_pos().clone());
    let (tenant, client_id) = session.client_key();
    let topic = topic_of(&client_id);
    let key = shard.cx.tenants.key(tenant, Space::Filter, &[client_id.as_bytes(), topic.as_bytes()]);
    Some(Write::Put { key, value: filter_record(shard, start).encode(uid), expect: Expect::Any })
}

/// Commits a change.
pub(super) fn begin(shard: &mut Shard, tenant: TenantId, queue: &mut Queue, change: Change) -> Progress {
    let id = queue.session;
    queue.is_new = false;
    let Some(session) = shard.cx.clients.session(id).filter(|s| change.is_repeated || !s.is_busy()) else {
        return failed(queue, change);
    };
    session.begin_record_write();
    queue.begin_release(change.upto);
    let mut writes = Vec::from_iter(change.appends.iter().cloned().map(Write::Append));
    writes.extend(position_write(shard, id));
    set_released(shard, id, change.upto.max(queue.released));
    writes.push(persistence::session_write(&mut shard.cx, id));
    // No other write of the record may release the messages.
    set_released(shard, id, queue.released);
    let durability = shard.cx.durability();
    shard.cx.commit(Op::DelayedCommit { tenant }, writes, durability);
    Progress::Awaits(Step::Record(change))
}

/// Keeps a change that has to be repeated. A release that has certainly failed is prepared anew.
fn failed(queue: &mut Queue, change: Change) -> Progress {
    if change.is_repeated || change.upto == Rank::default() {
        queue.change = Some(change);
    }
    Progress::Failed
}

pub(super) fn stored(
    shard: &mut Shard,
    tenant: TenantId,
    queue: &mut Queue,
    mut change: Change,
    result: CommitResult,
) -> Progress {
    let result = match result {
        // A single node has no other writer, so the first attempt was applied.
        CommitResult::Refused(Refusal::Conflict { current: Some(last), .. }) if change.is_repeated => {
            CommitResult::Done { last }
        }
        other => other,
    };
    let is_done = matches!(result, CommitResult::Done { .. });
    // A cluster loads the queue again instead.
    change.is_repeated |= result == CommitResult::Unknown && !shard.cx.is_clustered();
    if change.is_repeated && !is_done {
        return failed(queue, change);
    }
    shard.offline_record_stored(queue.session, &result);
    // The refusal may not apply to each message.
    if change.appends.len() > 1 && matches!(result, CommitResult::Refused(Refusal::Full | Refusal::TooLarge))
    {
        return release::begin_first(shard, tenant, queue, change.upto).into();
    }
    if result == CommitResult::Refused(Refusal::TooLarge) && !change.appends.is_empty() {
        let refused = change.appends.drain(..).map(|append| Loss::of(Drop::StoreRefused, append.message));
        change.losses.extend(refused);
        return begin(shard, tenant, queue, change);
    }
    if !is_done {
        return failed(queue, change);
    }
    queue.end_release(change.upto);
    set_released(shard, queue.session, queue.released);
    for loss in &change.losses {
        loss.count(shard, queue.session);
    }
    if change.upto != Rank::default() {
        sweep::request(shard, queue);
    }
    Progress::Done
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::is_delay_topic;

    #[test]
    fn the_stores_recognize_the_topic_of_a_queue() {
        assert!(is_delay_topic(&topic_of(&format!("{DELAY_QUEUE_PREFIX}1f"))));
        assert!(!is_delay_topic(&topic_of("$connector/delayed/waiting")));
    }
}
