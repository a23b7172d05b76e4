//! Checks subscriptions that start in the past: they get the messages since their start and no earlier ones, in order, with
//! no gap. Only what was in flight when a connection ended, or what a crash or store failure follows, may come twice.
//!
//! A client has one replay at most, which starts at `earliest` or at an age in milliseconds.

use super::key_order::{Sequence, is_stored_in_order, levels, ordered_levels};
use super::loss::is_excused;
use super::{FinalState, Oracle};
use crate::facts::{Delivery, Fact, Uid};
use crate::tracker::{DeliveryTracker, Known, SubFacts};
use std::collections::{BTreeMap, BTreeSet};

/// Receive times are rounded to milliseconds.
const ROUNDING_US: u64 = 2000;

#[derive(Debug, Default)]
struct Reader {
    incarnation: u32,
    /// When each message was last delivered, in µs.
    delivered: BTreeMap<Uid, u64>,
    /// In the order of their delivery.
    recent: Vec<Uid>,
    /// The broker may not have seen their acknowledgement.
    unconfirmed: BTreeSet<Uid>,
    newest: BTreeMap<Sequence, Uid>,
}

#[derive(Debug, Default)]
pub(super) struct Replay {
    readers: BTreeMap<usize, Reader>,
}

/// A client's replay, and how far it goes back in µs.
fn replay_of(client: usize, tracker: &DeliveryTracker) -> Option<(&SubFacts, u64)> {
    let session = &tracker.sessions[client];
    session.subs.values().filter(|_| !session.subscriptions_unknown).find_map(|sub| {
        let start = sub.spec.filter.strip_prefix("$since/")?.split('/').next()?;
        Some((
            sub,
            start.strip_suffix("ms").and_then(|ms| ms.parse::<u64>().ok()).map_or(u64::MAX, |ms| ms * 1000),
        ))
    })
}

impl Replay {
    fn delivered(&mut self, delivery: &Delivery, tracker: &DeliveryTracker) -> Result<(), String> {
        let client = delivery.client;
        let Some((uid, (sub, age))) =
            delivery.uid.filter(|_| !delivery.repeated).zip(replay_of(client, tracker))
        else {
            return Ok(());
        };
        let (reader, incarnation) =
            (self.readers.entry(client).or_default(), tracker.sessions[client].incarnation);
        if reader.incarnation != incarnation {
            *reader = Reader { incarnation, ..Reader::default() };
        }
        let publication = &tracker.publications[uid as usize];
        let is_stored_once = publication.sends == 1;
        if is_stored_once
            && publication.acked_at.is_some_and(|at| at + ROUNDING_US < sub.asked.saturating_sub(age))
        {
            return Err(format!("client {client}: {uid} is older than the start: {delivery:?}"));
        }
        reader.recent.push(uid);
        if let Some(before) = reader.delivered.insert(uid, tracker.now) {
            let is_disturbed =
                tracker.crashed_at.iter().any(|at| *at >= before) || tracker.is_near_store_failure(before);
            if is_stored_once && !is_disturbed && !reader.unconfirmed.remove(&uid) {
                return Err(format!("client {client}: {uid} was repeated without a cause: {delivery:?}"));
            }
            return Ok(());
        }
        let sequence = (
            String::new(),
            publication.client,
            publication.qos,
            levels(&publication.topic, ordered_levels(tracker)),
        );
        let newest = reader.newest.entry(sequence).or_insert(uid);
        if uid < *newest && is_stored_in_order(publication, &tracker.publications[*newest as usize]) {
            return Err(format!("client {client}: {uid} came after {newest}: {delivery:?}"));
        }
        *newest = uid.max(*newest);
        Ok(())
    }
}

impl Oracle for Replay {
    fn name(&self) -> &'static str {
        "replay"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        match fact {
            Fact::Delivered(delivery) => return self.delivered(delivery, tracker),
            Fact::Ended { client, .. } => {
                if let Some(reader) = self.readers.get_mut(client) {
                    let window = usize::from(tracker.clients[*client].receive_maximum);
                    let in_flight =
                        reader.recent.iter().rev().take(if window == 0 { usize::MAX } else { window });
                    reader.unconfirmed.extend(in_flight);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn at_rest(&mut self, tracker: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        for (client, session) in
            tracker.sessions.iter().enumerate().filter(|(_, session)| session.alive == Known::Yes)
        {
            let Some((sub, age)) = replay_of(client, tracker).filter(|(sub, _)| !sub.unsure) else {
                continue;
            };
            let Some(start) = sub.since.map(|since| since.saturating_sub(age) + ROUNDING_US) else {
                continue;
            };
            let missing = tracker.publications.iter().find(|publication| {
                publication.sent_at.is_some_and(|sent| sent > start)
                    && sub.matches(&publication.topic)
                    && !is_excused(publication, tracker)
                    && publication.tenant == tracker.clients[client].tenant
                    // A replay skips expired and erased messages.
                    && publication.expiry_secs == 0
                    && !tracker.interventions.erasures.may_cover(publication)
                    && !session.received.contains_key(&publication.uid)
            });
            if let Some(missing) = missing {
                return Err(format!("client {client}: {} has a gap at {missing:?}", sub.spec.filter));
            }
        }
        Ok(())
    }
}
