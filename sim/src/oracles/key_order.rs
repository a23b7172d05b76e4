//! Checks that an ordered group delivers each key's messages in the order in which their publisher sent them, whichever
//! members receive them. Only a message's first delivery to the group counts.

use super::{FinalState, Oracle};
use crate::facts::{Fact, Publication, Uid};
use crate::scenario::declared::policy_of;
use crate::tracker::DeliveryTracker;
use mast_core::declared::OrderKey;
use std::collections::{BTreeMap, BTreeSet};

/// A group's name, a publisher, a QoS and the part of the topic within which order holds.
pub(super) type Sequence = (String, usize, u8, String);

#[derive(Debug, Default)]
pub(super) struct KeyOrder {
    delivered: BTreeSet<(String, Uid)>,
    /// A publisher's UIDs rise in the order in which it sends.
    newest: BTreeMap<Sequence, Uid>,
}

/// The first levels of a topic.
pub(super) fn levels(topic: &str, count: usize) -> String {
    Vec::from_iter(topic.split('/').take(count)).join("/")
}

/// The topic levels within which the log keeps a publisher's order. In a cluster, two select the partition.
pub(super) const fn ordered_levels(tracker: &DeliveryTracker) -> usize {
    if tracker.clustered { 2 } else { 0 }
}

/// Whether a message was certainly stored before its publisher's later ones.
pub(super) fn is_stored_in_order(publication: &Publication, later: &Publication) -> bool {
    publication.sends == 1
        && !publication.refused
        && !publication.forgotten
        && (publication.acked_at.is_some() || publication.link == later.link)
}

/// Whether a member's session has ended since a QoS 2 message was sent. [`DeliveryTracker::may_hold_begun`] knows that only
/// once the member has begun another session.
fn has_ended_member(filter: &str, publication: &Publication, tracker: &DeliveryTracker) -> bool {
    publication.qos == 2
        && tracker.sessions.iter().enumerate().any(|(client, session)| {
            tracker.clients[client].tenant == publication.tenant
                && tracker.worker_filters(client).iter().any(|own| own == filter)
                && session.expiry == 0
                && session.left.is_some_and(|(at, _)| Some(at) > publication.sent_at)
        })
}

impl Oracle for KeyOrder {
    fn name(&self) -> &'static str {
        "key order"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        let Fact::Delivered(delivery) = fact else { return Ok(()) };
        let (Some(uid), filters) = (delivery.uid, tracker.worker_filters(delivery.client)) else {
            return Ok(());
        };
        let Some(name) = filters.first().and_then(|filter| filter.strip_prefix("$share/")?.split('/').next())
        else {
            return Ok(());
        };
        let depth = match policy_of(name) {
            Some(policy) if policy.single_active || policy.order == OrderKey::Publisher => {
                ordered_levels(tracker)
            }
            Some(policy) if policy.order == OrderKey::Topic => usize::MAX,
            Some(policy) if policy.order == OrderKey::Level(2) => 2,
            _ => return Ok(()),
        };
        if !self.delivered.insert((name.to_owned(), uid)) {
            return Ok(());
        }
        let publication = &tracker.publications[uid as usize];
        let sequence =
            (name.to_owned(), publication.client, publication.qos, levels(&publication.topic, depth));
        let newest = self.newest.entry(sequence).or_insert(uid);
        // A QoS 2 message stays with a session that ends, and its client may still read it from the closed connection.
        let may_have_ended = delivery.qos == 2 && tracker.sessions[delivery.client].expiry == 0;
        // Such a message may never arrive. A crash then repeats it, which looks like its first delivery.
        let may_be_repeated = tracker.crashed_at.iter().any(|at| Some(*at) > publication.sent_at)
            && tracker.may_hold_begun(&filters[0], publication.tenant, publication);
        let backlogs = &tracker.interventions.backlogs;
        // So does a rewind.
        let may_be_rewound = backlogs.repeats(&filters[0], publication) > 0
            && (tracker.may_hold_begun(&filters[0], publication.tenant, publication)
                || has_ended_member(&filters[0], publication, tracker));
        // The group passes a removed message, which a stalled member may still read from its closed connection. A rewind also
        // brings purged messages back.
        let may_be_removed =
            backlogs.may_purge(name, publication) || tracker.interventions.erasures.may_cover(publication);
        if uid < *newest
            && !may_be_rewound
            && !may_be_removed
            && !may_have_ended
            && !may_be_repeated
            && is_stored_in_order(publication, &tracker.publications[*newest as usize])
        {
            return Err(format!("group {name}: {uid} came after {newest}: {delivery:?}"));
        }
        *newest = uid.max(*newest);
        Ok(())
    }

    fn at_rest(&mut self, _: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        Ok(())
    }
}
