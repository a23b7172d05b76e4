//! Checks that Session Present is correct [MQTT-3.2.2-2], [MQTT-3.2.2-3].

use super::{FinalState, Oracle};
use crate::facts::Fact;
use crate::tracker::{DeliveryTracker, Known};

/// Compares each CONNACK with the value that the delivery tracker expects.
#[derive(Debug)]
pub struct Present;

impl Oracle for Present {
    fn name(&self) -> &'static str {
        "session present"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        let Fact::Connected { client, present, .. } = fact else { return Ok(()) };
        match (tracker.sessions[*client].expected_present, present) {
            (Known::Yes, false) => {
                Err(format!("client {client}: Session Present is 0, but its session must exist"))
            }
            (Known::No, true) => {
                Err(format!("client {client}: Session Present is 1, but its session cannot exist"))
            }
            (Known::Yes | Known::Maybe, true) | (Known::No | Known::Maybe, false) => Ok(()),
        }
    }

    fn at_rest(&mut self, _: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        Ok(())
    }
}
