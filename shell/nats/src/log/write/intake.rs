//! Admits messages to the log as fast as the link and the store take them, in turn by tenant and client.
//!
//! Normally a commit passes straight through. It is [held](super::held) while the [transit window](super::transit) is full,
//! while its payload crosses a slow link in pieces, or while its tenant waits for a trim to free space. Commits without a
//! message, such as leases and cursors, are held only behind a held commit of the same client.
//!
//! The driver stops reading from a publisher that has too much held, which bounds the queue.

use super::admission::{Admission, Charge};
use super::commit::Admitted;
use super::held::{Held, OrderKey, Ticket};
use super::replacement::Replacement;
use super::transit::{Path, Transit};
use crate::lane::MESSAGE_OVERHEAD;
use crate::link::blobs::Blob;
use crate::link::group_of;
use crate::log::Log;
use crate::shared::CommitOrigin;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use mast_base::fair::Flow;
use mast_base::sync::lock;
use mast_core::ids::{SessionUid, TenantId};
use mast_core::store::key::Space;
use mast_core::store::port::{Append, CommitResult, Expect, Refusal, Write};
use mast_store::Event;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// A publisher is paused once this much is held behind its first message.
const PAUSE_CLIENT_BYTES: usize = 128 << 10;
/// A tenant's publishers are paused at this much, and at twice as much its other clients, which may be about to publish.
const PAUSE_TENANT_BYTES: usize = 12 << 20;
/// While this much is held in all, the same applies to the tenants above the mean.
const PAUSE_ALL_BYTES: usize = 32 << 20;
/// How often held commits are reconsidered without a wake-up.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A message is refused after waiting for trims this often, which takes a minute, even if they make progress.
const MAX_TRIM_WAITS: u32 = 1200;
/// The most commits that are released at once, because shards wait for the lock meanwhile.
const MAX_RELEASED: usize = 256;

#[derive(Debug)]
enum Payload {
    /// It travels with its batch.
    Inline,
    /// It has been sent to the relay. If that failed, its batch tries again.
    Staged(Option<Arc<Blob>>),
}

impl Payload {
    /// Whether its size counts against the transit window and its tenant's turn. A staged payload has already crossed the
    /// link, but on a fast link the other tenants wait for the store, which still has to write it.
    fn is_charged(&self, path: Path) -> bool {
        matches!(self, Payload::Inline) || path == Path::Shared
    }
}

/// The progress of storing a commit as a [`Replacement`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    NotMade,
    InProgress,
    Failed,
    Finished,
}

struct Commit {
    origin: CommitOrigin,
    writes: Vec<Write>,
    tenant: TenantId,
    payload: Payload,
    /// Set once the store has room for its message.
    charge: Option<Charge>,
    /// How often it has waited for a trim.
    waits: u32,
    attempt: Attempt,
}

impl Commit {
    const fn new(origin: CommitOrigin, writes: Vec<Write>, tenant: TenantId) -> Commit {
        Commit {
            origin,
            writes,
            tenant,
            payload: Payload::Inline,
            charge: None,
            waits: 0,
            attempt: Attempt::NotMade,
        }
    }
}

#[derive(Default)]
pub(in crate::log) struct Intake {
    held: Mutex<Held<Commit>>,
    /// A copy of [`Held::bytes`], for checks without the lock.
    held_bytes: AtomicUsize,
    transit: Arc<Transit>,
    /// How often a message has been told to wait for a trim.
    waits: AtomicU64,
    added: Notify,
    /// See [`Log::keep_commit_order`].
    is_sequential: std::sync::atomic::AtomicBool,
    /// One more than the ID that was passed to [`Log::keep_order_of`], or 0.
    sequential_tenant: AtomicU64,
}

fn message_in(writes: &[Write]) -> Option<&Append> {
    writes.iter().find_map(|write| if let Write::Append(append) = write { Some(append) } else { None })
}

/// A commit that checks nothing is how a shard waits for its subscriptions to be stored.
const fn is_barrier(writes: &[Write]) -> bool {
    matches!(writes, [Write::Check { expect: Expect::Any, .. }])
}

fn stores_filter(write: &Write) -> bool {
    matches!(write, Write::Put { key, .. } if key.space() == Some(Space::Filter))
}

const fn flow_of(tenant: TenantId, publisher: SessionUid) -> Flow {
    Flow { group: group_of(tenant), member: publisher.0 }
}

/// The flow of a tenant's commits without a message. It sorts after those of its publishers.
const fn flow_of_keys(tenant: TenantId) -> Flow {
    Flow { group: group_of(tenant), member: u64::MAX }
}

fn order_keys(writes: &[Write]) -> Vec<OrderKey> {
    let hash = |tenant: &[u8], name: &[u8]| crc32fast::hash(tenant) ^ crc32fast::hash(name).rotate_left(1);
    let mut keys = Vec::new();
    for write in writes {
        match write {
            Write::Append(Append { message, retain, .. }) => {
                keys.push(OrderKey::Publisher(message.publisher.0));
                let topic = || hash(&message.tenant.0.to_be_bytes(), message.topic().as_bytes());
                keys.extend(retain.then(topic).map(OrderKey::RetainedTopic));
            }
            Write::Put { key, .. } | Write::Delete { key, .. } | Write::Check { key, .. } => {
                if let Some((
                    Space::Session | Space::Filter | Space::Cursor | Space::Window | Space::Inbound,
                    tenant,
                    rest,
                )) = key.split()
                {
                    let client = rest.split(|byte| *byte == 0).next().unwrap_or_default();
                    keys.push(OrderKey::Client(hash(tenant.as_bytes(), client)));
                }
            }
        }
    }
    keys.dedup();
    keys
}

impl Intake {
    pub fn held_bytes(&self) -> usize {
        self.held_bytes.load(Ordering::Relaxed)
    }

    /// Increases when a message has been stored or has failed, and while messages wait for a trim that is under way.
    pub fn progress(&self) -> u64 {
        self.transit.finished() + self.waits.load(Ordering::Relaxed)
    }

    /// Whether to stop reading from a client. `publisher` is `None` if it has not published yet.
    pub fn holds_back(&self, tenant: TenantId, publisher: Option<SessionUid>) -> bool {
        let total = self.held_bytes();
        if total <= PAUSE_CLIENT_BYTES {
            return false;
        }
        let backlog = lock(&self.held).backlog_of(flow_of(tenant, publisher.unwrap_or(SessionUid(0))));
        let factor = if publisher.is_some() { 1 } else { 2 };
        publisher.is_some() && backlog.client > PAUSE_CLIENT_BYTES
            || backlog.tenant > factor * PAUSE_TENANT_BYTES
            || total > factor * PAUSE_ALL_BYTES && backlog.tenant >= backlog.mean
    }

    fn hold(&self, held: &mut Held<Commit>, flow: Flow, keys: Vec<OrderKey>, commit: Commit) {
        held.push(flow, commit.origin.bytes + MESSAGE_OVERHEAD, keys, commit);
        self.held_bytes.store(held.bytes(), Ordering::Relaxed);
        self.added.notify_one();
    }
}

/// Why a commit has to let others pass.
enum Reason {
    /// This payload has to be sent to the relay first.
    Stage(Flow, Bytes),
    /// Its tenant needs the space that a trim is about to free.
    Trim,
    /// It is being stored without the outbox, which may fail.
    Replace(Box<Replacement>, Admitted),
}

/// What to do with the commit whose turn it is.
enum Step {
    Release(Admitted),
    Refuse(Refusal),
    SetAside(Reason),
    /// The transit window is full.
    Stop,
}

impl Log {
    /// Makes messages reach each partition in the order of their commits, instead of in turn by publisher.
    pub fn keep_commit_order(&self) {
        self.commits.intake.is_sequential.store(true, Ordering::Relaxed);
    }

    /// Like [`Log::keep_commit_order`] for one tenant, which replaces the previous one. Its messages are not packed meanwhile.
    pub fn keep_order_of(&self, tenant: Option<TenantId>) {
        let number = tenant.map_or(0, |tenant| u64::from(tenant.0) + 1);
        self.commits.intake.sequential_tenant.store(number, Ordering::Relaxed);
    }

    pub(in crate::log) fn keeps_order_of(&self, tenant: TenantId) -> bool {
        let intake = &self.commits.intake;
        intake.is_sequential.load(Ordering::Relaxed)
            || intake.sequential_tenant.load(Ordering::Relaxed) == u64::from(tenant.0) + 1
    }

    /// Accepts a commit. Its messages must have the same tenant and publisher.
    pub(crate) fn commit(&self, origin: CommitOrigin, writes: Vec<Write>) -> Result<(), Refusal> {
        let held = &mut *lock(&self.commits.intake.held);
        if *self.state.closed.borrow() {
            return Err(Refusal::Unavailable);
        }
        self.admit_sessions(&writes)?;
        let Some(Append { message, .. }) = message_in(&writes) else {
            return self.commit_keys(held, origin, writes);
        };
        let tenant = message.tenant;
        let publisher = message.publisher;
        self.check_message(&writes)?;
        let mut commit = Commit::new(origin, writes, tenant);
        if held.is_empty() && Replacement::of(self, origin, &commit.writes).is_none() {
            match self.step(&mut commit) {
                Step::Release(admitted) => return self.accept(origin, commit.writes, admitted),
                Step::Refuse(refusal) => return Err(refusal),
                Step::SetAside(_) | Step::Stop => {}
            }
        }
        // Publishers are paused long before this. It stops callers that cannot be paused.
        let options = &self.state.options;
        let backlog = held.backlog_of(flow_of(tenant, publisher));
        if (held.bytes() > 2 * options.queue_bytes || held.len() >= 2 * options.queue_count)
            && backlog.tenant >= backlog.mean
        {
            return Err(Refusal::Full);
        }
        let keys =
            if self.keeps_order_of(tenant) { vec![OrderKey::Everything] } else { order_keys(&commit.writes) };
        self.commits.intake.hold(held, flow_of(tenant, publisher), keys, commit);
        Ok(())
    }

    fn commit_keys(
        &self,
        held: &mut Held<Commit>,
        origin: CommitOrigin,
        writes: Vec<Write>,
    ) -> Result<(), Refusal> {
        let stores_filters = |commit: &Commit| commit.writes.iter().any(stores_filter);
        if is_barrier(&writes)
            && let Some(tenant) = held.find(stores_filters).map(|earlier| earlier.tenant)
        {
            let commit = Commit::new(origin, writes, tenant);
            held.push_after(Flow::default(), origin.bytes, stores_filters, commit);
            return Ok(());
        }
        let keys = if held.is_empty() { Vec::new() } else { order_keys(&writes) };
        let Some(tenant) = keys.iter().find_map(|key| held.newest(*key)).map(|earlier| earlier.tenant) else {
            return self.accept(origin, writes, Admitted::default());
        };
        if held.len() >= 3 * self.state.options.queue_count {
            return Err(Refusal::Full);
        }
        self.commits.intake.hold(held, flow_of_keys(tenant), keys, Commit::new(origin, writes, tenant));
        Ok(())
    }

    fn path(&self) -> Path {
        match (self.state.is_paced(), lock(&self.catalog.tenants).are_several()) {
            (true, _) => Path::Paced,
            (false, true) => Path::Shared,
            (false, false) => Path::Direct,
        }
    }

    fn step(&self, commit: &mut Commit) -> Step {
        let Some(append @ Append { message, .. }) = message_in(&commit.writes) else {
            // Keys name their tenant, so they must not reach the next tenant of that name.
            let is_deleted =
                !is_barrier(&commit.writes) && lock(&self.state.deletions).contains(commit.tenant);
            return if is_deleted {
                Step::Refuse(Refusal::Unavailable)
            } else {
                Step::Release(Admitted::default())
            };
        };
        if commit.charge.is_none() {
            match self.token(message.tenant).map(|token| self.admit(&token, append, &commit.writes)) {
                Ok(Admission::Granted(charge)) => commit.charge = Some(charge),
                Ok(Admission::Wait) if commit.waits < MAX_TRIM_WAITS => {
                    commit.waits += 1;
                    self.commits.intake.waits.fetch_add(1, Ordering::Relaxed);
                    return Step::SetAside(Reason::Trim);
                }
                Ok(Admission::Wait | Admission::Refused) => return Step::Refuse(Refusal::Full),
                Err(_) => return Step::Refuse(Refusal::Unavailable),
            }
        }
        let link = self.state.api.link();
        let payload_bytes = message.payload().len();
        let blob = match &commit.payload {
            Payload::Staged(blob) => blob.clone(),
            Payload::Inline if link.is_some_and(|link| link.stages(payload_bytes)) => {
                let flow = flow_of(message.tenant, message.publisher);
                return Step::SetAside(Reason::Stage(flow, message.payload_shared()));
            }
            Payload::Inline => None,
        };
        let path = self.path();
        let free_bytes = if commit.payload.is_charged(path) { 0 } else { payload_bytes };
        let bytes = commit.origin.bytes + MESSAGE_OVERHEAD - free_bytes;
        match self.commits.intake.transit.enter(bytes, path) {
            Some(slot) => Step::Release(Admitted::new(commit.charge.take(), slot, blob)),
            None => Step::Stop,
        }
    }

    /// Releases held commits while there is room. Returns those that were set aside, and whether more could be released now.
    fn release_held(&self) -> (Vec<(Ticket, Reason)>, bool) {
        let held = &mut *lock(&self.commits.intake.held);
        let mut aside = Vec::new();
        let mut steps = 0;
        while steps < MAX_RELEASED
            && !self.state.is_congested()
            && let has_followers = held.has_followers()
            && let Some(commit) = held.front()
        {
            steps += 1;
            if commit.attempt == Attempt::Finished {
                let cost = commit.origin.bytes + MESSAGE_OVERHEAD;
                held.pop(cost);
                continue;
            }
            let result = match self.step(commit) {
                Step::Stop => break,
                Step::SetAside(reason) => {
                    aside.extend(held.set_aside().map(|ticket| (ticket, reason)));
                    continue;
                }
                Step::Release(admitted) => {
                    // The outbox lets a client's commits overlap.
                    if commit.attempt == Attempt::NotMade
                        && !has_followers
                        && let Some(update) = Replacement::of(self, commit.origin, &commit.writes)
                    {
                        commit.attempt = Attempt::InProgress;
                        aside.extend(
                            held.set_aside()
                                .map(|ticket| (ticket, Reason::Replace(Box::new(update), admitted))),
                        );
                        continue;
                    }
                    Ok(admitted)
                }
                Step::Refuse(refusal) => Err(refusal),
            };
            let cost = if commit.payload.is_charged(self.path()) { commit.origin.bytes } else { 0 };
            let Some(Commit { origin, writes, .. }) = held.pop(cost + MESSAGE_OVERHEAD) else { break };
            // The tenant may have been deleted meanwhile.
            let accepted = result.and_then(|admitted| {
                self.check_message(&writes).and_then(|()| self.accept(origin, writes, admitted))
            });
            if let Err(refusal) = accepted {
                self.fail(origin, CommitResult::Refused(refusal));
            }
        }
        self.commits.intake.held_bytes.store(held.bytes(), Ordering::Relaxed);
        (aside, steps == MAX_RELEASED)
    }

    fn fail(&self, origin: CommitOrigin, result: CommitResult) {
        self.state.deliver(origin.shard, vec![Event::CommitDone { op: origin.op, result }]);
    }

    /// Refuses the held commits. The store must have been closed.
    pub(in crate::log) fn close_intake(&self) {
        let held = lock(&self.commits.intake.held).take_all();
        for commit in held {
            match commit.attempt {
                Attempt::NotMade | Attempt::Failed => {
                    self.fail(commit.origin, CommitResult::Refused(Refusal::Unavailable))
                }
                Attempt::InProgress => self.fail(commit.origin, CommitResult::Unknown),
                Attempt::Finished => {}
            }
        }
    }

    /// Returns a commit to its queue once the reason for setting it aside has ended.
    async fn resume_after(&self, ticket: Ticket, reason: Reason) {
        let mut payload = Payload::Inline;
        let mut attempt = None;
        match reason {
            Reason::Stage(flow, bytes) => payload = Payload::Staged(self.stage_payload(flow, bytes).await),
            Reason::Trim => sleep(POLL_INTERVAL).await,
            Reason::Replace(update, admitted) => {
                attempt = Some(if update.store(self, admitted).await {
                    Attempt::Finished
                } else {
                    Attempt::Failed
                });
            }
        }
        if let Some(commit) = lock(&self.commits.intake.held).resume(ticket) {
            commit.payload = payload;
            commit.attempt = attempt.unwrap_or(commit.attempt);
        }
    }

    async fn stage_payload(&self, flow: Flow, payload: Bytes) -> Option<Arc<Blob>> {
        let link = self.state.api.link()?;
        // A batch that stages its own payload holds up its partition, so a lost session is worth waiting for.
        while link.stages(payload.len()) {
            if let Ok(session) = link.session().await
                && let Ok(blob) = session.stage(flow, &payload).await
            {
                return Some(blob);
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    }
}

/// Releases held commits as room appears.
pub(in crate::log) async fn run(log: Arc<Log>) {
    let log = &*log;
    let mut waiting = FuturesUnordered::new();
    loop {
        let (aside, has_more) = log.release_held();
        waiting.extend(aside.into_iter().map(|(ticket, reason)| log.resume_after(ticket, reason)));
        tokio::select! {
            Some(()) = waiting.next() => {}
            () = std::future::ready(()), if has_more => tokio::task::yield_now().await,
            () = log.commits.intake.added.notified() => {}
            () = log.commits.intake.transit.room() => {}
            () = sleep(POLL_INTERVAL), if log.commits.intake.held_bytes() > 0 => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_staged_payload_is_charged_if_tenants_share_a_fast_link() {
        let paths = [Path::Paced, Path::Direct, Path::Shared];
        assert_eq!(paths.map(|path| Payload::Staged(None).is_charged(path)), [false, false, true]);
        assert_eq!(paths.map(|path| Payload::Inline.is_charged(path)), [true; 3]);
    }
}
