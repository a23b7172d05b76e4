//! Publishes the messages that are due, if the rules still allow it.

use super::envelope::{Envelope, Publisher};
use super::queue::{Entry, Queue, Rank};
use super::record::{self, Change};
use super::schedule::{Progress, Step};
use super::{cursor_of, review};
use crate::authz::{Access, Request, Verdict};
use crate::delivery::pages;
use crate::delivery::permissions::{self, Requester};
use crate::ids::{SessionId, TenantId};
use crate::message::Message;
use crate::origin::Origin;
use crate::pending::ops::Op;
use crate::shard::{Shard, presence};
use crate::store::port::Append;
use crate::store::read::LogPage;
use crate::sys::Drop;
use crate::sys::drops::{Lost, Party, Role};
use crate::tenant::mount::{Content, Mount, MountedMessage};
use crate::time::Wall;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

const BATCH_MESSAGES: usize = 256;
/// A cluster stores each message with the keys first, where other tenants' commits wait behind the batch.
const CLUSTER_BATCH_MESSAGES: usize = 128;
/// The smallest store accepts a commit of this size. A larger message has its own.
const BATCH_BYTES: u64 = 64 << 10;

/// A message that is due, in its stored form, or why the log no longer has it.
struct Due {
    stored: Option<Arc<Message>>,
    is_damaged: bool,
}

/// A due message that is not published. It is counted once that is stored.
#[derive(Debug)]
pub(super) struct Loss {
    reason: Drop,
    message: Option<Arc<Message>>,
    verdict: Option<Verdict>,
}

crate::field::fields! { Loss { reason, message, verdict } }

impl Loss {
    pub const fn of(reason: Drop, message: Arc<Message>) -> Loss {
        Loss { reason, message: Some(message), verdict: None }
    }

    const fn unseen(reason: Drop) -> Loss {
        Loss { reason, message: None, verdict: None }
    }

    pub fn count(&self, shard: &mut Shard, queue: SessionId) {
        let Some(message) = &self.message else {
            return shard.cx.clients.dropped_of(queue, Role::Publisher, self.reason, &Lost::unseen(1, None));
        };
        let name = message.origin().map_or("", |origin| origin.client_id);
        let party = Party { tenant: message.tenant, role: Role::Publisher, name };
        shard.cx.clients.dropped(self.reason, &party, &Lost::message(message, message.qos));
        if let Some(verdict) = self.verdict {
            let requester = Requester::Connecting(message.tenant, name);
            permissions::note_denial(&mut shard.cx, requester, Access::Publish, message.topic(), verdict);
        }
    }
}

/// Reads the first messages that are due by `until`.
pub(super) fn begin(shard: &mut Shard, tenant: TenantId, queue: &Queue, until: Wall) -> Option<Step> {
    let max = if shard.cx.is_clustered() { CLUSTER_BATCH_MESSAGES } else { BATCH_MESSAGES };
    let mut entries: Vec<Entry> = Vec::new();
    let mut bytes = 0;
    for entry in queue.index.iter().take(max).take_while(|entry| queue.due_of(entry) <= until) {
        bytes += u64::from(entry.size);
        if bytes > BATCH_BYTES && !entries.is_empty() {
            break;
        }
        entries.push(*entry);
    }
    read(shard, tenant, queue, entries)
}

/// Reads only the first message of a refused batch that ends at `upto`.
pub(super) fn begin_first(shard: &mut Shard, tenant: TenantId, queue: &Queue, upto: Rank) -> Option<Step> {
    let first = queue.index.iter().next().filter(|entry| entry.rank() <= upto)?;
    read(shard, tenant, queue, alloc::vec![*first])
}

fn read(shard: &mut Shard, tenant: TenantId, queue: &Queue, entries: Vec<Entry>) -> Option<Step> {
    let mut seqs = Vec::from_iter(entries.iter().map(|entry| entry.seq));
    seqs.sort_unstable();
    let topic = record::stored_topic(shard, queue)?;
    let reader = pages::log_read(&mut shard.cx.clients, queue.session)?;
    shard.cx.read(Op::DelayedRead { tenant }, reader.at(seqs, core::iter::once(topic.as_str())));
    Some(Step::Bodies(entries))
}

/// Publishes the messages in one commit.
pub(super) fn bodies_read(
    shard: &mut Shard,
    tenant: TenantId,
    queue: &mut Queue,
    entries: &[Entry],
    page: LogPage,
) -> Progress {
    let cursor = cursor_of(shard, queue);
    let queued = page.entries.into_iter().filter(|read| !cursor.covers(read.seq.partition(), read.seq));
    let mut found = BTreeMap::from_iter(queued.map(|read| (read.seq, read.message)));
    let mut change = Change::default();
    for entry in entries {
        change.upto = entry.rank();
        // A purge has counted it during the read.
        if queue.index.get(entry.rank()).is_none() {
            continue;
        }
        let due = Due { stored: found.remove(&entry.seq), is_damaged: page.lost.contains(&entry.seq) };
        match append_of(shard, queue.session, &due) {
            Ok(append) => {
                let topic = MountedMessage::of(&append.message).tenant_topic();
                let is_expensive = shard.is_over_match_budget(topic, append.message.qos);
                change.appends.push(append);
                // It was acknowledged, and waiting would hold up all later messages. Ending the batch bounds the work.
                if is_expensive {
                    break;
                }
            }
            Err(loss) => change.losses.push(loss),
        }
    }
    record::begin(shard, tenant, queue, change)
}

fn append_of(shard: &mut Shard, queue: SessionId, due: &Due) -> Result<Append, Loss> {
    let missing = if due.is_damaged { Drop::StoreDamaged } else { Drop::LogTrimmed };
    let stored = due.stored.as_deref().ok_or(Loss::unseen(missing))?;
    if review::is_erased(shard, stored) {
        return Err(Loss::unseen(Drop::NotAuthorized));
    }
    let (envelope, publisher, origin) = open(stored).ok_or(Loss::unseen(Drop::StoreDamaged))?;
    let cx = &mut shard.cx;
    let mut props = Vec::new();
    Origin { time: cx.clients.system_now.wall, ..origin }.encode(&mut props);
    props.extend_from_slice(envelope.props);
    let Envelope { topic, qos, retain, .. } = envelope;
    let content = Content {
        qos,
        retain,
        expires: envelope.expiry_secs.map(|secs| cx.clients.now.wall.after_secs(secs.into())),
        publisher: cx.clients.uid_of(queue),
        props: &props,
        payload: stored.payload(),
    };
    let tenant = stored.tenant;
    let mounted = Mount::new(tenant).mount(topic);
    let message = MountedMessage::new(mounted, content).to_shared();
    let request = Request::publish(topic, qos, retain);
    let rules = permissions::resolve(cx, tenant, publisher.user, publisher.client_id, &publisher.claims);
    let verdict = Verdict::before_rules(&request)
        .or(presence::protect(cx.clients.settings.emqx_prefixes, cx.policies.of(tenant), topic))
        .or_else(|| rules.map(|rules| rules.check(&request)));
    if verdict.is_some_and(|verdict| !verdict.allowed) {
        return Err(Loss { verdict, ..Loss::of(Drop::NotAuthorized, message) });
    }
    shard.append_of(&message, true).ok_or(Loss::of(Drop::StoreRefused, message))
}

fn open(stored: &Message) -> Option<(Envelope<'_>, Publisher<'_>, Origin<'_>)> {
    let envelope = Envelope::of(stored)?;
    Some((envelope, Publisher::decode(envelope.publisher)?, stored.origin()?))
}
