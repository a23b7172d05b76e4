//! Converts a cluster of format level 1, whose single stream held everything. The stream is sealed first, so copying it can be
//! repeated after a crash. Opening the store then replaces it with an empty one.

mod subjects;

pub use subjects::{Named, Subjects};

use mast_core::cluster::node_key;
use mast_core::cluster::records::owner;
use mast_core::store::key::{Key, Space};
use mast_core::store::partitioned::owner_key;
use mast_core::store::port::CommittedEntry;
use mast_core::store::position::Seq;
use mast_nats::api::{Api, ApiError};
use mast_nats::cluster_record::{self, SINGLE_STREAM};
use mast_nats::log::upkeep::import::{Record, Source};
use mast_nats::log::upkeep::unopened::Unopened;
use mast_nats::log::{ANY_TENANT, Scan};
use mast_nats::wire::{Stored, append_of};
use std::collections::BTreeSet;
use tokio::time::sleep;

/// Sequences that are reserved for writes in progress while the stream is sealed.
const MARGIN: u64 = 1 << 20;

struct SingleStream<'a> {
    store: &'a Unopened,
    api: Api,
    subjects: Subjects,
}

impl SingleStream<'_> {
    fn scan(&self, subjects: impl IntoIterator<Item = String>) -> Scan {
        Scan::new(&self.api, subjects.into_iter().map(|subject| (subject, 0)), u64::MAX)
    }

    /// `None` if the stream does not exist.
    async fn last_sequence(&self) -> Result<Option<u64>, ApiError> {
        Ok(self.store.single_stream_info().await?.and_then(|info| info["state"]["last_seq"].as_u64()))
    }

    /// Waits until no edge has written for half a lease, in which each would have renewed twice.
    async fn wait_for_old_edges(&self) -> Result<(), ApiError> {
        while self.scan(self.subjects.leases()).collect().await?.iter().any(|lease| !lease.is_removal()) {
            let head = self.last_sequence().await?.unwrap_or(0);
            sleep(self.store.settings().lease / 2).await;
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

    /// Stops all writes of level 1. Returns a sequence after the last one, or `None` if there is nothing to convert.
    async fn seal(&self) -> Result<Option<u64>, ApiError> {
        let info = self.store.single_stream_info().await?;
        let Some(mut info) = info.filter(|info| cluster_record::level(&info["config"]) == SINGLE_STREAM)
        else {
            return Ok(None);
        };
        if info["config"]["sealed"] != true {
            self.wait_for_old_edges().await?;
            // A record that cannot be converted has to be found while the previous version can still run.
            self.store.check_import(self).await?;
            self.store.seal_single_stream(info["config"].take()).await?;
            mast_base::info!(
                "store: sealed the stream of format 1; the previous version can no longer use it"
            );
        }
        if let Some(first) = self.store.first_revision().await? {
            return Ok(Some(first - 1));
        }
        // Another edge may have completed the migration and deleted the stream. The next attempt notices that.
        let deleted = || ApiError::Busy("the stream of format 1 no longer exists".to_owned());
        Ok(Some(self.last_sequence().await?.ok_or_else(deleted)? + MARGIN))
    }
}

fn entry_of(stored: &Stored, topic: &str) -> Option<CommittedEntry> {
    let append = append_of(stored.head.as_deref()?, ANY_TENANT, topic, &stored.body)?;
    // A retained copy has the distance to its log entry.
    Some(CommittedEntry { seq: Seq(stored.seq + stored.offset), append })
}

fn records_of_key(key: Key, stored: &Stored) -> Vec<Record> {
    if stored.is_removal() || matches!(key.space(), Some(Space::Watermark | Space::Node)) {
        return Vec::new();
    }
    let mut records = Vec::new();
    if let Some((Space::Session, tenant, client)) = key.split()
        && let Some((node, value)) = owner(&stored.body)
    {
        records.push(Record::Key { key: owner_key(tenant, node, client), value });
        // The new edges take over the sessions of a departed one.
        records.push(Record::DepartedNode { lease: node_key(node) });
    }
    records.push(Record::Key { key, value: stored.body.clone() });
    records
}

impl Source for SingleStream<'_> {
    fn scan_records(&self) -> Scan {
        self.scan(["pub", "key", "ret"].map(|kind| self.subjects.all_of(kind)))
    }

    fn records(&self, stored: &Stored) -> Vec<Record> {
        match self.subjects.read(&stored.subject) {
            Some(Named::Key(key)) => records_of_key(key, stored),
            Some(Named::Message { tenant, topic }) => {
                Vec::from_iter(entry_of(stored, &topic).map(|entry| Record::Retained { tenant, entry }))
            }
            None => Vec::new(),
        }
    }

    fn scan_log(&self, tenant: &str, filters: Vec<(String, Seq)>, end: u64) -> Scan {
        let subject =
            |(filter, start): (String, Seq)| Some((self.subjects.logged(tenant, &filter)?, start.0));
        Scan::new(&self.api, filters.into_iter().filter_map(subject), end)
    }

    fn log_entry(&self, stored: &Stored) -> Option<CommittedEntry> {
        let Named::Message { topic, .. } = self.subjects.read(&stored.subject)? else { return None };
        entry_of(stored, &topic)
    }
}

pub(crate) async fn convert(store: &Unopened) -> Result<(), ApiError> {
    if store.is_complete().await? {
        return Ok(());
    }
    let options = store.options();
    let subjects = Subjects::new(&options.root, options.max_subject);
    let stream = SingleStream { store, api: store.single_stream(), subjects };
    match store.unless_complete(stream.seal()).await? {
        Some(end) => store.import(&stream, end).await,
        None => Ok(()),
    }
}
