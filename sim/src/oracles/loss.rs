//! Checks that no acknowledged QoS 1 or 2 message is lost. A message must reach every subscription that was
//! acknowledged before it was sent, as long as the session exists.
//!
//! The broker may drop messages at a limit, but must count them by reason. Each missing message uses up one counted
//! drop of that session whose reason can apply: expiry, an erasure, a purge, log trimming, a full offline queue or a refusal
//! by the store. A full queue explains only the messages that enough newer ones follow. A missing message for which no such drop is
//! left is a violation.

use super::removals::Removals;
use super::{FinalState, Oracle};
use crate::facts::{Fact, Publication};
use crate::interventions::service::Attempt;
use crate::subscription::is_shared;
use crate::tracker::{DeliveryTracker, Known, SessionFacts};
use mast_core::authz::Access;
use mast_core::conn::service::Decision;
use mast_core::settings::WhenFull;
use mast_core::sys::Drop;
use mast_core::topic::naive::naive_matches;

/// An upper bound on the bytes of a PUBLISH other than its topic and payload, in these scenarios.
pub const OVERHEAD: usize = 80;

/// Looks for missing deliveries once the system is at rest.
#[derive(Debug)]
pub struct Loss;

impl Oracle for Loss {
    fn name(&self) -> &'static str {
        "no acknowledged loss"
    }

    fn take(&mut self, _: &Fact, _: &DeliveryTracker) -> Result<(), String> {
        Ok(())
    }

    fn at_rest(&mut self, tracker: &DeliveryTracker, rest: &FinalState) -> Result<(), String> {
        for (client, session) in tracker.sessions.iter().enumerate() {
            if session.alive != Known::Yes || !session.online || session.subscriptions_unknown {
                continue;
            }
            explain(client, tracker, rest)?;
        }
        Ok(())
    }
}

/// Assigns a counted drop to each message that the client has missed.
fn explain(client: usize, tracker: &DeliveryTracker, rest: &FinalState) -> Result<(), String> {
    let session = &tracker.sessions[client];
    let spec = &tracker.clients[client];
    let mut trimmed = rest.trimmed_for(spec.tenant, &spec.name, tracker);
    let [mut expired, mut over_limit, mut refused] = [Drop::Expired, Drop::OfflineLimit, Drop::StoreRefused]
        .map(|reason| rest.dropped_for(reason, spec.tenant, [&spec.name, ""]));
    let mut removals = Removals::new(rest, spec.tenant, &spec.name, &[&spec.name, ""]);
    let missing = tracker.publications.iter().filter(|other| is_missing(client, session, other, tracker));
    let exceeds_queue = |other| session.was_offline && may_exceed_queue(session, other, tracker);
    let mut missing = Vec::from_iter(missing.map(|publication| (publication, exceeds_queue(publication))));
    // A message with several possible reasons comes last, so that it does not use up the only reason of another.
    missing.sort_by_key(|(publication, exceeds_queue)| (*exceeds_queue, publication.expiry_secs > 0));
    for (publication, exceeds_queue) in missing {
        if publication.expiry_secs > 0 && use_up(&mut expired) {
            continue;
        }
        if removals.explain(publication, false, tracker) || use_up(&mut trimmed) {
            continue;
        }
        if exceeds_queue && use_up(&mut over_limit) {
            continue;
        }
        // A slow clean session's overflow is spilled to the store after the publisher's acknowledgement, so the
        // store may refuse it.
        if !session.was_offline && session.expiry == 0 && use_up(&mut refused) {
            continue;
        }
        return Err(format!("client {client} never got {publication:?}"));
    }
    Ok(())
}

/// Whether a session's own limits can have dropped this message: it does not fit its queue together with those that may be newer.
pub(super) fn may_exceed_queue(
    session: &SessionFacts,
    message: &Publication,
    tracker: &DeliveryTracker,
) -> bool {
    let limits = tracker.offline_limits;
    if limits.when_full == WhenFull::RefuseNew {
        return false;
    }
    let sent = message.sent_at.unwrap_or(0);
    let may_be_newer = |other: &&Publication| {
        let is_older = other.publish_delay_secs == 0 && other.acked_at.is_some_and(|acked| acked < sent);
        let mut filters = session.ever_qos.keys().filter(|filter| !is_shared(filter));
        // Such a message is dropped alone.
        let is_oversized = (other.topic.len() + other.size) as u64 > limits.max_bytes;
        other.tenant == message.tenant
            && (other.uid == message.uid || !is_oversized)
            && (other.qos > 0 || tracker.keeps_qos0)
            && !is_older
            && filters.any(|filter| naive_matches(filter, &other.topic))
    };
    let mut count = 0;
    let mut bytes = 0;
    for other in tracker.publications.iter().filter(may_be_newer) {
        // Each resend may be stored again, and so may a will after a crash.
        let copies = u64::from(if other.will { 1 + tracker.crashes } else { other.sends });
        count += copies;
        bytes += copies * (other.topic.len() + other.size + OVERHEAD) as u64;
    }
    count > limits.max_messages || bytes > limits.max_bytes
}

/// Whether the acknowledgement may stand for a denial by the authorization service, which MQTT 3.1.1 cannot express.
fn may_be_denied(publication: &Publication, tracker: &DeliveryTracker) -> bool {
    !tracker.clients[publication.client].v5
        && tracker.interventions.service.may_decide(&Attempt::of(publication), Decision::Denied)
        && !tracker.sessions.iter().any(|session| session.received.contains_key(&publication.uid))
}

/// Takes one of the counted drops, if any is left.
pub(super) fn use_up(drops: &mut u64) -> bool {
    std::mem::replace(drops, drops.saturating_sub(1)) > 0
}

/// Whether the client must receive this publication and has not.
fn is_missing(
    client: usize,
    session: &SessionFacts,
    publication: &Publication,
    tracker: &DeliveryTracker,
) -> bool {
    let (Some(sent), Some(acked)) = (publication.sent_at, publication.acked_at) else { return false };
    let spec = &tracker.clients[client];
    // A delivery is required only if the rules certainly allow it.
    let publisher = &tracker.clients[publication.client].name;
    let may_publish =
        tracker.permissions.verdict(publisher, Access::Publish, &publication.topic, sent, acked);
    let may_receive =
        tracker.permissions.verdict(&spec.name, Access::Receive, &publication.topic, sent, tracker.now);
    if may_publish != Known::Yes || may_receive != Known::Yes {
        return false;
    }
    // A `clear` publication has an empty payload and hence no UID, so its delivery cannot be traced.
    if publication.tenant != spec.tenant
        || publication.qos == 0
        || publication.clear
        || session.received.contains_key(&publication.uid)
        || is_excused(publication, tracker)
    {
        return false;
    }
    // The broker drops a message that exceeds the client's Maximum Packet Size.
    if spec.max_packet > 0 && publication.topic.len() + publication.size + OVERHEAD > spec.max_packet as usize
    {
        return false;
    }
    // The message is required if an ordinary QoS 1 or 2 subscription matches it, was granted before it was sent
    // (`since`), and has no unacknowledged SUBSCRIBE or UNSUBSCRIBE (`unsure`).
    session.subs.values().any(|sub| {
        !sub.shared()
            && !sub.unsure
            && sub.granted > 0
            && sub.since.is_some_and(|since| since < sent)
            && sub.matches(&publication.topic)
            && !(sub.spec.no_local && publication.client == client)
    })
}

/// Whether a publication may be lost for any receiver: it was not accepted, or was followed by a crash
/// that may lose acknowledged data.
#[must_use]
pub fn is_excused(publication: &Publication, tracker: &DeliveryTracker) -> bool {
    let Some(acked) = publication.acked_at else { return true };
    if may_be_denied(publication, tracker) {
        return true;
    }

    // An acknowledgement promises nothing about crashes that the durability class does not cover.
    tracker.crash_may_lose_data
        && tracker.crashed_at.iter().any(|at| *at >= publication.sent_at.unwrap_or(acked))
}
