//! Fills a new store from a stream that no longer changes, for a migration.
//!
//! One edge copies while the others watch its heartbeat key. Keys go to the state bucket, retained messages to the
//! retained bucket, and undelivered messages to the offline queues. The last write stores the layout record, which
//! marks the cluster as complete. Until then, the copy can be repeated.

use super::setup;
use super::unopened::Unopened;
use crate::api::ApiError;
use crate::log::format::pack;
use crate::log::format::records::{Trim, largest};
use crate::log::format::slice::Slice;
use crate::log::retained::copier;
use crate::log::streams::batch::{Fenced, Put};
use crate::log::streams::placement;
use crate::log::streams::scan::{Scan, last_of};
use crate::log::trim::queues::{Queues, Transfer};
use crate::log::trim::subscribers::{self, StateBucket};
use crate::wire::Stored;
use bytes::Bytes;
use mast_core::store::key::Key;
use mast_core::store::port::CommittedEntry;
use mast_core::store::position::{Position, Seq};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Another edge takes over an import whose heartbeat has stopped for this long.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);

/// Something that the new store must hold, other than a queued message.
pub enum Record {
    Key {
        key: Key,
        value: Bytes,
    },
    Retained {
        tenant: String,
        entry: CommittedEntry,
    },
    /// A node that owns sessions, and no longer runs.
    DepartedNode {
        lease: Key,
    },
}

/// The stream to import.
pub trait Source {
    /// Reads the stream messages that hold keys and retained messages.
    fn scan_records(&self) -> Scan;

    /// Decodes one of those.
    fn records(&self, stored: &Stored) -> Vec<Record>;

    /// Reads a tenant's logged messages up to `end`, for each filter after its sequence.
    fn scan_log(&self, tenant: &str, filters: Vec<(String, Seq)>, end: u64) -> Scan;

    /// Decodes one of those.
    fn log_entry(&self, stored: &Stored) -> Option<CommittedEntry>;
}

impl Unopened {
    /// The write of a record that was decoded from `stored`.
    fn put_of(&self, record: &Record, stored: &Stored) -> Result<Put, ApiError> {
        let names = &self.streams.names;
        let put = match record {
            Record::Key { key, value } => {
                names.state.key(key).map(|subject| Put::new(subject, value.clone()))
            }
            Record::Retained { tenant, entry } => names
                .retained(tenant, entry.append.message.topic())
                .map(|subject| Put::retained(subject, entry.seq, &entry.append, (self.options.clock)())),
            Record::DepartedNode { lease } => {
                names.state.key(lease).map(|subject| Put::tombstone(subject, ""))
            }
        };
        put.ok_or_else(|| {
            ApiError::local(format!(
                "cannot migrate {}: it is too long for a KV key; delete it with the previous version",
                stored.subject
            ))
        })
    }

    /// Fails if `source` has a record that the store cannot hold. Writes nothing.
    pub async fn check_import(&self, source: &impl Source) -> Result<(), ApiError> {
        let mut scan = source.scan_records();
        while let Some(page) = scan.next().await? {
            for stored in &page {
                source.records(stored).iter().try_for_each(|record| self.put_of(record, stored).map(drop))?;
            }
        }
        Ok(())
    }

    async fn copy_records(
        &self,
        source: &impl Source,
        state: &mut Fenced,
        bucket: &mut Fenced,
    ) -> Result<(), ApiError> {
        let mut scan = source.scan_records();
        let mut keys = 0_u64;
        let mut retained = 0_u64;
        let mut tenants = BTreeSet::new();
        let mut departures = BTreeMap::new();
        let mut reported = Instant::now();
        while let Some(page) = scan.next().await? {
            for stored in &page {
                for record in source.records(stored) {
                    let put = self.put_of(&record, stored)?;
                    match record {
                        Record::Key { .. } => {
                            keys += 1;
                            state.push(put).await?;
                        }
                        Record::Retained { tenant, .. } => {
                            retained += 1;
                            tenants.insert(tenant);
                            bucket.push(put).await?;
                        }
                        Record::DepartedNode { lease } => drop(departures.insert(lease, put)),
                    }
                }
            }
            if reported.elapsed() > HEARTBEAT_TIMEOUT {
                reported = Instant::now();
                mast_base::info!(keys, retained, "store: migrating");
            }
        }
        bucket.flush().await?;
        for token in &tenants {
            state.push(copier::estimate_totals(&self.streams, token, (self.options.clock)()).await?).await?;
        }
        for put in departures.into_values() {
            state.push(put).await?;
        }
        state.flush().await?;
        mast_base::info!(
            keys,
            retained,
            "store: migrated keys and retained messages; copying offline queues"
        );
        Ok(())
    }

    async fn copy(&self, source: &impl Source, end: u64, complete: Put) -> Result<(), ApiError> {
        let streams = &self.streams;
        let names = &self.streams.names;
        let fence = names.control("migration");
        let (mut state, mut retained, mut bucket) = tokio::try_join!(
            Fenced::open(&streams.state, fence.clone()),
            Fenced::open(&streams.retained, names.checkpoint()),
            Fenced::open(&streams.queues, names.queue_writer())
        )?;
        // Checked after reading the fences: if another edge completes the migration later, this one's writes fail.
        if setup::layout(streams).await?.is_some() {
            return Ok(());
        }
        mast_base::info!("store: migrating the cluster's data to KV buckets");
        retained.set_value(json!([end]));
        for writer in [&mut state, &mut retained, &mut bucket] {
            writer.flush().await?;
        }
        self.copy_records(source, &mut state, &mut retained).await?;
        let revision = state.flush().await?;
        let mut queues = Queues::new(streams, bucket, (self.options.clock)());
        let state_bucket = StateBucket { streams, existing_subject: &fence, min_revision: revision };
        let mut next = Some(Slice::default());
        while let Some(mut slice) = next {
            let mut subscribers =
                subscribers::load(state_bucket, &self.settings.applications, &mut slice).await?;
            queues.open(&mut slice, &mut subscribers, &Position::start()).await?;
            for (token, filters) in &subscribers {
                let transfer = Transfer {
                    token,
                    filters,
                    range: (Seq(0), Seq(end)),
                    chunk_bytes: pack::max_bytes(&streams.queues),
                    limit: u64::MAX,
                    max_age: Duration::MAX,
                };
                let scan = source.scan_log(token, transfer.shapes().into_iter().collect(), end);
                queues
                    .copy(&transfer, scan, |page| {
                        page.iter().filter_map(|stored| source.log_entry(stored)).collect()
                    })
                    .await?;
            }
            next = slice.next();
        }
        let queued = largest(&queues.amounts(), &streams.queues);
        let trim = Trim {
            trimmed: vec![end],
            queues_revision: queues.finish().0.flush().await?,
            queued,
            ..Trim::default()
        };
        for put in [Put::json(names.control("trim"), &trim), complete] {
            state.push(put).await?;
        }
        state.flush().await?;
        mast_base::info!(
            queued = trim.queued.values().map(|amount| amount.count).sum::<u64>(),
            "store: migration complete"
        );
        Ok(())
    }

    /// Copies the stream, or waits while another edge does. `complete` is stored with the last write.
    async fn copy_or_wait(&self, source: &impl Source, end: u64, complete: Put) -> Result<(), ApiError> {
        let state = &self.streams.state;
        let subject = self.streams.names.control("migrating");
        // The revision of the latest heartbeat, and when this edge first saw it.
        let mut seen = (0, Instant::now());
        while let Some(heartbeat) = last_of(state, &subject).await? {
            if heartbeat.seq != seen.0 {
                seen = (heartbeat.seq, Instant::now());
            }
            if setup::layout(&self.streams).await?.is_some() {
                return Ok(());
            }
            if heartbeat.body == self.options.node || seen.1.elapsed() > HEARTBEAT_TIMEOUT {
                break;
            }
            sleep(HEARTBEAT_TIMEOUT / 20).await;
        }
        let heartbeat = Put::new(subject, self.options.node.clone());
        heartbeat.clone().after(seen.0).store(state).await?;
        let beat = async {
            loop {
                sleep(HEARTBEAT_TIMEOUT / 5).await;
                heartbeat.clone().store(state).await?;
            }
        };
        tokio::select! { result = self.copy(source, end, complete) => result, result = beat => result }
    }

    /// Creates the store, and fills it from `source`, whose sequences end before `end`. The store's revisions continue there.
    pub async fn import(&self, source: &impl Source, end: u64) -> Result<(), ApiError> {
        let (layout, complete) = setup::create(&self.streams, &self.options, &self.settings, end).await?;
        self.unless_complete(self.copy_or_wait(source, end, complete)).await?;
        placement::spread_leaders(&self.streams, layout.newest()).await;
        Ok(())
    }
}
