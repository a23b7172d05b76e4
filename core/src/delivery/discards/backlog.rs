//! The part of a session's state that decides which logged messages its ended subscriptions were owed.

use crate::clients::Clients;
use crate::context::Context;
use crate::delivery::pages::{PAGE_BYTES, PAGE_MESSAGES};
use crate::ids::{SessionUid, TenantId};
use crate::session::feed::Source;
use crate::session::{Session, Subscription};
use crate::store::needs::{LogNeeds, Progress};
use crate::store::partitioned::ALL_TOPICS;
use crate::store::position::{EMBEDDED, Position, Seq};
use crate::store::read::{BacklogScope, LogEntry, LogFilter, LogPage, LogRead, Read};
use crate::store::reader::Reader;
use crate::sys::discards::Cause;
use crate::sys::drops::{Party, Role};
use crate::tenant::memory::subscription_bytes;
use crate::time::Mono;
use crate::topic;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;

/// A count is abandoned after this time, so that it cannot hold the log or retry forever.
const TIMEOUT_MS: u64 = 600_000;
/// If more filters end at once, all remaining ones are copied instead of being compared with each.
const MAX_COMPARED: usize = 16;

pub(crate) type Subscriptions = BTreeMap<Box<str>, Subscription>;

/// The uncounted part of a discarded backlog.
#[derive(Debug, PartialEq)]
pub(crate) struct Backlog {
    cause: Cause,
    tenant: TenantId,
    client_id: Box<str>,
    uid: SessionUid,
    is_persistent: bool,
    /// The number of discarded messages that were queued or in flight.
    in_memory: u64,
    ended: Subscriptions,
    /// The log filters of `ended`.
    filters: Arc<[LogFilter]>,
    /// The session still receives the messages of these.
    remaining: Subscriptions,
    /// These are still delivered, or included in `in_memory`.
    inflight: BTreeSet<Seq>,
    /// Later messages were also spilled, and only that copy counts.
    overflow_start: Option<Seq>,
    /// The messages after `from` and up to `end` have yet to be counted.
    from: Position,
    end: Position,
    deadline: Mono,
}

crate::field::fields! {
    Backlog {
        cause, tenant, client_id, uid, is_persistent, in_memory, ended, filters, remaining, inflight, overflow_start, from, end,
        deadline,
    }
}

impl Backlog {
    /// The backlog of the `ended` subscriptions. The log is known to reach `announced`, which may be ahead of the head.
    pub(super) fn new<'a>(
        clients: &Clients,
        session: &Session,
        cause: Cause,
        in_memory: u64,
        ended: impl Iterator<Item = (&'a Box<str>, &'a Subscription)>,
        announced: &Position,
    ) -> Backlog {
        let mut from = session.feed().offered_up_to(&clients.head);
        from.raise_to(session.feed().read_pos());
        let mut end = clients.head.clone();
        // Otherwise every clean session would cost a read on a busy shard.
        if session.is_persistent() || !from.covers_all(&end) {
            end.raise_to(announced);
        }
        let ended: Subscriptions = if from.covers_all(&end) {
            BTreeMap::new()
        } else {
            ended.map(|(filter, s)| (filter.clone(), s.clone())).collect()
        };
        let mut remaining = Subscriptions::new();
        if cause == Cause::Unsubscribed && !ended.is_empty() {
            let overlapping = session.durable_subscriptions().filter(|(filter, _)| {
                ended.len() > MAX_COMPARED || ended.keys().any(|other| topic::overlap(filter, other))
            });
            remaining.extend(overlapping.map(|(filter, s)| (filter.clone(), s.clone())));
        }
        let filters = ended
            .iter()
            .map(|(filter, s)| LogFilter { filter: filter.clone(), start: s.start().clone() })
            .collect();
        let logged = session.window().inflight().iter().filter(|entry| entry.source == Source::Log);
        let inflight = logged
            .filter_map(|entry| entry.pos)
            .filter(|(partition, seq)| !from.covers(*partition, *seq))
            .map(|(_, seq)| seq)
            .collect();
        Backlog {
            cause,
            tenant: session.tenant(),
            client_id: session.client_id().into(),
            uid: session.uid(),
            is_persistent: session.is_persistent(),
            in_memory,
            ended,
            filters,
            remaining,
            inflight,
            overflow_start: session.feed().overflow_start(),
            from,
            end,
            deadline: clients.now.mono.after_millis(TIMEOUT_MS),
        }
    }

    pub const fn tenant(&self) -> TenantId {
        self.tenant
    }

    pub fn scope(&self) -> BacklogScope {
        BacklogScope::of_session(&self.client_id)
    }

    /// The count needs nothing from the log up to this position.
    pub const fn floor(&self) -> &Position {
        &self.from
    }

    /// The filters of the cluster's offline queues that the count reads.
    pub fn queues(&self) -> impl Iterator<Item = &str> {
        self.ended.keys().map(|filter| if self.is_persistent { &**filter } else { ALL_TOPICS })
    }

    /// Adds the messages that the count reads on a single node.
    pub fn add_needs(&self, cx: &Context, needs: &mut LogNeeds) {
        if cx.policies.of(self.tenant).erasures().is_some() {
            needs.add_discarded(self.end.get(EMBEDDED).0);
        }
        let after = self.from.get(EMBEDDED).0;
        let tenant = needs.tenants.entry(self.tenant).or_default();
        tenant.readers.push((self.uid, after));
        for filter in self.ended.keys() {
            tenant.add_subscription(filter, Progress::new(&self.client_id, after));
        }
    }

    /// Its estimated memory, which never changes.
    pub(super) fn bytes(&self) -> usize {
        let filters = self.ended.keys().chain(self.remaining.keys());
        let subscriptions: usize = filters.map(|filter| subscription_bytes(filter) as usize).sum();
        300 + self.client_id.len() + subscriptions + 16 * self.inflight.len()
    }

    pub(super) fn has_unread(&self) -> bool {
        !self.ended.is_empty() && !self.from.covers_all(&self.end)
    }

    pub(super) fn is_abandoned(&self, cx: &Context) -> bool {
        cx.draining || cx.clients.now.mono >= self.deadline || !cx.serves(self.tenant)
    }

    pub(super) fn next_page(&self, cx: &Context) -> Read {
        let read = LogRead {
            tenant: self.tenant,
            filters: Arc::clone(&self.filters),
            spill_of: Some(self.uid),
            after: self.from.clone(),
            max_entries: PAGE_MESSAGES as u32,
            max_bytes: PAGE_BYTES,
            now: cx.clients.now.wall,
        };
        Reader::new(read, self.scope(), self.is_persistent).page()
    }

    pub(super) fn count_in_memory(&mut self, cx: &mut Context) {
        let count = core::mem::take(&mut self.in_memory);
        self.note(cx, count);
    }

    /// Returns false if the page made no progress.
    pub(super) fn count_page(&mut self, cx: &mut Context, page: &LogPage) -> bool {
        if self.from.covers_all(&page.upto) {
            return false;
        }
        cx.meter.charge(page.entries.len());
        let mut count = page.entries.iter().filter(|entry| self.contains(entry)).count() as u64;
        // The topics of these are unknown, and an overlapping subscription could count them again.
        if self.remaining.is_empty() {
            count += page.trimmed + page.lost.iter().filter(|seq| self.was_unsent(**seq)).count() as u64;
        }
        self.note(cx, count);
        self.from.raise_to(&page.upto);
        true
    }

    fn note(&self, cx: &mut Context, count: u64) {
        let party = Party { tenant: self.tenant, role: Role::Receiver, name: &self.client_id };
        super::note(cx, self.cause, &party, count);
    }

    fn was_unsent(&self, seq: Seq) -> bool {
        self.end.covers(seq.partition(), seq) && !self.inflight.contains(&seq)
    }

    fn contains(&self, entry: &LogEntry) -> bool {
        let has_copy = !entry.spilled && self.overflow_start.is_some_and(|start| entry.seq > start);
        let is_only_live = crate::origin::is_history_only(entry.message.stored_props())
            && !self.scope().includes_history_only();
        !has_copy
            && !is_only_live
            && self.was_unsent(entry.seq)
            && self.is_owed(&self.ended, entry)
            && !self.is_owed(&self.remaining, entry)
    }

    fn is_owed(&self, subscriptions: &Subscriptions, entry: &LogEntry) -> bool {
        let is_own = entry.message.publisher == self.uid;
        let mut is_owed = false;
        topic::ordered::for_each_match(subscriptions, entry.message.topic(), |subscription| {
            is_owed |= subscription.is_owed(entry, is_own);
        });
        is_owed
    }
}
