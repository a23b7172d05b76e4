//! The cluster's format level. Each edge registers the highest level that it supports, and writes only what the cluster's
//! level allows. The level rises on request, once every edge supports the next one.

use super::setup;
use crate::NatsError;
use crate::api::ApiError;
use crate::cluster_record::{self, NEWEST, OLDEST};
use crate::log::Log;
use crate::log::streams::scan::retry;
use serde_json::Value;
use std::sync::atomic::Ordering;

/// Why the level was not raised.
#[derive(Debug, thiserror::Error)]
pub enum UpgradeError {
    #[error("these edges do not support format level {level}: {}", edges.join(", "))]
    Unsupported { level: u64, edges: Vec<String> },
    #[error(transparent)]
    Store(#[from] ApiError),
}

impl crate::log::LogSettings {
    /// The highest level that this edge offers.
    pub(in crate::log) fn supported_level(&self) -> u64 {
        if self.max_format_level == 0 { NEWEST } else { self.max_format_level.clamp(OLDEST, NEWEST) }
    }
}

impl Log {
    /// The cluster's level, as of the last measurement of its streams.
    pub fn level(&self) -> u64 {
        self.catalog.level.load(Ordering::Relaxed)
    }

    /// Notes the level in the state bucket's configuration. Fails if this node does not support it.
    pub(in crate::log) fn level_seen(&self, config: &Value) -> Result<(), ApiError> {
        let level = cluster_record::supported(config, self.settings.load().supported_level())
            .map_err(ApiError::local)?;
        // A core node leaves the trims of such a cluster to its edges.
        if level < OLDEST {
            return Err(ApiError::local(NatsError::Outdated));
        }
        self.catalog.level.store(level, Ordering::Relaxed);
        Ok(())
    }

    /// The highest level that each registered edge supports.
    pub fn edge_levels(&self) -> Vec<(String, u64)> {
        let edges = self.readers.all().into_iter().filter(|(_, seen)| !seen.report.stopped);
        edges.map(|(name, seen)| (name, seen.report.level)).collect()
    }

    /// Whether the cluster is at `level`, and has no edge that does not support it.
    pub fn supports(&self, level: u64) -> bool {
        self.level() >= level && self.readers.all_support(level)
    }

    /// The other edges that have renewed their registration recently.
    pub fn other_edges(&self) -> Vec<String> {
        self.readers.running().into_iter().map(|(name, _)| name).filter(|name| name != self.node()).collect()
    }

    async fn check_edges(&self, level: u64) -> Result<(), UpgradeError> {
        self.state_barrier().await?;
        let older = self.edge_levels().into_iter().filter(|(_, supported)| *supported < level);
        let edges = Vec::from_iter(older.map(|(name, _)| name));
        if edges.is_empty() { Ok(()) } else { Err(UpgradeError::Unsupported { level, edges }) }
    }

    async fn store_level(&self, level: u64) -> Result<(), ApiError> {
        let api = &self.writes.state;
        let mut config = retry(|| setup::info(api))
            .await?
            .ok_or_else(|| ApiError::local("the state bucket does not exist"))?["config"]
            .take();
        cluster_record::set_level(&mut config["metadata"], level);
        retry(|| api.stream_request("STREAM.UPDATE", &config)).await.map(drop)
    }

    /// Raises the cluster to the highest level that all edges support, and returns it. Fails if an edge prevents any step
    /// towards the newest level of this version.
    pub async fn upgrade(&self) -> Result<u64, UpgradeError> {
        let previous = self.level();
        if previous >= NEWEST {
            return Ok(NEWEST);
        }
        self.state_barrier().await?;
        let supported = self.edge_levels().into_iter().map(|(_, level)| level).fold(NEWEST, u64::min);
        let level = supported.max(previous + 1);
        self.check_edges(level).await?;
        self.store_level(level).await?;
        // An edge registers before it reads the level, so either it refuses to start or it is found here.
        if let Err(error) = self.check_edges(level).await {
            self.store_level(previous).await?;
            return Err(error);
        }
        self.catalog.level.store(level, Ordering::Relaxed);
        Ok(level)
    }
}
