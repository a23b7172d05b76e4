//! Commits a message together with keys, such as a QoS 2 packet ID. The message is first stored with the keys, as an outbox
//! entry, and then forwarded to its partition with a receipt that must not exist yet. Any edge can therefore forward it, and
//! only one succeeds.
//!
//! An entry is *dependent* if it writes no key and follows a QoS 1 message of its publisher and topic that is not stored yet.
//! Forwarding it could reorder the two, so other edges cancel it instead, and the client sends both again.

use super::commit::{Admitted, Reply};
use super::writer::Item;
use crate::api::{Api, ApiError};
use crate::log::Log;
use crate::log::format::names::Names;
use crate::log::format::pack::{self, ANY_TENANT};
use crate::log::format::records::EpochId;
use crate::log::streams::batch::{self, MAX_PUTS, Put};
use crate::log::streams::scan::{Scan, latest, retry};
use crate::shared::{CommitOrigin, Request};
use crate::wire::Stored;
use futures_util::future::try_join_all;
use mast_base::sync::lock;
use mast_core::ids::{OpId, ShardIx};
use mast_core::message::{Message, QoS};
use mast_core::store::key::{Key, Space};
use mast_core::store::port::{CommitResult, CommittedEntry, Expect, Refusal, Write};
use mast_core::store::position::{Partition, Seq};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;

/// Forwarded entries are deleted in batches at this interval.
const CLEAN_INTERVAL: Duration = Duration::from_millis(50);
/// How long a sweep waits for a running edge to forward its own entries before the sweep forwards them.
const OWNER_TIMEOUT: Duration = Duration::from_secs(30);
/// Unstored messages are tracked in this many slots, by a hash of publisher and topic. A collision only makes an entry
/// dependent unnecessarily.
const SLOTS: usize = 4096;
/// The end of a dependent entry's key.
const DEPENDENT: &str = "-dependent";

/// A guard that marks its slot as having an unstored message until it is dropped.
#[derive(Clone, Default)]
pub(in crate::log) struct Unstored(Arc<()>);

type KeysResult = Arc<OnceLock<CommitResult>>;

/// A message's outbox entry.
pub(in crate::log) struct Entry {
    subject: String,
    /// The result of the commit that stores the entry and its keys. Empty until that commit completes.
    stored: KeysResult,
    /// The partition and the sequence of its epoch record when the entry was last known to be unforwarded. A receipt is
    /// not trimmed before its epoch ends, so within this epoch the receipt's condition prevents duplicates. In a later
    /// one, [`verify`] must check the entry again. `None` for an entry that was read from the store.
    verified: Option<EpochId>,
}

impl Entry {
    pub fn is_dependent(&self) -> bool {
        self.subject.ends_with(DEPENDENT)
    }

    pub fn result(&self) -> Option<&CommitResult> {
        self.stored.get()
    }

    /// The subject of the entry's receipt in a partition.
    pub fn receipt(&self, names: &Names, partition: Partition) -> String {
        names.in_partition(
            partition,
            &format!("receipt.{}", self.subject.rsplit('.').next().unwrap_or_default()),
        )
    }
}

#[derive(Default)]
pub(in crate::log) struct Outbox {
    /// The commits whose entries are being written to the state bucket, and where to put each result.
    staged: Mutex<HashMap<(ShardIx, OpId), KeysResult>>,
    /// The subjects of entries that have been forwarded and can be deleted.
    forwarded: Mutex<BTreeSet<String>>,
    changed: Notify,
    /// A slot has unstored messages while clones of its guard exist.
    slots: OnceLock<Vec<Unstored>>,
}

impl Outbox {
    fn slot(&self, message: &Message) -> &Unstored {
        let slots =
            self.slots.get_or_init(|| std::iter::repeat_with(Unstored::default).take(SLOTS).collect());
        &slots[(crc32fast::hash(message.topic().as_bytes()) as usize ^ message.publisher.0 as usize) % SLOTS]
    }

    /// Counts the message as unstored until the returned guard is dropped.
    pub fn track(&self, message: &Message) -> Unstored {
        self.slot(message).clone()
    }

    /// Whether this is a QoS 1 message that may follow an unstored one of the same publisher and topic.
    pub fn has_unstored(&self, message: &Message) -> bool {
        message.qos == QoS::AtLeastOnce && Arc::strong_count(&self.slot(message).0) > 1
    }

    /// Schedules the deletion of an entry that has been forwarded.
    pub fn forwarded(&self, entry: Entry) {
        lock(&self.forwarded).insert(entry.subject);
        self.changed.notify_one();
    }
}

impl Log {
    /// Commits the keys of `request`, with an outbox entry in place of each message. `token` is that of their tenant.
    pub(in crate::log) fn stage(
        &self,
        token: &str,
        dependent: bool,
        mut request: Request,
    ) -> Result<Vec<Entry>, Refusal> {
        let session = request.writes.iter().find_map(|write| match write {
            Write::Put { key, .. } | Write::Delete { key, .. } | Write::Check { key, .. } => {
                key.split().filter(|(space, ..)| *space == Space::Session)
            }
            Write::Append(_) => None,
        });
        let client = session.map(|(_, _, client)| client.to_vec()).unwrap_or_default();
        // An entry's key is unique. Without a condition of its own, the entry can carry the check of the session's record.
        let checks_record = request
            .writes
            .iter()
            .any(|write| matches!(write, Write::Check { expect: Expect::Revision(_), .. }));
        let stored = KeysResult::default();
        let mut entries = Vec::new();
        for write in &mut request.writes {
            let Write::Append(append) = &*write else { continue };
            let id = format!(
                "{}-{}{}",
                self.state.life,
                self.writes.state.connection().unique_id(),
                if dependent { DEPENDENT } else { "" }
            );
            let key = Key::new(
                Space::Outbox,
                crate::log::format::names::tenant_name(token),
                &[client.as_slice(), id.as_bytes()],
            );
            let partition = self.commits.writers.generation().partition_of(token, append.message.topic());
            let subject = self.names().state.key(&key).ok_or(Refusal::TooLarge)?;
            let verified = Some(EpochId { partition, seq: self.feeds.epoch(partition).seq });
            entries.push(Entry { subject, stored: Arc::clone(&stored), verified });
            let mut message = Vec::new();
            pack::push(&mut message, None, append);
            *write = Write::Put {
                key,
                value: [token.as_bytes(), b" ", &message].concat().into(),
                expect: if checks_record { Expect::Any } else { Expect::Absent },
            };
        }
        let commit = (request.asker.shard, request.asker.op);
        lock(&self.commits.outbox.staged).insert(commit, stored);
        self.state.push(request).inspect_err(|_| drop(lock(&self.commits.outbox.staged).remove(&commit)))?;
        Ok(entries)
    }

    /// Takes the result of a commit with an outbox entry. Returns false for other commits.
    pub(crate) fn keys_stored(&self, asker: CommitOrigin, result: &CommitResult) -> bool {
        let Some(stored) = lock(&self.commits.outbox.staged).remove(&(asker.shard, asker.op)) else {
            return false;
        };
        stored.get_or_init(|| result.clone());
        self.commits.writers.wake_all();
        true
    }
}

/// Removes and returns the items that have already been forwarded, in cases where the receipt's condition cannot detect
/// that: the receipt is in a closed partition, or may have been trimmed. `epoch` is the target partition's current one.
pub(in crate::log) async fn verify(
    log: &Log,
    epoch: EpochId,
    items: &mut Vec<Item>,
) -> Result<Vec<Item>, ApiError> {
    let (layout, mut subjects, mut receipts) =
        (log.catalog.layout.borrow().clone(), Vec::new(), BTreeMap::<_, BTreeMap<_, _>>::new());
    for item in items.iter() {
        let Some(entry) = item.entry.as_ref().filter(|entry| entry.verified != Some(epoch)) else { continue };
        subjects.push(entry.subject.clone());
        let partitions = layout
            .generations
            .iter()
            .map(|generation| generation.partition_of(&item.token, item.append.message.topic()));
        for closed in partitions.filter(|partition| *partition < epoch.partition) {
            receipts
                .entry(closed)
                .or_default()
                .insert(entry.receipt(log.names(), closed), entry.subject.clone());
        }
    }
    if subjects.is_empty() {
        return Ok(Vec::new());
    }
    // Receipts are read first, because one is trimmed only after its entry was deleted.
    let mut forwarded = BTreeSet::new();
    for (closed, mut entries) in receipts {
        let receipts = Vec::from_iter(entries.keys().cloned());
        let found = latest(
            &log.reads.partition(closed),
            &receipts,
            &log.names().epoch(closed),
            log.feeds.epoch(closed).seq,
        )
        .await?;
        forwarded.extend(found.keys().filter_map(|receipt| entries.remove(receipt)));
    }
    let stored = log.keys(&subjects, log.state_revision().await?).await?;
    forwarded
        .extend(subjects.into_iter().filter(|subject| stored.get(subject).is_none_or(Stored::is_removal)));
    items.iter_mut().flat_map(|item| &mut item.entry).for_each(|entry| entry.verified = Some(epoch));
    Ok(items
        .extract_if(.., |item| item.entry.as_ref().is_some_and(|entry| forwarded.contains(&entry.subject)))
        .collect())
}

/// Forwards and deletes the outbox entries among `keys`, oldest first.
pub(in crate::log) async fn forward(log: &Log, mut keys: Vec<Stored>) -> Result<(), ApiError> {
    let prefix = log.names().in_state("outbox.");
    keys.retain(|stored| stored.subject.starts_with(&prefix) && !stored.is_removal());
    keys.sort_by_key(|stored| stored.seq);
    let mut waiting = Vec::new();
    for stored in &keys {
        let mut parts = stored.body.splitn(2, |byte| *byte == b' ');
        let token = String::from_utf8_lossy(parts.next().unwrap_or_default()).into();
        let Some(CommittedEntry { append, .. }) =
            pack::unpack(parts.next().unwrap_or_default(), ANY_TENANT, Seq(0)).next()
        else {
            mast_base::error!(key = stored.subject, "store: deleting an unreadable outbox entry");
            continue;
        };
        let (sender, done) = oneshot::channel();
        let entry = Entry {
            subject: stored.subject.clone(),
            stored: Arc::new(CommitResult::Done { last: Seq(stored.seq) }.into()),
            verified: None,
        };
        log.commits.writers.push(Item {
            token,
            append,
            reply: Reply::Helper(sender),
            entry: Some(entry),
            condition: None,
            _unstored: None,
            _admitted: Admitted::default(),
        });
        waiting.push(done);
    }
    try_join_all(waiting).await.map_err(|_| ApiError::closed())?;
    delete(&log.writes.state, keys.into_iter().map(|stored| stored.subject).collect()).await
}

/// Returns once no outbox entry has a revision after `after` and up to `upto`. Entries of stopped edges are forwarded
/// immediately, and those of running edges after [`OWNER_TIMEOUT`].
pub(in crate::log) async fn sweep(log: &Log, after: u64, upto: u64) -> Result<(), ApiError> {
    let deadline = tokio::time::Instant::now() + OWNER_TIMEOUT;
    loop {
        let running = if deadline.elapsed().is_zero() { log.readers.running() } else { Vec::new() };
        let mut scan = Scan::new(&log.reads.state, [(log.names().in_state("outbox.>"), after)], upto);
        let mut left = 0;
        while let Some(mut page) = scan.next().await? {
            left += page
                .extract_if(.., |stored| {
                    !stored.is_removal() && running.iter().any(|(_, run)| stored.subject.contains(run))
                })
                .count();
            forward(log, page).await?;
        }
        if left == 0 {
            return Ok(());
        }
        sleep(2 * CLEAN_INTERVAL).await;
    }
}

async fn delete(bucket: &Api, subjects: BTreeSet<String>) -> Result<(), ApiError> {
    // An entry is verified before it is forwarded, so a short tombstone is enough.
    let puts = Vec::from_iter(subjects.into_iter().map(|subject| Put::tombstone(subject, "").expiring(1)));
    for puts in puts.chunks(MAX_PUTS) {
        retry(|| batch::send(bucket, puts)).await?;
    }
    Ok(())
}

/// Deletes the entries that this edge has forwarded.
pub(in crate::log) async fn clean(log: Arc<Log>) {
    loop {
        log.commits.outbox.changed.notified().await;
        sleep(CLEAN_INTERVAL).await;
        let forwarded = std::mem::take(&mut *lock(&log.commits.outbox.forwarded));
        if let Err(error) = delete(&log.writes.state, forwarded).await {
            mast_base::debug!(%error, "store: failed to delete outbox entries; the janitor will");
        }
    }
}
