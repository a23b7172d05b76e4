//! Checks that a session receives a QoS 1 message a second time only with the DUP flag [MQTT-3.3.1-1].

use super::{FinalState, Oracle};
use crate::facts::Fact;
use crate::tracker::DeliveryTracker;

#[derive(Debug)]
pub(super) struct DupFlag;

impl Oracle for DupFlag {
    fn name(&self) -> &'static str {
        "DUP on a redelivery"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        let Fact::Delivered(delivery) = fact else { return Ok(()) };
        let Some(uid) = delivery.uid else { return Ok(()) };
        if delivery.qos != 1 || delivery.dup || delivery.retain || tracker.crash_may_lose_data {
            return Ok(());
        }
        let session = &tracker.sessions[delivery.client];
        // A publisher's resend is a new message, and each shared subscription receives its own copy.
        let has_one_copy = tracker.publications[uid as usize].sends == 1
            && session.ever_shared.is_empty()
            && !session.subscriptions_unknown;
        let is_repeat = session.received.get(&uid).is_some_and(|received| received.plain > received.qos0 + 1);
        if has_one_copy && is_repeat {
            return Err(format!(
                "[MQTT-3.3.1-1] client {}: repeated without DUP: {delivery:?}",
                delivery.client
            ));
        }
        Ok(())
    }

    fn at_rest(&mut self, _: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        Ok(())
    }
}
