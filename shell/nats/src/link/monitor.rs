//! Measures an edge's link, decides whether it has to be paced, and finds the relay.
//!
//! A *probe* is a small request to JetStream. It travels behind whatever is queued on the link, so its round trip shows the
//! queue delay. A *speed test* has the relay echo incompressible data.

use super::noise::{MAX_SAMPLES, are_conclusive, with_starved_time};
use super::relay::{self, ECHO, discovery_subject};
use super::stall::keep_checking;
use super::{Link, Probe, Relay};
use crate::api::{ApiError, EMPTY_READ};
use async_nats::HeaderMap;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use mast_base::sync::lock;
use mast_core::rng::Rng;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// A probe may have gone to a replica that is frozen, so others follow at this interval until one is answered.
const PROBE_REPEAT: Duration = Duration::from_millis(400);
/// nats-server and the client close a connection that delays a ping for this long.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(6);
/// The number of probes over which the round trip is the minimum.
const HISTORY: usize = 15;
/// The number of probes that show the link's present state.
const RECENT: usize = 5;
/// A link with a longer round trip is paced.
const FAR: Duration = Duration::from_millis(20);
/// A probe that takes this long makes the link paced at once.
pub(super) const CLOGGED: Duration = Duration::from_secs(1);
const TEST_INTERVAL: Duration = Duration::from_secs(10);
/// The sizes that a speed test sends each way. It goes on to the second only if the first was quick.
const TEST_BYTES: [usize; 2] = [16 << 10, 128 << 10];
/// A link is paced if its tests stay below the first rate, and direct again after three above the second. In bytes per second.
const SLOW_RATE: u64 = 3_000_000;
const FAST_RATE: u64 = 8_000_000;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
const SEARCH_PAUSE: Duration = Duration::from_millis(250);
/// After a reconnect, subscriptions take a moment to spread. A relay that existed is given up only after this many searches.
const SEARCHES_BEFORE_ABSENT: u32 = 8;

/// What is known about the link.
#[derive(Debug, Default)]
pub(super) struct Measurements {
    /// The round trips of the latest probes, oldest first.
    round_trips: VecDeque<Duration>,
    /// The result of the last speed test or, if higher, the throughput since, in bytes per second.
    rate: u64,
}

impl Measurements {
    /// The round trip without any queue.
    pub fn round_trip(&self) -> Duration {
        self.round_trips.iter().min().copied().unwrap_or_default()
    }

    pub fn queue_delay(&self) -> Duration {
        self.round_trips.back().copied().unwrap_or_default() - self.round_trip()
    }

    pub const fn rate(&self) -> u64 {
        self.rate
    }

    fn record(&mut self, round_trip: Duration) {
        if self.round_trips.len() == HISTORY {
            self.round_trips.pop_front();
        }
        self.round_trips.push_back(round_trip);
    }

    fn latest(&self, count: usize) -> impl Iterator<Item = Duration> {
        self.round_trips.iter().rev().take(count).copied()
    }

    /// Whether the recent probes all took long, or the link has recently been clogged.
    fn is_poor(&self) -> bool {
        self.latest(RECENT).min() > Some(FAR) || self.latest(RECENT).max() > Some(CLOGGED)
    }

    /// Whether the last `count` probes all took long, and a busy CPU does not explain that.
    fn is_far(&self, count: usize) -> bool {
        self.round_trips.len() >= count
            && self.latest(count).min() > Some(FAR)
            && are_conclusive(self.latest(count).map(|round_trip| round_trip.as_micros()))
    }

    fn calls_for_pacing(&self) -> bool {
        let was_clogged = self.round_trips.len() >= RECENT && self.latest(RECENT).max() > Some(CLOGGED);
        was_clogged || self.queue_delay() > CLOGGED || self.is_far(RECENT) || self.is_far(MAX_SAMPLES)
    }
}

impl Link {
    async fn request(
        &self,
        subject: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<(Bytes, Duration), ApiError> {
        let sent = Instant::now();
        let response =
            self.api.connection().request(subject.to_owned(), HeaderMap::new(), body, limit).await?;
        Ok((response.payload, sent.elapsed()))
    }

    pub(super) async fn ask_jetstream(&self) -> Result<(), ApiError> {
        self.request(&self.api.direct_subject(), Bytes::from_static(EMPTY_READ), PROBE_TIMEOUT)
            .await
            .map(drop)
    }

    pub(super) async fn ask_relays(&self) -> Result<(), ApiError> {
        self.request(&discovery_subject(&self.root), self.node.clone().into(), PROBE_TIMEOUT).await.map(drop)
    }

    /// Probes until one is answered, and returns whether a JetStream server did that.
    async fn probe(&self) -> bool {
        let attempt = async |number: u32| {
            sleep(PROBE_REPEAT * number).await;
            if number > 0 {
                self.stall.request_check();
            }
            let sent = Instant::now();
            let result = self.ask_jetstream().await;
            (Probe { sent, round_trip: sent.elapsed() }, result)
        };
        let attempts = 0..PROBE_TIMEOUT.div_duration_f32(PROBE_REPEAT) as u32;
        let mut attempts = FuturesUnordered::from_iter(attempts.map(attempt));
        let (first, starved) = with_starved_time(attempts.next()).await;
        let Some((probe, result)) = first.filter(|(_, result)| *result != Err(ApiError::Silence)) else {
            return false;
        };
        // "No responders" may come from the edge's own leaf node, so it says nothing about the link. Nor does a response
        // that mostly waited for this thread.
        if result.is_ok() && 2 * starved <= probe.round_trip {
            lock(&self.measurements).record(probe.round_trip);
        }
        self.last_probe.send_replace(Some(probe));
        result.is_ok()
    }

    /// Looks for a relay. The nearest one responds first.
    async fn search(&self) -> Result<String, ApiError> {
        let (address, round_trip) =
            self.request(&discovery_subject(&self.root), self.node.clone().into(), SEARCH_TIMEOUT).await?;
        lock(&self.measurements).record(round_trip);
        String::from_utf8(address.into()).map_err(ApiError::local)
    }

    /// The link's rate in bytes per second. If the two directions differ, it is up to twice that of the slower one.
    async fn test_speed(&self) -> Option<u64> {
        let Relay::At(address) = self.relay.borrow().clone() else { return None };
        let mut rng = Rng::new(1);
        let mut echo = async |bytes: usize| {
            let noise = std::iter::repeat_with(|| rng.next_u64().to_le_bytes()).flatten();
            let body = Bytes::from_iter([ECHO].into_iter().chain(noise.take(bytes)));
            let result = self.request(&address, body, PROBE_TIMEOUT).await;
            if result.is_err() {
                self.relay.send_replace(Relay::Unknown);
            }
            result.ok().map(|(_, took)| took)
        };
        let empty = echo(0).await?.min(echo(0).await?);
        let mut rate = 0;
        for bytes in TEST_BYTES.map(|bytes| bytes.min(self.api.connection().max_payload() / 2)) {
            let wire_time = echo(bytes).await?.saturating_sub(empty).max(Duration::from_micros(100));
            rate = (2.0 * bytes as f64 / wire_time.as_secs_f64()) as u64;
            // The first size is too small to be accurate, so it must not condemn a direct link by a narrow margin.
            if rate < if self.is_paced() { SLOW_RATE } else { SLOW_RATE / 4 } {
                break;
            }
        }
        lock(&self.measurements).rate = rate;
        Some(rate)
    }

    /// Tests the speed until it reaches `limit` once, or until it is certain not to.
    async fn stays_below(&self, limit: u64) -> bool {
        let mut rates = Vec::new();
        while !are_conclusive(rates.iter().copied()) {
            match self.test_speed().await {
                Some(rate) if rate < limit => rates.push(u128::from(rate)),
                Some(_) | None => return false,
            }
        }
        true
    }

    pub(super) fn set_paced(&self, paced: bool) {
        if self.paced.send_replace(paced) != paced {
            let figures = self.figures();
            let round_trip = figures.round_trip;
            let bytes_per_second = figures.rate;
            let change = if paced { "slow; pacing its traffic" } else { "fast again" };
            mast_base::info!(?round_trip, bytes_per_second, "store: the link to the cluster is {change}");
        }
    }

    /// Measures the link after a silence, which the relay may not have survived. One good result out of three is enough.
    pub(super) async fn has_become_slow(&self) -> bool {
        let mut is_slow = false;
        for _ in 0..3 {
            let sent = Instant::now();
            match self.search().await {
                Ok(address) => {
                    self.relay.send_replace(Relay::At(address));
                    if sent.elapsed() <= FAR && self.test_speed().await.is_none_or(|rate| rate >= SLOW_RATE) {
                        return false;
                    }
                    is_slow = true;
                }
                Err(ApiError::Nobody) => sleep(SEARCH_PAUSE).await,
                Err(_) => break,
            }
        }
        is_slow
    }

    /// The first measurement, before the store reads anything.
    pub(super) async fn measure_at_start(&self) {
        for _ in 0..MAX_SAMPLES {
            let found = self.search().await;
            let is_absent = found == Err(ApiError::Nobody);
            self.relay.send_replace(found.map_or(Relay::Absent, Relay::At));
            if is_absent {
                self.probe().await;
            }
            let measured = lock(&self.measurements);
            if measured.round_trip() <= FAR || measured.is_far(measured.round_trips.len()) {
                break;
            }
        }
        let is_far = lock(&self.measurements).round_trip() > FAR;
        if is_far {
            // A distant link is tested too, so that its rate is known.
            self.test_speed().await;
        }
        self.set_paced(is_far || self.stays_below(FAST_RATE).await);
    }
}

async fn keep_probing(link: &Link) {
    let mut at = Instant::now();
    let mut relayed = 0;
    loop {
        timeout(PROBE_INTERVAL, link.probe_requested.notified()).await.unwrap_or_default();
        link.probe().await;
        let calls_for_pacing = {
            let mut measurements = lock(&link.measurements);
            let total = link.relayed_bytes();
            if at.elapsed() >= PROBE_INTERVAL {
                let throughput = ((total - relayed) as f64 / at.elapsed().as_secs_f64()) as u64;
                measurements.rate = measurements.rate.max(throughput);
                at = Instant::now();
                relayed = total;
            }
            measurements.calls_for_pacing()
        };
        if calls_for_pacing {
            link.set_paced(true);
        } else if !link.is_paced() && lock(&link.measurements).queue_delay() > FAR {
            link.test_requested.notify_one();
        }
        // Bounds the rate of probes when many requests time out.
        sleep(PROBE_REPEAT / 8).await;
    }
}

async fn keep_testing(link: &Link) {
    loop {
        let interval = if link.is_paced() { 3 * TEST_INTERVAL } else { TEST_INTERVAL };
        timeout(interval, link.test_requested.notified()).await.unwrap_or_default();
        if !link.is_paced() {
            if link.stays_below(SLOW_RATE).await {
                link.set_paced(true);
            }
            continue;
        }
        // A distant link stays paced whatever its rate.
        if lock(&link.measurements).is_poor() {
            continue;
        }
        let is_fast = async || match link.test_speed().await {
            Some(rate) => rate > FAST_RATE,
            None => *link.relay.borrow() == Relay::Absent,
        };
        if is_fast().await && is_fast().await && is_fast().await {
            link.set_paced(false);
        }
    }
}

async fn keep_relay(link: &Link) {
    let mut relay = link.relay.subscribe();
    let mut misses = 0;
    loop {
        drop(timeout(TEST_INTERVAL, relay.wait_for(|relay| *relay == Relay::Unknown)).await);
        if matches!(*relay.borrow(), Relay::At(_)) {
            continue;
        }
        match link.search().await {
            Ok(address) => {
                misses = 0;
                link.relay.send_replace(Relay::At(address));
            }
            // While the link is down, nothing shows whether a relay exists.
            Err(_) if *relay.borrow() == Relay::Unknown => {
                misses = if link.probe().await { misses + 1 } else { 0 };
                if misses >= SEARCHES_BEFORE_ABSENT {
                    link.relay.send_replace(Relay::Absent);
                }
            }
            Err(_) => {}
        }
        sleep(SEARCH_PAUSE).await;
    }
}

/// With external NATS there is no core node, so an edge is a relay while its own link is fast.
async fn serve_while_fast(link: &Link) {
    let mut paced = link.paced.subscribe();
    while link.is_external && paced.wait_for(|paced| !paced).await.is_ok() {
        let becomes_slow = async { drop(paced.wait_for(|paced| *paced).await) };
        tokio::select! { () = relay::run(link.api.clone(), &link.root, Some(&link.node)) => return, () = becomes_slow => {} }
    }
}

/// Runs as long as the store's runtime.
pub(super) async fn run(link: Arc<Link>) {
    tokio::join!(
        keep_probing(&link),
        keep_checking(&link),
        keep_testing(&link),
        keep_relay(&link),
        serve_while_fast(&link)
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn calls_for_pacing(round_trips_ms: &[u64]) -> bool {
        let mut measurements = Measurements::default();
        round_trips_ms.iter().for_each(|millis| measurements.record(Duration::from_millis(*millis)));
        measurements.calls_for_pacing()
    }

    #[test]
    fn a_busy_cpu_is_not_taken_for_a_distant_link() {
        let busy = [35, 120, 24, 60, 48];
        assert!(!calls_for_pacing(&[&busy[..], &[3], &busy, &busy].concat()));
        assert!(calls_for_pacing(&[1, 80, 82, 81, 80, 85]), "a steady delay");
        assert!(calls_for_pacing(&busy.repeat(3)), "a delay that no probe escapes");
        assert!(calls_for_pacing(&[1, 1500]), "a clogged link");
    }
}
