//! Admits messages to the log as fast as the link and the store take them, in turn by tenant and client.
//!
//! Normally a commit passes straight through. It is [held](super::held) while the [transit window](super::transit) is full,
//! while its payload crosses a slow link in pieces, or while its tenant waits for a trim to free space. Commits without a
//! message, such as leases and cursors, are held only behind a held commit of the same client.
//!
//! The driver stops reading from a publisher that has too much held, which bounds the queue.

use super::Log;
use super::commit::Admitted;
use super::held::{Held, OrderKey, Ticket};
use super::transit::Transit;
use crate::nats::lane::MESSAGE_OVERHEAD;
use crate::nats::link::blobs::Blob;
use crate::nats::link::fair::Flow;
use crate::nats::link::group_of;
use crate::nats::shared::{CommitOrigin, lock};
use crate::store::Event;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use mast_core::ids::{SessionUid, TenantId};
use mast_core::store::key::Space;
use mast_core::store::port::{Append, CommitResult, Expect, Refusal, Write};
use std::sync::atomic::{AtomicUsize, Ordering};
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
/// The most commits that are released at once, because shards wait for the lock meanwhile.
const MAX_RELEASED: usize = 256;

#[derive(Debug)]
enum Payload {
    /// It travels with its batch.
    Inline,
    /// It has been sent to the relay. If that failed, its batch tries again.
    Staged(Option<Arc<Blob>>),
}

#[derive(Debug)]
struct Commit {
    origin: CommitOrigin,
    writes: Vec<Write>,
    tenant: TenantId,
    payload: Payload,
}

#[derive(Debug, Default)]
pub(super) struct Intake {
    held: Mutex<Held<Commit>>,
    /// A copy of [`Held::bytes`], for checks without the lock.
    held_bytes: AtomicUsize,
    transit: Arc<Transit>,
    added: Notify,
}

fn message_in(writes: &[Write]) -> Option<&Append> {
    writes.iter().find_map(|write| if let Write::Append(append) = write { Some(append) } else { None })
}

const fn flow_of(tenant: TenantId, publisher: SessionUid) -> Flow {
    Flow { group: group_of(tenant), member: publisher.0 }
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

    /// The number of messages that have been stored or have failed.
    pub fn finished(&self) -> u64 {
        self.transit.finished()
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

    fn hold(&self, held: &mut Held<Commit>, publisher: SessionUid, keys: Vec<OrderKey>, commit: Commit) {
        held.push(flow_of(commit.tenant, publisher), commit.origin.bytes + MESSAGE_OVERHEAD, keys, commit);
        self.held_bytes.store(held.bytes(), Ordering::Relaxed);
        self.added.notify_one();
    }
}

/// What to do with the commit whose turn it is.
enum Step {
    Release(Admitted),
    Refuse(Refusal),
    /// Send this payload to the relay first.
    Stage(Flow, Bytes),
    /// The transit window is full.
    Stop,
}

impl Log {
    /// Accepts a commit with at most one message.
    pub(super) fn commit(&self, origin: CommitOrigin, writes: Vec<Write>) -> Result<(), Refusal> {
        let held = &mut *lock(&self.intake.held);
        if *self.state.closed.borrow() {
            return Err(Refusal::Unavailable);
        }
        let Some(Append { message, .. }) = message_in(&writes) else {
            return self.commit_keys(held, origin, writes);
        };
        let (tenant, publisher) = (message.tenant, message.publisher);
        self.check_message(&writes)?;
        let mut commit = Commit { origin, writes, tenant, payload: Payload::Inline };
        if held.is_empty() {
            match self.step(&mut commit) {
                Step::Release(admitted) => return self.accept(origin, commit.writes, admitted),
                Step::Refuse(refusal) => return Err(refusal),
                Step::Stage(..) | Step::Stop => {}
            }
        }
        // Publishers are paused long before this. It stops callers that cannot be paused.
        let (options, backlog) = (&self.state.options, held.backlog_of(flow_of(tenant, publisher)));
        if (held.bytes() > 2 * options.queue_bytes || held.len() >= 2 * options.queue_count)
            && backlog.tenant >= backlog.mean
        {
            return Err(Refusal::Full);
        }
        self.intake.hold(held, publisher, order_keys(&commit.writes), commit);
        Ok(())
    }

    fn commit_keys(
        &self,
        held: &mut Held<Commit>,
        origin: CommitOrigin,
        writes: Vec<Write>,
    ) -> Result<(), Refusal> {
        let keys = match &writes[..] {
            _ if held.is_empty() => Vec::new(),
            // A commit that checks nothing is how a shard waits for its earlier keys.
            [Write::Check { expect: Expect::Any, .. }] => {
                held.keys_where(|commit| message_in(&commit.writes).is_none())
            }
            writes => order_keys(writes),
        };
        let Some(tenant) = keys.iter().find_map(|key| held.newest(*key)).map(|earlier| earlier.tenant) else {
            return self.accept(origin, writes, Admitted::default());
        };
        if held.len() >= 3 * self.state.options.queue_count {
            return Err(Refusal::Full);
        }
        self.intake.hold(
            held,
            SessionUid(u64::MAX),
            keys,
            Commit { origin, writes, tenant, payload: Payload::Inline },
        );
        Ok(())
    }

    fn step(&self, commit: &mut Commit) -> Step {
        let Some(Append { message, .. }) = message_in(&commit.writes) else {
            // Keys name their tenant, so they must not reach the next tenant of that name.
            let is_deleted = lock(&self.state.deletions).contains(commit.tenant);
            return if is_deleted {
                Step::Refuse(Refusal::Unavailable)
            } else {
                Step::Release(Admitted::default())
            };
        };
        let (link, payload_bytes) = (self.state.api.link(), message.payload().len());
        let (staged_bytes, blob) = match &commit.payload {
            Payload::Staged(blob) => (payload_bytes, blob.clone()),
            Payload::Inline if link.is_some_and(|link| link.stages(payload_bytes)) => {
                return Step::Stage(flow_of(message.tenant, message.publisher), message.payload_shared());
            }
            Payload::Inline => (0, None),
        };
        let bytes = commit.origin.bytes + MESSAGE_OVERHEAD - staged_bytes;
        match self.intake.transit.enter(bytes, self.state.is_paced()) {
            Some(slot) => Step::Release(Admitted::new(slot, blob)),
            None => Step::Stop,
        }
    }

    /// Releases held commits while there is room. Returns the payloads to stage, and whether more could be released now.
    fn release_held(&self) -> (Vec<(Ticket, Flow, Bytes)>, bool) {
        let (held, mut to_stage, mut steps) = (&mut *lock(&self.intake.held), Vec::new(), 0);
        while steps < MAX_RELEASED
            && !self.state.is_congested()
            && let Some(commit) = held.front()
        {
            steps += 1;
            let result = match self.step(commit) {
                Step::Stop => break,
                Step::Stage(flow, payload) => {
                    to_stage.extend(held.set_aside().map(|ticket| (ticket, flow, payload)));
                    continue;
                }
                Step::Release(admitted) => Ok(admitted),
                Step::Refuse(refusal) => Err(refusal),
            };
            let cost = if matches!(commit.payload, Payload::Inline) { commit.origin.bytes } else { 0 };
            let Some(Commit { origin, writes, .. }) = held.pop(cost + MESSAGE_OVERHEAD) else { break };
            // The tenant may have been deleted meanwhile.
            let accepted = result.and_then(|admitted| {
                self.check_message(&writes).and_then(|()| self.accept(origin, writes, admitted))
            });
            if let Err(refusal) = accepted {
                self.fail(origin, CommitResult::Refused(refusal));
            }
        }
        self.intake.held_bytes.store(held.bytes(), Ordering::Relaxed);
        (to_stage, steps == MAX_RELEASED)
    }

    fn fail(&self, origin: CommitOrigin, result: CommitResult) {
        self.state.deliver(origin.shard, vec![Event::CommitDone { op: origin.op, result }]);
    }

    /// Refuses the held commits. The store must have been closed.
    pub(super) fn close_intake(&self) {
        let held = lock(&self.intake.held).take_all();
        held.for_each(|commit| self.fail(commit.origin, CommitResult::Refused(Refusal::Unavailable)));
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
pub(super) async fn run(log: Arc<Log>) {
    let (log, mut staging) = (&*log, FuturesUnordered::new());
    loop {
        let (to_stage, has_more) = log.release_held();
        let stage = |(ticket, flow, payload)| async move { (ticket, log.stage_payload(flow, payload).await) };
        staging.extend(to_stage.into_iter().map(stage));
        tokio::select! {
            Some((ticket, blob)) = staging.next() => {
                if let Some(commit) = lock(&log.intake.held).resume(ticket) {
                    commit.payload = Payload::Staged(blob);
                }
            }
            () = std::future::ready(()), if has_more => tokio::task::yield_now().await,
            () = log.intake.added.notified() => {}
            () = log.intake.transit.room() => {}
            () = sleep(POLL_INTERVAL), if log.intake.held_bytes() > 0 => {}
        }
    }
}
