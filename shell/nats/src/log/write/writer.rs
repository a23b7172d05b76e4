//! Appends an edge's messages to a partition, one atomic batch at a time. A batch has these conditions:
//!
//! - The edge's *guard* must be unchanged. It is an empty message that is rewritten with the partition's epoch record,
//!   so a batch cannot apply after the epoch has changed, for example because the partition was closed.
//! - The edge's previous marker, the message that ends each batch, must still be the last. A retry therefore cannot
//!   apply twice, and an abandoned batch cannot apply late.
//! - A message that comes from the [`outbox`] is written with a *receipt*, which must not exist yet, so only one edge
//!   stores it.
//! - A retained update that [bypasses the outbox](super::replacement) must still replace the update that was read before.
//!
//! After a conflict, the writer reads the epoch, the marker and the receipts to learn which condition failed. Messages
//! that match a configured telemetry filter are combined into packs, many to one stream message, and others into
//! [bursts](burst).

use super::commit::{Admitted, Completion, Reply};
use super::replacement::Condition;
use super::{burst, outbox};
use crate::api::{Api, ApiError, Backoff};
use crate::log::format::names::tenant_name;
use crate::log::format::pack;
use crate::log::format::records::{Epoch, EpochId, Generation};
use crate::log::streams::batch::{self, INCOMPLETE, MAX_BYTES, MAX_PUTS, Put, is_conflict, is_transient};
use crate::log::streams::epochs;
use crate::log::streams::scan::{last_of, latest};
use crate::log::{Log, LogSettings};
use crate::refusal::classify;
use crate::wire::Stored;
use mast_base::sync::lock;
use mast_core::message::QoS;
use mast_core::store::port::{Append, CommitResult, Refusal};
use mast_core::store::position::{Partition, Seq};
use mast_core::topic::matches;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The most queued messages that are considered for one batch.
const MAX_ITEMS: usize = 8192;
/// For a larger batch, a fence costs less than finding out whether it needs one.
const MAX_ITEMS_WITHOUT_FENCE: usize = 64;
/// A batch is refused once the server has reported more often than this that it missed the batch's start.
const MAX_INCOMPLETE: u32 = 40;

/// A message on its way to the log.
pub(in crate::log) struct Item {
    /// The tenant's token.
    pub token: Arc<str>,
    pub append: Append,
    pub reply: Reply,
    /// The message's outbox entry, if its commit also has keys.
    pub entry: Option<outbox::Entry>,
    pub condition: Option<Condition>,
    /// Held while later outbox entries must not overtake this message.
    pub _unstored: Option<outbox::Unstored>,
    pub _admitted: Admitted,
}

impl Item {
    /// Whether this is a dependent outbox entry that is being forwarded on behalf of its original commit. Its receipt
    /// is then written without the message, which stops the original edge from storing the message too.
    fn is_cancelled(&self) -> bool {
        matches!(self.reply, Reply::Helper(_)) && self.entry.as_ref().is_some_and(outbox::Entry::is_dependent)
    }
}

#[derive(Default)]
struct Queues {
    generation: Generation,
    items: BTreeMap<Partition, VecDeque<Item>>,
    /// The partitions whose writer last found nothing to write. Any other writer looks at its queue again without a wakeup.
    idle: BTreeSet<Partition>,
}

/// The messages that wait for each partition.
#[derive(Default)]
pub(in crate::log) struct Writers {
    queues: Mutex<Queues>,
    changed: watch::Sender<()>,
    was_active: AtomicBool,
}

impl Queues {
    fn push(&mut self, item: Item) -> Partition {
        let partition = self.generation.partition_of(&item.token, item.append.message.topic());
        self.items.entry(partition).or_default().push_back(item);
        partition
    }
}

impl Writers {
    pub fn generation(&self) -> Generation {
        lock(&self.queues).generation
    }

    pub fn push(&self, item: Item) {
        let mut queues = lock(&self.queues);
        let partition = queues.push(item);
        let was_idle = queues.idle.remove(&partition);
        drop(queues);
        if was_idle {
            self.wake_all();
        }
    }

    /// Whether a write has been attempted since the last call, even a failed one.
    pub fn take_was_active(&self) -> bool {
        self.was_active.swap(false, Ordering::Relaxed)
    }

    pub fn wake_all(&self) {
        self.changed.send_replace(());
    }

    /// Moves the waiting messages to a new generation. The previous one's writers must have ended.
    pub fn switch(&self, generation: Generation) {
        let mut queues = lock(&self.queues);
        queues.generation = generation;
        queues.idle.clear();
        for item in std::mem::take(&mut queues.items).into_values().flatten() {
            queues.push(item);
        }
    }

    /// Takes the messages that can be written. One whose keys are not stored yet delays only its own publisher and topic.
    fn take(&self, partition: Partition) -> Vec<Item> {
        let mut ready = Vec::new();
        let mut delayed = Vec::new();
        let mut publishers = HashSet::new();
        let mut topics = HashSet::new();
        let mut queues = lock(&self.queues);
        let queue = queues.items.entry(partition).or_default();
        for item in queue.drain(..queue.len().min(MAX_ITEMS)) {
            let message = &item.append.message;
            if item.entry.as_ref().is_some_and(|entry| entry.result().is_none())
                || !delayed.is_empty()
                    && (publishers.contains(&message.publisher) || topics.contains(message.topic()))
            {
                publishers.insert(message.publisher);
                topics.insert(message.topic().to_owned());
                delayed.push(item);
            } else {
                ready.push(item);
            }
        }
        delayed.into_iter().rev().for_each(|item| queue.push_front(item));
        if ready.is_empty() {
            queues.idle.insert(partition);
        }
        ready
    }

    /// Returns unfinished items to the front of the queue, in their original order.
    fn put_back(&self, partition: Partition, items: Vec<Item>) {
        let mut queues = lock(&self.queues);
        let queue = queues.items.entry(partition).or_default();
        items.into_iter().rev().for_each(|item| queue.push_front(item));
    }
}

/// A stream message of a batch that is being built.
enum Part {
    Single(Put),
    Pack { subject: String, body: Vec<u8>, count: usize },
}

#[derive(Default)]
struct Batch {
    puts: Vec<Put>,
    /// For each item: the index of its stream message in the batch, and its index in that message's pack.
    places: Vec<(usize, usize)>,
    /// The subjects of the receipts that the batch writes.
    receipts: Vec<String>,
    /// The subjects of the conditional retained updates, with the sequences that they replace.
    replaced: BTreeMap<String, u64>,
    /// The marker's body, which identifies this batch.
    id: String,
    /// A fence precedes the marker, because this edge's shards have to see the messages before their commits complete.
    has_fence: bool,
}

enum Outcome {
    /// The marker has this sequence.
    Stored(u64),
    /// No attempt was or will be stored. The map holds the receipts, marker and epoch record that exist, by subject.
    Conflict(BTreeMap<String, Stored>),
    Failed(CommitResult),
}

fn order_key(message: &mast_core::message::Message) -> (u64, &str) {
    let topic = message.topic();
    (message.publisher.0, topic.match_indices('/').nth(1).map_or(topic, |(end, _)| &topic[..end]))
}

/// The telemetry filter that an item's topic matches.
fn telemetry<'a>(settings: &'a LogSettings, item: &Item) -> Option<&'a String> {
    let filters = settings.telemetry.get(tenant_name(&item.token)).or_else(|| settings.telemetry.get(""))?;
    filters.iter().find(|filter| matches(filter, item.append.message.topic()))
}

fn is_packed(epoch: &Epoch, token: &str, filter: &str) -> bool {
    epoch.packed.get(token).is_some_and(|filters| filters.contains(filter))
}

/// This edge's writer for one partition.
struct Writer {
    log: Arc<Log>,
    partition: Partition,
    api: Api,
    /// The subject of this edge's batch markers.
    marker: String,
    /// The sequence of the last marker; 0 for none.
    last: u64,
    /// The epoch whose record had no room for more telemetry filters, unless some have been added since.
    full_epoch: Option<u64>,
}

impl Writer {
    /// Lists new telemetry filters in the epoch, so that feeds follow their packs from the first one.
    async fn declare_packs(&mut self, items: &[Item]) -> Result<(), ApiError> {
        let settings = self.log.settings.load_full();
        let epoch = self.log.feeds.epoch(self.partition);
        let used = items.iter().filter_map(|item| Some((&*item.token, telemetry(&settings, item)?)));
        let new: BTreeSet<(&str, &String)> =
            used.filter(|(token, filter)| !is_packed(&epoch, token, filter)).collect();
        if new.is_empty() || self.full_epoch == Some(epoch.seq) {
            return Ok(());
        }
        if json!([*epoch, new]).to_string().len() > pack::max_bytes(&self.api) {
            if self.full_epoch.is_none() {
                mast_base::warn!(
                    partition = self.partition.0,
                    "store: too many telemetry filters; further ones are stored unpacked"
                );
            }
            self.full_epoch = Some(epoch.seq);
            return Ok(());
        }
        self.full_epoch = None;
        let add = |epoch: &mut Epoch| {
            for (token, filter) in &new {
                epoch.packed.entry((*token).to_owned()).or_default().insert((*filter).clone());
            }
        };
        epochs::change_epoch(&self.log, self.partition, add).await
    }

    fn placeholder(&self) -> Part {
        Part::Single(Put::new(self.log.names().in_partition(self.partition, "cancelled"), ""))
    }

    /// Builds a batch of as many items as fit.
    fn compose(&self, epoch: &Epoch, guard: u64, items: &[Item]) -> Batch {
        let names = self.log.names();
        let settings = self.log.settings.load();
        let max_pack = pack::max_bytes(&self.api);
        let mut batch = Batch { id: self.api.connection().unique_id(), ..Batch::default() };
        let mut parts = Vec::new();
        let mut bytes = 0;
        // For each tenant token and telemetry filter, the index in `parts` of the pack that can take more messages.
        let mut open: BTreeMap<(&str, &str), usize> = BTreeMap::new();
        // While a pack is open: the last part that holds a message of each publisher and first two topic levels.
        let mut latest = std::collections::HashMap::new();
        // A conflict is resolved with one request that names all receipts, so they must fit: allow 128 bytes for each.
        let max_receipts = (max_pack / 128).min(400);
        let has_conditions = items.iter().any(|item| item.condition.is_some());
        let mut retained_topics = HashSet::new();
        let has_bursts = items.len() >= burst::LENGTH;
        while let rest @ [item @ Item { token, append, entry, condition, .. }, ..] =
            &items[batch.places.len()..]
        {
            // The server refuses a condition on a subject that the batch has already written.
            if has_conditions
                && append.retain
                && !retained_topics.insert((token, append.message.topic()))
                && condition.is_some()
            {
                break;
            }
            let receipt = entry.as_ref().map(|entry| entry.receipt(names, self.partition));
            if parts.len() + batch.receipts.len() >= MAX_PUTS
                || bytes >= MAX_BYTES
                || receipt.as_ref().is_some_and(|receipt| {
                    batch.receipts.len() >= max_receipts || batch.receipts.contains(receipt)
                })
            {
                break;
            }
            batch.receipts.extend(receipt);
            if condition.is_some() && parts.is_empty() {
                // A message can have only one condition, and the first has the guard.
                parts.push(self.placeholder());
            }
            if item.is_cancelled() {
                batch.places.push((parts.len(), 0));
                parts.push(self.placeholder());
                continue;
            }
            bytes += append.message.stored_size();
            // The pack that the message belongs in; `None` if it is stored singly.
            let key = telemetry(&settings, item)
                .filter(|filter| {
                    is_packed(epoch, token, filter) && !self.log.keeps_order_of(append.message.tenant)
                })
                .map(|filter| (&**token, &**filter));
            // A pack ends before a retained message, which is stored singly, so that the topic keeps its order. It also ends if this
            // message would overtake one that an ordered group may have under the same key.
            let mut unused = 0;
            let previous = if key.is_some() || !open.is_empty() {
                latest.entry(order_key(&append.message)).or_insert(0)
            } else {
                &mut unused
            };
            let fits = |at: &usize| {
                *at >= *previous
                    && matches!(&parts[*at], Part::Pack { body, count, .. } if *count < Seq::PACK && body.len() + append.message.stored_size() < max_pack)
            };
            if let Some(key) = key.filter(|key| append.retain || !open.get(key).is_none_or(fits)) {
                open.remove(&key);
            }
            let key = if append.retain { None } else { key };
            let Some(key) = key else {
                *previous = parts.len();
                if has_bursts
                    && let Some(body) = burst::encode(rest, max_pack)
                    && let Some(subject) = names.bursts(self.partition, token, append.message.topic())
                {
                    bytes += body.len() - append.message.stored_size();
                    batch.places.extend((0..burst::LENGTH).map(|index| (parts.len(), index)));
                    parts.push(Part::Single(Put::new(subject, body)));
                    continue;
                }
                batch.places.push((parts.len(), 0));
                let subject =
                    names.messages(self.partition, Some(append.retain), token, append.message.topic());
                let subject = subject.unwrap_or_default();
                parts.push(Part::Single(match condition {
                    Some(condition) => {
                        batch.replaced.insert(subject.clone(), condition.previous());
                        Put::message(subject, append).after(condition.previous())
                    }
                    None => Put::message(subject, append),
                }));
                continue;
            };
            let at = *open.entry(key).or_insert_with(|| {
                parts.push(Part::Pack {
                    subject: names.packs(self.partition, key.0, key.1),
                    body: Vec::new(),
                    count: 0,
                });
                parts.len() - 1
            });
            *previous = at;
            let Part::Pack { body, count, .. } = &mut parts[at] else { break };
            pack::push(body, None, append);
            batch.places.push((at, *count));
            *count += 1;
        }
        // The other conditions: the guard on the first message, the absence of each receipt, and the previous marker.
        let mut puts = parts.into_iter().map(|part| match part {
            Part::Single(put) => put,
            Part::Pack { subject, body, .. } => Put::new(subject, body),
        });
        batch.puts.extend(
            puts.next().map(|first| first.provided(names.guard(self.partition, self.log.node()), guard)),
        );
        batch
            .puts
            .extend(puts.chain(batch.receipts.iter().map(|receipt| Put::new(receipt.clone(), "").after(0))));
        batch.has_fence = self.may_be_announced(&items[..batch.places.len()]);
        batch.puts.extend(
            batch.has_fence.then(|| Put::new(names.marker(self.partition, self.log.node(), "fence"), "")),
        );
        batch.puts.push(Put::new(self.marker.clone(), batch.id.clone()).after(self.last));
        batch
    }

    /// Whether this edge's feed may carry one of the messages. If not, reading a fence back would only cost a delivery.
    fn may_be_announced(&self, items: &[Item]) -> bool {
        let selection = self.log.feeds.selection();
        let is_selected = |Item { token, append, .. }: &Item| {
            append.retain || selection.covers(token, append.message.topic())
        };
        items.len() > MAX_ITEMS_WITHOUT_FENCE || items.iter().any(is_selected)
    }

    /// Sends a batch until its outcome is known.
    async fn send(&mut self, epoch: &Epoch, batch: &Batch) -> Outcome {
        // `uncertain` becomes true once an attempt may have been stored without this writer knowing.
        let mut backoff = Backoff::default();
        let mut uncertain = false;
        let mut incomplete = 0;
        loop {
            let started = Instant::now();
            let error = match batch::send(&self.api, &batch.puts).await {
                Ok(last) => {
                    self.log.state.pace.stored(started.elapsed());
                    return Outcome::Stored(last);
                }
                Err(error) => error,
            };
            uncertain |= error == ApiError::Silence || error == batch::miscounted();
            incomplete += u32::from(matches!(error, ApiError::Refused { code: INCOMPLETE, .. }));
            match &error {
                _ if is_conflict(&error) => {
                    if let Some(outcome) = self.resolve(epoch, batch, uncertain).await {
                        return outcome;
                    }
                }
                ApiError::Refused { code, text } if !is_transient(&error) || incomplete > MAX_INCOMPLETE => {
                    mast_base::warn!(partition = self.partition.0, %error, "store: a batch was refused");
                    return Outcome::Failed(if uncertain {
                        CommitResult::Unknown
                    } else {
                        CommitResult::Refused(classify(*code, text).unwrap_or(Refusal::Unavailable))
                    });
                }
                _ => self.set_fault(Some(error.to_string())),
            }
            backoff.wait().await;
        }
    }

    /// Finds the condition that failed, which may show that an earlier attempt was stored. Returns `None` if the read
    /// fails or the replica does not show the cause yet; the batch is then sent again.
    async fn resolve(&mut self, epoch: &Epoch, batch: &Batch, uncertain: bool) -> Option<Outcome> {
        let anchor = self.log.names().epoch(self.partition);
        let min_seq =
            batch.replaced.values().fold(self.last.max(epoch.seq), |highest, seq| highest.max(*seq));
        // The marker is read after these, so it shows whether an earlier attempt has changed them.
        let updates = latest(&self.api, &Vec::from_iter(batch.replaced.keys().cloned()), &anchor, min_seq)
            .await
            .ok()?;
        let is_outdated = batch
            .replaced
            .iter()
            .any(|(subject, seq)| updates.get(subject).map_or(0, |update| update.seq) != *seq);
        if is_outdated {
            self.log.commits.conflicts.record();
        }
        let subjects = [&batch.receipts[..], std::slice::from_ref(&self.marker)].concat();
        let min_seq = updates.values().fold(min_seq, |highest, update| highest.max(update.seq));
        let found = latest(&self.api, &subjects, &anchor, min_seq).await.ok()?;
        let current = Epoch::read(found.get(&anchor)).ok()?;
        // A lagging replica could hide that an earlier attempt was stored.
        let marker = if uncertain {
            last_of(&self.api, &self.marker).await.ok()?
        } else {
            found.get(&self.marker).cloned()
        };
        self.log.readers.registered().await;
        let trimmed = self.log.trimmed().get(self.partition).in_stream() > epoch.seq;
        let new_epoch = current.seq != epoch.seq;
        self.log.feeds.set_epoch(self.partition, current);
        let previous = std::mem::replace(&mut self.last, marker.as_ref().map_or(0, |marker| marker.seq));
        match marker {
            Some(marker) if marker.body == batch.id => Some(Outcome::Stored(marker.seq)),
            // The batch may have been stored and trimmed since.
            None if uncertain && new_epoch && trimmed => Some(Outcome::Failed(CommitResult::Unknown)),
            _ => (new_epoch
                || is_outdated
                || previous != self.last
                || batch.receipts.iter().any(|receipt| found.contains_key(receipt)))
            .then_some(Outcome::Conflict(found)),
        }
    }

    fn set_fault(&self, what: Option<String>) {
        self.log.state.set_fault(&format!("partition {}", self.partition.0), what);
    }

    /// The completion of an item. With an outbox entry, its result is that of its keys.
    fn finish(&self, item: Item, result: CommitResult) -> Completion {
        let Some(entry) = item.entry else { return (item.reply, result) };
        let keys = entry.result().cloned().unwrap_or(CommitResult::Unknown);
        let cancelled = entry.is_dependent() && result == CommitResult::Unknown;
        if !matches!(keys, CommitResult::Done { .. }) {
            return (item.reply, keys);
        }
        self.log.commits.outbox.forwarded(entry);
        (item.reply, if cancelled { result } else { keys })
    }

    fn finish_all(&self, items: impl IntoIterator<Item = Item>, result: &CommitResult) {
        self.log.complete(items.into_iter().map(|item| self.finish(item, result.clone())));
    }

    /// Writes one batch and removes the items that are finished.
    async fn write(&mut self, items: &mut Vec<Item>) -> Result<(), ApiError> {
        // A message whose keys were not stored must not reach the log.
        let rejected = |item: &mut Item| {
            item.entry
                .as_ref()
                .is_some_and(|entry| !matches!(entry.result(), Some(CommitResult::Done { .. })))
        };
        self.finish_all(items.extract_if(.., rejected), &CommitResult::Unknown);
        self.declare_packs(items).await?;
        let epoch = self.log.feeds.epoch(self.partition);
        let epoch_id = EpochId { partition: self.partition, seq: epoch.seq };
        self.finish_all(outbox::verify(&self.log, epoch_id, items).await?, &CommitResult::Unknown);
        let is_outdated =
            |condition: &mut Condition| !condition.may_hold(epoch_id, &self.log.commits.conflicts);
        items.retain_mut(|item| item.condition.take_if(is_outdated).map(Condition::fail).is_none());
        if items.is_empty() || epoch.closed {
            return Ok(());
        }
        // This edge must be listed in the epoch before it can write. The items are retried afterwards.
        let Some(guard) = epoch.guard_of(self.log.node()) else {
            return epochs::change_epoch(&self.log, self.partition, |epoch| {
                epoch.writers.extend([self.log.node().to_owned()])
            })
            .await;
        };
        let batch = self.compose(&epoch, guard, items);
        match self.send(&epoch, &batch).await {
            Outcome::Stored(last) => {
                self.last = last;
                self.log.count_written(&items[..batch.places.len()], batch.puts.len());
                // A batch has consecutive sequences that end at `last`, so an item's place in it gives its log
                // sequence.
                let seq = |(put, index): &(usize, usize)| {
                    Seq::packed(self.partition, last + 1 + *put as u64 - batch.puts.len() as u64, *index)
                };
                // A QoS 0 message stays unfinished until it is announced, so that the next one does not overtake it.
                let paced = self.log.state.is_paced();
                let mut urgent = Vec::new();
                let mut others = Vec::new();
                for (item, place) in items.drain(..batch.places.len()).zip(&batch.places) {
                    let is_urgent = paced && item.append.message.qos > QoS::AtMostOnce;
                    let completion = self.finish(item, CommitResult::Done { last: seq(place) });
                    if is_urgent { &mut urgent } else { &mut others }.push(completion);
                }
                if batch.has_fence {
                    let fence = Seq::through(self.partition, last - 1);
                    self.log.stored(fence, others);
                    self.log.complete_soon(fence, urgent);
                } else {
                    self.log.complete(others.into_iter().chain(urgent));
                }
            }
            Outcome::Conflict(found) => {
                // An existing receipt means that the entry was already forwarded or cancelled. The other items are retried.
                let forwarded = |item: &mut Item| {
                    item.entry.as_ref().is_some_and(|entry| {
                        found.contains_key(&entry.receipt(self.log.names(), self.partition))
                    })
                };
                self.finish_all(items.extract_if(.., forwarded), &CommitResult::Unknown);
            }
            Outcome::Failed(result) => {
                // A message in the outbox is committed, so it is tried again.
                self.finish_all(items.extract_if(..batch.places.len(), |item| item.entry.is_none()), &result);
                sleep(Duration::from_millis(100)).await;
            }
        }
        Ok(())
    }
}

/// Writes to a partition until it is closed. The messages that arrive while one batch is being stored form the next.
pub(in crate::log) async fn run(log: Arc<Log>, partition: Partition) {
    let api = log.writes.partition(partition);
    let marker = log.names().marker(partition, log.node(), "batch");
    let mut writer = Writer { log: Arc::clone(&log), partition, api, marker, last: 0, full_epoch: None };
    let mut changed = log.commits.writers.changed.subscribe();
    while !log.feeds.epoch(partition).closed {
        let mut items = log.commits.writers.take(partition);
        if items.is_empty() {
            // The last attempt may have failed after it finished its items.
            writer.set_fault(None);
            changed.changed().await.unwrap_or_default();
            continue;
        }
        log.commits.writers.was_active.store(true, Ordering::Relaxed);
        let result = writer.write(&mut items).await;
        log.commits.writers.put_back(partition, items);
        writer.set_fault(result.as_ref().err().map(ToString::to_string));
        if result.is_err() {
            sleep(Duration::from_millis(500)).await;
        }
    }
    writer.set_fault(None);
}
