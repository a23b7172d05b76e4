//! The partitioned log, which holds a cluster's MQTT messages, and the buckets around it (docs/adr/0007). This file has
//! the state that the log's tasks share on one edge (a node that serves clients), and starts those tasks. Keys, such as
//! sessions, go to the state bucket through the parent module's ordered commit queues instead.
//!
//! The folders are layers, and each imports only those before it: [`mod@format`], [`streams`], [`mod@write`], [`retained`],
//! [`read`], [`downtime`], [`trim`] and [`upkeep`]. The code calls undelivered messages *owed*.
//!
//! Terms used throughout, in addition to [the crate's](crate):
//!
//! - A *partition* is one JetStream stream of the log. The partitions that are open at the same time form a
//!   *generation*.
//! - A `Seq` identifies an MQTT message by partition, stream sequence and index in its *pack*, a stream message that
//!   holds several MQTT messages. A `Position` has one `Seq` per partition.
//! - A partition's *epoch* is a record in that partition which lists its writers. Rewriting it starts a new epoch and
//!   makes all batches in transit fail.
//! - A tenant's *token* stands for it in subjects. It is the name, plus a suffix once a tenant of that name has been
//!   deleted.
//! - A *floor*, or low-water mark, is the position up to which a subscriber needs no more messages.
//! - The *janitor* is the one node that currently trims the log and copies retained updates to their bucket.
//! - A *shape* is a topic filter, widened if necessary so that a few shapes cover many subscriptions.

use self::format::names::{Names, Streams};
use self::format::records::{Generation, Layout, Trim, parse};
use self::format::{records, tenants};
use self::read::{backlog, barriers, feed, history, sessions};
use self::retained::{copier, retained_usage, searches};
use self::streams::scan::latest;
use self::streams::{lookups, progress, quorum, rollups, scan};
use self::trim::{copy_job, duty, janitor, readers};
use self::upkeep::generations;
use self::write::{admission, intake, outbox, replacement, session_usage, space, writer};
use crate::api::{ApiError, Backoff};
use crate::cluster_id;
use crate::shared::Shared;
use crate::wire::Stored;
use mast_base::sync::lock;
use mast_base::task;
use mast_core::ids::{SessionUid, TenantId};
use mast_core::store::key::{Key, Space};
use mast_core::store::partitioned::ALL_TOPICS;
use mast_core::store::port::Restored;
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::tenant::registry::{OWN, Registry};
use mast_core::time::Wall;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

mod downtime;
mod format;
mod read;
mod retained;
pub mod streams;
mod trim;
pub mod upkeep;
mod write;

pub use self::format::cover::matches as subject_matches;
pub use self::format::pack::ANY_TENANT;
pub(super) use self::streams::batch::is_transient;
pub use self::streams::quorum::{INFO_SUBJECT, LEAVING_SUBJECT};
pub use self::streams::rollups::RevivalRisk;
pub use self::streams::scan::Scan;
pub use self::upkeep::generations::GrowError;
pub use self::upkeep::level::UpgradeError;
use arc_swap::ArcSwap;
use tokio::sync::watch;

/// The tenant name whose [generation](tenants) `key` stores, if it stores one.
pub(super) fn name_in_generation_key(key: &Key) -> Option<&str> {
    let (Space::Watermark, OWN, rest) = key.split()? else { return None };
    std::str::from_utf8(rest.strip_prefix(tenants::PREFIX)?).ok()
}

/// Settings of the partitioned log.
#[derive(Clone, Debug, Default)]
pub struct LogSettings {
    /// The number of partitions in a new cluster.
    pub partitions: u16,
    /// The number of shards whose low-water marks this edge waits for before it acknowledges a trim.
    pub shards: usize,
    /// The lease period of the edges that a migration waits for.
    pub lease: Duration,
    /// The interval at which the log is trimmed, unless its size requires that earlier.
    pub trim_interval: Duration,
    /// The age at which queued messages are deleted, in place of the one in the store's options.
    pub max_age: Option<Duration>,
    /// Telemetry filters by tenant name. The empty name is the default.
    pub telemetry: BTreeMap<String, Vec<String>>,
    /// Client ID patterns of APPLICATION clients.
    pub applications: Vec<Box<str>>,
    /// The highest format level that the edge offers; 0 for the newest.
    pub max_format_level: u64,
}

impl LogSettings {
    pub fn of(config: &mast_config::Config, shards: usize) -> LogSettings {
        let own =
            config.tenant_sections.iter().map(|(name, tenant)| (name.clone(), tenant.telemetry.clone()));
        let telemetry = own
            .chain([(String::new(), config.cluster.telemetry.clone())])
            .filter(|(_, filters)| !filters.is_empty())
            .collect();
        let applications =
            config.offline.application_clients.iter().map(|pattern| Box::from(&**pattern)).collect();
        LogSettings {
            partitions: config.cluster.partitions,
            shards,
            lease: config.cluster.lease,
            trim_interval: config.cluster.trim_interval,
            max_age: Some(config.offline.max_age),
            telemetry,
            applications,
            max_format_level: config.cluster.max_format_level,
        }
    }
}

/// The state that the log's tasks share on one edge.
pub struct Log {
    state: Arc<Shared>,
    /// The streams, through the connection for writes.
    writes: Streams,
    /// The same streams through a second connection, so that reads do not delay acknowledgements.
    reads: Streams,
    settings: ArcSwap<LogSettings>,
    catalog: Catalog,
    /// The state of the partitions' consumers, including how far each has announced.
    feeds: feed::Feeds,
    /// Requests to wait until this edge has announced every message that was stored earlier.
    barriers: barriers::Barriers,
    commits: Commits,
    /// Every edge's report of what it still needs from the log. A trim waits for these reports.
    readers: readers::Readers,
    queries: Queries,
    quotas: Quotas,
    upkeep: Upkeep,
}

/// This node's copy of the cluster's records that describe the log.
#[derive(Default)]
struct Catalog {
    /// The latest known list of generations.
    layout: watch::Sender<Layout>,
    /// The latest known trim record, which says how far the log has been trimmed.
    trim: watch::Sender<Trim>,
    /// The token of each tenant.
    tenants: Mutex<tenants::Tenants>,
    /// The tenants' streams.
    streams: history::Streams,
    /// The times in which no client could connect.
    downtime: downtime::DowntimeRecords,
    /// The cluster's format level, which determines the stored formats that this edge may write.
    level: std::sync::atomic::AtomicU64,
    /// The [ID](crate::cluster_id) of the cluster that this node has joined.
    cluster_id: std::sync::OnceLock<String>,
    /// See [`Log::connector_naming`].
    connector_naming: std::sync::OnceLock<Option<String>>,
    /// Set once JetStream has the data of another cluster. It describes that.
    replacement: std::sync::OnceLock<String>,
}

/// The commits on their way to the log.
#[derive(Default)]
struct Commits {
    /// The commits that wait to be admitted.
    intake: intake::Intake,
    /// The messages that wait to be appended to each partition.
    writers: writer::Writers,
    /// Tracks messages that are committed together with keys, and so reach the log by way of the state bucket.
    outbox: outbox::Outbox,
    /// Pauses the retained updates that bypass the outbox.
    conflicts: replacement::Conflicts,
}

/// The state that reads share, to pace, combine and resume them.
#[derive(Default)]
struct Queries {
    progress: progress::Progress,
    searches: searches::Searches,
    lookups: lookups::Lookups,
    /// Backlog reads that have fetched ahead, kept until their session requests its next page.
    paused: backlog::Paused,
}

/// The space that tenants use, and may still use.
struct Quotas {
    /// The result of the latest measurement of the streams, and the tenants' size limits.
    space: space::Accounts,
    /// The space that is left for messages, and the charges of those that are not stored yet.
    admissions: admission::Admissions,
    /// The size of each tenant's retained messages.
    retained_usage: retained_usage::RetainedUsage,
    /// The size of each tenant's sessions.
    session_usage: session_usage::SessionUsage,
}

/// Decides where and when the janitor's work runs.
struct Upkeep {
    /// Triggers the copying of retained messages from the log to the retained bucket, one copy at a time.
    copier: copier::Copier,
    /// Whether this node is an edge or a core, and what it knows about the janitor.
    duty: duty::Duty,
    /// Makes a trim due early.
    triggers: janitor::Triggers,
    /// Keeps deleted keys from returning after a crash of nats-server.
    rollups: rollups::Rollups,
}

impl Log {
    /// Creates the state from `kept`, the raw records that were read from the state bucket at startup.
    fn new(state: Arc<Shared>, settings: LogSettings, duty: duty::Duty, kept: &[Stored]) -> Arc<Log> {
        let log = Arc::new(Log {
            writes: Streams::new(&state.api, &state.options),
            reads: Streams::new(&state.feed, &state.options),
            settings: ArcSwap::from_pointee(settings),
            catalog: Catalog::default(),
            feeds: feed::Feeds::new(),
            barriers: barriers::Barriers::default(),
            commits: Commits::default(),
            readers: readers::Readers::new(!duty.is_core()),
            queries: Queries::default(),
            quotas: Quotas {
                space: space::Accounts::default(),
                admissions: admission::Admissions::new(),
                retained_usage: retained_usage::RetainedUsage::default(),
                session_usage: session_usage::SessionUsage::default(),
            },
            upkeep: Upkeep {
                copier: copier::Copier::default(),
                duty,
                triggers: janitor::Triggers::default(),
                rollups: rollups::Rollups::default(),
            },
            state,
        });
        log.state.log.get_or_init(|| Arc::downgrade(&log));
        kept.iter().for_each(|stored| log.record_seen(stored));
        lock(&log.catalog.tenants).register(&log.state.registry.load());
        log
    }

    /// Registers this edge as a reader of the log, finds the log's head and starts the background tasks. `kept` holds
    /// the raw records that were read from the state bucket at startup. `restored` is what the shards start from: this
    /// adds the log's head, and one key for each departed node whose sessions they must take over.
    pub(super) async fn start(
        state: Arc<Shared>,
        settings: LogSettings,
        kept: &[Stored],
        restored: &mut Vec<Restored>,
    ) -> Result<Arc<Log>, ApiError> {
        let log = Log::new(state, settings, duty::Duty::of_edge(), kept);
        // Register first, so that the janitor waits for this edge before it trims past the head.
        let revision = readers::register(&log).await?;
        let generation = generations::join(&log).await?;
        // Replace the final `End` record, whose head covers only the state bucket.
        restored.pop();
        // A node has departed once its lease is deleted. Seeing one of its session keys makes this edge take its
        // sessions over.
        restored.extend(sessions::departed_owners(&log, kept).await?);
        restored.push(Restored::End { head: log.head() });
        log.spawn_common_tasks(generation).await?;
        // Admits held commits, and tells the shards while slow operations are making progress.
        task::spawn(intake::run(Arc::clone(&log)));
        task::spawn(progress::run(Arc::clone(&log)));
        task::spawn(quorum::watch(Arc::clone(&log)));
        // Counts the sessions of tenants that are near a limit.
        task::spawn(session_usage::run(Arc::clone(&log)));
        // Renews this edge's registration as a reader, like a lease.
        task::spawn(readers::renew(Arc::clone(&log), revision));
        // Records when tenants are suspended and resumed.
        task::spawn(downtime::follow_suspensions(Arc::clone(&log)));
        // Responds to each step of a trim with what this edge still needs.
        task::spawn(readers::acknowledge(Arc::clone(&log)));
        // Copies partitions for a janitor on an edge.
        let subject = copy_job::edge_subject(&log.state.options.root, &log.state.life);
        task::spawn(copy_job::serve(log.writes.clone(), log.reads.clone(), subject));
        // Asks a core to be the janitor.
        task::spawn(duty::delegate(Arc::clone(&log)));
        // Adapts the buckets to the number of replicas.
        task::spawn(rollups::keep_converted(Arc::clone(&log)));
        Ok(log)
    }

    /// Measures the streams, and starts the tasks that run on both edges and cores.
    async fn spawn_common_tasks(self: &Arc<Log>, generation: Generation) -> Result<(), ApiError> {
        scan::retry(|| space::measure(self)).await?;
        // Consumes and writes the open partitions, and moves on to each new generation.
        task::spawn(generations::run(Arc::clone(self), generation));
        // Completes the requests in `barriers`.
        task::spawn(barriers::serve(Arc::clone(self)));
        // Deletes outbox entries whose messages have reached the log.
        task::spawn(outbox::clean(Arc::clone(self)));
        // Copies new retained messages to the retained bucket.
        task::spawn(copier::run(Arc::clone(self)));
        // Counts each tenant's retained messages.
        task::spawn(retained_usage::run(Arc::clone(self)));
        // Measures the streams periodically.
        task::spawn(space::watch(Arc::clone(self)));
        // On one node at a time: trims the log, forwards abandoned outbox entries and spreads the partitions' leaders.
        task::spawn(janitor::run(Arc::clone(self)));
        Ok(())
    }

    /// The kinds of keys in the state bucket whose changes this node needs.
    pub(super) fn followed_kinds(&self) -> &'static [&'static str] {
        if self.upkeep.duty.is_core() { &["meta", "cluster"] } else { &["sessions", "meta", "cluster"] }
    }

    const fn names(&self) -> &Names {
        &self.reads.names
    }

    fn node(&self) -> &str {
        &self.state.options.node
    }

    /// The size of the commits that wait to be admitted.
    pub fn held_bytes(&self) -> usize {
        self.commits.intake.held_bytes()
    }

    /// Whether to stop reading from a client. `publisher` is `None` if it has not published yet.
    pub(super) fn holds_back(&self, tenant: TenantId, publisher: Option<SessionUid>) -> bool {
        self.commits.intake.holds_back(tenant, publisher)
    }

    fn now(&self) -> Wall {
        (self.state.options.clock)()
    }

    /// Everything up to here has been announced to the shards.
    fn head(&self) -> Position {
        let mut head = self.feeds.announced();
        head.raise(Partition(0), Seq(self.state.announced()));
        head
    }

    /// The position up to which messages have left the log. Those still needed are in the offline queues.
    fn trimmed(&self) -> Position {
        records::position(&self.catalog.trim.borrow().trimmed)
    }

    fn token(&self, tenant: TenantId) -> Result<Arc<str>, ApiError> {
        lock(&self.catalog.tenants).token(tenant).ok_or_else(ApiError::unknown_tenant)
    }

    /// Waits until this edge has read the whole state bucket, and returns its position.
    async fn state_barrier(&self) -> Result<u64, ApiError> {
        self.state.barrier().await.ok_or_else(ApiError::closed)
    }

    /// A revision after every acknowledged commit, for reading keys from the bucket. It can take one round trip less than a
    /// barrier, because it does not wait for moved keys to be announced.
    async fn state_revision(&self) -> Result<u64, ApiError> {
        self.state.pass_fence().await.ok_or_else(ApiError::closed)
    }

    /// The matching keys of the state bucket, including tombstones, as of revision `min_revision` or later.
    async fn keys(
        &self,
        subjects: &[String],
        min_revision: u64,
    ) -> Result<BTreeMap<String, Stored>, ApiError> {
        // This edge's fence (the message that it writes and reads back to catch up) always exists. Requesting it too
        // keeps the response from being empty, and only a non-empty response shows how current the replica is.
        latest(&self.reads.state, subjects, &self.names().state.fence(self.node()), min_revision).await
    }

    /// Applies a changed record of the state bucket: the layout, the trim position, a reader's report, downtime, or a
    /// tenant's token or retained totals.
    pub(super) fn record_seen(&self, stored: &Stored) {
        let key = stored.subject.splitn(3, '.').nth(2).unwrap_or_default();
        match key.strip_prefix("cluster._sys.") {
            Some("layout") => self.catalog.layout.send_modify(|known| {
                if let Some(layout) = parse::<Layout>(stored)
                    .filter(|layout| layout.generations.len() > known.generations.len())
                {
                    *known = layout;
                }
            }),
            Some("trim") => self.catalog.trim.send_modify(|known| {
                if let Some(trim) = parse::<Trim>(stored)
                    && stored.seq > known.revision
                {
                    *known = Trim { revision: stored.seq, ..trim };
                }
            }),
            Some(name) => {
                if let Some(node) = name.strip_prefix("reader.") {
                    self.report_seen(node, stored);
                } else if let Some(suffix) = name.strip_prefix(downtime::RECORD) {
                    self.catalog.downtime.record_seen(suffix, stored);
                }
            }
            None if key.starts_with("meta._sys.generation.") => {
                if let Some(key) = self.names().state.read(&stored.subject) {
                    lock(&self.catalog.tenants).record_seen(&key, &stored.body);
                    self.quotas.retained_usage.generation_seen(&key, stored.revision());
                }
            }
            None if key.starts_with("meta._sys.stream.") => {
                if let Some(key) = self.names().state.read(&stored.subject) {
                    self.catalog.streams.record_seen(&key, stored);
                }
            }
            None if key.ends_with(".retained-totals.watermark") => {
                if let Some(key) = self.names().state.read(&stored.subject) {
                    self.quotas.retained_usage.record_seen(&key, stored);
                }
            }
            None => {}
        }
    }

    /// The ID of the cluster that this node has joined.
    pub fn cluster_id(&self) -> Option<&str> {
        self.catalog.cluster_id.get().map(String::as_str)
    }

    /// Notes the ID in the state bucket's configuration. Fails if the store has been replaced by that of another cluster.
    fn cluster_id_seen(&self, config: &serde_json::Value) -> Result<(), ApiError> {
        self.catalog.connector_naming.get_or_init(|| cluster_id::connector_naming(config).map(str::to_owned));
        let Some(found) = cluster_id::of(config) else { return Ok(()) };
        let joined = self.catalog.cluster_id.get_or_init(|| found.to_owned());
        if joined == found {
            return Ok(());
        }
        let replacement = self.catalog.replacement.get_or_init(|| {
            format!("this node joined cluster {joined}, but JetStream now has the data of cluster {found}; restart it")
        });
        Err(ApiError::local(replacement))
    }

    /// Why this node cannot continue, if the store has been replaced by that of another cluster.
    pub fn replacement(&self) -> Option<&str> {
        self.catalog.replacement.get().map(String::as_str)
    }

    /// Notes that a whole backup was restored, which lets the edges of a lost cluster join this one. The backup also replaces an
    /// unfinished move.
    pub async fn mark_restored(&self) -> Result<(), ApiError> {
        scan::retry(|| upkeep::hold::release(&self.writes, |_| true)).await?;
        scan::retry(|| cluster_id::mark_restored(&self.writes.state)).await
    }

    /// The text that [`Log::set_connector_naming`] had stored when this node opened the store.
    pub fn connector_naming(&self) -> Option<&str> {
        self.catalog.connector_naming.get()?.as_deref()
    }

    /// Stores how the connectors of restored data are named at their targets. No edge may be running.
    pub async fn set_connector_naming(&self, naming: Option<&str>) -> Result<(), ApiError> {
        scan::retry(|| cluster_id::set_connector_naming(&self.writes.state, naming)).await
    }

    /// Assigns tokens to the tenants of `registry`.
    pub(super) fn set_tenants(&self, registry: &Registry) {
        lock(&self.catalog.tenants).register(registry);
    }

    /// Refuses further commits, and tells the other edges that this one is stopping.
    pub(super) async fn leave(&self) {
        self.close_intake();
        self.deregister().await;
    }

    /// Applies reloaded settings.
    pub fn configure(&self, settings: LogSettings) {
        self.settings.store(Arc::new(settings));
        self.upkeep.duty.refresh();
    }

    /// Deletes a tenant's retained messages and offline queues. Its log entries go with the next trim.
    pub(super) async fn purge(&self, tenant: &str) -> Result<(), ApiError> {
        // An edge that started during the deletion may have no ID for the tenant.
        let token = lock(&self.catalog.tenants).current(tenant);
        self.state_barrier().await?;
        if !lock(&self.state.deletions).is_ending(tenant) {
            // The token may belong to the next tenant of this name.
            return Ok(());
        }
        // First bring the retained bucket up to date with the log. Otherwise a later copy could put the tenant's last
        // retained messages back after the purge.
        self.barriers.wait().await?;
        copier::copy(self).await?;
        let retained = self.names().retained(&token, ALL_TOPICS).ok_or_else(ApiError::subject_too_long)?;
        let purges = [
            (&self.writes.retained, retained),
            (&self.writes.queues, self.names().in_queues(&format!("{token}.>"))),
        ];
        for (api, filter) in purges {
            api.stream_request("STREAM.PURGE", &json!({ "filter": filter })).await?;
        }
        Ok(())
    }

    /// Repeats `step` until it succeeds, and reports its failures in the store's health.
    async fn insist<T, F: Future<Output = Result<T, ApiError>>>(
        &self,
        part: &str,
        step: impl Fn() -> F,
    ) -> T {
        let mut backoff = Backoff::default();
        let mut fault = super::fault::Fault::of(&self.state, part);
        loop {
            match step().await {
                Ok(value) => return value,
                Err(error) => fault.raise(error),
            }
            backoff.wait().await;
        }
    }
}
