//! Checks that no shard sends an erased message, whether from a queue, a group, a replay or a rewind, or as a resend.

use super::{FinalState, Oracle};
use crate::facts::Fact;
use crate::tracker::DeliveryTracker;

#[derive(Debug)]
pub(super) struct Erased;

impl Oracle for Erased {
    fn name(&self) -> &'static str {
        "erasure"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        if let Fact::Delivered(delivery) = fact
            && let Some(uid) = delivery.uid
            && tracker.interventions.erasures.forbids(&tracker.publications[uid as usize], delivery.link)
        {
            return Err(format!("an erased message was sent: {delivery:?}"));
        }
        Ok(())
    }

    fn at_rest(&mut self, _: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        Ok(())
    }
}
