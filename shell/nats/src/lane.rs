//! A lane sends commits in arrival order as atomic batches, with one batch in flight at a time.
//!
//! Each batch ends with the lane's marker, which is conditional on the previous marker still being the last. A batch that
//! is resent after a timeout therefore cannot apply twice, and an abandoned batch cannot apply late. If the condition
//! fails, the stored marker's ID shows whether an earlier attempt succeeded.
//!
//! The units, from the request to the wire:
//!
//! - A *commit* is a list of writes that a shard requests together. It gets one result.
//! - A commit that is too long for a batch is split into *portions*. Each is queued as a [`Commit`] of its own, and all
//!   but the last have `asker.more` set. (`asker` identifies the request and says where its result goes.)
//! - A *part* is the stream message for one write.
//! - A [`Group`] is a run of queued commits that can be sent together.
//! - A *batch* is a group's parts followed by the marker, which JetStream stores atomically.
//!
//! Results pass two waits. The lane releases them in arrival order, which `asker.place` records. [`Shared::report`]
//! then holds each one until the feed has announced the stream sequence in its `behind` field, so that a shard has seen
//! its own writes when it gets the result.
//!
//! An edge that deletes a tenant fences other edges' lanes by overwriting their markers, which makes their batches in
//! transit fail. A lane that finds such a fence catches up with the stream, refuses the deleted tenant's commits and
//! resends the rest. So does a lane whose marker was deleted because its edge seemed to have left.

use super::api::{ApiError, Backoff, parse_response};
use super::connection::{self, Subscription};
use super::fault::Fault;
use super::missed_groups::MissedGroups;
use super::moved_keys::MovedKeys;
use super::plan::{Commit, Context, Group, MAX_MESSAGES, Marker, Publish, portions};
use super::records::last_of;
use super::refusal::{classify, needs_space};
use super::shared::{CommitOrigin, CommitResponse, Shared, unknown_outcome};
use super::tombstones::Tombstones;
use super::wire::Stored;
use async_nats::client::PublishErrorKind;
use futures_util::StreamExt as _;
use mast_base::sync::lock;
use mast_core::store::port::{CommitResult, Expect, Refusal, Write};
use mast_core::store::position::Seq;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// JetStream error: a condition failed because the subject has a different last sequence.
const WRONG_SEQUENCE: u64 = 10071;
/// JetStream error: a condition failed because another write to the subject is in progress.
const KEY_BUSY: u64 = 10164;
/// JetStream error: the server missed the start of the batch, for example after a leader change. The batch is resent.
const INCOMPLETE: u64 = 10176;
/// After this many incomplete attempts of one batch, the store reports a fault.
const INCOMPLETE_BEFORE_FAULT: u32 = 4;
/// After this many, the batch is refused. The later attempts are half a second apart.
const INCOMPLETE_BEFORE_REFUSAL: u32 = 40;
/// The approximate bytes that the stream adds to each message.
pub(super) const MESSAGE_OVERHEAD: usize = 256;

/// Puts responses back into commit order, because a refusal can be known before earlier commits complete.
#[derive(Default)]
struct ResponseOrder {
    /// The position to assign to the next commit.
    next_position: u64,
    /// The position of the next response to release.
    next_to_release: u64,
    /// Responses that wait for an earlier one, by position (`asker.place`).
    pending: BTreeMap<u64, CommitResponse>,
    /// The highest stream sequence whose announcement an earlier response waits for. Later responses wait for it too,
    /// so that they cannot overtake that response.
    required_announcement: u64,
}

impl ResponseOrder {
    fn assign_position(&mut self) -> u64 {
        self.next_position += 1;
        self.next_position - 1
    }

    /// Adds `responses`, and returns all responses that are now next in order.
    fn release_ready(&mut self, responses: Vec<CommitResponse>) -> Vec<CommitResponse> {
        self.pending.extend(responses.into_iter().map(|a| (a.asker.place, a)));
        let mut out = Vec::with_capacity(self.pending.len());
        while let Some(mut response) = self.pending.remove(&self.next_to_release) {
            self.next_to_release += 1;
            self.required_announcement = self.required_announcement.max(response.behind);
            response.behind = self.required_announcement;
            out.push(response);
        }
        out
    }
}

/// The outcome of one attempt to send a batch.
enum SendOutcome {
    /// Applied; the marker has this sequence.
    Done(u64),
    /// The server stored the marker at this sequence, but in a batch of a different length than the one sent.
    Miscounted(u64),
    /// A condition failed.
    Conflict,
    /// No response arrived, so the batch may have been applied.
    TimedOut,
    /// It was not applied, and may be sent again.
    Retry(String),
    /// The server missed the start of the batch and applied nothing.
    Incomplete(String),
    /// The server rejected the batch, and resending it would not help.
    Refused(Refusal, String),
}

/// Builds a request's commit, or one commit per portion if it is too long for a batch.
fn build_commits(
    asker: CommitOrigin,
    writes: Vec<Write>,
    context: &Context<'_>,
) -> Result<Vec<Commit>, Refusal> {
    let portions = portions(writes);
    let last = portions.len() - 1;
    let portion = |(n, writes): (usize, Vec<Write>)| {
        let asker = if n < last { CommitOrigin { more: true, bytes: 0, ..asker } } else { asker };
        Commit::build(asker, &writes, context)
    };
    portions.into_iter().enumerate().map(portion).collect()
}

/// An ordered commit queue, and the task that sends its batches.
pub struct Lane {
    shared: Arc<Shared>,
    /// The lane's index on this edge.
    ix: usize,
    /// The marker for the current batch: its ID, and the sequence of the previous marker, on which it is conditional.
    marker: Marker,
    /// A unique ID of this run of the store, which prefixes marker and batch IDs.
    run_id: String,
    /// A counter that makes marker IDs, batch IDs and reply subjects unique. It never resets.
    attempt: u64,
    /// The number and send time of each attempt of the current batch.
    sent: Vec<(u64, Instant)>,
    /// The prefix of the reply subjects, which are `<inbox>.<attempt>.begin` and `<inbox>.<attempt>.end`.
    inbox: String,
    responses: Subscription,
    tombstones: Tombstones,
    moved_keys: MovedKeys,
    /// Commits and portions that are encoded and wait for a batch, oldest first.
    ready: VecDeque<Commit>,
    response_order: ResponseOrder,
    /// The position of the latest commit of which a portion other than the last has been stored.
    partly_stored: Option<u64>,
    /// The number of commits still to send singly, to find out which one caused their group to be refused.
    send_singly: usize,
    /// Another edge has overwritten this lane's marker to delete a tenant, and the lane has not caught up since.
    fenced: bool,
    /// The marker was found deleted, so it cannot show whether an earlier attempt of the current batch was stored.
    lost_marker: bool,
}

impl Lane {
    /// Opens lane `ix`, whose last marker has sequence `last`.
    ///
    /// # Errors
    /// The connection is closed.
    pub async fn open(shared: Arc<Shared>, ix: usize, last: u64) -> Result<Lane, ApiError> {
        let inbox = shared.api.connection().new_inbox();
        let responses = shared.api.connection().subscribe(format!("{inbox}.>")).await;
        let subject = shared.subjects.lane(&shared.options.node, ix);
        let run_id = shared.life.clone();
        Ok(Lane {
            marker: Marker { subject, last, id: String::new() },
            run_id,
            attempt: 0,
            sent: Vec::new(),
            responses: responses.map_err(|_| ApiError::Silence)?,
            inbox,
            tombstones: Tombstones::default(),
            moved_keys: MovedKeys::default(),
            ready: VecDeque::new(),
            response_order: ResponseOrder::default(),
            partly_stored: None,
            send_singly: 0,
            fenced: false,
            lost_marker: false,
            shared,
            ix,
        })
    }

    /// Sends queued commits until the store is closed.
    pub async fn run(mut self) {
        let shared = self.shared.clone();
        let mut closed = shared.closed.subscribe();
        loop {
            self.prepare();
            let mut group = self.next_group();
            if group.commits.is_empty() {
                tokio::select! {
                    () = shared.lanes[self.ix].notified() => continue,
                    _ = closed.wait_for(|closed| *closed) => break,
                }
            }
            tokio::select! {
                () = self.send_until_resolved(&mut group) => {}
                _ = closed.wait_for(|closed| *closed) => {
                    let remaining = group.commits.drain(..).chain(self.ready.drain(..));
                    let remaining = remaining.map(|c| unknown_outcome(c.asker)).collect();
                    self.report(remaining);
                    break;
                }
            }
        }
    }

    /// Reports results in commit order. A commit that was split into portions gets a single result.
    fn report(&mut self, responses: Vec<CommitResponse>) {
        let mut due = Vec::with_capacity(responses.len());
        for mut response in responses {
            if response.asker.more {
                // Only the last portion gets a response, which must also wait for this portion's announcement.
                if matches!(response.result, CommitResult::Done { .. }) {
                    self.response_order.required_announcement =
                        self.response_order.required_announcement.max(response.behind);
                    self.partly_stored = Some(response.asker.place);
                    continue;
                }
                // This portion failed, so drop the later ones. The last one holds the queue space to release.
                let place = response.asker.place;
                let last = self.ready.iter().rfind(|commit| commit.asker.place == place);
                response.asker = last.map_or(response.asker, |commit| commit.asker);
                self.ready.retain(|commit| commit.asker.place != place);
            }
            if self.partly_stored == Some(response.asker.place)
                && matches!(response.result, CommitResult::Refused(_))
            {
                // A refusal promises that nothing was stored, but an earlier portion was.
                response.result = CommitResult::Unknown;
            }
            due.push(response);
        }
        self.shared.report(self.response_order.release_ready(due));
    }

    /// Converts newly queued requests to commits, and refuses those that are invalid or lack space.
    fn prepare(&mut self) {
        let shared = self.shared.clone();
        let requests = shared.lanes[self.ix].take_with_tenants();
        if requests.is_empty() {
            return;
        }
        let registry = shared.registry.load();
        let context = Context {
            subjects: &shared.subjects,
            registry: &registry,
            max_payload: shared.api.connection().max_payload(),
        };
        let full = shared.is_full();
        let reserve_used = full && shared.health().free_bytes == 0;
        let mut refused = Vec::new();
        for (mut r, tenant) in requests {
            r.asker.place = self.response_order.assign_position();
            let commits = if full && r.writes.iter().any(|write| needs_space(write, reserve_used)) {
                Err(Refusal::Full)
            } else {
                build_commits(r.asker, r.writes, &context)
            };
            match commits {
                Ok(mut commits) => {
                    commits.iter_mut().for_each(|commit| commit.adds_to = tenant.or(commit.adds_to));
                    self.ready.extend(commits);
                }
                Err(refusal) => refused.push(refused_response(r.asker, refusal)),
            }
        }
        self.report(refused);
    }

    /// Takes as many ready commits as can share a batch.
    fn next_group(&mut self) -> Group {
        let mut group = Group::default();
        while let Some(next) = self.ready.front() {
            let full = group.commits.len() >= MAX_MESSAGES
                || (self.send_singly > 0 && !group.commits.is_empty())
                // The next portion must not be applied if this one is refused.
                || group.commits.last().is_some_and(|commit| commit.asker.more);
            if full || !group.takes(next, self.shared.options.batch_bytes) {
                break;
            }
            group.push(
                self.ready.pop_front().unwrap_or_else(|| unreachable!("the queue has a front element")),
            );
        }
        self.send_singly = self.send_singly.saturating_sub(1);
        group
    }

    /// Sends a group until the outcome of each commit is known, and reports the outcomes.
    async fn send_until_resolved(&mut self, group: &mut Group) {
        let shared = Arc::clone(&self.shared);
        let part = format!("lane {}", self.ix);
        let mut fault = Fault::of(&shared, &part);
        let mut backoff = Backoff::default();
        // After a timeout, an earlier attempt may still be in transit.
        let mut timed_out = false;
        let mut incomplete = 0;
        self.lost_marker = false;
        self.renew_marker_id();
        self.refuse_deleted(group).await;
        while !group.commits.is_empty() {
            if group.commits.iter().all(Commit::is_empty) {
                // Nothing to write, so the commits complete as soon as the earlier ones have.
                return self.report_stored(group, self.marker.last, 0);
            }
            group.follow_moves(&self.moved_keys);
            let batch = group.compose(&self.marker, &|subject| self.tombstones.get(subject));
            let count = batch.len();
            let sent = Instant::now();
            match self.send(batch).await {
                SendOutcome::Done(last) => {
                    // Backlog reads are throttled when write latency rises. Only batches with a write that is announced
                    // to all nodes (`told`) are measured: the others, such as cursor updates, can result from the
                    // backlog read itself.
                    if group.commits.iter().any(|commit| commit.told.is_some()) {
                        self.shared.pace.stored(sent.elapsed());
                    }
                    fault.clear();
                    return self.report_stored(group, last, count);
                }
                SendOutcome::Miscounted(last) => {
                    mast_base::error!(
                        part,
                        count,
                        "store: batch stored with the wrong length; not acknowledging it"
                    );
                    self.marker.last = last;
                    return self.report_unknown(group);
                }
                SendOutcome::Conflict => {
                    let was_resent = self.sent.len() > 1 || timed_out;
                    let known_moves = self.moved_keys.learned();
                    let mut stored = self.resolve_conflict(group).await;
                    if self.lost_marker {
                        // Only a lane with a marker can be fenced, so it writes one before it catches up.
                        stored = self.seal().await;
                    }
                    if let Some(last) = stored {
                        fault.clear();
                        return self.report_stored(group, last, count);
                    }
                    if std::mem::take(&mut self.lost_marker) && was_resent {
                        fault.clear();
                        return self.report_unknown(group);
                    }
                    if self.fenced {
                        self.refuse_deleted(group).await;
                    }
                    // A new move explains the conflict, so the next attempt need not wait.
                    if self.moved_keys.learned() == known_moves {
                        backoff.wait().await;
                    }
                }
                SendOutcome::TimedOut => {
                    timed_out = true;
                    fault.raise("the stream is not responding");
                }
                SendOutcome::Retry(why) => {
                    fault.raise(why);
                    backoff.wait().await;
                }
                SendOutcome::Incomplete(why) if incomplete < INCOMPLETE_BEFORE_REFUSAL => {
                    incomplete += 1;
                    if incomplete > INCOMPLETE_BEFORE_FAULT {
                        fault.raise(why);
                    }
                    backoff.wait().await;
                }
                sent @ (SendOutcome::Refused(..) | SendOutcome::Incomplete(_)) => {
                    // A refusal is final only once no earlier attempt can still be applied.
                    if timed_out && let Some(last) = self.seal().await {
                        return self.report_stored(group, last, count);
                    }
                    if self.lost_marker {
                        fault.clear();
                        return self.report_unknown(group);
                    }
                    let (refusal, why) = match sent {
                        SendOutcome::Refused(refusal, why) => (refusal, why),
                        SendOutcome::Incomplete(why) => (Refusal::Unavailable, why),
                        _ => unreachable!("the outer match arm allows only these variants"),
                    };
                    fault.clear();
                    mast_base::warn!(part, why, commits = group.commits.len(), "store: a batch was refused");
                    return self.refuse(group, &refusal);
                }
            }
        }
    }

    fn report_unknown(&mut self, group: &mut Group) {
        self.report(group.commits.drain(..).map(|c| unknown_outcome(c.asker)).collect());
    }

    /// Refuses the commits of deleted tenants. No earlier attempt of the group may still be able to succeed.
    async fn refuse_deleted(&mut self, group: &mut Group) {
        if std::mem::take(&mut self.fenced) {
            self.shared.barrier().await;
        }
        let deletions = lock(&self.shared.deletions);
        let refused = group
            .commits
            .extract_if(.., |commit| commit.adds_to.is_some_and(|tenant| deletions.contains(tenant)));
        let refused: Vec<CommitResponse> =
            refused.map(|commit| refused_response(commit.asker, Refusal::Unavailable)).collect();
        drop(deletions);
        if !refused.is_empty() {
            self.renew_marker_id();
            *group = Group::of(std::mem::take(&mut group.commits));
            self.report(refused);
        }
    }

    /// Gives the next batch a new marker ID.
    fn renew_marker_id(&mut self) {
        self.attempt += 1;
        self.marker.id = format!("{}.{}", self.run_id, self.attempt);
        self.sent.clear();
    }

    /// Handles a refused batch. A single commit is refused; several are requeued singly to isolate the cause.
    fn refuse(&mut self, group: &mut Group, refusal: &Refusal) {
        let commits = std::mem::take(&mut group.commits);
        if commits.len() > 1 {
            self.send_singly = commits.len();
            commits.into_iter().rev().for_each(|commit| self.ready.push_front(commit));
            return;
        }
        let refused = commits.into_iter().map(|c| refused_response(c.asker, refusal.clone()));
        self.report(refused.collect());
    }

    /// Reports a group whose batch was applied. Its marker has sequence `last`, and `count` is the length of the batch.
    fn report_stored(&mut self, group: &mut Group, last: u64, count: usize) {
        self.marker.last = last;
        self.shared.advance_known(last);
        let bytes: usize = group.commits.iter().map(Commit::stored_bytes).sum();
        self.shared.spend(bytes as u64);
        // A batch has consecutive sequences, so counting back from the marker gives the sequence of the first part.
        let mut next = last + 1 - count as u64;
        let mut responses = Vec::with_capacity(group.commits.len());
        for commit in std::mem::take(&mut group.commits) {
            // `told` is the index of the commit's last part that the feed announces. The result waits for that part.
            let behind = commit.told.map_or(0, |part| next + part as u64);
            // Update the tombstone cache: add the keys that the commit deleted, and drop those that it required to be
            // absent and did not delete.
            for (seq, part) in (next..).zip(&commit.parts) {
                if part.is_removal() {
                    self.tombstones.insert(part.subject.clone(), seq);
                }
            }
            for condition in commit.conditions.iter().filter(|c| c.expect == Expect::Absent) {
                let removes = |p: &super::plan::Part| p.subject == condition.subject && p.is_removal();
                if !commit.parts.iter().any(removes) {
                    self.tombstones.remove(&condition.subject);
                }
            }
            next += commit.parts.len() as u64;
            let result = CommitResult::Done { last: Seq(next - 1) };
            responses.push(CommitResponse { asker: commit.asker, result, behind });
        }
        self.report(responses);
    }

    /// Handles a conflict: reads the batch's keys and refuses the commits whose conditions fail. Returns the marker's
    /// sequence if an earlier attempt turns out to have been applied.
    async fn resolve_conflict(&mut self, group: &mut Group) -> Option<u64> {
        let mut subjects: Vec<&str> = group.required().map(String::as_str).collect();
        // Sorted, so that a simulation sends the same request in every run.
        subjects.sort_unstable();
        subjects.push(&self.marker.subject);
        let mut missed = MissedGroups::new(&self.shared);
        let found = last_of(&self.shared, &subjects).await;
        if self.adopt_marker(found.get(&self.marker.subject)) {
            return Some(self.marker.last);
        }
        if self.lost_marker {
            // The keys may have been changed by this very batch.
            return None;
        }
        for stored in found.values().filter(|stored| stored.is_moved() && !stored.is_removal()) {
            self.moved_keys.insert(stored.revision(), stored.seq);
        }
        let mut remaining = Vec::new();
        let mut refused = Vec::new();
        for commit in std::mem::take(&mut group.commits) {
            match failed_condition(&commit, &found) {
                Some(conflict) => {
                    missed.add(&self.shared, &commit, &found);
                    refused.push(refused_response(commit.asker, conflict));
                }
                None => remaining.push(commit),
            }
        }
        // "Absent" is sent as the sequence of the key's tombstone, so a stale cache entry may have caused the conflict.
        for condition in remaining.iter().flat_map(|c| &c.conditions).filter(|c| c.expect == Expect::Absent) {
            match found.get(&condition.subject) {
                Some(tombstone) => self.tombstones.insert(condition.subject.clone(), tombstone.seq),
                None => self.tombstones.remove(&condition.subject),
            }
        }
        if !refused.is_empty() {
            // The remaining commits form a different batch.
            self.renew_marker_id();
        }
        *group = Group::of(remaining);
        self.report(refused);
        missed.announce(&self.shared);
        None
    }

    /// Continues from the marker that is stored in the stream. Returns true if it belongs to the current batch.
    fn adopt_marker(&mut self, marker: Option<&Stored>) -> bool {
        let last = marker.map_or(0, |m| m.seq);
        if last == self.marker.last {
            return false;
        }
        if let Some((replaced, id)) = marker.and_then(super::deletions::replaced_by_fence) {
            // A fence quotes the marker that it replaced. If that is the current batch's marker, the batch was stored.
            // The lane then continues from that marker, so that its next batch conflicts and handles the fence.
            self.fenced = id != self.marker.id;
            self.marker.last = if self.fenced { last } else { replaced };
            return !self.fenced;
        }
        if marker.is_none() {
            self.lost_marker = true;
            self.fenced = true;
        }
        let is_ours = marker.is_some_and(|m| m.body == self.marker.id.as_bytes());
        if !is_ours && marker.is_some_and(|m| !m.is_moved() && !m.body.starts_with(self.run_id.as_bytes())) {
            mast_base::error!(
                node = self.shared.options.node,
                "store: another process uses this node's name; give each a unique node.name"
            );
        }
        // The revisions of a stored batch are counted from its marker's original sequence.
        self.marker.last = if is_ours { marker.map_or(last, Stored::revision) } else { last };
        is_ours
    }

    /// Writes the marker alone, so that no earlier attempt of the group can apply late. Returns the marker's sequence if
    /// such an attempt had already been applied.
    async fn seal(&mut self) -> Option<u64> {
        let mut backoff = Backoff::default();
        let id = self.marker.id.clone();
        // Ignore late responses: from now on, the stored marker decides the batch's outcome.
        self.sent.clear();
        loop {
            let seal = Marker { id: format!("{id}.sealed"), ..self.marker.clone() };
            match self.send(vec![seal.publish()]).await {
                SendOutcome::Done(last) | SendOutcome::Miscounted(last) => {
                    self.marker.last = last;
                    return None;
                }
                SendOutcome::Conflict => {
                    let subject = self.marker.subject.clone();
                    let found = last_of(&self.shared, &[&subject]).await;
                    let marker = found.get(&subject);
                    if self.adopt_marker(marker) {
                        return Some(self.marker.last);
                    }
                    if marker.is_some_and(|m| m.body == seal.id.as_bytes()) {
                        return None;
                    }
                }
                SendOutcome::TimedOut
                | SendOutcome::Retry(_)
                | SendOutcome::Incomplete(_)
                | SendOutcome::Refused(..) => {}
            }
            backoff.wait().await;
        }
    }

    /// Sends a batch once and waits for the outcome.
    async fn send(&mut self, batch: Vec<Publish>) -> SendOutcome {
        self.attempt += 1;
        let count = batch.len();
        let attempt = self.attempt;
        // The server stages batches by id alone, so the id must be unique across lanes and processes.
        let id = format!("{}.{}.{attempt}", self.run_id, self.ix);
        let api = &self.shared.api;
        let mut relayed = Vec::new();
        let uses_relay = api.relays(batch.iter().map(|message| &message.body));
        for (i, mut message) in batch.into_iter().enumerate() {
            let last = i + 1 == count;
            if count > 1 {
                message.headers.insert("Nats-Batch-Id", id.as_str());
                message.headers.insert("Nats-Batch-Sequence", (i + 1).to_string());
            }
            if last && count > 1 {
                message.headers.insert("Nats-Batch-Commit", "1");
            }
            let Publish { subject, headers, body, .. } = message;
            let subject = api.address(subject);
            // The first message has a reply subject too: if the server accepts no batch now, only that response gives the
            // cause.
            let reply = (last || i == 0)
                .then(|| format!("{}.{attempt}.{}", self.inbox, if last { "end" } else { "begin" }));
            if uses_relay {
                relayed.push(connection::message(subject, reply, headers, body));
                continue;
            }
            let sent = api.connection().send(subject, reply, headers, body).await;
            match sent.map_err(|e| (e.kind(), e)) {
                Ok(()) => {}
                Err((PublishErrorKind::Send, error)) => return SendOutcome::Retry(error.to_string()),
                Err((_, error)) => return SendOutcome::Refused(Refusal::TooLarge, error.to_string()),
            }
        }
        if uses_relay && api.relay(relayed).await.is_err() {
            return SendOutcome::TimedOut;
        }
        self.sent.push((attempt, Instant::now()));
        self.outcome(attempt, count).await
    }

    /// Waits for the response to an attempt. The success of an earlier attempt of the same batch also counts.
    async fn outcome(&mut self, attempt: u64, count: usize) -> SendOutcome {
        loop {
            let Some(next) = self.shared.api.within(Duration::ZERO, self.responses.next()).await else {
                return SendOutcome::TimedOut;
            };
            let Some(message) = next else {
                // The connection is closed permanently, which happens only at shutdown.
                tokio::time::sleep(Duration::from_millis(100)).await;
                return SendOutcome::TimedOut;
            };
            let mut tail = message.subject.as_str().rsplit('.');
            let is_end = tail.next() == Some("end");
            let token = tail.next();
            let number = token.and_then(|n| n.parse::<u64>().ok());
            let Some((responded, sent_at)) = self.sent.iter().find(|(n, _)| Some(*n) == number).copied()
            else {
                continue;
            };
            self.shared.api.timeout().record_response(sent_at.elapsed());
            // An empty response to the first message only confirms that the batch has started.
            if !is_end && message.payload.is_empty() && message.status.is_none() {
                continue;
            }
            let response = parse_response(&message);
            if responded != attempt && response.is_err() {
                // An earlier attempt failed, but the latest may still be applied.
                continue;
            }
            return match response {
                Ok(response) => acknowledged(&response, count),
                Err(ApiError::Refused { code: WRONG_SEQUENCE | KEY_BUSY, .. }) => SendOutcome::Conflict,
                Err(ApiError::Refused { code: INCOMPLETE, text }) => SendOutcome::Incomplete(text),
                Err(ApiError::Refused { code, text }) => match classify(code, &text) {
                    Some(refusal) => SendOutcome::Refused(refusal, format!("{text} ({code})")),
                    None => SendOutcome::Retry(format!("{text} ({code})")),
                },
                Err(error) => SendOutcome::Retry(error.to_string()),
            };
        }
    }
}

/// Checks the server's acknowledgement of a batch of `count` messages. A single message has no count.
fn acknowledged(ack: &serde_json::Value, count: usize) -> SendOutcome {
    match ack["seq"].as_u64() {
        None => SendOutcome::TimedOut,
        Some(last) if ack["count"].as_u64().unwrap_or(1) == count as u64 => SendOutcome::Done(last),
        Some(last) => SendOutcome::Miscounted(last),
    }
}

fn refused_response(asker: CommitOrigin, refusal: Refusal) -> CommitResponse {
    CommitResponse { asker, result: CommitResult::Refused(refusal), behind: 0 }
}

/// The refusal for the commit's first failed condition, if any.
fn failed_condition(commit: &Commit, found: &HashMap<String, Stored>) -> Option<Refusal> {
    commit.conditions.iter().find_map(|condition| {
        let current = found.get(&condition.subject).filter(|s| !s.is_removal()).map(|s| Seq(s.revision()));
        let holds = match condition.expect {
            Expect::Any => true,
            Expect::Absent => current.is_none(),
            Expect::Revision(revision) => current == Some(revision),
        };
        (!holds).then_some(Refusal::Conflict { part: condition.part, current })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_jetstream_batch_ack_with_too_low_a_message_count_is_not_a_success() {
        assert!(matches!(acknowledged(&json!({ "seq": 9, "count": 3 }), 3), SendOutcome::Done(9)));
        assert!(matches!(acknowledged(&json!({ "seq": 9 }), 1), SendOutcome::Done(9)));
        assert!(matches!(acknowledged(&json!({ "seq": 9, "count": 2 }), 3), SendOutcome::Miscounted(9)));
    }
}
