//! Searches a queue for the messages that were erased, or whose publishers are locked out.
//!
//! The store blanks an erased message. For the others, a *cancellation* with their ranks is appended to the queue.

use super::envelope::{Envelope, Publisher, cancellation};
use super::queue::Queue;
use super::schedule::{self, Progress, Step};
use super::{read_page, record, scan, sweep, with_tenant};
use crate::admin_request::AdminResponse;
use crate::admin_request::lockout::Publishers;
use crate::effect::Effect;
use crate::erasure;
use crate::ids::{SessionId, TenantId};
use crate::message::Message;
use crate::pending::ops::Op;
use crate::shard::Shard;
use crate::store::port::Write;
use crate::store::position::{Position, Seq};
use crate::store::read::{LogEntry, LogPage};
use crate::sys::Drop;
use crate::sys::drops::{Lost, Party, Role};
use crate::tenant::mount::Mount;
use alloc::vec::Vec;

const RANKS_PER_CANCELLATION: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Review {
    locked_out: Publishers,
    /// It has examined the messages up to here.
    position: Position,
    /// The places of the erased messages. A blank has no rank.
    erased: Vec<Seq>,
}

crate::field::fields! { Review { locked_out, position, erased } }

pub(super) fn is_erased(shard: &Shard, message: &Message) -> bool {
    let active = shard.cx.policies.of(message.tenant).erasures().map_or(&[][..], |active| &active[..]);
    erasure::is_erased(active, message.topic(), message.stored_props())
}

/// Starts a review, or makes the running one start over.
fn request(queue: &mut Queue) -> &mut Review {
    let review = queue.review.get_or_insert_default();
    review.position = Position::start();
    review
}

/// Follows the beginning or the end of one of a tenant's erasures.
pub(in crate::shard) fn discard_erased(shard: &mut Shard, tenant: TenantId) {
    with_tenant(shard, tenant, |shard, own| {
        for queue in &mut own.queues {
            request(queue);
        }
        schedule::advance(shard, tenant, own);
    });
}

/// Discards the messages of `publishers` in the queue with this session, and then responds to `token`.
pub(in crate::shard) fn discard_of(
    shard: &mut Shard,
    token: u64,
    (tenant, session): (TenantId, Option<SessionId>),
    publishers: &Publishers,
) {
    with_tenant(shard, tenant, |shard, own| {
        let Some(queue) = session.and_then(|id| own.queue_mut(id)) else {
            return shard.cx.effects.push(Effect::AdminResponse { token, response: AdminResponse::Missing });
        };
        let locked_out = &mut request(queue).locked_out;
        locked_out.clients.extend(publishers.clients.iter().cloned());
        locked_out.users.extend(publishers.users.iter().cloned());
        queue.tokens.push(token);
        schedule::advance(shard, tenant, own);
    });
}

pub(super) fn respond(shard: &mut Shard, queue: &mut Queue, response: impl Fn() -> AdminResponse) {
    let responses = queue.tokens.drain(..).map(|token| Effect::AdminResponse { token, response: response() });
    shard.cx.effects.extend(responses);
}

pub(super) fn next_page(shard: &mut Shard, tenant: TenantId, queue: &Queue) -> Option<Step> {
    let after = queue.review.as_ref()?.position.clone();
    read_page(shard, tenant, queue, &after)?;
    Some(Step::Review(after))
}

pub(super) fn page_read(shard: &mut Shard, queue: &mut Queue, after: &Position, page: &LogPage) -> Progress {
    let Some(mut review) = queue.review.take_if(|review| review.position == *after) else {
        return Progress::Done;
    };
    shard.cx.meter.charge(page.entries.len());
    for entry in &page.entries {
        if is_erased(shard, &entry.message) {
            review.erased.push(entry.seq);
        } else {
            cancel_if_locked_out(shard, queue, &review.locked_out, entry);
        }
    }
    if !scan::is_last(page, &queue.scanned) {
        let has_advanced = !review.position.covers_all(&page.upto);
        review.position.raise_to(&page.upto);
        queue.review = Some(review);
        return if has_advanced { Progress::Done } else { Progress::Failed };
    }
    review.erased.sort_unstable();
    let lost = Lost::unseen(queue.index.remove_at(|seq| review.erased.binary_search(&seq).is_ok()), None);
    shard.cx.clients.dropped_of(queue.session, Role::Publisher, Drop::NotAuthorized, &lost);
    sweep::request(shard, queue);
    if queue.cancelled.is_empty() {
        respond(shard, queue, || AdminResponse::Done);
    }
    Progress::Done
}

fn cancel_if_locked_out(shard: &mut Shard, queue: &mut Queue, locked_out: &Publishers, entry: &LogEntry) {
    let Some(envelope) = Envelope::of(&entry.message) else { return };
    let Some(Publisher { client_id, user, .. }) = Publisher::decode(envelope.publisher) else { return };
    let is_locked_out =
        locked_out.clients.contains(client_id) || user.is_some_and(|user| locked_out.users.contains(user));
    if is_locked_out && queue.index.get(envelope.rank).is_some() {
        queue.discard(envelope.rank);
        queue.cancelled.push(envelope.rank);
        let party = Party { tenant: entry.message.tenant, role: Role::Publisher, name: client_id };
        let lost = Lost::packet(envelope.topic, envelope.qos, entry.message.payload());
        shard.cx.clients.dropped(Drop::NotAuthorized, &party, &lost);
    }
}

/// Appends the next cancellation.
pub(super) fn cancel(shard: &mut Shard, tenant: TenantId, queue: &mut Queue) -> Option<Step> {
    let topic = record::stored_topic(shard, queue)?;
    let count = queue.cancelled.len().min(RANKS_PER_CANCELLATION);
    let uid = shard.cx.clients.uid_of(queue.session);
    let append = cancellation(Mount::new(tenant).mount(&topic), uid, &queue.cancelled[..count]);
    queue.expect_message(0, shard.cx.clients.now.mono);
    let durability = shard.cx.durability();
    shard.cx.commit(Op::DelayedCommit { tenant }, alloc::vec![Write::Append(append)], durability);
    Some(Step::Cancellation(count))
}

pub(super) fn cancellation_stored(
    shard: &mut Shard,
    queue: &mut Queue,
    count: usize,
    is_stored: bool,
) -> Progress {
    if !is_stored {
        return Progress::Failed;
    }
    queue.cancelled.drain(..count);
    if queue.review.is_none() && queue.cancelled.is_empty() {
        respond(shard, queue, || AdminResponse::Done);
    }
    Progress::Done
}
