//! Compares this node's clock with those of the others. The time that a majority shows becomes the cluster's time, which
//! [`mast_base::clock`] uses in place of a system clock that disagrees. Between comparisons it follows the monotonic clock,
//! so a step has no effect until a majority has made it too.

use crate::gather::gather;
use async_nats::Client;
use futures_util::StreamExt;
use mast_base::clock::{EARLIEST_REAL_TIME, MAX_SKEW_MS, set_agreed_origin, skew_ms, system_time, uptime_ms};
use mast_core::time::Wall;
use mast_nats::api::Api;
use mast_obs::health::{Component, Health};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// A later response says too little about its sender's clock.
const RESPONSE_WINDOW: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_secs(1);
/// The ticks between two comparisons while this node's clock agrees.
const TICKS_PER_COMPARISON: u64 = 30;
/// After this many ticks, one node that no longer responds stops counting towards the majority.
const TICKS_PER_DEPARTURE: u64 = 600;

#[derive(Serialize, Deserialize)]
struct Reading {
    node: String,
    time: u64,
}

/// The median of the largest set of sorted readings that agree, if they are a majority of `nodes`.
fn majority(readings: &[u64], nodes: usize) -> Option<u64> {
    let from = |first: usize| {
        &readings
            [first..readings.partition_point(|time| *time <= readings[first].saturating_add(MAX_SKEW_MS))]
    };
    let largest = (0..readings.len()).map(from).max_by_key(|set| set.len())?;
    (2 * largest.len() > nodes).then(|| largest[largest.len() / 2])
}

/// The amount is rounded, so that the alarm's text stays the same.
fn describe(skew_ms: i64) -> String {
    let seconds = skew_ms.unsigned_abs() / 1000;
    let units = [(86_400, "days"), (3600, "hours"), (60, "minutes")];
    let (size, unit) = units.into_iter().find(|(size, _)| 2 * seconds >= 3 * size).unwrap_or((1, "seconds"));
    let direction = if skew_ms > 0 { "ahead of" } else { "behind" };
    format!(
        "this node's clock is {} {unit} {direction} the cluster's time, which mast uses instead; check its NTP",
        (seconds + size / 2) / size
    )
}

pub(crate) struct Clocks {
    client: Client,
    subject: String,
    node: String,
    /// With external NATS: a stream, whose leader's clock counts too.
    external: Option<Api>,
    /// The number of clocks that have responded recently.
    known: AtomicUsize,
    health: Component,
}

impl Clocks {
    pub fn new(client: Client, root: &str, external: Option<Api>, health: &Health) -> Clocks {
        let health = health.register("clock");
        health.ready();
        Clocks {
            node: client.new_inbox(),
            client,
            subject: format!("{root}.member.clock"),
            external,
            known: AtomicUsize::new(0),
            health,
        }
    }

    async fn external_reading(&self) -> Option<u64> {
        let info = self.external.as_ref()?.stream_request("STREAM.INFO", &Value::Null).await.ok()?;
        let time = OffsetDateTime::parse(info["ts"].as_str()?, &Rfc3339).ok()?;
        u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok()
    }

    /// Updates the cluster's time. At the start of a node, one other clock that agrees is enough.
    pub async fn compare(&self) {
        let started = uptime_ms();
        let own = system_time().0.saturating_sub(started);
        let is_first = skew_ms().is_none();
        let mut origins = BTreeMap::from([(self.node.clone(), own)]);
        let mut add = |Reading { node, time }, sent: u64| {
            let now = uptime_ms();
            let origin = time.saturating_sub(now.midpoint(sent));
            let counts = node != self.node && Duration::from_millis(now - sent) <= RESPONSE_WINDOW;
            if counts {
                origins.insert(node, origin);
            }
            counts && is_first && origin.abs_diff(own) <= MAX_SKEW_MS
        };
        if !self
            .external_reading()
            .await
            .is_some_and(|time| add(Reading { node: String::new(), time }, started))
        {
            let sent = uptime_ms();
            gather(&self.client, self.subject.clone(), RESPONSE_WINDOW, |reading| add(reading, sent)).await;
        }
        let mut origins = Vec::from_iter(origins.into_values());
        if origins.len() < 2 {
            return;
        }
        origins.sort_unstable();
        let nodes = self.known.fetch_max(origins.len(), Ordering::Relaxed).max(origins.len());
        match majority(&origins, nodes) {
            Some(origin) => set_agreed_origin(Wall(origin)),
            // The earliest time expires the least.
            None if is_first => set_agreed_origin(Wall(
                origins.into_iter().find(|time| *time > EARLIEST_REAL_TIME.0).unwrap_or(own),
            )),
            None => {}
        }
    }

    async fn respond(&self) -> Option<()> {
        let mut requests = self.client.subscribe(self.subject.clone()).await.ok()?;
        loop {
            if let Some(reply) = requests.next().await?.reply {
                let reading = Reading { node: self.node.clone(), time: system_time().0 };
                self.client.publish(reply, json!(reading).to_string().into()).await.ok()?;
            }
        }
    }

    async fn keep_comparing(&self) {
        let mut reported = None;
        for tick in 0.. {
            if tick % TICKS_PER_DEPARTURE == 0 {
                self.known.store(self.known.load(Ordering::Relaxed).saturating_sub(1), Ordering::Relaxed);
            }
            if tick % TICKS_PER_COMPARISON == 1
                || skew_ms().is_none_or(|skew| skew.unsigned_abs() > MAX_SKEW_MS)
            {
                self.compare().await;
            }
            let problem = skew_ms().filter(|skew| skew.unsigned_abs() > MAX_SKEW_MS).map(describe);
            match &problem {
                _ if problem == reported => {}
                Some(problem) => {
                    mast_base::warn!("{problem}");
                    self.health.troubled(problem);
                }
                None => {
                    mast_base::info!("this node's clock agrees with the cluster again");
                    self.health.ready();
                }
            }
            reported = problem;
            tokio::time::sleep(TICK).await;
        }
    }

    pub async fn run(self: std::sync::Arc<Self>) {
        tokio::join!(self.respond(), self.keep_comparing());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_the_known_clocks_sets_the_time() {
        assert_eq!(majority(&[100, 200, 300, 900_000], 4), Some(200));
        assert_eq!(majority(&[100, 900_000, 900_100], 3), Some(900_100));
        assert_eq!(majority(&[100, 900_000], 2), None);
        assert_eq!(majority(&[900_000, 900_100], 5), None);
    }
}
