//! Migrates a cluster of format 1, whose single stream held everything. The stream is sealed first, so copying it can be
//! repeated after a crash. An empty sealed stream then takes its place, which keeps old edges from starting.
//!
//! One edge copies while the others watch its heartbeat key. Keys go to the state bucket, retained messages to the
//! retained bucket, and undelivered messages to the offline queues. The last write stores the layout record, which
//! marks the cluster as complete.

use super::setup::{self, NOT_FOUND};
use crate::NatsOptions;
use crate::api::{Api, ApiError};
use crate::cluster_record::{self, PARTITIONED, SHARED_CHUNKS};
use crate::log::LogSettings;
use crate::log::format::names::Streams;
use crate::log::format::pack::{self, ANY_TENANT};
use crate::log::format::records::Trim;
use crate::log::format::slice::Slice;
use crate::log::retained::copier;
use crate::log::streams::batch::{Fenced, Put};
use crate::log::streams::scan::{Scan, last_of};
use crate::log::trim::queues::{Queues, Transfer};
use crate::log::trim::subscribers;
use crate::single_stream::{Named, Subjects};
use crate::wire::{Stored, append_of};
use mast_core::cluster::node_key;
use mast_core::cluster::records::owner;
use mast_core::store::key::{Key, Space};
use mast_core::store::partitioned::owner_key;
use mast_core::store::port::CommittedEntry;
use mast_core::store::position::{Position, Seq};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Another edge takes over a migration whose heartbeat has stopped for this long.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);
/// Sequences that are reserved for writes in progress while the stream is sealed.
const MARGIN: u64 = 1 << 20;

// JetStream's general errors, which include those of a stream's files.
const CREATE_FAILED: u64 = 10049;
const DELETE_FAILED: u64 = 10050;
const UPDATE_FAILED: u64 = 10069;

/// The stream of format 1, and the buckets that replace it.
pub(in crate::log) struct OldStream<'a> {
    api: Api,
    subjects: Subjects,
    streams: &'a Streams,
    options: &'a NatsOptions,
}

/// Counts of the records copied so far, and the nodes that own the copied sessions.
#[derive(Default)]
struct Copied {
    keys: u64,
    retained: BTreeMap<String, u64>,
    nodes: BTreeSet<Key>,
}

impl<'a> OldStream<'a> {
    pub fn new(streams: &'a Streams, options: &'a NatsOptions) -> OldStream<'a> {
        OldStream {
            api: streams.state.for_stream(options.stream()),
            subjects: Subjects::new(&options.root, options.max_subject),
            streams,
            options,
        }
    }

    fn scan(&self, subjects: impl IntoIterator<Item = String>) -> Scan {
        Scan::new(&self.api, subjects.into_iter().map(|subject| (subject, 0)), u64::MAX)
    }

    fn records(&self) -> Scan {
        self.scan(["pub", "key", "ret"].map(|kind| self.subjects.all_of(kind)))
    }

    /// Waits until no edge has written for half a lease, in which each would have renewed twice.
    async fn wait_for_old_edges(&self, lease: Duration) -> Result<(), ApiError> {
        while self.scan(self.subjects.leases()).collect().await?.iter().any(|lease| !lease.is_removal()) {
            let head = setup::info(&self.api)
                .await?
                .and_then(|info| info["state"]["last_seq"].as_u64())
                .unwrap_or(0);
            sleep(lease / 2).await;
            let markers = Scan::new(&self.api, [(self.subjects.all_lanes(), head)], u64::MAX)
                .next()
                .await?
                .unwrap_or_default();
            let running: BTreeSet<&str> =
                markers.iter().filter_map(|marker| marker.subject.rsplit('.').nth(1)).collect();
            if running.is_empty() {
                break;
            }
            mast_base::warn!(
                edges = Vec::from_iter(running).join(", "),
                "store: waiting to migrate the cluster's data; stop the edges of the previous version"
            );
        }
        Ok(())
    }

    async fn set_sealed(&self, mut config: Value) -> Result<(), ApiError> {
        if config["sealed"] == true {
            return Ok(());
        }
        // Sealing implies the other settings, and another edge may have sealed it meanwhile.
        for setting in ["sealed", "deny_delete", "deny_purge"] {
            config[setting] = json!(true);
        }
        config["allow_rollup_hdrs"] = json!(false);
        self.api.stream_request("STREAM.UPDATE", &config).await.map(drop)
    }

    /// Stops all writes of format 1. Returns a sequence after the last one, or `None` if there is nothing to migrate.
    pub async fn seal(&self, lease: Duration) -> Result<Option<u64>, ApiError> {
        let Some(info) =
            setup::info(&self.api).await?.filter(|info| cluster_record::level(&info["config"]) < PARTITIONED)
        else {
            return Ok(None);
        };
        if info["config"]["sealed"] != true {
            self.wait_for_old_edges(lease).await?;
            // A record that cannot be converted has to be found while the previous version can still run.
            let mut scan = self.records();
            while let Some(page) = scan.next().await? {
                for stored in &page {
                    self.convert(stored, &mut Copied::default())?;
                }
            }
            self.set_sealed(info["config"].clone()).await?;
            mast_base::info!(
                "store: sealed the stream of format 1; the previous version can no longer use it"
            );
        }
        if let Some(state) = setup::info(&self.streams.state).await? {
            return Ok(Some(state["config"]["first_seq"].as_u64().unwrap_or(1) - 1));
        }
        let sealed = setup::info(&self.api).await?.and_then(|info| info["state"]["last_seq"].as_u64());
        // Another edge may have completed the migration and deleted the stream. The next attempt notices that.
        Ok(Some(sealed.ok_or_else(|| ApiError::retry("the stream of format 1 no longer exists"))? + MARGIN))
    }

    fn message(&self, stored: &Stored) -> Option<(String, CommittedEntry)> {
        let Named::Message { tenant, topic } = self.subjects.read(&stored.subject)? else { return None };
        Some((
            tenant,
            CommittedEntry {
                seq: Seq(stored.seq + stored.offset),
                append: append_of(stored.head.as_deref()?, ANY_TENANT, &topic, &stored.body)?,
            },
        ))
    }

    /// The writes for one record: those to the state bucket, and one to the retained bucket.
    fn convert(&self, stored: &Stored, copied: &mut Copied) -> Result<(Vec<Put>, Option<Put>), ApiError> {
        let names = &self.streams.names;
        let mut keys = Vec::new();
        let too_long = || {
            ApiError::local(format!(
                "cannot migrate {}: it is too long for a KV key; delete it with the previous version",
                stored.subject
            ))
        };
        if let Some((tenant, CommittedEntry { seq, append })) = self.message(stored) {
            let subject = names.retained(&tenant, append.message.topic()).ok_or_else(too_long)?;
            *copied.retained.entry(tenant).or_default() += 1;
            return Ok((Vec::new(), Some(Put::retained(subject, seq, &append, (self.options.clock)()))));
        }
        let key = match self.subjects.read(&stored.subject) {
            Some(Named::Key(key)) => Some(key),
            Some(Named::Message { .. }) | None => None,
        };
        let key = key.filter(|key| {
            !stored.is_removal() && !matches!(key.space(), Some(Space::Watermark | Space::Node))
        });
        if let Some((Space::Session, tenant, client)) = key.as_ref().and_then(Key::split)
            && let Some((node, value)) = owner(&stored.body)
        {
            keys.push((owner_key(tenant, node, client), value));
            copied.nodes.insert(node_key(node));
        }
        keys.extend(key.map(|key| (key, stored.body.clone())));
        copied.keys += keys.len() as u64;
        let puts: Option<Vec<Put>> =
            keys.into_iter().map(|(key, value)| Some(Put::new(names.state.key(&key)?, value))).collect();
        Ok((puts.ok_or_else(too_long)?, None))
    }

    async fn copy_records(&self, state: &mut Fenced, bucket: &mut Fenced) -> Result<(), ApiError> {
        let mut scan = self.records();
        let mut copied = Copied::default();
        let mut reported = Instant::now();
        while let Some(page) = scan.next().await? {
            for stored in &page {
                let (keys, retained) = self.convert(stored, &mut copied)?;
                for put in keys {
                    state.push(put).await?;
                }
                if let Some(put) = retained {
                    bucket.push(put).await?;
                }
            }
            if reported.elapsed() > HEARTBEAT_TIMEOUT {
                reported = Instant::now();
                mast_base::info!(
                    keys = copied.keys,
                    retained = copied.retained.values().sum::<u64>(),
                    "store: migrating"
                );
            }
        }
        bucket.flush().await?;
        for token in copied.retained.keys() {
            state.push(copier::estimate_totals(self.streams, token, (self.options.clock)()).await?).await?;
        }
        // Mark the old edges as departed, so that the new ones take over their sessions.
        for node in &copied.nodes {
            state.push(Put::tombstone(self.streams.names.state.key(node).unwrap_or_default(), "")).await?;
        }
        state.flush().await?;
        mast_base::info!(
            keys = copied.keys,
            retained = copied.retained.values().sum::<u64>(),
            "store: migrated keys and retained messages; copying offline queues"
        );
        Ok(())
    }

    async fn copy(&self, end: u64, settings: &LogSettings, complete: Put) -> Result<(), ApiError> {
        let streams = self.streams;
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
        self.copy_records(&mut state, &mut retained).await?;
        let revision = state.flush().await?;
        let mut queues = Queues::new(streams, bucket, (self.options.clock)());
        let mut next = Some(Slice::default());
        let level =
            setup::info(&streams.state).await?.map_or(0, |info| cluster_record::level(&info["config"]));
        while let Some(mut slice) = next {
            let mut subscribers =
                subscribers::load(streams, &fence, revision, &settings.applications, &mut slice).await?;
            queues.open(&mut slice, &mut subscribers, &Position::start()).await?;
            for (token, filters) in &subscribers {
                let transfer = Transfer {
                    token,
                    filters,
                    range: (Seq(0), Seq(end)),
                    chunk_bytes: pack::max_bytes(&self.api),
                    budget: u64::MAX,
                    limit: u64::MAX,
                    max_age: Duration::MAX,
                    may_share: level >= SHARED_CHUNKS,
                };
                let subjects: Vec<_> = transfer
                    .shapes()
                    .into_iter()
                    .filter_map(|(shape, start)| Some((self.subjects.logged(token, &shape)?, start.0)))
                    .collect();
                queues
                    .copy(&transfer, Scan::new(&self.api, subjects, end), |page| {
                        page.iter().filter_map(|stored| Some(self.message(stored)?.1)).collect()
                    })
                    .await?;
            }
            next = slice.next();
        }
        let queued = crate::log::format::records::largest(&queues.amounts(), &self.api);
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

    /// Copies the sealed stream, or waits while another edge does. `complete` is stored with the last write.
    pub async fn migrate(&self, end: u64, settings: &LogSettings, complete: Put) -> Result<(), ApiError> {
        let state = &self.streams.state;
        let subject = self.streams.names.control("migrating");
        // The revision of the latest heartbeat, and when this edge first saw it.
        let mut seen = (0, Instant::now());
        while let Some(heartbeat) = last_of(state, &subject).await? {
            if heartbeat.seq != seen.0 {
                seen = (heartbeat.seq, Instant::now());
            }
            if setup::layout(self.streams).await?.is_some() {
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
        tokio::select! { result = self.copy(end, settings, complete) => result, result = beat => result }
    }

    /// Replaces the migrated stream with an empty sealed one.
    pub async fn retire(&self) -> Result<(), ApiError> {
        match self.replace().await {
            // JetStream has no conditional deletion, so another edge may delete the stream during any of these requests.
            Err(error @ ApiError::Refused { code: CREATE_FAILED | DELETE_FAILED | UPDATE_FAILED, .. }) => {
                mast_base::warn!(%error, "store: failed to replace the stream of format 1; retrying");
                Err(ApiError::retry(&format!("stream {}: {error}", self.api.stream())))
            }
            result => result,
        }
    }

    async fn replace(&self) -> Result<(), ApiError> {
        if let Some(mut info) = setup::info(&self.api).await? {
            if cluster_record::level(&info["config"]) >= PARTITIONED {
                return self.set_sealed(info["config"].take()).await;
            }
            if info["config"]["sealed"] != true {
                mast_base::error!(
                    stream = self.api.stream(),
                    "store: an edge of the previous version has created a separate store; stop that edge and delete the stream"
                );
                return Ok(());
            }
            match self.api.stream_request("STREAM.DELETE", &Value::Null).await {
                Ok(_) | Err(ApiError::Refused { code: NOT_FOUND, .. }) => {}
                Err(error) => return Err(error),
            }
        }
        let initial = json!({ "subjects": self.subjects.all(), "num_replicas": self.options.replicas, "metadata": { "mast.format": PARTITIONED.to_string() } });
        self.set_sealed(setup::ensure(&self.api, &json!({}), initial, 1024).await?).await
    }
}
