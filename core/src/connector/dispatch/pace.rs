//! How much a connector sends at once, and when.

use super::MAX_BATCH_BYTES;
use super::interface::{Channel, DeliveryBug, Policy};
use crate::time::Mono;

/// An idle connector saves up its rate for at most this long.
const BURST_NANOS: u64 = 20_000_000;
/// After an overload, the number of concurrent requests still doubles up to this.
const MIN_THRESHOLD: usize = 4;
/// The default batch and window suit a target that responds within this time. They grow in proportion for a slower one.
const BASE_LATENCY_MS: u64 = 100;
/// Keeps them within the range of their settings.
const MAX_SCALE: u16 = 8;

/// The batch size and concurrency. They shrink after a failure and grow with each success.
#[derive(Debug)]
pub(super) struct Window {
    batch: usize,
    requests: usize,
    /// Above this, `requests` grows by one per round trip instead of doubling.
    threshold: usize,
    /// The successes since `requests` last grew.
    successes: usize,
    /// The factor by which latency has raised the limits.
    scale: u16,
}

impl Default for Window {
    fn default() -> Window {
        Window { batch: usize::MAX, requests: usize::MAX, threshold: usize::MAX, successes: 0, scale: 1 }
    }
}

impl Window {
    /// The most messages in a request, and the most concurrent requests.
    pub fn limits(&self, channel: Channel) -> (usize, usize) {
        match channel {
            Channel::Pipeline { depth } => (1, self.requests.min(depth)),
            // Its format has room for only one message.
            Channel::Lanes { count, batch: 1, .. } => (1, self.requests.min(count)),
            Channel::Lanes { count, batch, .. } => {
                (self.batch.min(batch.saturating_mul(self.scale.into())), self.requests.min(count))
            }
        }
    }

    pub const fn scale(&self) -> u16 {
        self.scale
    }

    /// A request with this many messages has succeeded after `millis`.
    pub fn accepted(&mut self, messages: usize, millis: u64, policy: &Policy) {
        self.successes += 1;
        if self.requests < self.threshold || self.successes >= self.requests {
            self.requests = self.requests.saturating_add(1);
            self.successes = 0;
        }
        if millis > policy.timeout_ms / 2 {
            self.halve_batch(messages);
        } else if millis < policy.timeout_ms / 4 {
            self.batch = self.batch.max(2 * messages);
            if policy.follows_latency {
                // It at most doubles, because the latency may itself grow with the batch.
                let most = MAX_SCALE.min(2 * self.scale);
                self.scale = (millis / BASE_LATENCY_MS).clamp(1, most.into()) as u16;
            }
        }
    }

    /// Allows one more concurrent request. A sweep has no successes that could do so.
    pub const fn widen(&mut self) {
        self.requests = self.requests.saturating_add(1);
    }

    pub fn halve_batch(&mut self, messages: usize) {
        self.batch = (messages / 2).max(1);
    }

    /// The target could not take this many concurrent requests.
    pub fn overloaded(&mut self, in_flight: usize) {
        self.requests = (in_flight / 2).max(1);
        if in_flight > 1 {
            self.threshold = self.requests.max(MIN_THRESHOLD);
        }
    }

    /// The cause of a failure is unknown, so the next message travels alone.
    pub fn collapse(&mut self, policy: &Policy) {
        self.requests = 1;
        if !policy.has_bug(DeliveryBug::BatchNeverShrinks) {
            self.batch = 1;
        }
    }
}

/// Spaces messages evenly at [`Policy::rate`].
#[derive(Debug, Default)]
pub(super) struct Rate {
    /// When the next message is due, in nanoseconds.
    due: u64,
}

impl Rate {
    /// How many messages may be sent now.
    pub fn allowance(&mut self, now: Mono, rate: u32) -> usize {
        let Some(interval) = interval_nanos(rate) else { return usize::MAX };
        let now = now.0 * 1000;
        self.due = self.due.max(now.saturating_sub(BURST_NANOS));
        now.checked_sub(self.due).map_or(0, |saved| 1 + (saved / interval) as usize)
    }

    pub fn spend(&mut self, messages: usize, rate: u32) {
        self.due += messages as u64 * interval_nanos(rate).unwrap_or(0);
    }

    pub const fn due(&self) -> Mono {
        Mono(self.due.div_ceil(1000))
    }
}

fn interval_nanos(rate: u32) -> Option<u64> {
    (rate > 0).then(|| 1_000_000_000_u64.div_ceil(rate.into()))
}

/// The pause after a failure, which doubles until something succeeds.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    doublings: u32,
}

impl Backoff {
    pub fn next_ms(&mut self, first_ms: u64, policy: &Policy) -> u64 {
        let pause = first_ms.saturating_mul(1 << self.doublings).min(policy.retry_max_ms);
        self.doublings = (self.doublings + 1).min(32);
        pause
    }

    pub const fn reset(&mut self) {
        self.doublings = 0;
    }
}

/// Admits the bytes of one batch per pause.
#[derive(Debug, Default)]
pub(super) struct Trickle {
    bytes: usize,
    resume_at: Mono,
    backoff: Backoff,
}

impl Trickle {
    pub fn admit(&mut self, now: Mono, bytes: usize, policy: &Policy) -> bool {
        if now < self.resume_at {
            return false;
        }
        self.bytes += bytes;
        if self.bytes >= MAX_BATCH_BYTES {
            self.bytes = 0;
            self.resume_at = now.after_millis(self.backoff.next_ms(policy.retry_min_ms, policy));
        }
        true
    }

    pub const fn reset(&mut self) {
        self.bytes = 0;
        self.resume_at = Mono(0);
        self.backoff.reset();
    }
}
