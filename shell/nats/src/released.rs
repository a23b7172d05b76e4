//! The released names of renamed methods. Each forwards to the current name, which new code should use.

use super::api::{Api, ApiError};
use super::shared::{Shared, Waiting};
use super::wire::Stored;
use crate::timeout::AdaptiveTimeout;
use mast_core::ids::{OpId, ShardIx};
use mast_core::store::port::ReadResult;
use serde_json::Value;
use std::time::Duration;

impl Api {
    /// The released name of [`Api::timeout`].
    #[must_use]
    pub fn patience(&self) -> &AdaptiveTimeout {
        self.timeout()
    }

    /// The released name of [`Api::is_reachable`].
    pub async fn is_there(&self) -> bool {
        self.is_reachable().await
    }

    /// The released name of [`Api::request`].
    pub async fn ask(&self, verb: &str, body: &Value) -> Result<Value, ApiError> {
        self.request(verb, body).await
    }

    /// The released name of [`Api::stream_request`].
    pub async fn ask_stream(&self, verb: &str, body: &Value) -> Result<Value, ApiError> {
        self.stream_request(verb, body).await
    }

    /// The released name of [`Api::next_from_leader`].
    pub async fn next_of_leader(&self, seq: u64, filter: &str) -> Result<Option<Stored>, ApiError> {
        self.next_from_leader(seq, filter).await
    }

    /// The released name of [`Api::get_from_leader`].
    pub async fn one_of_leader(&self, selector: &Value) -> Result<Option<Stored>, ApiError> {
        self.get_from_leader(selector).await
    }
}

impl AdaptiveTimeout {
    /// The released name of [`AdaptiveTimeout::current`].
    #[must_use]
    pub fn now(&self) -> Duration {
        self.current()
    }

    /// The released name of [`AdaptiveTimeout::record_response`].
    pub fn answered(&self, latency: Duration) {
        self.record_response(latency);
    }
}

impl Waiting {
    /// The released name of [`Waiting::notified`].
    pub async fn rung(&self) {
        self.notified().await;
    }
}

impl Shared {
    /// The released name of [`Shared::advance_known`].
    pub fn learn(&self, seq: u64) {
        self.advance_known(seq);
    }

    /// The released name of [`Shared::wait_for_sinks`].
    pub async fn room(&self) {
        self.wait_for_sinks().await;
    }

    /// The released name of [`Shared::announced`].
    #[must_use]
    pub fn told(&self) -> u64 {
        self.announced()
    }

    /// The released name of [`Shared::complete_read`].
    pub fn answer(&self, shard: ShardIx, op: OpId, result: ReadResult) {
        self.complete_read(shard, op, result);
    }

    /// The released name of [`Shared::set_fault`].
    pub fn trouble(&self, part: &str, fault: Option<String>) {
        self.set_fault(part, fault);
    }
}
