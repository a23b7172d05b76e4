//! Checks that the store keeps each topic's last retained message, and that a new subscriber receives all of them.
//!
//! At the end of a run, the observers (well-behaved clients with the role `Observer`) subscribe to `#`. The retained
//! messages that they receive must be those in the store, and each stored value must be its topic's latest.

use super::{FinalState, Oracle};
use crate::facts::{Fact, Publication, Uid};
use crate::scenario::Role;
use crate::tracker::DeliveryTracker;
use std::collections::{BTreeMap, BTreeSet};

/// Compares the stored retained messages with the publications and with what the observers receive at the end.
#[derive(Debug, Default)]
pub struct Retained {
    /// The retained publications that the observers' final subscription received, by tenant and topic.
    found: BTreeMap<(u8, String), Option<Uid>>,
    /// An observer has made its final subscription to `#`.
    observing: bool,
}

impl Oracle for Retained {
    fn name(&self) -> &'static str {
        "retained"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        match fact {
            Fact::SubscribeSent { client, filters, .. } => {
                let is_final_subscribe = tracker.clients[*client].role == Role::Observer
                    && filters.iter().any(|f| f.filter == "#");
                self.observing |= is_final_subscribe;
            }
            Fact::Delivered(d)
                if self.observing && d.retain && tracker.clients[d.client].role == Role::Observer =>
            {
                let key = (tracker.clients[d.client].tenant, d.topic.clone());
                if let Some(other) = self.found.insert(key, d.uid).filter(|other| *other != d.uid) {
                    return Err(format!("one observer got {other:?}, another {d:?}"));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn at_rest(&mut self, tracker: &DeliveryTracker, rest: &FinalState) -> Result<(), String> {
        if !self.observing {
            return Ok(());
        }
        let stored: BTreeMap<(u8, String), Option<Uid>> =
            rest.retained.iter().map(|(tenant, topic, uid)| ((*tenant, topic.clone()), *uid)).collect();
        let watched = |tenant: u8| {
            tracker.clients.iter().any(|spec| spec.role == Role::Observer && spec.tenant == tenant)
        };
        let restricted = |key: &(u8, String)| tracker.permissions.is_restricted(&key.1);
        // Every stored message must have reached an observer, unless it can expire, its tenant has no observer, or
        // authorization rules may deny its topic.
        for (key, uid) in stored.iter().filter(|(key, _)| watched(key.0) && !restricted(key)) {
            let expires = uid.is_some_and(|u| tracker.publications[u as usize].expiry_secs > 0);
            match self.found.get(key) {
                Some(found) if found == uid => {}
                None if expires => {}
                found => {
                    return Err(format!("{key:?}: the store keeps {uid:?}, a new subscriber saw {found:?}"));
                }
            }
        }
        let may_expire =
            |uid: &Option<Uid>| uid.is_some_and(|uid| tracker.publications[uid as usize].expiry_secs > 0);
        // Conversely, every message that an observer received must be stored. The exception is that the cluster store
        // deletes a retained message when it expires.
        let is_missing = |(key, uid): &(&(u8, String), &Option<Uid>)| {
            !(stored.contains_key(*key) || tracker.clustered && may_expire(uid))
        };
        if let Some((key, _)) = self.found.iter().find(is_missing) {
            return Err(format!("{key:?} was delivered as retained, but is not in the store"));
        }
        let topics: BTreeSet<(u8, String)> = tracker
            .publications
            .iter()
            .filter(|p| p.retain && p.acked_at.is_some() && !tracker.permissions.is_restricted(&p.topic))
            .map(|p| (p.tenant, p.topic.clone()))
            .collect();
        topics
            .iter()
            .try_for_each(|key| check_last_write_wins(key, stored.get(key).copied().flatten(), tracker))
    }
}

/// Checks that no acknowledged, non-expiring retained publish is certainly newer than the stored value. A publish is
/// certainly newer if it was sent after the stored one was acknowledged.
fn check_last_write_wins(
    key: &(u8, String),
    stored: Option<Uid>,
    tracker: &DeliveryTracker,
) -> Result<(), String> {
    if tracker.crash_may_lose_data && tracker.crashes > 0 {
        return Ok(());
    }
    let of_topic = |p: &&Publication| p.retain && p.tenant == key.0 && p.topic == key.1;
    let stored_acked_at = match stored {
        Some(uid) => match tracker.publications[uid as usize].acked_at {
            Some(at) => at,
            None => return Ok(()),
        },
        // No value is stored. That is correct if a publish may have deleted it with an empty payload (`clear`), or may
        // have expired.
        None if tracker.publications.iter().filter(of_topic).any(|p| p.clear || p.expiry_secs > 0) => {
            return Ok(());
        }
        None => 0,
    };
    let newer = tracker.publications.iter().filter(of_topic).find(|p| {
        p.acked_at.is_some() && p.expiry_secs == 0 && p.sent_at.is_some_and(|at| at > stored_acked_at)
    });
    match newer {
        Some(p) if Some(p.uid) != stored => {
            Err(format!("{key:?}: {stored:?} is stored, but {} is newer", p.uid))
        }
        Some(_) | None => Ok(()),
    }
}
