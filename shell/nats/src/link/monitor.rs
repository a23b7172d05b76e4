//! Measures an edge's link, decides whether it has to be paced, and finds the relay.
//!
//! A *probe* is a small request to JetStream. It travels behind whatever is queued on the link, so its round trip shows the
//! queue delay. A *speed test* has the relay echo incompressible data.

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
/// A link with a longer round trip is paced.
const FAR: Duration = Duration::from_millis(20);
/// A probe that takes this long makes the link paced at once.
pub(super) const CLOGGED: Duration = Duration::from_secs(1);
const TEST_INTERVAL: Duration = Duration::from_secs(10);
/// The sizes that a speed test sends each way. It goes on to the second only if the first was quick.
const TEST_BYTES: [usize; 2] = [16 << 10, 128 << 10];
/// A link is paced after three tests below the first rate, and direct again after three above the second. In bytes per second.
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

    /// Whether the last five probes all took long, or the link has recently been clogged.
    fn is_poor(&self) -> bool {
        let recent = || self.round_trips.iter().rev().take(5);
        recent().min() > Some(&FAR) || recent().max() > Some(&CLOGGED)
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
        let Some((probe, result)) =
            attempts.next().await.filter(|(_, result)| *result != Err(ApiError::Silence))
        else {
            return false;
        };
        // "No responders" may come from the edge's own leaf node, so it says nothing about the link.
        if result.is_ok() {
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
        for _ in 0..3 {
            let found = self.search().await;
            let is_absent = found == Err(ApiError::Nobody);
            self.relay.send_replace(found.map_or(Relay::Absent, Relay::At));
            if is_absent {
                self.probe().await;
            }
            if lock(&self.measurements).round_trip() <= FAR {
                break;
            }
        }
        let is_slow = async || self.test_speed().await.is_some_and(|rate| rate < FAST_RATE);
        // A distant link is tested too, so that its rate is known.
        let seems_slow = is_slow().await;
        let is_far = lock(&self.measurements).round_trip() > FAR;
        self.set_paced(is_far || seems_slow && is_slow().await);
    }
}

async fn keep_probing(link: &Link) {
    let mut at = Instant::now();
    let mut relayed = 0;
    loop {
        timeout(PROBE_INTERVAL, link.probe_requested.notified()).await.unwrap_or_default();
        link.probe().await;
        let is_poor = {
            let mut measurements = lock(&link.measurements);
            let total = link.relayed_bytes();
            if at.elapsed() >= PROBE_INTERVAL {
                let throughput = ((total - relayed) as f64 / at.elapsed().as_secs_f64()) as u64;
                measurements.rate = measurements.rate.max(throughput);
                at = Instant::now();
                relayed = total;
            }
            measurements.round_trips.len() >= 5 && measurements.is_poor()
                || measurements.queue_delay() > CLOGGED
        };
        if is_poor {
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
        let paced = link.is_paced();
        // A distant link stays paced whatever its rate.
        if paced && lock(&link.measurements).is_poor() {
            continue;
        }
        let calls_for_change = async || match link.test_speed().await {
            Some(rate) if paced => rate > FAST_RATE,
            Some(rate) => rate < SLOW_RATE,
            None => paced && *link.relay.borrow() == Relay::Absent,
        };
        if calls_for_change().await && calls_for_change().await && calls_for_change().await {
            link.set_paced(!paced);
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
