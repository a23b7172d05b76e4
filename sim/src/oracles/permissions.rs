//! Checks authorization. A denied publish is neither accepted nor delivered, and no client receives a topic that it may not
//! read. A permission revoked during a session no longer applies to later publishes. Anything that the rules allow is not
//! refused.
//!
//! The rules change during a run, and a client cannot know when the broker applied them. `tracker.permissions.verdict`
//! therefore takes a period of time and returns `Yes`, `No` or `Maybe`. Only a certain verdict can lead to a violation.

use super::{FinalState, Oracle};
use crate::facts::{Delivery, Fact, Uid};
use crate::permissions::PROTECTED;
use crate::scenario::GrantSpec;
use crate::tracker::{DeliveryTracker, Known, inner};
use mast_core::authz::Access;
use mast_core::topic::naive::naive_matches;
use std::collections::BTreeMap;

/// The reason code Not authorized.
const DENIED: u8 = 0x87;

/// Compares deliveries and acknowledgements with the rules that were active at the time.
#[derive(Debug, Default)]
pub struct Permissions {
    /// When each will's CONNECT was sent, in µs.
    wills: BTreeMap<Uid, u64>,
    /// Unacknowledged SUBSCRIBEs by client and packet ID: when they were sent, and their filters.
    pending: BTreeMap<(usize, u16), (u64, Vec<String>)>,
}

impl Oracle for Permissions {
    fn name(&self) -> &'static str {
        "rights"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        if !tracker.permissions.any() {
            return Ok(());
        }
        match fact {
            Fact::ConnectSent { client, will, .. } => {
                self.pending.retain(|(of, _), _| of != client);
                if let Some(uid) = will {
                    self.wills.insert(*uid, tracker.now);
                }
                Ok(())
            }
            Fact::Delivered(delivery) => self.delivered(delivery, tracker),
            Fact::PublishAcked { client, uid, reason, .. } => {
                check_publish_ack(*client, *uid, *reason, tracker)
            }
            Fact::SubscribeSent { client, packet_id, filters, .. } => {
                let filters = filters.iter().map(|f| f.filter.clone()).collect();
                self.pending.insert((*client, *packet_id), (tracker.now, filters));
                Ok(())
            }
            Fact::Subscribed { client, packet_id, codes } => {
                let Some((at, filters)) = self.pending.remove(&(*client, *packet_id)) else { return Ok(()) };
                filters
                    .iter()
                    .zip(codes)
                    .try_for_each(|(f, code)| check_suback(*client, f, *code, at, tracker))
            }
            // The remaining facts concern connections, authentication, faults and the phases of the run, or have no
            // authorization result.
            Fact::Connected { .. }
            | Fact::Refused { .. }
            | Fact::Goodbye { .. }
            | Fact::Ended { .. }
            | Fact::UnsubscribeSent { .. }
            | Fact::Unsubscribed { .. }
            | Fact::PublishSent { .. }
            | Fact::PublishDone { .. }
            | Fact::PublishForgotten { .. }
            | Fact::AuthDecided { .. }
            | Fact::AuthSpoiled { .. }
            | Fact::AuthContinued { .. }
            | Fact::Reauthenticated { .. }
            | Fact::ClockSet { .. }
            | Fact::Crashed { .. }
            | Fact::LateConnect { .. }
            | Fact::Overtaken { .. }
            | Fact::EndWaits { .. }
            | Fact::Restarted
            | Fact::Calm
            | Fact::AllGone => Ok(()),
        }
    }

    fn at_rest(&mut self, _: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        Ok(())
    }
}

impl Permissions {
    /// Checks that neither publishing nor receiving the message was denied for the whole time since it was sent.
    fn delivered(&self, delivery: &Delivery, tracker: &DeliveryTracker) -> Result<(), String> {
        let Some(uid) = delivery.uid else { return Ok(()) };
        let publication = &tracker.publications[uid as usize];
        // A will counts as sent with its CONNECT.
        let from = self.wills.get(&uid).copied().or(publication.sent_at).unwrap_or(0);
        let verdict_for = |client: usize, access| {
            let user = &tracker.clients[client].name;
            tracker.permissions.verdict(user, access, &publication.topic, from, tracker.now)
        };
        if verdict_for(publication.client, Access::Publish) == Known::No {
            return Err(format!(
                "{publication:?} may not be published, and client {} got it",
                delivery.client
            ));
        }
        if verdict_for(delivery.client, Access::Receive) == Known::No {
            return Err(format!("client {} may not receive {publication:?}", delivery.client));
        }
        Ok(())
    }
}

/// Checks that a PUBACK or PUBREC says Not authorized if the rules deny the publish, and not if they allow it.
fn check_publish_ack(client: usize, uid: Uid, reason: u8, tracker: &DeliveryTracker) -> Result<(), String> {
    let publication = &tracker.publications[uid as usize];
    let spec = &tracker.clients[client];
    // MQTT 3.1.1 has no reason code, so a denied publish is acknowledged and dropped.
    let Some(sent) = publication.sent_at.filter(|_| spec.v5) else { return Ok(()) };
    let verdict =
        tracker.permissions.verdict(&spec.name, Access::Publish, &publication.topic, sent, tracker.now);
    match verdict {
        Known::No if reason != DENIED => Err(format!("{reason:#x} for a forbidden {publication:?}")),
        Known::Yes if reason == DENIED => Err(format!("{publication:?} is allowed, but refused")),
        Known::Yes | Known::No | Known::Maybe => Ok(()),
    }
}

/// Whether a filter joins a group. A replay in the same spelling does not.
fn is_group(filter: &str) -> bool {
    filter.starts_with("$share/") && !filter.starts_with("$share/$since")
}

/// A filter must be refused if a deny rule names it and none of its topics is readable. It must not be refused as
/// unauthorized if one of its topics is readable, but a group needs all of them. `at` is when the SUBSCRIBE was sent, in µs.
fn check_suback(
    client: usize,
    filter: &str,
    code: u8,
    at: u64,
    tracker: &DeliveryTracker,
) -> Result<(), String> {
    let spec = &tracker.clients[client];
    let refused = if spec.v5 { code == DENIED } else { code >= 0x80 };
    if is_group(filter) {
        match tracker.permissions.may_join(&spec.name, inner(filter), at, tracker.now) {
            Known::No if code < 0x80 => {
                return Err(format!("client {client}: {filter} is granted, though a part of it is denied"));
            }
            Known::No | Known::Maybe => return Ok(()),
            Known::Yes => {}
        }
    }
    let filter = inner(filter);
    let known =
        PROTECTED.iter().chain(&crate::scenario::generate::TOPICS).filter(|t| naive_matches(filter, t));
    let verdict_for =
        |t: &&&str| tracker.permissions.verdict(&spec.name, Access::Receive, t, at, tracker.now);
    let readable = known.clone().any(|t| verdict_for(&t) == Known::Yes);
    let always_denied = tracker.permissions.always(at, tracker.now, |rules| {
        // In the ordered rule list, an allow rule may take precedence over the deny rule, so a refusal is required only
        // if that list has no allow rule.
        !tracker.permissions.is_superuser(&spec.name)
            && rules.ordered.iter().all(|r| !r.allow)
            && rules.rules.iter().any(|r| {
                r.user.as_deref() == Some(&*spec.name) && r.grant == GrantSpec::Deny && r.filter == filter
            })
    });
    if always_denied && !refused {
        return Err(format!("client {client}: {filter} is granted with {code:#x}, though it is denied"));
    }
    if readable && spec.v5 && refused {
        return Err(format!("client {client}: {filter} is refused, though it matches a readable topic"));
    }
    Ok(())
}
