//! EMQX's `$delayed/SECONDS/TOPIC`. As with a local connector's delay, a message waits in the log, as the backlog of a persistent
//! session. It is therefore charged, backed up, erased and taken over by other nodes like any queued message.
//!
//! Each shard appends a tenant's delayed publishes to a *queue* of its own ([`queue`]). They leave it in the order of their *rank*,
//! so the session's record needs to hold only the rank of the last one. The commit that publishes a message also writes that rank.
//!
//! Appends and the work on a tenant's queues take turns ([`schedule`]). Hence a queue is complete when its first message is chosen.

mod accept;
mod envelope;
pub(super) mod holders;
mod queue;
mod record;
mod release;
mod review;
mod scan;
mod schedule;
mod sweep;

pub(super) use accept::{accept, appended, may_proceed};
pub(super) use review::{discard_erased, discard_of};
pub(super) use schedule::{commit_done, read_done, timer_due};
pub(super) use sweep::max_age_lowered;

use self::envelope::Envelope;
use self::holders::Holders;
use self::queue::Queue;
use self::schedule::Step;
use crate::delivery::pages;
use crate::identity::{DELAYED_CLIENT_PREFIX, is_delay_queue};
use crate::ids::{ConnId, SessionId, ShardIx, TenantId};
use crate::peer::PeerMsg;
use crate::pending::ops::Op;
use crate::session::feed::Queued;
use crate::shard::Shard;
use crate::store::key::Space;
use crate::store::port::{Append, Write};
use crate::store::position::Position;
use crate::tenant::limits::Row;
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

const PAGE_MESSAGES: u32 = 512;
const PAGE_BYTES: u32 = 256 << 10;
/// A shard tells the others its usage when that has changed by the limit divided by this.
const REPORTS_PER_LIMIT: u64 = 64;

/// The delayed publishes of one shard.
#[derive(Debug, Default)]
pub(super) struct Delays {
    tenants: BTreeMap<TenantId, Box<TenantDelays>>,
}

#[derive(Debug, Default)]
struct TenantDelays {
    /// At most one is open. The others were loaded from the store.
    queues: Vec<Queue>,
    holders: Holders,
    /// The store operation in flight, and the session of its queue.
    job: Option<(SessionId, Step)>,
    /// The number of new messages that are being committed.
    appends: u32,
    /// A job waits for those commits.
    awaits_appends: bool,
    /// The connections whose next packet waits for the job.
    publishers: Vec<ConnId>,
    /// Which kind of regular task is considered first.
    turn: u8,
    /// A regular task has run since the publishers last had their turn.
    has_worked: bool,
    /// After a failure, no job starts until then.
    paused_until: Mono,
    /// When the timer fires.
    wake_at: Option<Mono>,
    /// The bytes that wait on the node's other shards.
    elsewhere: BTreeMap<ShardIx, u64>,
    /// The bytes that the other shards know of.
    reported: u64,
}

crate::field::fields! {
    Delays { tenants }
    TenantDelays {
        queues, holders, job, appends, awaits_appends, publishers, turn, has_worked, paused_until, wake_at, elsewhere, reported
    }
}

impl Delays {
    /// Forgets a message that a purge has taken from a session's backlog. Returns false if it was no longer waiting: the backlog
    /// of a queue also has published messages, copies and cancellations.
    pub(super) fn remove_purged(&mut self, session: SessionId, purged: &Queued) -> bool {
        let own = self.tenants.get_mut(&purged.message.tenant);
        let Some(queue) = own.and_then(|own| own.queue_mut(session)) else { return true };
        let Some(envelope) = Envelope::of(&purged.message) else { return false };
        let is_scanned = purged.pos.is_some_and(|(partition, seq)| queue.scanned.covers(partition, seq));
        let is_new = !is_scanned && !envelope.is_copy && envelope.rank > queue.released;
        queue.index.remove(envelope.rank).is_some() || is_new
    }
}

impl TenantDelays {
    fn queue_mut(&mut self, session: SessionId) -> Option<&mut Queue> {
        self.queues.iter_mut().find(|queue| queue.session == session)
    }

    fn open_queue(&mut self) -> Option<&mut Queue> {
        self.queues.iter_mut().find(|queue| queue.is_open)
    }

    fn own_bytes(&self) -> u64 {
        self.queues.iter().map(Queue::waiting_bytes).sum()
    }

    /// The bytes that wait on this node.
    fn used_bytes(&self) -> u64 {
        self.own_bytes() + self.elsewhere.values().sum::<u64>()
    }

    const fn is_working(&self) -> bool {
        self.job.is_some() || self.awaits_appends
    }

    fn is_unused(&self) -> bool {
        let holds_nothing = self.queues.is_empty() && self.holders.is_empty() && self.elsewhere.is_empty();
        holds_nothing && self.appends == 0 && !self.is_working()
    }
}

/// Lends a tenant's state to `change`, next to the shard.
fn with_tenant<T>(
    shard: &mut Shard,
    tenant: TenantId,
    change: impl FnOnce(&mut Shard, &mut TenantDelays) -> T,
) -> T {
    let mut own = shard.delays.tenants.remove(&tenant).unwrap_or_default();
    let result = change(shard, &mut own);
    report_usage(shard, tenant, &mut own);
    if !own.is_unused() {
        shard.delays.tenants.insert(tenant, own);
    }
    result
}

/// The bytes that may wait on this node. The other half of the space is for the published messages, and for those that a
/// queue has yet to give up.
fn max_bytes(shard: &Shard, tenant: TenantId) -> u64 {
    let settings = &shard.cx.clients.settings;
    let enforced = shard.quotas.limit(tenant, Row::LogBytes).filter(|limit| !limit.observe);
    let log_bytes = enforced.map_or(settings.log_bytes, |limit| limit.value);
    let nodes = shard.cx.membership.as_ref().map_or(1, |membership| membership.nodes().len().max(1));
    log_bytes.min(settings.store_bytes) / 2 / nodes as u64
}

fn report_usage(shard: &mut Shard, tenant: TenantId, own: &mut TenantDelays) {
    let bytes = own.own_bytes();
    let is_news = bytes == 0 || bytes.abs_diff(own.reported) >= max_bytes(shard, tenant) / REPORTS_PER_LIMIT;
    if bytes != own.reported && is_news && shard.cx.shards > 1 {
        own.reported = bytes;
        for peer in shard.cx.peers() {
            shard.cx.send(peer, PeerMsg::DelayedBytes { tenant, bytes });
        }
    }
}

/// Handles [`PeerMsg::DelayedBytes`].
pub(super) fn usage_reported(shard: &mut Shard, from: ShardIx, tenant: TenantId, bytes: u64) {
    with_tenant(shard, tenant, |_, own| {
        if bytes == 0 {
            own.elsewhere.remove(&from);
        } else {
            own.elsewhere.insert(from, bytes);
        }
    });
}

/// Takes charge of a session that was loaded from the store, if it holds delayed publishes.
pub(super) fn resume(shard: &mut Shard, id: SessionId) {
    let Some(session) = shard.cx.clients.session(id) else { return };
    if !is_delay_queue(session.client_id()) {
        return holders::resume(shard, id);
    }
    let tenant = session.tenant();
    let released = record::released_of(session);
    with_tenant(shard, tenant, |shard, own| {
        if own.queue_mut(id).is_none() {
            own.queues.push(Queue::loaded(id, released, shard.cx.clients.now.mono));
        }
        schedule::wake_soon(shard, tenant, own);
    });
}

/// Whether the messages of a commit replace delayed publishes that are stored already. Their space is freed only after such a
/// commit, so a store must admit it beyond the tenant's share.
#[must_use]
pub fn moves_delayed_publishes(writes: &[Write]) -> bool {
    writes.iter().any(|write| match write {
        Write::Append(append) => Envelope::of(&append.message).is_some_and(|envelope| envelope.is_copy),
        Write::Put { key, .. } => key.split().is_some_and(|(space, _, client_id)| {
            space == Space::Session && client_id.starts_with(DELAYED_CLIENT_PREFIX.as_bytes())
        }),
        Write::Delete { .. } | Write::Check { .. } => false,
    })
}

/// Whether an append discards delayed publishes. It is a small part of their size, so a store must admit it like a deletion.
#[inline]
#[must_use]
pub fn cancels_delayed_publishes(append: &Append) -> bool {
    append.message.payload().is_empty() && envelope::cancelled_by(&append.message).next().is_some()
}

/// The position up to which the log may discard a queue's messages.
fn cursor_of(shard: &mut Shard, queue: &Queue) -> Position {
    let session = shard.cx.clients.session(queue.session);
    session.map(|session| session.feed().read_pos().clone()).unwrap_or_default()
}

/// Reads a queue's next messages after `position` and its cursor.
fn read_page(shard: &mut Shard, tenant: TenantId, queue: &Queue, position: &Position) -> Option<()> {
    let mut after = cursor_of(shard, queue);
    after.raise_to(position);
    let reader = pages::log_read(&mut shard.cx.clients, queue.session)?;
    shard.cx.read(Op::DelayedRead { tenant }, reader.page_after(after, PAGE_MESSAGES, PAGE_BYTES));
    Some(())
}
