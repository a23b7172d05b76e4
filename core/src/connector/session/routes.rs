//! Changes a connector's routes without losing its backlog.
//!
//! A backlog belongs to the subscription that collected it. The filters of former routes therefore stay subscribed until it
//! is delivered. Its messages go through the current routes, and are dropped if there is none.

use super::Session;
use crate::codec::{self, AckKind, Reason, Version};
use crate::time::{Mono, Wall};
use crate::timeline::MIN_STEP_MS;

use alloc::string::ToString;

/// When the current routes took effect.
#[derive(Debug)]
pub(super) struct RouteChange {
    time: Option<Wall>,
    /// The start of the connection, shortly before `time`.
    connected: Mono,
}

impl RouteChange {
    pub(super) const fn new(connected: Mono) -> RouteChange {
        RouteChange { time: None, connected }
    }

    /// Whether it came after a message with this receive time. A time in the future is from before the clock was set back.
    fn follows(&self, stamp: Wall, now: Mono) -> bool {
        let elapsed_ms = now.micros_since(self.connected) / 1000;
        self.time.is_some_and(|time| stamp <= time || stamp.millis_since(time) > elapsed_ms + MIN_STEP_MS)
    }
}

impl Session {
    /// Counts the messages without a route as dropped, if they were received up to this time.
    pub const fn count_unrouted_until(&mut self, time: Wall) {
        self.route_change.time = Some(time);
    }

    /// Ends the subscriptions of former routes.
    pub fn unsubscribe(&mut self, filters: &[&str]) {
        filters.iter().for_each(|filter| self.change(filter.to_string(), None));
    }

    /// Finishes the oldest pending message, which no route takes. The reason code makes the broker count it as dropped.
    pub(super) fn skip_unrouted(&mut self) {
        let Some(delivery) = self.pop() else { return };
        let stamp = delivery.origin().map_or(Wall(1), |origin| origin.time);
        let was_owed = delivery.publish().topic != super::super::EVENT_TOPIC
            && self.route_change.follows(stamp, delivery.received());
        let reason = if was_owed { Reason::NO_MATCHING_SUBSCRIBERS } else { Reason::SUCCESS };
        if delivery.packet_id() != 0 {
            codec::put_ack(AckKind::PubAck, delivery.packet_id(), reason, Version::V5, &mut self.output);
        }
    }
}
