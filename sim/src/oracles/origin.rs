//! Checks that every delivered message was published by a client of the receiver's tenant, to the topic on which it arrives.

use super::{FinalState, Oracle};
use crate::facts::Fact;
use crate::tracker::DeliveryTracker;

/// Compares each delivery with the publication that its payload names.
#[derive(Debug)]
pub struct Origin;

impl Oracle for Origin {
    fn name(&self) -> &'static str {
        "origin"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        let Fact::Delivered(delivery) = fact else { return Ok(()) };
        let Some(uid) = delivery.uid else { return Ok(()) };
        let Some(publication) = tracker.publications.get(uid as usize) else {
            return Err(format!("nobody published {delivery:?}"));
        };
        let tenant = tracker.clients[delivery.client].tenant;
        if publication.tenant != tenant {
            return Err(format!("CANARY: client {} of tenant {tenant} got {publication:?}", delivery.client));
        }
        if publication.topic != delivery.topic {
            return Err(format!("{publication:?} came as {delivery:?}"));
        }
        Ok(())
    }

    fn at_rest(&mut self, _: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        Ok(())
    }
}
