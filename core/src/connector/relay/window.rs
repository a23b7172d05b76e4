//! The messages that a backend has not acknowledged, and each tenant's timeout for them.
//!
//! A message is *skipped* once the backend has acknowledged a later one. A tenant's timeout runs only while it has such a message,
//! because the others may be waiting in the backend behind those of other tenants.

use super::links::LinkId;
use crate::connector::next_id;
use crate::time::Mono;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// The backend's window holds this many tenants' windows. A quiet tenant's message waits for at most that many messages.
const TENANT_WINDOWS: usize = 2;

/// Where the backend's PUBACK goes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Source {
    pub link: LinkId,
    pub packet_id: u16,
}

#[derive(Debug)]
struct Sent {
    source: Source,
    /// Increases with each message.
    serial: u64,
}

#[derive(Debug)]
pub(super) struct Window {
    receive_maximum: usize,
    /// The most messages in flight, besides the skipped ones.
    max_unskipped: usize,
    /// The most messages in flight until the next [`Window::expire`].
    limit: usize,
    in_flight: BTreeMap<u16, Sent>,
    /// The packet IDs of the messages that have timed out. They count against Receive Maximum until their PUBACK.
    abandoned: BTreeSet<u16>,
    last_id: u16,
    last_serial: u64,
    newest_acknowledged: u64,
    /// How long each link with a skipped message has had no PUBACK.
    waited_micros: BTreeMap<LinkId, u64>,
    checked_at: Mono,
}

impl Window {
    pub fn new(receive_maximum: u16, tenant_window: u16, now: Mono) -> Window {
        let receive_maximum = usize::from(receive_maximum);
        let max_unskipped = TENANT_WINDOWS * usize::from(tenant_window);
        Window {
            receive_maximum,
            max_unskipped,
            limit: max_unskipped.min(receive_maximum),
            in_flight: BTreeMap::new(),
            abandoned: BTreeSet::new(),
            last_id: 0,
            last_serial: 0,
            newest_acknowledged: 0,
            waited_micros: BTreeMap::new(),
            checked_at: now,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub fn has_room(&self) -> bool {
        self.in_flight.len() < self.limit
    }

    /// Whether messages that have timed out take most of the Receive Maximum. Only a new connection is sure to free their IDs.
    pub fn is_exhausted(&self) -> bool {
        2 * self.abandoned.len() > self.receive_maximum
    }

    /// The links that have messages in flight.
    pub fn links(&self) -> BTreeSet<LinkId> {
        self.in_flight.values().map(|sent| sent.source.link).collect()
    }

    /// An unused packet ID. There is one while the window has room.
    pub fn free_id(&mut self) -> u16 {
        debug_assert!(self.has_room());
        self.last_id = next_id(self.last_id);
        while self.in_flight.contains_key(&self.last_id) || self.abandoned.contains(&self.last_id) {
            self.last_id = next_id(self.last_id);
        }
        self.last_id
    }

    pub fn insert(&mut self, packet_id: u16, source: Source) {
        self.last_serial += 1;
        self.in_flight.insert(packet_id, Sent { source, serial: self.last_serial });
    }

    /// Handles a PUBACK. `None` if no message in flight has this ID.
    pub fn acknowledged(&mut self, packet_id: u16) -> Option<Source> {
        let Sent { source, serial } = self.in_flight.remove(&packet_id)?;
        self.newest_acknowledged = self.newest_acknowledged.max(serial);
        self.waited_micros.remove(&source.link);
        Some(source)
    }

    /// Handles a PUBACK that comes after the timeout. Returns whether this ID was abandoned.
    pub fn release_abandoned(&mut self, packet_id: u16) -> bool {
        self.abandoned.remove(&packet_id)
    }

    /// Abandons the messages of the links that have timed out, and returns those links.
    ///
    /// The time since the previous call counts only if the relay `is_reading` the backend's packets.
    pub fn expire(&mut self, now: Mono, timeout_ms: u64, is_reading: bool) -> Vec<LinkId> {
        let elapsed = if is_reading { now.micros_since(self.checked_at) } else { 0 };
        self.checked_at = now;
        let earlier = core::mem::take(&mut self.waited_micros);
        let mut expired = Vec::new();
        for link in BTreeSet::from_iter(self.skipped()) {
            let waited = earlier.get(&link).map_or(0, |waited| *waited + elapsed);
            if waited / 1000 >= timeout_ms {
                expired.push(link);
            } else {
                self.waited_micros.insert(link, waited);
            }
        }
        if !expired.is_empty() {
            let messages = self.in_flight.extract_if(.., |_, sent| expired.contains(&sent.source.link));
            self.abandoned.extend(messages.map(|(packet_id, _)| packet_id));
        }
        let available = self.receive_maximum.saturating_sub(self.abandoned.len());
        self.limit = available.min(self.max_unskipped + self.skipped().count());
        expired
    }

    /// The link of each skipped message.
    fn skipped(&self) -> impl Iterator<Item = LinkId> {
        let newest = self.newest_acknowledged;
        self.in_flight.values().filter(move |sent| sent.serial < newest).map(|sent| sent.source.link)
    }
}
