//! Finds the newest message of each topic in a backlog, by reading the log ahead of the connector's session.
//!
//! A topic that has entered the table is followed to the end of the log. If a due message's topic has found no room, the table
//! starts again with the due topics, so too little memory costs further reads and never a wrong result.

use crate::{Failure, Link, Target};
use mast_base::shares::Charge;
use mast_core::connector::Delivery;
use mast_core::origin::Origin;
use mast_core::store::position::Position;
use mast_core::time::Wall;
use std::collections::BTreeMap;

/// The table grows by this much at a time. The first step is free.
const STEP_BYTES: usize = 128 << 10;
/// The memory of an entry, without its topic.
const ENTRY_BYTES: usize = 96;
/// No connection publishes this many messages in a millisecond.
const MAX_BURST: u64 = 1 << 20;

#[derive(Clone, Copy)]
struct Stamp {
    time: Wall,
    serial: u64,
}

impl Stamp {
    /// Whether this message, the last of its topic that was read, is later than another. That one can be missing from the
    /// log, as a resent dead letter is.
    fn replaces(self, other: Origin<'_>) -> bool {
        if self.time == other.time {
            other.serial.wrapping_sub(self.serial) > MAX_BURST
        } else {
            self.time > other.time
        }
    }
}

#[derive(Default)]
pub(super) struct Newest {
    topics: BTreeMap<String, Option<Stamp>>,
    read: Position,
    bytes: usize,
    charges: Vec<Charge>,
    /// A topic has found no room.
    is_full: bool,
}

impl Newest {
    /// Reads the log to its present end, if any of `due` is not retained.
    pub async fn update(&mut self, link: &Link, target: &Target, due: &[Delivery]) -> Result<(), Failure> {
        let mut wanted = Vec::new();
        let mut since = Wall(u64::MAX);
        for delivery in due {
            let publish = delivery.publish();
            if !publish.retain
                && let Some(origin) = delivery.origin()
            {
                wanted.push(publish.topic);
                since = since.min(origin.time);
            }
        }
        if wanted.is_empty() {
            return Ok(());
        }
        if self.is_full && wanted.iter().any(|topic| !self.topics.contains_key(*topic)) {
            *self = Newest::default();
        }
        for topic in wanted {
            if !self.topics.contains_key(topic) {
                // It is needed even without room. The size of a batch bounds that excess.
                self.reserve(link, topic);
                self.topics.insert(topic.to_owned(), None);
            }
        }
        let filters = Vec::from_iter(target.connector.routes.local_filters());
        let tenant = link.own_tenant();
        let end = target.timed(async { tenant.log_end(&filters).await.map_err(Failure::new) }).await?;
        while !self.read.covers_all(&end) {
            let page = async { tenant.log_page(&filters, &self.read).await.map_err(Failure::new) };
            let (entries, upto) = target.timed(page).await?;
            if upto == self.read {
                break;
            }
            self.read = upto;
            for entry in entries {
                if let Some(origin) = entry.message.origin() {
                    self.note(link, entry.message.topic(), origin, since);
                }
            }
        }
        Ok(())
    }

    /// Messages from before `since` are in the log only for other readers.
    fn note(&mut self, link: &Link, topic: &str, origin: Origin<'_>, since: Wall) {
        let stamp = Some(Stamp { time: origin.time, serial: origin.serial });
        if let Some(newest) = self.topics.get_mut(topic) {
            *newest = stamp;
        } else if origin.time >= since && self.reserve(link, topic) {
            self.topics.insert(topic.to_owned(), stamp);
        }
    }

    /// Charges the tenant for an entry, and returns whether that has succeeded.
    fn reserve(&mut self, link: &Link, topic: &str) -> bool {
        if self.is_full {
            return false;
        }
        self.bytes += ENTRY_BYTES + topic.len();
        if self.bytes > STEP_BYTES * (self.charges.len() + 1) {
            if self.bytes <= link.account().max_charge()
                && let Some(charge) = link.account().try_charge(STEP_BYTES)
            {
                self.charges.push(charge);
            } else {
                self.is_full = true;
            }
        }
        !self.is_full
    }

    /// Whether a message of the last update has a successor on its topic.
    pub fn is_replaced(&self, delivery: &Delivery) -> bool {
        let Some(Some(newest)) = self.topics.get(delivery.publish().topic) else { return false };
        delivery.origin().is_some_and(|origin| newest.replaces(origin))
    }
}
