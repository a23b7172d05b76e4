//! Checks that no delayed publish arrives early. The other oracles check that it arrives, once and in order.

use super::{FinalState, Oracle};
use crate::facts::Fact;
use crate::tracker::DeliveryTracker;

/// The broker's wall clock counts whole milliseconds.
const CLOCK_RESOLUTION_US: u64 = 1_000;

/// Compares the time of each delivery with the publication's delay.
#[derive(Debug)]
pub struct Delays;

impl Oracle for Delays {
    fn name(&self) -> &'static str {
        "delayed publishes"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        let Fact::Delivered(delivery) = fact else { return Ok(()) };
        let Some(publication) = delivery.uid.map(|uid| &tracker.publications[uid as usize]) else {
            return Ok(());
        };
        let due = publication.sent_at.unwrap_or(0) + u64::from(publication.publish_delay_secs) * 1_000_000;
        if tracker.now + tracker.clock_forward + CLOCK_RESOLUTION_US < due {
            return Err(format!("client {} got {publication:?} early", delivery.client));
        }
        Ok(())
    }

    fn at_rest(&mut self, _: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        Ok(())
    }
}
