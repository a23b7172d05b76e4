//! Keeps the janitor from trimming messages that an edge has not read yet.
//!
//! Here a *reader* is an edge. Each keeps a [`Report`] in the state bucket and rewrites it periodically, like a lease. When
//! the janitor writes the trim record, every edge catches up with the log, collects its shards' floors and acknowledges the
//! record's revision in its report. The janitor waits for all of them.
//!
//! The janitor may remove a reader that has not renewed for [`EXPIRY`]. An edge that cannot renew pauses its feeds and
//! log reads earlier, after [`VALIDITY`], so it never misses trimmed messages without noticing.

mod departed;

use crate::api::ApiError;
use crate::lane::MESSAGE_OVERHEAD;
use crate::log::Log;
use crate::log::downtime;
use crate::log::format::pack;
use crate::log::format::records::{Amount, Hints, Report, largest, numbers, parse, position};
use crate::log::streams::batch::{Put, is_conflict};
use crate::log::streams::epochs;
use crate::log::streams::scan::last_of;
use crate::log::write::writer::Item;
use crate::wire::Stored;
use mast_base::sync::lock;
use mast_core::ids::ShardIx;
use mast_core::store::notice::StoreNotice;
use mast_core::store::position::Position;
use mast_core::store::read::Floors;
use mast_core::time::Wall;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

const RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// The renewal interval while the edge's usage is changing.
const USAGE_INTERVAL: Duration = Duration::from_millis(500);
/// How long an edge relies on a renewal.
const VALIDITY: Duration = Duration::from_secs(25);
/// The earliest time after a renewal at which the janitor may remove a reader.
pub(in crate::log) const EXPIRY: Duration = Duration::from_secs(30);
/// The number of recent renewals whose fastest determines the link class.
const LINK_SAMPLES: usize = 8;
/// The renewal times at which the link classes after the best one begin.
const LINK_CLASSES: [Duration; 3] =
    [Duration::from_millis(40), Duration::from_millis(160), Duration::from_millis(640)];

/// Added to the class of a paced link, so that any direct one is better.
const PACED_CLASS: u8 = 16;

/// A report as this edge last saw it.
#[derive(Clone)]
pub(in crate::log) struct Seen {
    pub revision: u64,
    pub at: Instant,
    pub report: Arc<Report>,
}

impl Seen {
    fn is_running(&self) -> bool {
        !self.report.stopped && self.at.elapsed() < 3 * RENEW_INTERVAL
    }
}

/// The shards' replies to one [`StoreNotice::ReportLowWater`].
#[derive(Default)]
struct LowWater {
    request: u64,
    shards: BTreeMap<ShardIx, Floors>,
}

#[derive(Default)]
pub(in crate::log) struct Readers {
    /// False on a core, which delivers no messages and so cannot miss any.
    is_reader: bool,
    /// This edge's report, as the next renewal will store it.
    own: Mutex<Report>,
    /// Requests an immediate renewal.
    changed: Notify,
    /// Until this time, the janitor cannot have removed this edge's registration.
    valid_until: watch::Sender<Option<Instant>>,
    /// Every edge's stored report, by node name.
    all: Mutex<BTreeMap<String, Seen>>,
    /// Signals a change of `all`.
    reported: watch::Sender<()>,
    low_water: watch::Sender<LowWater>,
    /// How long the latest renewals took.
    renewal_times: Mutex<VecDeque<Duration>>,
}

impl Readers {
    pub fn new(is_reader: bool) -> Readers {
        Readers { is_reader, ..Readers::default() }
    }

    /// Stores or removes an edge's report. Returns its previous and its current hints.
    fn update(&self, node: &str, stored: &Stored) -> (Hints, Hints) {
        let report = parse::<Report>(stored);
        let hints = report.as_ref().map(|report| report.hints);
        let previous = match report {
            Some(report) => lock(&self.all).insert(
                node.to_owned(),
                Seen { revision: stored.seq, at: Instant::now(), report: Arc::new(report) },
            ),
            None => lock(&self.all).remove(node),
        };
        self.reported.send_replace(());
        let before = previous.map(|seen| seen.report.hints).unwrap_or_default();
        (before, hints.unwrap_or(before))
    }

    /// Signals each change of a report.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.reported.subscribe()
    }

    /// Changes this edge's hints, and sends them without delay.
    pub fn hint(&self, change: impl FnOnce(&mut Hints)) {
        change(&mut lock(&self.own).hints);
        self.changed.notify_one();
    }

    fn renewal_timed(&self, took: Duration) {
        let mut times = lock(&self.renewal_times);
        times.truncate(LINK_SAMPLES - 1);
        times.push_front(took);
    }

    pub fn all(&self) -> BTreeMap<String, Seen> {
        lock(&self.all).clone()
    }

    /// The latest time at which a report shows the cluster to have been up; `Wall(0)` if none does.
    pub fn newest_time(&self) -> Wall {
        Wall(lock(&self.all).values().map(|seen| seen.report.time).max().unwrap_or(0))
    }

    /// Whether every edge that has not stopped offers a format level.
    pub fn all_support(&self, level: u64) -> bool {
        lock(&self.all).values().all(|seen| seen.report.stopped || seen.report.level >= level)
    }

    /// The name and process of each reader that has renewed recently.
    pub fn running(&self) -> Vec<(String, String)> {
        lock(&self.all)
            .iter()
            .filter(|(_, seen)| seen.is_running())
            .map(|(name, seen)| (name.clone(), seen.report.run.clone()))
            .collect()
    }

    /// The running reader whose name sorts first.
    pub fn first(&self) -> Option<(String, Arc<Report>)> {
        let all = lock(&self.all);
        all.iter()
            .find(|(_, seen)| seen.is_running())
            .map(|(name, seen)| (name.clone(), Arc::clone(&seen.report)))
    }

    /// The name and process of each running reader of the best link class, sorted by name.
    pub fn best_connected(&self) -> Vec<(String, String)> {
        let all = lock(&self.all);
        let running = all.iter().filter(|(_, seen)| seen.is_running());
        let best = running.clone().filter_map(|(_, seen)| seen.report.link_class).min();
        running
            .filter(|(_, seen)| best.is_some() && seen.report.link_class == best)
            .map(|(name, seen)| (name.clone(), seen.report.run.clone()))
            .collect()
    }

    /// The amount that all edges have written to the untrimmed log, by tenant token.
    pub fn written(&self, node: &str) -> BTreeMap<String, Amount> {
        let mut sum = lock(&self.own).written.clone();
        for (token, amount) in lock(&self.all)
            .iter()
            .filter(|(name, _)| *name != node)
            .flat_map(|(_, seen)| &seen.report.written)
        {
            sum.entry(token.clone()).or_default().add(*amount);
        }
        sum
    }

    /// Like [`Readers::written`], for one token.
    pub fn written_of(&self, node: &str, token: &str) -> Amount {
        let mut sum = lock(&self.own).written.get(token).copied().unwrap_or_default();
        lock(&self.all)
            .iter()
            .filter(|(name, _)| *name != node)
            .filter_map(|(_, seen)| seen.report.written.get(token))
            .for_each(|amount| sum.add(*amount));
        sum
    }

    /// Waits until this edge is certain that nothing was trimmed without its knowledge.
    pub async fn registered(&self) {
        if self.is_reader {
            drop(self.valid_until.subscribe().wait_for(|until| Some(Instant::now()) < *until).await);
        }
    }

    /// Records a shard's low-water marks, unless they respond to an outdated request.
    pub fn low_water(&self, shard: ShardIx, request: u64, floors: Floors) {
        self.low_water.send_modify(|replies| {
            replies.shards.extend((replies.request == request).then_some((shard, floors)))
        });
    }
}

impl Log {
    /// Notes an edge's report. The janitor follows its new hints.
    pub(in crate::log) fn report_seen(&self, node: &str, stored: &Stored) {
        let first = || self.readers.first().map(|(_, report)| report.run.clone());
        let (previous_first, (before, now)) = (first(), self.readers.update(node, stored));
        if first() != previous_first {
            self.upkeep.duty.refresh();
        }
        if before == now || !self.is_janitor() {
            return;
        }
        if before.retained != now.retained {
            self.upkeep.copier.request();
        }
        if before.waiting != now.waiting {
            self.upkeep.triggers.request_trim();
        }
        if (before.large, before.waiting) != (now.large, now.waiting) {
            self.quotas.space.measure_soon();
        }
    }

    /// Notes that this edge accepts clients, which ends an outage of the cluster.
    pub fn set_listening(&self) {
        self.catalog.downtime.set_listening();
        self.readers.changed.notify_one();
    }

    /// The quality of this edge's link, where 0 is best. The classes are coarse, so that the janitor rarely changes.
    fn link_class(&self) -> u8 {
        let fastest = lock(&self.readers.renewal_times).iter().copied().min().unwrap_or(Duration::MAX);
        LINK_CLASSES.partition_point(|start| *start <= fastest) as u8
            + PACED_CLASS * u8::from(self.state.is_paced())
    }

    fn own_report(&self) -> Put {
        let mut report = lock(&self.readers.own).clone();
        report.announced = self.state.announced();
        report.time = self.catalog.downtime.checked().0;
        report.link_class = Some(self.link_class());
        report.written = largest(&report.written, &self.writes.state);
        Put::json(self.names().reader(self.node()), &report)
    }

    /// Accounts for a stored batch of `puts` stream messages.
    pub(in crate::log) fn count_written(&self, items: &[Item], puts: usize) {
        self.state.spend((puts * MESSAGE_OVERHEAD + items.len() * pack::OVERHEAD) as u64);
        for items in items.chunk_by(|a, b| a.token == b.token) {
            let amount = Amount {
                bytes: items.iter().map(|item| item.append.message.size() as u64).sum(),
                count: items.len() as u64,
            };
            self.state.spend(amount.bytes);
            lock(&self.readers.own).written.entry(items[0].token.to_string()).or_default().add(amount);
        }
        // A retained message is stored again in the bucket.
        let retained = items.iter().filter(|item| item.append.retain);
        let copies: usize = retained.map(|item| item.append.message.size() + MESSAGE_OVERHEAD).sum();
        if copies > 0 {
            self.state.spend(copies as u64);
            lock(&self.readers.own).hints.retained += 1;
            self.upkeep.copier.request();
        }
    }

    /// Reports the final usage, and lets the janitor continue without this edge.
    pub(in crate::log) async fn deregister(&self) {
        lock(&self.readers.own).stopped = true;
        if let Err(error) = self.own_report().store(&self.writes.state).await {
            mast_base::debug!(%error, "store: failed to deregister this edge; its registration will expire");
        }
    }
}

/// Writes this edge's report unconditionally and reads how far the log is trimmed. Returns the report's revision.
async fn enter(log: &Log) -> Result<u64, ApiError> {
    let started = Instant::now();
    let revision = log.own_report().store(&log.writes.state).await?;
    log.readers.renewal_timed(started.elapsed());
    log.keys(&["trim", "layout"].map(|name| log.names().control(name)), revision)
        .await?
        .values()
        .for_each(|stored| log.record_seen(stored));
    Ok(revision)
}

/// Registers a starting edge, which inherits the usage of its previous run.
pub(in crate::log) async fn register(log: &Log) -> Result<u64, ApiError> {
    let written =
        log.readers.all().get(log.node()).map(|seen| seen.report.written.clone()).unwrap_or_default();
    *lock(&log.readers.own) = Report {
        run: log.state.life.clone(),
        written,
        level: log.settings.load().supported_level(),
        ..Report::default()
    };
    downtime::end_outage(log).await?;
    log.readers.valid_until.send_replace(Some(Instant::now() + VALIDITY));
    enter(log).await
}

/// Renews the registration. If the janitor has removed it, registers again and skips the trimmed part of the log.
async fn renew_once(log: &Log, revision: u64) -> Result<u64, ApiError> {
    let started = Instant::now();
    match log.own_report().after(revision).store(&log.writes.state).await {
        Err(error) if is_conflict(&error) => {}
        result => {
            log.readers.renewal_timed(started.elapsed());
            return result
                .inspect(|_| log.readers.valid_until.send_modify(|until| *until = Some(started + VALIDITY)));
        }
    }
    let stored = last_of(&log.reads.state, &log.names().reader(log.node())).await?.unwrap_or_default();
    if parse::<Report>(&stored).is_some_and(|report| report.run == log.state.life) {
        // An earlier attempt was stored.
        return Ok(stored.seq);
    }
    mast_base::warn!(
        "store: this edge was cut off while the log was trimmed; disconnecting clean sessions that may have lost messages"
    );
    let revision = log.insist("registration", || enter(log)).await;
    let partitions = log.catalog.layout.borrow().partitions();
    for partition in partitions {
        log.insist("registration", || epochs::read_epoch(log, partition)).await;
    }
    log.skip_to(&log.trimmed());
    log.readers.changed.notify_one();
    Ok(revision)
}

/// Renews the registration periodically, and sooner when the report changes.
pub(in crate::log) async fn renew(log: Arc<Log>, mut revision: u64) {
    // When this edge was last not delaying an urgent trim.
    let mut last_current = Instant::now();
    loop {
        let acknowledged = lock(&log.readers.own).acknowledged;
        if acknowledged >= log.catalog.trim.borrow().revision
            || !log.quotas.space.sizes().large
            || log.readers.running().len() < 2
        {
            last_current = Instant::now();
        } else if last_current.elapsed() > 4 * EXPIRY {
            mast_base::warn!(
                "store: this edge lags too far behind a log that is filling up; letting the others trim it"
            );
            // Let the registration expire, so that the janitor stops waiting for this edge.
            tokio::time::sleep(EXPIRY + 4 * RENEW_INTERVAL).await;
            last_current = Instant::now();
        }
        log.insist("registration", || downtime::end_outage(&log)).await;
        let reported = lock(&log.readers.own).clone();
        let started = Instant::now();
        revision = log.insist("registration", || renew_once(&log, revision)).await;
        // Wait until a renewal is requested or due, or the report has changed.
        while timeout(USAGE_INTERVAL, log.readers.changed.notified()).await.is_err()
            && started.elapsed() < RENEW_INTERVAL
            && *lock(&log.readers.own) == reported
        {}
    }
}

/// Collects the shards' low-water marks. They are kept per filter, or only per tenant if the report would be too large.
async fn collect_floors(log: &Log, request: u64) -> BTreeMap<String, Vec<u64>> {
    log.readers.low_water.send_replace(LowWater { request, shards: BTreeMap::new() });
    let mut replies = log.readers.low_water.subscribe();
    let shards = log.settings.load().shards;
    while replies.borrow().shards.len() < shards {
        log.state.notify(StoreNotice::ReportLowWater { request });
        drop(timeout(RENEW_INTERVAL, replies.wait_for(|replies| replies.shards.len() >= shards)).await);
    }
    let merge = |with_filters: bool| -> BTreeMap<String, Vec<u64>> {
        let mut floors: BTreeMap<String, Position> = BTreeMap::new();
        for ((tenant, filter), floor) in replies.borrow().shards.values().flatten() {
            let Ok(token) = log.token(*tenant) else { continue };
            let key = if with_filters && !filter.is_empty() {
                format!("{token} {filter}")
            } else {
                token.to_string()
            };
            floors.entry(key).or_insert_with(|| floor.clone()).lower_to(floor);
        }
        floors.into_iter().map(|(key, floor)| (key, numbers(&floor))).collect()
    };
    let floors = merge(true);
    if serde_json::json!(floors).to_string().len() < pack::max_bytes(&log.writes.state) {
        floors
    } else {
        merge(false)
    }
}

/// Removes a reader, unless it has renewed since `revision`.
pub(in crate::log) async fn remove(log: &Log, node: &str, revision: u64) -> Result<(), ApiError> {
    match Put::delete(log.names().reader(node)).after(revision).store(&log.writes.state).await {
        Err(error) if !is_conflict(&error) => return Err(error),
        // This edge may have been cut off for longer than the key's tombstone lasted.
        Err(_) if last_of(&log.reads.state, &log.names().reader(node)).await?.is_none() => {
            lock(&log.readers.all).retain(|_, seen| seen.revision != revision)
        }
        _ => {}
    }
    log.state_barrier().await.map(drop)
}

/// Acknowledges each revision of the trim record.
pub(in crate::log) async fn acknowledge(log: Arc<Log>) {
    let mut trims = log.catalog.trim.subscribe();
    let mut acknowledged = 0;
    // The usage at the time of that acknowledgement.
    let mut written_before = BTreeMap::<String, Amount>::new();
    while let Ok((revision, (begun, share), target)) = trims
        .wait_for(|trim| trim.revision != acknowledged)
        .await
        .map(|trim| (trim.revision, trim.completed, trim.target.clone()))
    {
        // A completed trim removed `share` of what had been written when it began.
        let written = {
            let written = &mut lock(&log.readers.own).written;
            written.retain(|token, amount| {
                if let Some(before) = written_before.get(token)
                    && begun == acknowledged
                {
                    amount.bytes = amount.bytes.saturating_sub((before.bytes as f64 * share) as u64);
                    amount.count = amount.count.saturating_sub((before.count as f64 * share) as u64);
                }
                amount.count > 0
            });
            written.clone()
        };
        acknowledged = revision;
        written_before = written;
        // Read past the range to be trimmed before asking the shards what they still need.
        match target {
            Some(target) => log.feeds.reach(&position(&target)).await,
            None => log.insist("registration", || log.barriers.wait()).await,
        }
        let floors = collect_floors(&log, revision).await;
        let mut own = lock(&log.readers.own);
        own.acknowledged = revision;
        own.floors = floors;
        log.readers.changed.notify_one();
    }
}
