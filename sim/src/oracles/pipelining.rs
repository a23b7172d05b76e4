//! Oracles for [`crate::scenario::pipelined`], where no fault excuses a missing or reordered message.
//!
//! In those scenarios, clients send several packets without waiting for responses. Topics under `VALUES` have a
//! retained value that changes while clients subscribe. Clients publish to `PARTING` just before they close.

use super::{FinalState, Oracle};
use crate::facts::{Fact, Uid};
use crate::scenario::pipelined::{PARTING, VALUES};
use crate::tracker::DeliveryTracker;
use std::collections::{BTreeMap, BTreeSet};

/// The last value that a subscriber receives on a retained topic is the current one.
#[derive(Debug, Default)]
pub(crate) struct LastValue {
    /// By client and topic. `None` is a deletion.
    received: BTreeMap<(usize, String), Option<Uid>>,
}

impl Oracle for LastValue {
    fn name(&self) -> &'static str {
        "last retained value"
    }

    fn take(&mut self, fact: &Fact, _: &DeliveryTracker) -> Result<(), String> {
        if let Fact::Delivered(delivery) = fact
            && delivery.topic.starts_with(VALUES)
        {
            self.received.insert((delivery.client, delivery.topic.clone()), delivery.uid);
        }
        Ok(())
    }

    fn at_rest(&mut self, tracker: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        for ((client, topic), last) in &self.received {
            let current = tracker.publications.iter().rfind(|p| p.topic == *topic);
            // A publication with an empty payload (`clear`) deletes the retained value.
            let current = current.filter(|p| !p.clear).map(|p| p.uid);
            if *last != current {
                return Err(format!("client {client} last received {last:?} on {topic}, not {current:?}"));
            }
        }
        Ok(())
    }
}

/// A client's PUBLISH takes effect before its later SUBSCRIBE, so it never comes back as a live message.
#[derive(Debug)]
pub(crate) struct PacketOrder;

impl Oracle for PacketOrder {
    fn name(&self) -> &'static str {
        "packet order"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        let Fact::Delivered(delivery) = fact else { return Ok(()) };
        let own = |uid: Uid| tracker.publications[uid as usize].client == delivery.client;
        if delivery.topic.starts_with(VALUES) && !delivery.retain && delivery.uid.is_some_and(own) {
            return Err(format!("SUBSCRIBE overtook an earlier PUBLISH: {delivery:?}"));
        }
        Ok(())
    }

    fn at_rest(&mut self, _: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        Ok(())
    }
}

/// Messages sent before the client closed its connection are delivered.
#[derive(Debug, Default)]
pub(crate) struct SentBeforeClose {
    delivered: BTreeSet<Uid>,
}

impl Oracle for SentBeforeClose {
    fn name(&self) -> &'static str {
        "sent before close"
    }

    fn take(&mut self, fact: &Fact, _: &DeliveryTracker) -> Result<(), String> {
        if let Fact::Delivered(delivery) = fact
            && delivery.topic == PARTING
        {
            self.delivered.extend(delivery.uid);
        }
        Ok(())
    }

    fn at_rest(&mut self, tracker: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        let lost =
            tracker.publications.iter().find(|p| p.topic == PARTING && !self.delivered.contains(&p.uid));
        lost.map_or(Ok(()), |p| {
            Err(format!("publication {} of client {} was not delivered", p.uid, p.client))
        })
    }
}
