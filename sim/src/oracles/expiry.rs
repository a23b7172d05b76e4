//! Checks message expiry. The forwarded expiry interval never grows [MQTT-3.3.2-6], except by the amount that the wall clock
//! was set back, because expiry uses the wall clock. And no delivery of an expired message starts [MQTT-3.3.2-5]. Clients
//! cannot see when a delivery started, so the receiver's CONNECT serves as a lower bound, which holds however slow the
//! network is.

use super::{FinalState, Oracle};
use crate::facts::{Delivery, Fact, Publication};
use crate::tracker::DeliveryTracker;
use std::collections::BTreeMap;

/// Checks the expiry of every delivery.
#[derive(Debug, Default)]
pub struct Expiry {
    /// When the CONNECT of each connection was sent, µs.
    connects: BTreeMap<usize, u64>,
}

impl Oracle for Expiry {
    fn name(&self) -> &'static str {
        "message expiry"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        if let Fact::ConnectSent { link, .. } = fact {
            self.connects.insert(*link, tracker.now);
        }
        let Fact::Delivered(delivery) = fact else { return Ok(()) };
        let Some(publication) = delivery.uid.map(|uid| &tracker.publications[uid as usize]) else {
            return Ok(());
        };
        if self.expired_before_connect(delivery, publication, tracker) {
            return Err(format!("{publication:?} had expired when client {} connected", delivery.client));
        }
        let clock_back_secs = tracker.clock_back.div_ceil(1_000_000);
        let sent = publication.sent_at.unwrap_or(0);
        let max_elapsed_secs = (tracker.now - sent + tracker.clock_forward).div_ceil(1_000_000);
        // `left` is the interval in the delivered PUBLISH. It must be the original one minus at most the time since the
        // publish, including forward changes of the clock. An MQTT 3.1.1 client receives no interval.
        match delivery.expiry {
            Some(left) if publication.expiry_secs == 0 => {
                Err(format!("unexpected expiry interval of {left} s on {publication:?}"))
            }
            Some(left) if u64::from(left) > u64::from(publication.expiry_secs) + clock_back_secs => {
                Err(format!("{left} s are left of {publication:?}"))
            }
            Some(left) if u64::from(left) + max_elapsed_secs < u64::from(publication.expiry_secs) => {
                Err(format!("only {left} s are left of {publication:?}"))
            }
            None if publication.expiry_secs > 0 && tracker.clients[delivery.client].v5 => {
                Err(format!("no expiry interval in a delivery of {publication:?}"))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn at_rest(&mut self, _: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        Ok(())
    }
}

impl Expiry {
    /// Whether the message must have expired before the receiver connected. Its interval started no later than its
    /// acknowledgement.
    fn expired_before_connect(
        &self,
        delivery: &Delivery,
        publication: &Publication,
        tracker: &DeliveryTracker,
    ) -> bool {
        // A delivery that started on an earlier connection must be completed. Such a resend has the DUP flag, or a
        // packet ID that the client already holds (`repeated`).
        if publication.expiry_secs == 0 || delivery.dup || delivery.repeated {
            return false;
        }
        // A stalled node starts the interval when it finally reads its copy, long after the publisher has resent it to
        // another node.
        if tracker.clustered && publication.sends > 1 {
            return false;
        }
        let expires_at = publication.acked_at.map(|at| at + u64::from(publication.expiry_secs) * 1_000_000);
        let connected_at = self.connects.get(&delivery.link).copied().unwrap_or(0);
        expires_at.is_some_and(|expires_at| expires_at + tracker.clock_back < connected_at)
    }
}
