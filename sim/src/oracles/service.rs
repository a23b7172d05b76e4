//! Checks that each accepted publish, subscription and will has a current permission from the authorization service, for
//! that operation and connection. Nothing is refused as unauthorized unless the service has denied it or failed.

use super::{FinalState, Oracle};
use crate::facts::{Fact, Uid};
use crate::interventions::service::Attempt;
use crate::scenario::FilterSpec;
use crate::tracker::{DeliveryTracker, inner};
use mast_core::codec::Reason;
use mast_core::conn::service::Decision;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct ServiceDecisions {
    /// When each SUBSCRIBE was sent, by client and packet ID.
    subscribes: BTreeMap<(usize, u16), (u64, Vec<FilterSpec>)>,
    /// When each will was sent, by link.
    wills: BTreeMap<usize, (u64, Uid)>,
}

fn check(attempt: &Attempt<'_>, code: u8, tracker: &DeliveryTracker) -> Result<(), String> {
    let service = &tracker.interventions.service;
    if code < 0x80
        && service.governs(tracker.clients[attempt.client].tenant, attempt.sent)
        && !service.may_decide(attempt, Decision::Allowed)
    {
        return Err(format!("accepted without permission: {attempt:?}"));
    }
    if code == Reason::NOT_AUTHORIZED.0 && !service.may_decide(attempt, Decision::Denied) {
        return Err(format!("refused without a denial: {attempt:?}"));
    }
    Ok(())
}

impl Oracle for ServiceDecisions {
    fn name(&self) -> &'static str {
        "authorization service"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        if !tracker.interventions.service.is_used() {
            return Ok(());
        }
        let attempt_of = |uid: Uid| Attempt::of(&tracker.publications[uid as usize]);
        match fact {
            Fact::Delivered(delivery) => {
                if let Some(uid) = delivery.uid {
                    check(&attempt_of(uid), 0, tracker)?;
                }
            }
            // MQTT 3.1.1 also acknowledges a denied publish.
            Fact::PublishAcked { client, uid, reason, .. } if tracker.clients[*client].v5 => {
                check(&attempt_of(*uid), *reason, tracker)?;
            }
            Fact::ConnectSent { link, will: Some(uid), .. } => {
                self.wills.insert(*link, (tracker.now, *uid));
            }
            Fact::Connected { link, .. } => {
                if let Some((sent, uid)) = self.wills.remove(link) {
                    check(&Attempt { sent, links: *link..=*link, ..attempt_of(uid) }, 0, tracker)?;
                }
            }
            Fact::SubscribeSent { client, packet_id, filters, .. } => {
                self.subscribes.insert((*client, *packet_id), (tracker.now, filters.clone()));
            }
            Fact::Subscribed { client, packet_id, codes } => {
                let Some((sent, filters)) = self.subscribes.remove(&(*client, *packet_id)) else {
                    return Ok(());
                };
                let link = tracker.sessions[*client].link.unwrap_or(0);
                for (spec, code) in filters.iter().zip(codes) {
                    let attempt = Attempt {
                        client: *client,
                        links: link..=link,
                        sent,
                        topic: inner(&spec.filter),
                        is_subscribe: true,
                        qos: spec.qos,
                        retain: false,
                    };
                    check(&attempt, *code, tracker)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn at_rest(&mut self, _: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        Ok(())
    }
}
