//! A lane: commits in the order in which they came, as atomic batches of which one is unresolved at a time.
//!
//! Each batch ends with the lane's marker, which is written on condition that the former marker is still the last one. So a batch that is
//! sent again after a silence cannot be applied twice, and one that was given up cannot come late. If the condition
//! fails, the marker's text tells whether an earlier try went through.

use super::api::{ApiError, Pause, answer_of};
use super::connection::Subscription;
use super::fault::Fault;
use super::plan::{BatchFormat, Commit, Context, Group, MAX_MESSAGES, Marker, Publish, portions};
use super::records::last_of;
use super::refusal::{classify, needs_space};
use super::shared::lock;
use super::shared::{Answer, Asker, Shared, unknown_of};
use super::tombstones::Tombstones;
use super::wire::Stored;
use async_nats::client::PublishErrorKind;
use futures_util::StreamExt as _;
use mast_core::store::port::{CommitResult, Expect, Refusal, Write};
use mast_core::store::position::Seq;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A condition failed; it says with which sequence.
const WRONG_SEQUENCE: u64 = 10071;
/// ... or that another write of the key is on its way.
const KEY_BUSY: u64 = 10164;
/// The server lost the beginning of the batch, as when it has just become the leader: to be sent again.
const INCOMPLETE: u64 = 10176;
/// Times that this may happen to one batch before it is said, and before the batch is refused: the last of them are half a
/// second apart.
const INCOMPLETE_TIMES: [u32; 2] = [4, 40];
/// What a message takes in the stream beside its own bytes, about.
pub(super) const MESSAGE_OVERHEAD: usize = 256;

/// Lets answers leave in the order in which the commits came: a refusal is known before the commits around it are done.
#[derive(Default)]
struct InOrder {
    /// Places given.
    given: u64,
    /// Answers passed on.
    passed: u64,
    held: BTreeMap<u64, Answer>,
    /// What all shards have to be told before the latest of them may leave.
    behind: u64,
}

impl InOrder {
    fn place(&mut self) -> u64 {
        self.given += 1;
        self.given - 1
    }

    /// Those of `answers` and of the former ones that may go now.
    fn pass(&mut self, answers: Vec<Answer>) -> Vec<Answer> {
        self.held.extend(answers.into_iter().map(|a| (a.asker.place, a)));
        let mut out = Vec::with_capacity(self.held.len());
        while let Some(mut answer) = self.held.remove(&self.passed) {
            self.passed += 1;
            self.behind = self.behind.max(answer.behind);
            answer.behind = self.behind;
            out.push(answer);
        }
        out
    }
}

/// How one try ended.
enum Sent {
    /// Applied; the marker has this sequence.
    Done(u64),
    /// The server stored the marker at this sequence, but in a batch of a different length than the one sent.
    Miscounted(u64),
    /// A condition failed.
    Conflict,
    /// Nobody answered: it may have been applied.
    Silence,
    /// It was not applied, and may be sent again.
    Again(String),
    /// Its beginning was lost, and nothing applied.
    Incomplete(String),
    /// It is not taken as it is.
    Refused(Refusal, String),
}

/// The commit of a request, or its portions.
fn commits_of(
    format: &dyn BatchFormat,
    asker: Asker,
    writes: Vec<Write>,
    context: &Context<'_>,
) -> Result<Vec<Commit>, Refusal> {
    let portions = portions(writes);
    let last = portions.len() - 1;
    let portion = |(n, writes): (usize, Vec<Write>)| {
        let asker = if n < last { Asker { more: true, bytes: 0, ..asker } } else { asker };
        format.commit(asker, &writes, context)
    };
    portions.into_iter().enumerate().map(portion).collect()
}

/// A lane.
pub struct Lane {
    shared: Arc<Shared>,
    ix: usize,
    marker: Marker,
    /// Names this life of the lane.
    life: String,
    tries: u64,
    /// The tries of the batch under way: their numbers, and when each was sent.
    sent: Vec<(u64, Instant)>,
    inbox: String,
    answers: Subscription,
    tombstones: Tombstones,
    ready: VecDeque<Commit>,
    answers_due: InOrder,
    /// Place of the latest commit of which a portion is stored, and not all.
    begun: Option<u64>,
    /// So many commits go alone: a group of theirs was refused, and one of them is to blame.
    alone: usize,
    /// Another edge has fenced this lane, and the lane has not caught up since.
    fenced: bool,
}

impl Lane {
    /// Begins lane `ix`, whose last marker has sequence `last`.
    ///
    /// # Errors
    /// The connection is closed.
    pub async fn open(shared: Arc<Shared>, ix: usize, last: u64) -> Result<Lane, ApiError> {
        let inbox = shared.api.connection().new_inbox();
        let answers = shared.api.connection().subscribe(format!("{inbox}.>")).await;
        let subject = shared.subjects.lane(&shared.options.node, ix);
        let life = shared.life.clone();
        Ok(Lane {
            marker: Marker { subject, last, id: String::new() },
            life,
            tries: 0,
            sent: Vec::new(),
            answers: answers.map_err(|_| ApiError::Silence)?,
            inbox,
            tombstones: Tombstones::default(),
            ready: VecDeque::new(),
            answers_due: InOrder::default(),
            begun: None,
            alone: 0,
            fenced: false,
            shared,
            ix,
        })
    }

    /// Works until the store is closed.
    pub async fn run(mut self) {
        let shared = self.shared.clone();
        let mut closed = shared.closed.subscribe();
        loop {
            self.prepare();
            let mut group = self.next_group();
            if group.commits.is_empty() {
                tokio::select! {
                    () = shared.lanes[self.ix].rung() => continue,
                    _ = closed.wait_for(|closed| *closed) => break,
                }
            }
            tokio::select! {
                () = self.settle(&mut group) => {}
                _ = closed.wait_for(|closed| *closed) => {
                    let left = group.commits.drain(..).chain(self.ready.drain(..));
                    let left = left.map(|c| unknown_of(c.asker)).collect();
                    self.report(left);
                    break;
                }
            }
        }
    }

    fn report(&mut self, answers: Vec<Answer>) {
        let mut due = Vec::with_capacity(answers.len());
        for mut answer in answers {
            if answer.asker.more {
                if matches!(answer.result, CommitResult::Done { .. }) {
                    self.answers_due.behind = self.answers_due.behind.max(answer.behind);
                    self.begun = Some(answer.asker.place);
                    continue;
                }
                // The portions behind it do not follow.
                let place = answer.asker.place;
                let last = self.ready.iter().rfind(|commit| commit.asker.place == place);
                answer.asker = last.map_or(answer.asker, |commit| commit.asker);
                self.ready.retain(|commit| commit.asker.place != place);
            }
            if self.begun == Some(answer.asker.place) && matches!(answer.result, CommitResult::Refused(_)) {
                // Some of it is stored, which a refusal would deny.
                answer.result = CommitResult::Unknown;
            }
            due.push(answer);
        }
        self.shared.report(self.answers_due.pass(due));
    }

    /// Makes messages of what came in.
    fn prepare(&mut self) {
        let shared = self.shared.clone();
        let requests = shared.lanes[self.ix].take();
        if requests.is_empty() {
            return;
        }
        let registry = shared.registry.load();
        let context = Context {
            subjects: &shared.subjects,
            registry: &registry,
            max_age: shared.options.max_age,
            now: (shared.options.clock)(),
            max_payload: shared.api.connection().max_payload(),
        };
        let full = shared.is_full();
        let reserve_used = full && shared.health().free_bytes == 0;
        let mut refused = Vec::new();
        for mut r in requests {
            r.asker.place = self.answers_due.place();
            let commits = if full && r.writes.iter().any(|write| needs_space(write, reserve_used)) {
                Err(Refusal::Full)
            } else {
                commits_of(shared.format, r.asker, r.writes, &context)
            };
            match commits {
                Ok(commits) => self.ready.extend(commits),
                Err(refusal) => refused.push(refusal_of(r.asker, refusal)),
            }
        }
        self.report(refused);
    }

    fn next_group(&mut self) -> Group {
        let mut group = Group::default();
        while let Some(next) = self.ready.front() {
            let full = group.commits.len() >= MAX_MESSAGES
                || (self.alone > 0 && !group.commits.is_empty())
                // A portion may be refused, and then the next one must not be done.
                || group.commits.last().is_some_and(|commit| commit.asker.more);
            if full || !group.takes(next, self.shared.options.batch_bytes) {
                break;
            }
            group.push(self.ready.pop_front().unwrap_or_else(|| unreachable!("it was just seen")));
        }
        self.alone = self.alone.saturating_sub(1);
        group
    }

    /// Sends a group until it is known how each of its commits ended, and reports it.
    async fn settle(&mut self, group: &mut Group) {
        let (shared, part) = (Arc::clone(&self.shared), format!("lane {}", self.ix));
        let mut fault = Fault::of(&shared, &part);
        let mut pause = Pause::default();
        // A former try of this group may still be on its way.
        let mut silent = false;
        let mut incomplete = 0;
        self.name();
        self.refuse_deleted(group).await;
        while !group.commits.is_empty() {
            if group.commits.iter().all(Commit::is_empty) {
                // Nothing to write: done as soon as all before it.
                return self.done(group, self.marker.last, 0);
            }
            let (batch, first) =
                shared.format.compose(group, &self.marker, &|subject| self.tombstones.get(subject));
            let count = batch.len();
            let sent = Instant::now();
            match self.send(batch).await {
                Sent::Done(last) => {
                    // Not for cursors alone, which a replay itself moves.
                    if group.commits.iter().any(|commit| commit.told.is_some()) {
                        self.shared.pace.stored(sent.elapsed());
                    }
                    fault.clear();
                    return self.done(group, last, count - first);
                }
                Sent::Miscounted(last) => {
                    tracing::error!(
                        part,
                        count,
                        "store: batch stored with the wrong length; not acknowledging it"
                    );
                    self.marker.last = last;
                    return self.report(group.commits.drain(..).map(|c| unknown_of(c.asker)).collect());
                }
                Sent::Conflict => {
                    if let Some(last) = self.resolve(group).await {
                        fault.clear();
                        return self.done(group, last, count - first);
                    }
                    if self.fenced {
                        self.refuse_deleted(group).await;
                    }
                    pause.wait().await;
                }
                Sent::Silence => {
                    silent = true;
                    fault.raise("the stream is not responding");
                }
                Sent::Again(why) => {
                    fault.raise(why);
                    pause.wait().await;
                }
                Sent::Incomplete(why) if incomplete < INCOMPLETE_TIMES[1] => {
                    incomplete += 1;
                    if incomplete > INCOMPLETE_TIMES[0] {
                        fault.raise(why);
                    }
                    pause.wait().await;
                }
                sent @ (Sent::Refused(..) | Sent::Incomplete(_)) => {
                    if silent && let Some(last) = self.seal().await {
                        return self.done(group, last, count - first);
                    }
                    let (refusal, why) = match sent {
                        Sent::Refused(refusal, why) => (refusal, why),
                        Sent::Incomplete(why) => (Refusal::Unavailable, why),
                        _ => unreachable!("the pattern"),
                    };
                    fault.clear();
                    tracing::warn!(part, why, commits = group.commits.len(), "store: a batch was refused");
                    return self.refuse(group, &refusal);
                }
            }
        }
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
        let refused: Vec<Answer> =
            refused.map(|commit| refusal_of(commit.asker, Refusal::Unavailable)).collect();
        drop(deletions);
        if !refused.is_empty() {
            self.name();
            *group = Group::of(std::mem::take(&mut group.commits));
            self.report(refused);
        }
    }

    /// The next batch gets a name of its own.
    fn name(&mut self) {
        self.tries += 1;
        self.marker.id = format!("{}.{}", self.life, self.tries);
        self.sent.clear();
    }

    /// One of the group is to blame: each goes alone. A lone one is refused.
    fn refuse(&mut self, group: &mut Group, refusal: &Refusal) {
        let commits = std::mem::take(&mut group.commits);
        if commits.len() > 1 {
            self.alone = commits.len();
            commits.into_iter().rev().for_each(|commit| self.ready.push_front(commit));
            return;
        }
        let refused = commits.into_iter().map(|c| refusal_of(c.asker, refusal.clone()));
        self.report(refused.collect());
    }

    /// Reports a group whose batch was applied: its marker has sequence `last`, and `behind` messages of the batch, with the
    /// marker, follow its unnumbered ones.
    fn done(&mut self, group: &mut Group, last: u64, behind: usize) {
        self.marker.last = last;
        self.shared.learn(last);
        let bytes: usize = group.commits.iter().map(Commit::stored_bytes).sum();
        self.shared.spend(bytes as u64);
        let mut next = last + 1 - behind as u64;
        self.shared.format.stored(&self.shared, group, next);
        let mut answers = Vec::with_capacity(group.commits.len());
        for commit in std::mem::take(&mut group.commits) {
            let behind = commit.told.map_or(0, |part| next + part as u64);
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
            answers.push(Answer { asker: commit.asker, result, behind });
        }
        self.report(answers);
    }

    /// A condition failed: refuses those commits whose conditions do not hold. Returns the marker's sequence if an
    /// earlier try of the group was applied after all.
    async fn resolve(&mut self, group: &mut Group) -> Option<u64> {
        let mut subjects: Vec<&str> = group.required().map(String::as_str).collect();
        subjects.push(&self.marker.subject);
        let found = last_of(&self.shared, &subjects).await;
        if self.adopt(found.get(&self.marker.subject)) {
            return Some(self.marker.last);
        }
        let (mut left, mut refused) = (Vec::new(), Vec::new());
        for commit in std::mem::take(&mut group.commits) {
            match failed(&commit, &found) {
                Some(conflict) => refused.push(refusal_of(commit.asker, conflict)),
                None => left.push(commit),
            }
        }
        for condition in left.iter().flat_map(|c| &c.conditions).filter(|c| c.expect == Expect::Absent) {
            match found.get(&condition.subject) {
                Some(tombstone) => self.tombstones.insert(condition.subject.clone(), tombstone.seq),
                None => self.tombstones.remove(&condition.subject),
            }
        }
        if !refused.is_empty() {
            // What is left is another batch.
            self.name();
        }
        *group = Group::of(left);
        self.report(refused);
        None
    }

    /// Takes over the marker that the stream has; true if it ends the batch under way.
    fn adopt(&mut self, marker: Option<&Stored>) -> bool {
        let last = marker.map_or(0, |m| m.seq);
        if last == self.marker.last {
            return false;
        }
        if let Some((replaced, id)) = marker.and_then(super::deletions::replaced_by_fence) {
            // If the batch was stored before the fence, the next batch meets the fence again.
            self.fenced = id != self.marker.id;
            self.marker.last = if self.fenced { last } else { replaced };
            return !self.fenced;
        }
        let is_ours = marker.is_some_and(|m| m.body == self.marker.id.as_bytes());
        if !is_ours && marker.is_some_and(|m| !m.body.starts_with(self.life.as_bytes())) {
            tracing::error!(
                node = self.shared.options.node,
                "store: another process writes under the name of this node: give each its own node.name"
            );
        }
        self.marker.last = last;
        is_ours
    }

    /// Writes the marker alone, so that no earlier try of the group can come late. Returns the marker's sequence if one
    /// was applied.
    async fn seal(&mut self) -> Option<u64> {
        let mut pause = Pause::default();
        let id = self.marker.id.clone();
        // What became of the batch is told by the marker from now on.
        self.sent.clear();
        loop {
            let seal = Marker { id: format!("{id}.sealed"), ..self.marker.clone() };
            match self.send(vec![seal.publish()]).await {
                Sent::Done(last) | Sent::Miscounted(last) => {
                    self.marker.last = last;
                    return None;
                }
                Sent::Conflict => {
                    let subject = self.marker.subject.clone();
                    let found = last_of(&self.shared, &[&subject]).await;
                    let marker = found.get(&subject);
                    if self.adopt(marker) {
                        return Some(self.marker.last);
                    }
                    if marker.is_some_and(|m| m.body == seal.id.as_bytes()) {
                        return None;
                    }
                }
                Sent::Silence | Sent::Again(_) | Sent::Incomplete(_) | Sent::Refused(..) => {}
            }
            pause.wait().await;
        }
    }

    /// Sends a batch once, and waits for its end.
    async fn send(&mut self, batch: Vec<Publish>) -> Sent {
        self.tries += 1;
        let (count, tries) = (batch.len(), self.tries);
        self.sent.push((tries, Instant::now()));
        // The server stages batches by id alone, so the id must be unique across lanes and processes.
        let id = format!("{}.{}.{tries}", self.life, self.ix);
        let connection = self.shared.api.connection();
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
            let subject = self.shared.api.address(subject);
            // The first one is answered as well: if the server takes no batch now, only that answer says why.
            let reply = (last || i == 0)
                .then(|| format!("{}.{tries}.{}", self.inbox, if last { "end" } else { "begin" }));
            let sent = connection.send(subject, reply, headers, body).await;
            match sent.map_err(|e| (e.kind(), e)) {
                Ok(()) => {}
                Err((PublishErrorKind::Send, error)) => return Sent::Again(error.to_string()),
                Err((_, error)) => return Sent::Refused(Refusal::TooLarge, error.to_string()),
            }
        }
        self.outcome(tries, count).await
    }

    async fn outcome(&mut self, tries: u64, count: usize) -> Sent {
        let sent = Instant::now();
        loop {
            // What comes late meanwhile makes it longer.
            let until = sent + self.shared.api.patience().now();
            let Ok(next) = tokio::time::timeout_at(until, self.answers.next()).await else {
                return Sent::Silence;
            };
            let Some(message) = next else {
                // The connection is closed for good, which only the end of the store does.
                tokio::time::sleep(Duration::from_millis(100)).await;
                return Sent::Silence;
            };
            let mut tail = message.subject.as_str().rsplit('.');
            let (is_end, of) = (tail.next() == Some("end"), tail.next());
            let of = of.and_then(|n| n.parse::<u64>().ok());
            let Some((of, asked)) = self.sent.iter().find(|(n, _)| Some(*n) == of).copied() else { continue };
            self.shared.api.patience().answered(asked.elapsed());
            if !is_end && message.payload.is_empty() && message.status.is_none() {
                continue;
            }
            let answer = answer_of(&message);
            if of != tries && answer.is_err() {
                // An earlier try came to nothing. The latest one may still be applied.
                continue;
            }
            return match answer {
                Ok(answer) => acknowledged(&answer, count),
                Err(ApiError::Refused { code: WRONG_SEQUENCE | KEY_BUSY, .. }) => Sent::Conflict,
                Err(ApiError::Refused { code: INCOMPLETE, text }) => Sent::Incomplete(text),
                Err(ApiError::Refused { code, text }) => match classify(code, &text) {
                    Some(refusal) => Sent::Refused(refusal, format!("{text} ({code})")),
                    None => Sent::Again(format!("{text} ({code})")),
                },
                Err(error) => Sent::Again(error.to_string()),
            };
        }
    }
}

/// Checks the server's acknowledgement of a batch of `count` messages. A single message has no count.
fn acknowledged(ack: &serde_json::Value, count: usize) -> Sent {
    match ack["seq"].as_u64() {
        None => Sent::Silence,
        Some(last) if ack["count"].as_u64().unwrap_or(1) == count as u64 => Sent::Done(last),
        Some(last) => Sent::Miscounted(last),
    }
}

fn refusal_of(asker: Asker, refusal: Refusal) -> Answer {
    Answer { asker, result: CommitResult::Refused(refusal), behind: 0 }
}

/// The first condition of a commit that does not hold.
fn failed(commit: &Commit, found: &HashMap<String, Stored>) -> Option<Refusal> {
    commit.conditions.iter().find_map(|condition| {
        let current = found.get(&condition.subject).filter(|s| !s.is_removal()).map(|s| Seq(s.seq));
        let holds = match condition.expect {
            Expect::Any => true,
            Expect::Absent => current.is_none(),
            Expect::Revision(_) => Expect::Revision(current.unwrap_or_default()) == condition.expect,
        };
        (!holds).then_some(Refusal::Conflict { part: condition.part, current })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_acknowledgement_must_count_the_whole_batch() {
        assert!(matches!(acknowledged(&json!({ "seq": 9, "count": 3 }), 3), Sent::Done(9)));
        assert!(matches!(acknowledged(&json!({ "seq": 9 }), 1), Sent::Done(9)));
        assert!(matches!(acknowledged(&json!({ "seq": 9, "count": 2 }), 3), Sent::Miscounted(9)));
    }
}
