//! Finds the newest message of each topic in a backlog, by reading the log ahead of the connector's session.
//!
//! A topic that has entered the table is followed to the end of the log, until its last message is finished. If a due message's
//! topic has found no room, the log is read again from where the table filled up, so too little memory only costs further reads.

use crate::{Failure, Link, Target};
use mast_base::shares::Charge;
use mast_core::connector::Delivery;
use mast_core::origin::Origin;
use mast_core::store::position::Position;
use mast_core::time::Wall;
use std::collections::{BTreeMap, BTreeSet};

/// The table grows by this much at a time. The first step is free.
const STEP_BYTES: usize = 128 << 10;
/// The memory of an entry, without its topic.
const ENTRY_BYTES: usize = 112;
/// No connection publishes this many messages in a millisecond.
const MAX_BURST: u64 = 1 << 20;

/// The last message of a topic in log order.
#[derive(Clone, Copy)]
struct Stamp {
    time: Wall,
    serial: u64,
    /// The highest time among the topic's messages. It exceeds `time` after the clock was set back.
    highest_time: Wall,
    /// It was read while the table was full, so a rewind finds it again.
    is_past_overflow: bool,
}

impl Stamp {
    fn after(previous: Option<Stamp>, origin: Origin<'_>, is_past_overflow: bool) -> Stamp {
        let highest_time = previous.map_or(origin.time, |previous| previous.highest_time.max(origin.time));
        Stamp { time: origin.time, serial: origin.serial, highest_time, is_past_overflow }
    }

    fn is_of(self, origin: Origin<'_>) -> bool {
        self.time == origin.time && self.serial == origin.serial
    }

    /// It replaces every message before it in the log. Times decide only for one that is missing from the log, as a resent dead
    /// letter can be.
    fn replaces(self, other: Origin<'_>) -> bool {
        if self.time == other.time {
            other.serial.wrapping_sub(self.serial) > MAX_BURST
        } else {
            self.highest_time >= other.time
        }
    }
}

#[derive(Default)]
pub(super) struct Newest {
    topics: BTreeMap<String, Option<Stamp>>,
    read: Position,
    /// The highest time of an evicted message.
    evicted_until: Option<Wall>,
    bytes: usize,
    /// The most bytes since the last rewind.
    peak_bytes: usize,
    charges: Vec<Charge>,
    /// The start of the first page in which a topic has found no room.
    overflow: Option<Position>,
}

impl Newest {
    /// Reads the log to its present end, if any of `due` is not retained.
    pub async fn update(&mut self, link: &Link, target: &Target, due: &[Delivery]) -> Result<(), Failure> {
        let mut wanted = BTreeSet::new();
        let mut since = Wall(u64::MAX);
        for delivery in due {
            let publish = delivery.publish();
            if !publish.retain
                && let Some(origin) = delivery.origin()
            {
                if self.may_have_evicted(publish.topic, origin) {
                    *self = Newest::default();
                }
                wanted.insert(publish.topic);
                since = since.min(origin.time);
            }
        }
        if wanted.is_empty() {
            return Ok(());
        }
        if wanted.iter().any(|topic| !self.topics.contains_key(*topic)) {
            self.rewind(&wanted);
        }
        for topic in wanted {
            if !self.topics.contains_key(topic) {
                // It is needed even without room. The size of a batch bounds that excess.
                self.reserve(link, topic);
                self.insert(topic, None);
            }
        }
        let filters = Vec::from_iter(target.connector.routes.local_filters());
        let tenant = link.own_tenant();
        let end = target.timed(async { tenant.log_end(&filters).await.map_err(Failure::new) }).await?;
        while !self.read.covers_all(&end) {
            // Waiting for a turn does not count towards the timeout.
            let _slot = link.account().log_read_slot().await;
            let page = async { tenant.log_page(&filters, &self.read).await.map_err(Failure::new) };
            let (entries, upto) = target.timed(page).await?;
            if upto == self.read {
                break;
            }
            let timeline = tenant.timeline();
            for entry in entries {
                let Some(origin) = entry.message.origin() else { continue };
                let topic = entry.message.topic();
                if let Some(newest) = self.topics.get_mut(topic) {
                    *newest = Some(Stamp::after(*newest, origin, self.overflow.is_some()));
                } else if timeline.is_since(origin.time, since) && self.reserve(link, topic) {
                    // Earlier messages are in the log only for other readers.
                    self.insert(topic, Some(Stamp::after(None, origin, false)));
                }
            }
            self.read = upto;
        }
        Ok(())
    }

    /// Evicts the topics whose last message is among `finished`.
    pub fn finish(&mut self, finished: &[Delivery]) {
        for delivery in finished {
            if let Some(origin) = delivery.origin() {
                self.evict(delivery.publish().topic, origin);
            }
        }
    }

    /// Whether a message's successor may be finished already, as when an operator sends old messages again.
    fn may_have_evicted(&self, topic: &str, origin: Origin<'_>) -> bool {
        let Some(until) = self.evicted_until else { return false };
        // In a full table, a message of the same millisecond has usually just found no room.
        let is_old = origin.time < until || (origin.time == until && self.overflow.is_none());
        is_old && !self.topics.contains_key(topic)
    }

    fn evict(&mut self, topic: &str, finished: Origin<'_>) {
        if self.topics.get(topic).is_some_and(|newest| newest.is_none_or(|stamp| stamp.is_of(finished))) {
            self.topics.remove(topic);
            self.evicted_until = self.evicted_until.max(Some(finished.time));
            self.shrink_to(self.bytes - ENTRY_BYTES - topic.len());
        }
    }

    /// If the table has filled up, makes room and returns to that place in the log.
    fn rewind(&mut self, wanted: &BTreeSet<&str>) {
        let Some(overflow) = self.overflow.take() else { return };
        self.read = overflow;
        self.topics.retain(|topic, newest| {
            wanted.contains(topic.as_str()) || newest.is_some_and(|stamp| !stamp.is_past_overflow)
        });
        let bytes: usize = self.topics.keys().map(|topic| ENTRY_BYTES + topic.len()).sum();
        if bytes > self.peak_bytes / 2 {
            // Messages that never become due, such as expired ones, leave their entries behind.
            *self = Newest::default();
        } else {
            self.shrink_to(bytes);
            self.peak_bytes = bytes;
        }
    }

    fn insert(&mut self, topic: &str, newest: Option<Stamp>) {
        self.topics.insert(topic.to_owned(), newest);
        self.bytes += ENTRY_BYTES + topic.len();
        self.peak_bytes = self.peak_bytes.max(self.bytes);
    }

    fn shrink_to(&mut self, bytes: usize) {
        self.bytes = bytes;
        self.charges.truncate(bytes / STEP_BYTES);
    }

    /// Charges the tenant for an entry, and returns whether that has succeeded.
    fn reserve(&mut self, link: &Link, topic: &str) -> bool {
        let bytes = self.bytes + ENTRY_BYTES + topic.len();
        if self.overflow.is_none() && bytes > STEP_BYTES * (self.charges.len() + 1) {
            if bytes <= link.account().max_charge()
                && let Some(charge) = link.account().try_charge(STEP_BYTES)
            {
                self.charges.push(charge);
            } else {
                self.overflow = Some(self.read.clone());
            }
        }
        self.overflow.is_none()
    }

    /// Whether a message of the last update has a successor on its topic.
    pub fn is_replaced(&self, delivery: &Delivery) -> bool {
        let Some(Some(newest)) = self.topics.get(delivery.publish().topic) else { return false };
        delivery.origin().is_some_and(|origin| newest.replaces(origin))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::store::position::{Partition, Seq};

    fn at(time: u64) -> Origin<'static> {
        Origin::new(Wall(time), "device", None)
    }

    #[test]
    fn log_order_decides_after_the_clock_is_set_back() {
        let first = Stamp::after(None, at(9000), false);
        let last = Stamp::after(Some(first), at(100), false);
        assert!(last.replaces(at(9000)));
        assert!(!last.replaces(at(100)));
        assert!(!last.replaces(at(9001)));
    }

    #[test]
    fn a_topic_is_evicted_with_its_last_message() {
        let mut newest = Newest::default();
        newest.insert("a", Some(Stamp::after(None, at(2), false)));
        newest.evict("a", at(1));
        assert_eq!(newest.topics.len(), 1);
        newest.evict("a", at(2));
        assert!(newest.topics.is_empty());
        assert_eq!(newest.bytes, 0);
        assert!(newest.may_have_evicted("a", at(1)));
        assert!(!newest.may_have_evicted("a", at(3)));
    }

    #[test]
    fn a_rewind_keeps_what_it_will_not_read_again() {
        let overflow = Position::at(Partition(0), Seq(7));
        let mut newest = Newest { overflow: Some(overflow.clone()), ..Newest::default() };
        newest.insert("a", Some(Stamp::after(None, at(1), false)));
        newest.insert("b", Some(Stamp::after(None, at(2), true)));
        newest.rewind(&BTreeSet::from(["c"]));
        assert_eq!(newest.read, overflow);
        assert_eq!(Vec::from_iter(newest.topics.into_keys()), ["a"]);
    }
}
