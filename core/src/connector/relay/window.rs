//! The messages that a backend has not acknowledged, and each tenant's timeout for them.
//!
//! A message is *skipped* once the backend has acknowledged a later one. A tenant's timeout runs only while it has such a message,
//! because the others may be waiting in the backend behind those of other tenants.

use super::dead_letters::ResendId;
use super::failures::{MessageKey, Outcome};
use super::links::LinkId;
use crate::connector::next_id;
use crate::time::Mono;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// The backend's window holds this many tenants' windows. A quiet tenant's message waits for at most that many messages.
const TENANT_WINDOWS: usize = 2;

/// A skipped message times out after this many timeouts, even if the backend acknowledges others of its tenant. One that has
/// failed before has only one.
const TIMEOUTS_WHILE_SKIPPED: u64 = 10;

/// Where the backend's PUBACK goes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Receipt {
    /// To the link, with this packet ID.
    Tenant(u16),
    Resend(ResendId),
    /// The message has QoS 0.
    None,
}

/// Where a message comes from.
#[derive(Clone, Copy, Debug)]
pub(super) struct Source {
    pub link: LinkId,
    pub receipt: Receipt,
    /// `None` unless its tenant would deliver it again.
    pub key: Option<MessageKey>,
    pub has_failed: bool,
}

#[derive(Debug)]
struct Sent {
    source: Source,
    /// Increases with each message.
    serial: u64,
    /// Since a check first found it skipped.
    skipped_micros: Option<u64>,
}

/// A message that has left the window without a PUBACK.
#[derive(Debug)]
pub(super) struct Unacknowledged {
    pub link: LinkId,
    pub key: Option<MessageKey>,
    /// Its [`Outcome::Skipped`], if it was skipped.
    pub skipped: Option<Outcome>,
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
    abandoned: BTreeMap<u16, Option<MessageKey>>,
    last_id: u16,
    last_serial: u64,
    newest_acknowledged: u64,
    /// The same for each link that had a message in flight at the latest [`Window::expire`], or has had one since.
    newest_of_link: BTreeMap<LinkId, u64>,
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
            abandoned: BTreeMap::new(),
            last_id: 0,
            last_serial: 0,
            newest_acknowledged: 0,
            newest_of_link: BTreeMap::new(),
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

    /// Whether the backend may still be working on a message.
    pub fn has_unskipped(&self) -> bool {
        self.in_flight.values().any(|sent| sent.serial > self.newest_acknowledged)
    }

    /// An unused packet ID. There is one while the window has room.
    pub fn free_id(&mut self) -> u16 {
        debug_assert!(self.has_room());
        self.last_id = next_id(self.last_id);
        while self.in_flight.contains_key(&self.last_id) || self.abandoned.contains_key(&self.last_id) {
            self.last_id = next_id(self.last_id);
        }
        self.last_id
    }

    pub fn insert(&mut self, packet_id: u16, source: Source) {
        self.last_serial += 1;
        self.in_flight.insert(packet_id, Sent { source, serial: self.last_serial, skipped_micros: None });
    }

    /// Handles a PUBACK. `None` if no message in flight has this ID.
    pub fn acknowledged(&mut self, packet_id: u16) -> Option<Source> {
        let Sent { source, serial, .. } = self.in_flight.remove(&packet_id)?;
        self.newest_acknowledged = self.newest_acknowledged.max(serial);
        let newest = self.newest_of_link.entry(source.link).or_default();
        *newest = serial.max(*newest);
        self.waited_micros.remove(&source.link);
        Some(source)
    }

    /// Handles a PUBACK that comes after the timeout. Returns its message's key, if this ID was abandoned.
    pub fn release_abandoned(&mut self, packet_id: u16) -> Option<Option<MessageKey>> {
        self.abandoned.remove(&packet_id)
    }

    /// Abandons the messages of the links that `is_chosen`, and returns them, oldest first.
    pub fn abandon(&mut self, is_chosen: impl Fn(LinkId) -> bool) -> Vec<Unacknowledged> {
        let mut chosen = Vec::from_iter(self.in_flight.extract_if(.., |_, sent| is_chosen(sent.source.link)));
        chosen.sort_unstable_by_key(|(_, sent)| sent.serial);
        let mut links = BTreeSet::new();
        let mut messages = Vec::new();
        for (packet_id, Sent { source: Source { link, key, .. }, serial, .. }) in chosen {
            self.abandoned.insert(packet_id, key);
            let is_overtaken = self.newest_of_link.get(&link).is_some_and(|newest| serial < *newest);
            let skipped = Outcome::Skipped { is_overtaken, is_oldest: links.insert(link) };
            messages.push(Unacknowledged {
                link,
                key,
                skipped: (serial < self.newest_acknowledged).then_some(skipped),
            });
        }
        messages
    }

    /// Abandons the messages of the links that have timed out, and returns them.
    ///
    /// The time since the previous call counts only if the relay `is_reading` the backend's packets.
    pub fn expire(&mut self, now: Mono, timeout_ms: u64, is_reading: bool) -> Vec<Unacknowledged> {
        let elapsed = if is_reading { now.micros_since(self.checked_at) } else { 0 };
        self.checked_at = now;
        let earlier = core::mem::take(&mut self.waited_micros);
        let mut expired = BTreeSet::new();
        for link in BTreeSet::from_iter(self.skipped()) {
            let waited = earlier.get(&link).map_or(0, |waited| *waited + elapsed);
            if waited / 1000 >= timeout_ms {
                expired.insert(link);
            } else {
                self.waited_micros.insert(link, waited);
            }
        }
        for sent in self.in_flight.values_mut().filter(|sent| sent.serial < self.newest_acknowledged) {
            let timeouts = if sent.source.has_failed { 1 } else { TIMEOUTS_WHILE_SKIPPED };
            let skipped = sent.skipped_micros.map_or(0, |skipped| skipped + elapsed);
            sent.skipped_micros = Some(skipped);
            if skipped / 1000 / timeouts >= timeout_ms {
                expired.insert(sent.source.link);
            }
        }
        let messages = self.abandon(|link| expired.contains(&link));
        let busy = BTreeSet::from_iter(self.in_flight.values().map(|sent| sent.source.link));
        self.newest_of_link.retain(|link, _| busy.contains(link));
        let available = self.receive_maximum.saturating_sub(self.abandoned.len());
        self.limit = available.min(self.max_unskipped + self.skipped().count());
        messages
    }

    /// The link of each skipped message.
    fn skipped(&self) -> impl Iterator<Item = LinkId> {
        let newest = self.newest_acknowledged;
        self.in_flight.values().filter(move |sent| sent.serial < newest).map(|sent| sent.source.link)
    }
}
