//! Announces the partitions to the shards. Each open partition has one consumer, filtered by this edge's interest.
//!
//! When the [interest](super::interest) or the partition's epoch changes the subjects to consume, the feed discards what it
//! has not announced yet and starts a new consumer at the announced position.
//!
//! The consumer also receives this edge's own fences. A batch with messages that local clients may want contains one, and
//! its commits complete when the feed passes that. Announced messages are also kept in a [ring](crate::ring).

use super::feed_filter::FeedFilter;
use super::feed_waste::{Change, FeedWaste};
use super::interest::{Interest, Selection};
use crate::link::digest::{Digest, OMITTED, omitted_subjects};
use crate::link::subscriptions::Subscriptions;
use crate::log::Log;
use crate::log::format::names::Names;
use crate::log::format::pack;
use crate::log::format::records::{Epoch, Generation};
use crate::log::write::commit::Completion;
use crate::ordered::Ordered;
use crate::ring::{CachedMessage, Ring};
use crate::wire::Stored;
use bytes::Bytes;
use mast_base::sync::lock;
use mast_base::task;
use mast_core::cluster::FilterReport;
use mast_core::ids::{ShardIx, TenantId};
use mast_core::store::notice::StoreNotice;
use mast_core::store::port::{Committed, CommittedEntry};
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::store::read::{LogEntry, LogRead};
use mast_core::topic::Shapes;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// The most stream messages per consumer read, and the number of MQTT messages at which an announcement ends.
const BATCH: usize = 500;
/// How long an acknowledgement waits for the feed on a paced link.
const MAX_FEED_WAIT: Duration = Duration::from_millis(100);

/// The state of all partitions' feeds on this edge.
struct Progress {
    /// How far each partition has been announced to the shards.
    announced: Position,
    /// The highest sequences that this edge has written.
    written: Position,
    /// The last messages that the relay has omitted.
    omitted: Position,
    interest: Interest,
    epochs: BTreeMap<Partition, Arc<Epoch>>,
    rings: BTreeMap<Partition, Ring>,
    /// Commits that complete once their batch has been announced, by the sequence of the batch's fence.
    waiting: BTreeMap<Seq, Vec<Completion>>,
    /// Counts the changes that can affect a consumer.
    version: u64,
}

/// One lock orders all announcements and changes of interest.
pub(in crate::log) struct Feeds {
    progress: Mutex<Progress>,
    /// It changes only while `progress` is locked.
    subscriptions: Arc<Mutex<Subscriptions>>,
    /// Signals that the announced position has advanced.
    advanced: watch::Sender<()>,
    /// Signals that `Progress::version` has increased.
    changed: watch::Sender<()>,
}

/// A filter that is too long for a subject counts as the whole tenant.
fn digest_of(names: &Names, retained: Option<bool>, token: &str, filter: &str) -> Digest {
    let subject = |filter| names.messages(Partition(1), retained, token, filter);
    Digest::of(&subject(filter).or_else(|| subject("#")).unwrap_or_default())
}

impl Feeds {
    pub fn new() -> Feeds {
        let progress = Progress {
            announced: Position::default(),
            written: Position::default(),
            omitted: Position::start(),
            interest: Interest::new(),
            epochs: BTreeMap::new(),
            rings: BTreeMap::new(),
            waiting: BTreeMap::new(),
            version: 0,
        };
        Feeds {
            progress: Mutex::new(progress),
            subscriptions: Arc::default(),
            advanced: watch::Sender::default(),
            changed: watch::Sender::default(),
        }
    }

    pub fn clear_rings(&self) {
        lock(&self.progress).rings.clear();
    }

    pub fn announced(&self) -> Position {
        lock(&self.progress).announced.clone()
    }

    /// Waits until everything up to `position` has been announced.
    pub async fn reach(&self, position: &Position) {
        let mut advanced = self.advanced.subscribe();
        while !lock(&self.progress).announced.covers_all(position) {
            if advanced.changed().await.is_err() {
                return;
            }
        }
    }

    /// The newest known epoch. It lists all packs that have been announced.
    pub fn epoch(&self, partition: Partition) -> Arc<Epoch> {
        lock(&self.progress).epochs.get(&partition).cloned().unwrap_or_default()
    }

    /// Records a partition's epoch, unless the same or a newer one is known.
    pub fn set_epoch(&self, partition: Partition, epoch: Epoch) {
        let mut progress = lock(&self.progress);
        if progress.epochs.get(&partition).is_none_or(|known| known.seq < epoch.seq) {
            progress.epochs.insert(partition, Arc::new(epoch));
            self.bump_version(&mut progress);
        }
    }

    /// Makes each feed check whether its consumer is still current.
    fn bump_version(&self, progress: &mut Progress) {
        progress.version += 1;
        self.changed.send_replace(());
    }

    /// The topics that the feeds carry, apart from retained updates.
    pub fn selection(&self) -> Arc<Selection> {
        lock(&self.progress).interest.current().1
    }

    /// Makes the feeds carry all retained updates of a tenant, even those without a subscriber here.
    pub fn follow_retained(&self, names: &Names, token: &str) {
        let mut progress = lock(&self.progress);
        if progress.interest.follow_retained(token) {
            let digest = digest_of(names, Some(true), token, "#");
            lock(&self.subscriptions).add(None, &[digest], &progress.announced);
            self.bump_version(&mut progress);
        }
    }

    /// The next messages after `after` and the last sequence examined, if the in-memory ring holds them.
    pub fn recent(
        &self,
        names: &Names,
        token: &str,
        read: &LogRead,
        after: Seq,
        upto: Seq,
    ) -> Option<(Vec<LogEntry>, Seq)> {
        let progress = lock(&self.progress);
        let partition = after.partition();
        for wanted in read.filters.iter().filter(|wanted| !wanted.filter.starts_with("$SYS/")) {
            let after = after.max(wanted.start.get(partition));
            if !progress.interest.has_followed(token, &wanted.filter, after) {
                return None;
            }
            // The relay omits the messages that match no subscription, so the ring lacks them too.
            if progress.omitted.get(partition) > after
                && !lock(&self.subscriptions)
                    .has_followed(digest_of(names, None, token, &wanted.filter), after)
            {
                return None;
            }
        }
        let (entries, covered) = progress.rings.get(&partition)?.page(read, after.0, upto.0)?;
        Some((entries, Seq(covered)))
    }
}

impl Progress {
    /// Completes the commits of one partition whose batches end at or before `upto`.
    fn complete(&mut self, log: &Log, upto: Seq) {
        let passed = self.waiting.extract_if(upto.partition().start()..=upto, |_, _| true);
        log.complete(passed.flat_map(|(_, completions)| completions));
        log.feeds.advanced.send_replace(());
    }
}

impl Log {
    /// Notes the exact filters of a shard. Once one shard reports them, all must.
    pub fn report_filters(&self, shard: ShardIx, report: &FilterReport) {
        let digests = Vec::from_iter(report.filters.iter().filter_map(|(tenant, filter)| {
            let token = self.token(*tenant).ok()?;
            Some(digest_of(self.names(), None, &token, filter))
        }));
        let progress = lock(&self.feeds.progress);
        let mut subscriptions = lock(&self.feeds.subscriptions);
        subscriptions.add(Some(shard), &digests, &progress.announced);
        if report.ends_period {
            subscriptions.end_period(shard);
        }
    }

    pub(crate) fn set_interest(&self, shard: ShardIx, tenant: TenantId, shapes: Shapes) {
        let token = self.token(tenant).ok();
        let progress = &mut *lock(&self.feeds.progress);
        if progress.interest.set(shard, tenant, token.as_deref(), shapes, &progress.announced) {
            self.feeds.bump_version(progress);
            self.advertise(&progress.interest);
        }
    }

    /// Sends the interest to the peers, which route QoS 0 by it.
    fn advertise(&self, interest: &Interest) {
        let (version, filters) = interest.routes();
        let fits = json!(filters).to_string().len() < self.state.api.connection().max_payload() / 2;
        lock(&self.state.peers).set_own(version, if fits { filters } else { vec!["#".to_owned()] });
        self.state.notices_due.notify_one();
    }

    pub(in crate::log) fn start_at(&self, head: Position) {
        let mut progress = lock(&self.feeds.progress);
        progress.announced = head;
        self.advertise(&progress.interest);
    }

    /// Completes the commits of a stored batch once the feed has passed `last`.
    pub(in crate::log) fn stored(&self, last: Seq, completions: Vec<Completion>) {
        let mut progress = lock(&self.feeds.progress);
        progress.written.raise(last.partition(), last);
        if progress.announced.covers(last.partition(), last) {
            self.complete(completions);
        } else {
            progress.waiting.insert(last, completions);
        }
    }

    /// Like [`Log::stored`], but waits only briefly. On a slow link the feed can lag far behind, because of another
    /// tenant's messages, and acknowledgements must not.
    pub(in crate::log) fn complete_soon(self: &Arc<Log>, last: Seq, completions: Vec<Completion>) {
        if completions.is_empty() {
            return;
        }
        let log = Arc::clone(self);
        task::spawn(async move {
            drop(timeout(MAX_FEED_WAIT, log.feeds.reach(&Position::from_iter([last]))).await);
            log.complete(completions);
        });
    }

    /// Continues after `end`, because the log up to there may have been trimmed without this edge.
    pub(in crate::log) fn skip_to(&self, end: &Position) {
        let mut progress = lock(&self.feeds.progress);
        for (partition, seq) in end.iter().filter(|(partition, _)| partition.0 > 0) {
            progress.announced.raise(partition, seq);
        }
        progress.rings.clear();
        self.state.notify(StoreNotice::Gap { end: progress.announced.clone() });
        end.iter().for_each(|(_, seq)| progress.complete(self, seq));
        self.feeds.bump_version(&mut progress);
    }
}

/// The content of one announcement.
struct Decoded {
    entries: Vec<CommittedEntry>,
    /// The last sequence covered, or the partition's end if it has been closed.
    upto: Seq,
    /// Each run of messages that the relay has omitted: its last sequence, and its encoded subjects.
    omitted: Vec<(Seq, Bytes)>,
    has_unknown_tenant: bool,
}

/// The task that announces one partition.
struct Feed {
    log: Arc<Log>,
    generation: Generation,
    partition: Partition,
    /// The consumer's subjects.
    subjects: BTreeSet<String>,
    /// The `Progress::version` at which they were last found to be right.
    checked_version: u64,
    /// The last sequence that this task has announced or skipped.
    position: Seq,
    waste: FeedWaste,
}

impl Feed {
    /// The subjects that the consumer needs under the current interest and epoch.
    fn wanted(&self, progress: &Progress) -> BTreeSet<String> {
        let names = self.log.names();
        let epoch = progress.epochs.get(&self.partition).cloned().unwrap_or_default();
        let mut subjects = progress.interest.subjects(names, self.generation, self.partition, &epoch);
        subjects.insert(names.epoch(self.partition));
        subjects.insert(names.marker(self.partition, self.log.node(), "fence"));
        subjects.insert(names.trim_marker(self.partition));
        subjects
    }

    /// Whether the consumer still delivers what follows the announced position.
    fn is_current(&mut self, progress: &Progress) -> bool {
        if self.checked_version != progress.version && self.subjects == self.wanted(progress) {
            self.checked_version = progress.version;
        }
        self.checked_version == progress.version && progress.announced.get(self.partition) <= self.position
    }

    /// Completes when the consumer has to be replaced.
    async fn outdated(&mut self) {
        let log = Arc::clone(&self.log);
        let mut changed = self.log.feeds.changed.subscribe();
        while self.is_current(&lock(&log.feeds.progress)) {
            if changed.changed().await.is_err() {
                return;
            }
        }
    }

    /// Decodes the messages for one announcement, and records the epochs among them.
    fn decode(&self, messages: &mut std::vec::IntoIter<Stored>) -> Decoded {
        let log = &self.log;
        let partition = self.partition;
        let mut entries = Vec::new();
        let mut upto = self.position;
        let mut has_unknown_tenant = false;
        let epoch_subject = log.names().epoch(partition);
        let mut omitted = Vec::new();
        while entries.len() < BATCH
            && upto < partition.end()
            && let Some(stored) = messages.next()
        {
            upto = Seq::through(partition, stored.seq);
            if stored.subject == OMITTED {
                omitted.push((upto, stored.body));
                continue;
            }
            if stored.subject == epoch_subject
                && let Ok(epoch) = Epoch::read(Some(&stored))
            {
                if epoch.closed {
                    upto = partition.end();
                }
                log.feeds.set_epoch(partition, epoch);
            }
            let tenant_of = |token: &str| {
                let id = lock(&log.catalog.tenants).id(token);
                has_unknown_tenant |= id.is_none();
                id
            };
            pack::decode(partition, &stored, tenant_of, &mut entries);
        }
        Decoded { entries, upto, omitted, has_unknown_tenant }
    }

    /// Announces the next messages. Returns false if the consumer has to be replaced.
    fn announce(&mut self, consumer: &mut Ordered, messages: &mut std::vec::IntoIter<Stored>) -> bool {
        let log = Arc::clone(&self.log);
        let partition = self.partition;
        let Decoded { entries, upto, omitted, has_unknown_tenant } = self.decode(messages);
        let mut progress = lock(&log.feeds.progress);
        if !self.is_current(&progress) {
            return false;
        }
        for (last, list) in omitted {
            let wanted = lock(&log.feeds.subscriptions);
            // A subscription was added while its message passed the relay.
            if omitted_subjects(&list).any(|subject| wanted.may_match(&subject)) {
                consumer.filter_on_relay(None);
                return false;
            }
            progress.omitted.raise(partition, last);
        }
        // The ring must have no gap for a tenant that is registered later.
        if has_unknown_tenant || upto == partition.end() {
            progress.rings.remove(&partition);
        } else {
            let bytes = log.state.options.ring_bytes / usize::from(self.generation.count);
            let ring = progress.rings.entry(partition).or_insert_with(|| Ring::new(bytes, self.position.0));
            for entry in &entries {
                if let Some(cached) = CachedMessage::new(entry.seq.0, &entry.append) {
                    ring.push(cached);
                }
            }
        }
        self.position = upto;
        progress.announced.raise(partition, upto);
        log.state.broadcast(Committed { partition, entries, records: Vec::new(), upto });
        progress.complete(&log, upto);
        upto < partition.end()
    }

    /// Starts or stops filtering on the relay. Returns true if that needs a new consumer.
    fn choose_path(&mut self, consumer: &mut Ordered, messages: &[Stored]) -> bool {
        let subscriptions = &self.log.feeds.subscriptions;
        let wanted = lock(subscriptions);
        let is_possible =
            || self.log.reads.state.link().is_some_and(|link| link.can_filter(wanted.encoded_bytes()));
        match self.waste.observe(messages, &wanted, Instant::now()) {
            Some(Change::StartRelay) if is_possible() => {
                consumer.filter_on_relay(Some(Arc::clone(subscriptions)));
                true
            }
            Some(Change::StopRelay) => consumer.filter_on_relay(None),
            Some(Change::StartRelay) | None => false,
        }
    }

    /// Announces what one consumer delivers, until it has to be replaced.
    async fn follow(
        &mut self,
        consumer: &mut Ordered,
        filter: &mut FeedFilter,
        report_fault: &(dyn Fn(Option<String>) + Sync),
    ) {
        // The stream sequence at which to start a new consumer; `None` while the current one can continue.
        let mut restart = Some(self.position.in_stream() + 1);
        loop {
            if let Some(next) = restart {
                let mut has_started = consumer.follow(filter.on_server(), next).await;
                // Filters that the server rejects, for example because of their size, must not stop the feed.
                if !has_started && filter.bypass(Instant::now()) {
                    has_started = consumer.follow(filter.on_server(), next).await;
                }
                if has_started {
                    report_fault(None);
                }
            }
            let mut messages = tokio::select! {
                messages = consumer.next(BATCH, report_fault) => messages,
                () = self.outdated() => return,
            };
            let written = lock(&self.log.feeds.progress).written.get(self.partition).in_stream();
            let next = messages.last().map(|last| last.seq + 1);
            restart = filter.apply(&mut messages, written, Instant::now());
            if self.choose_path(consumer, &messages) {
                restart = next;
            }
            let mut messages = messages.into_iter();
            while messages.len() > 0 {
                // Flow control pauses the consumer meanwhile.
                self.log.state.wait_for_sinks().await;
                self.log.readers.registered().await;
                if !self.announce(consumer, &mut messages) {
                    return;
                }
            }
        }
    }
}

/// Announces a partition until it is closed.
pub(in crate::log) async fn run(log: Arc<Log>, generation: Generation, partition: Partition) {
    let report_fault = |what| log.state.set_fault(&format!("feed {}", partition.0), what);
    let mut feed = Feed {
        log: Arc::clone(&log),
        generation,
        partition,
        subjects: BTreeSet::new(),
        checked_version: 0,
        position: partition.start(),
        waste: FeedWaste::new(Instant::now()),
    };
    let mut consumer =
        Ordered::new(log.reads.partition(partition), Vec::new(), 1).hosted_at(log.state.home.subscribe());
    let mut filter = FeedFilter::new(Instant::now(), log.feeds.announced().get(partition).in_stream());
    loop {
        {
            let progress = lock(&log.feeds.progress);
            feed.position = feed.position.max(progress.announced.get(partition));
            feed.subjects = feed.wanted(&progress);
            feed.checked_version = progress.version;
        }
        if feed.position == partition.end() {
            break;
        }
        filter.set(feed.subjects.iter().cloned().collect());
        feed.follow(&mut consumer, &mut filter, &report_fault).await;
    }
    report_fault(None);
    consumer.end();
}
