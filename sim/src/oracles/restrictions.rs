//! Checks that a memory restriction refuses new subscriptions and retained messages, and only while it applies to their
//! tenant. Scenarios with restrictions have no other quota.

use super::{FinalState, Oracle};
use crate::facts::Fact;
use crate::tracker::{DeliveryTracker, Known};
use mast_core::codec::Reason;
use std::collections::BTreeMap;

#[derive(Debug)]
struct Subscribe {
    sent: u64,
    /// Whether the session certainly had none of its filters.
    is_new: bool,
}

#[derive(Debug, Default)]
pub(super) struct Restrictions {
    /// By client and packet ID.
    subscribes: BTreeMap<(usize, u16), Subscribe>,
}

fn check(restricted: Known, code: u8, fact: &Fact) -> Result<(), String> {
    match restricted {
        Known::Yes if code < 0x80 => Err(format!("accepted despite a restriction: {fact:?}")),
        Known::No if code == Reason::QUOTA_EXCEEDED.0 => {
            Err(format!("refused without a restriction: {fact:?}"))
        }
        Known::Yes | Known::No | Known::Maybe => Ok(()),
    }
}

impl Oracle for Restrictions {
    fn name(&self) -> &'static str {
        "memory"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        let memory = &tracker.interventions.memory;
        if !memory.has_occurred() {
            return Ok(());
        }
        match fact {
            Fact::PublishAcked { client, uid, reason, .. } if tracker.clients[*client].v5 => {
                let publication = &tracker.publications[*uid as usize];
                let restricted = if publication.retain && !publication.clear {
                    memory
                        .restricts(publication.tenant, publication.sent_at.unwrap_or(0), |spec| spec.retained)
                } else {
                    Known::No
                };
                check(restricted, *reason, fact)
            }
            Fact::SubscribeSent { client, packet_id, filters, .. } => {
                let session = &tracker.sessions[*client];
                let is_new = !session.subscriptions_unknown
                    && filters.iter().all(|spec| session.subs[&spec.filter].asked == tracker.now);
                self.subscribes.insert((*client, *packet_id), Subscribe { sent: tracker.now, is_new });
                Ok(())
            }
            Fact::Subscribed { client, packet_id, codes } => {
                let Some(subscribe) = self.subscribes.remove(&(*client, *packet_id)) else { return Ok(()) };
                match memory
                    .restricts(tracker.clients[*client].tenant, subscribe.sent, |spec| spec.subscriptions)
                {
                    Known::Yes if !subscribe.is_new => Ok(()),
                    restricted => codes.iter().try_for_each(|code| check(restricted, *code, fact)),
                }
            }
            _ => Ok(()),
        }
    }

    fn at_rest(&mut self, _: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        Ok(())
    }
}
