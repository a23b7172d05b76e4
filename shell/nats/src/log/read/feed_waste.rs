//! Decides when a feed passes through the relay, which omits the messages that no subscription matches. That adds a hop and
//! costs a core node CPU time, so it is done only while much of the feed is unwanted.

use crate::link::digest::{OMITTED, omitted_subjects};
use crate::link::subscriptions::Subscriptions;
use crate::wire::Stored;
use std::time::Duration;
use tokio::time::Instant;

const WINDOW: Duration = Duration::from_secs(30);
/// The shortest time between two starts, each of which recreates the consumer.
const START_INTERVAL: Duration = Duration::from_secs(5);
/// Less than this in a window is not worth a change.
const MIN_WASTED_BYTES: usize = 32 << 10;
/// The subjects and headers of a delivery.
const DELIVERY_OVERHEAD: usize = 200;
/// One in this many messages is checked. It is prime, so that it does not follow a pattern of the topics.
const SAMPLED: usize = 7;

#[derive(Debug, PartialEq, Eq)]
pub(in crate::log) enum Change {
    /// Also if the relay has filters that are no longer needed.
    StartRelay,
    StopRelay,
}

#[derive(Debug, Default)]
struct Counts {
    received: usize,
    received_bytes: usize,
    wasted_bytes: usize,
    omitted: usize,
}

#[derive(Debug)]
pub(in crate::log) struct FeedWaste {
    counts: Counts,
    since: Instant,
    next_start: Instant,
}

impl FeedWaste {
    pub fn new(now: Instant) -> FeedWaste {
        FeedWaste { counts: Counts::default(), since: now, next_start: now }
    }

    pub fn observe(&mut self, messages: &[Stored], wanted: &Subscriptions, now: Instant) -> Option<Change> {
        let counts = &mut self.counts;
        for message in messages {
            if message.subject == OMITTED {
                counts.omitted += omitted_subjects(&message.body).count();
                continue;
            }
            let bytes = message.body.len() + DELIVERY_OVERHEAD;
            counts.received += 1;
            counts.received_bytes += bytes;
            if counts.received.is_multiple_of(SAMPLED) && !wanted.may_match(&message.subject) {
                counts.wasted_bytes += SAMPLED * bytes;
            }
        }
        let tolerated = MIN_WASTED_BYTES.max(wanted.encoded_bytes()).max(counts.received_bytes / 3);
        let change = if counts.wasted_bytes > tolerated && now >= self.next_start {
            self.next_start = now + START_INTERVAL;
            Some(Change::StartRelay)
        } else if now - self.since > WINDOW {
            (counts.omitted < counts.received.div_ceil(8)).then_some(Change::StopRelay)
        } else {
            return None;
        };
        self.counts = Counts::default();
        self.since = now;
        change
    }
}
