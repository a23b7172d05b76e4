//! Changes a connector's routes without losing its backlog.
//!
//! A backlog belongs to the subscription that collected it. The filters of former routes therefore stay subscribed until it
//! is delivered. Its messages go through the current routes, and are dropped if there is none.

use super::Session;
use crate::codec::{self, AckKind, Reason, Version};
use crate::time::Wall;

use alloc::string::ToString;

impl Session {
    /// Counts the messages without a route as dropped, if they were received up to this time.
    #[doc(hidden)]
    pub const fn count_unrouted_until(&mut self, time: Wall) {
        self.unrouted_until = time;
    }

    /// Ends the subscriptions of former routes.
    #[doc(hidden)]
    pub fn unsubscribe(&mut self, filters: &[&str]) {
        filters.iter().for_each(|filter| self.change(filter.to_string(), None));
    }

    /// Finishes the oldest pending message, which no route takes. The reason code makes the broker count it as dropped.
    pub(super) fn skip_unrouted(&mut self) {
        let Some(delivery) = self.pop() else { return };
        let was_owed = delivery.publish().topic != super::super::EVENT_TOPIC
            && delivery.origin().map_or(Wall(1), |origin| origin.time) <= self.unrouted_until;
        let reason = if was_owed { Reason::NO_MATCHING_SUBSCRIBERS } else { Reason::SUCCESS };
        if delivery.packet_id() != 0 {
            codec::put_ack(AckKind::PubAck, delivery.packet_id(), reason, Version::V5, &mut self.output);
        }
    }
}
