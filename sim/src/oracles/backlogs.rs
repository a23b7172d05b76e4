//! Checks that purges and rewinds get a response, and that confirmed ones take effect. The oracles for loss and duplicates
//! check that they do no more.

use super::loss::is_excused;
use super::{FinalState, Oracle};
use crate::facts::{Fact, Publication, Uid};
use crate::interventions::TENANT;
use crate::interventions::backlogs::{Change, Kind, group_of};
use crate::scenario::declared::FILTER;
use crate::tracker::DeliveryTracker;
use mast_core::declared::is_anchor;
use mast_core::sys::Drop;
use mast_core::topic::naive::naive_matches;
use std::collections::{BTreeMap, BTreeSet};

/// Every shard knows of a message this long after its publisher got the acknowledgement, in µs.
const ANNOUNCEMENT_US: u64 = 50_000;

#[derive(Debug, Default)]
pub(super) struct Backlogs {
    /// Each client's deliveries with their times.
    deliveries: BTreeMap<usize, Vec<(u64, Uid)>>,
}

/// The name of a client's group, or else its own.
fn receiver_of(client: usize, tracker: &DeliveryTracker) -> String {
    let filters = tracker.worker_filters(client);
    let shared = filters.iter().find(|filter| filter.starts_with("$share/"));
    shared.map_or(&*tracker.clients[client].name, |filter| group_of(filter)).to_owned()
}

/// The clients that receive the backlog.
fn clients_of(change: &Change, tracker: &DeliveryTracker) -> impl Iterator<Item = usize> {
    (0..tracker.clients.len()).filter(|client| {
        let spec = &tracker.clients[*client];
        spec.tenant == TENANT && !is_anchor(&spec.name) && receiver_of(*client, tracker) == change.receiver
    })
}

/// The most messages that a client can have in flight.
fn window_of(client: usize, tracker: &DeliveryTracker) -> usize {
    usize::from(match tracker.clients[client].receive_maximum {
        0 => tracker.max_inflight_out,
        own => own.min(tracker.max_inflight_out),
    })
}

fn precedes(publication: &Publication, change: &Change) -> bool {
    publication.tenant == TENANT
        && naive_matches(FILTER, &publication.topic)
        && publication.acked_at.is_some_and(|acked| acked + ANNOUNCEMENT_US < change.began)
}

impl Backlogs {
    fn deliveries_to(&self, client: usize) -> &[(u64, Uid)] {
        self.deliveries.get(&client).map_or(&[], Vec::as_slice)
    }

    fn delivered_since(&self, change: &Change, since: u64, tracker: &DeliveryTracker) -> BTreeSet<Uid> {
        let all = clients_of(change, tracker).flat_map(|client| self.deliveries_to(client));
        all.filter(|(at, _)| *at >= since).map(|(_, uid)| *uid).collect()
    }

    /// Only messages in flight survive a purge, unless a rewind repeats them.
    fn check_purge(&self, purge: &Change, confirmed: u64, tracker: &DeliveryTracker) -> Result<(), String> {
        let delivered = self.delivered_since(purge, confirmed, tracker);
        let survivors = tracker.publications.iter().filter(|publication| {
            let mut rewinds = tracker.interventions.backlogs.rewinds(&purge.receiver);
            precedes(publication, purge)
                && delivered.contains(&publication.uid)
                && !rewinds.any(|rewind| rewind.may_follow(purge.began) && rewind.may_cover(publication))
        });
        let survivors = Vec::from_iter(survivors.map(|publication| publication.uid));
        let window: usize = clients_of(purge, tracker).map(|client| window_of(client, tracker)).sum();
        if survivors.len() > window {
            return Err(format!(
                "{survivors:?} survived {purge:?}, but only {window} can have been in flight"
            ));
        }
        Ok(())
    }

    /// A rewind delivers its whole range, unless a purge cancels it or the group has no member left.
    fn check_rewind(&self, rewind: &Change, since: u64, tracker: &DeliveryTracker) -> Result<(), String> {
        let is_member = |client: usize| tracker.sessions[client].subs.values().any(|sub| !sub.unsure);
        if !clients_of(rewind, tracker).any(is_member)
            || tracker
                .interventions
                .backlogs
                .purges(&rewind.receiver)
                .any(|purge| purge.may_follow(rewind.began))
        {
            return Ok(());
        }
        let filter = format!("$share/{}/{FILTER}", rewind.receiver);
        let mut delivered = self.delivered_since(rewind, rewind.began, tracker);
        // A message that is still unacknowledged is not sent again.
        for client in clients_of(rewind, tracker) {
            let earlier = self.deliveries_to(client).iter().filter(|(at, _)| *at < rewind.began);
            delivered.extend(earlier.rev().take(window_of(client, tracker)).map(|(_, uid)| *uid));
        }
        let missing = tracker.publications.iter().filter(|publication| {
            precedes(publication, rewind)
                && publication.sent_at >= Some(since)
                && !delivered.contains(&publication.uid)
                && !is_excused(publication, tracker)
                && !tracker.interventions.erasures.may_cover(publication)
                && !tracker.may_hold_begun(&filter, TENANT, publication)
        });
        let missing = Vec::from_iter(missing.map(|publication| publication.uid));
        if missing.is_empty() { Ok(()) } else { Err(format!("{missing:?} did not follow {rewind:?}")) }
    }
}

impl Oracle for Backlogs {
    fn name(&self) -> &'static str {
        "purge and rewind"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        if let Fact::Delivered(delivery) = fact
            && let Some(uid) = delivery.uid
            && naive_matches(FILTER, &delivery.topic)
        {
            self.deliveries.entry(delivery.client).or_default().push((tracker.now, uid));
        }
        Ok(())
    }

    fn at_rest(&mut self, tracker: &DeliveryTracker, rest: &FinalState) -> Result<(), String> {
        let changes = tracker.interventions.backlogs.all();
        for change in changes {
            if change.is_pending() {
                return Err(format!("no response to {change:?}"));
            }
            match (change.confirmed, change.kind) {
                (Some(confirmed), Kind::Purge) => self.check_purge(change, confirmed, tracker)?,
                (Some(_), Kind::Rewind { since }) => self.check_rewind(change, since, tracker)?,
                (None, _) => {}
            }
        }
        let reported: u64 = changes.iter().map(|change| change.purged).sum();
        let counted = rest.dropped(Drop::Purged);
        // An interrupted purge drops messages without reporting them.
        let is_complete = !changes.is_empty() && changes.iter().all(|change| change.confirmed.is_some());
        if counted < reported || is_complete && counted > reported {
            return Err(format!("purges reported {reported} messages, but {counted} drops were counted"));
        }
        Ok(())
    }
}
