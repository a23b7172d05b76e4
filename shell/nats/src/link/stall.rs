//! Notices that a direct link has filled up, without waiting for the response that would prove it.
//!
//! A response waits behind the data that fills the link, and is lost if the link is reset. The other direction is usually
//! still free, so the edge can stop the senders. Silence may also mean that a core node has failed, so it does not make the
//! link paced: the link is measured as soon as it responds.

use super::monitor::{CLOGGED, PROBE_TIMEOUT};
use super::noise::with_starved_time;
use super::{Link, QUEUED_PROBE, Relay};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

/// The link is checked whenever this much has arrived, with a pause between checks.
const CHECK_BYTES: usize = 128 << 10;
const CHECK_PAUSE: Duration = Duration::from_millis(250);
/// A check sends requests at this interval until one is answered.
const REQUEST_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Clear,
    /// A check is late. Other edges use paced channels.
    Late,
    /// It is so late that consumers stop too.
    Stalled,
}

#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    state: watch::Sender<State>,
    unchecked_bytes: AtomicUsize,
    check_requested: Notify,
}

impl StallDetector {
    /// Counts bytes that have arrived over the link.
    pub fn received(&self, bytes: usize) {
        if self.unchecked_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes >= CHECK_BYTES {
            self.request_check();
        }
    }

    pub(super) fn request_check(&self) {
        self.unchecked_bytes.store(0, Ordering::Relaxed);
        self.check_requested.notify_one();
    }

    pub fn is_clear(&self) -> bool {
        *self.state.borrow() == State::Clear
    }

    /// Completes when consumers have to stop.
    pub async fn stalled(&self) {
        let mut state = self.state.subscribe();
        drop(state.wait_for(|state| *state == State::Stalled).await);
    }

    /// Waits until a consumer may start. Returns false after a timeout.
    pub async fn wait_until_usable(&self) -> bool {
        let mut state = self.state.subscribe();
        timeout(PROBE_TIMEOUT, state.wait_for(|state| *state != State::Stalled)).await.is_ok()
    }
}

/// Waits for any response from across the link, and returns its round trip. JetStream and the relays are asked in turn, so that
/// a failure of either is not blamed on the link.
async fn first_response(link: &Link) -> Duration {
    let mut requests = FuturesUnordered::new();
    let mut asks_relay = false;
    loop {
        requests.push(timeout(PROBE_TIMEOUT, async move {
            let sent = Instant::now();
            let result = if asks_relay { link.ask_relays().await } else { link.ask_jetstream().await };
            result.map(|()| sent.elapsed())
        }));
        asks_relay = !asks_relay;
        let next_request = Instant::now() + REQUEST_INTERVAL;
        while let Ok(Some(result)) = tokio::time::timeout_at(next_request, requests.next()).await {
            if let Ok(Ok(round_trip)) = result {
                return round_trip;
            }
        }
        tokio::time::sleep_until(next_request).await;
    }
}

async fn check(link: &Link) {
    let state = &link.stall.state;
    let mut response = std::pin::pin!(with_starved_time(first_response(link)));
    if timeout(QUEUED_PROBE, &mut response).await.is_ok() {
        return;
    }
    state.send_replace(State::Late);
    let (round_trip, starved) = match timeout(CLOGGED - QUEUED_PROBE, &mut response).await {
        Ok(measured) => measured,
        Err(_) => {
            // Without a relay, a new consumer would only send the same messages in the same way.
            if *link.relay.borrow() != Relay::Absent {
                state.send_replace(State::Stalled);
            }
            response.await
        }
    };
    if round_trip.saturating_sub(starved) > CLOGGED || link.has_become_slow().await {
        link.set_paced(true);
    }
    state.send_replace(State::Clear);
}

/// Checks a direct link on request.
pub(super) async fn keep_checking(link: &Link) {
    loop {
        link.stall.check_requested.notified().await;
        if !link.is_paced() {
            check(link).await;
        }
        sleep(CHECK_PAUSE).await;
    }
}
