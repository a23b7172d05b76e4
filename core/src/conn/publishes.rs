//! Counts a connection's unfinished inbound publishes, for Receive Maximum and for ordering.

use crate::invariant::DebugExpect;
use alloc::vec::Vec;

/// The inbound publishes of one connection that are not finished yet.
#[derive(Debug)]
pub(crate) struct Publishes {
    /// QoS 1 publishes without PUBACK and QoS 2 publishes without PUBCOMP, on this connection only (MQTT 5, 4.9).
    open: u32,
    /// The broker's Receive Maximum for this client.
    receive_maximum: u16,
    /// Number of appends in flight per ordering key, which is a hash of topic and QoS. No count is 0.
    appends: Vec<(u64, u32)>,
    /// The sum of the counts in `appends`.
    appends_total: u32,
}

crate::field::fields! { Publishes { open, receive_maximum, appends, appends_total } }

impl Publishes {
    pub(super) const fn new(receive_maximum: u16) -> Publishes {
        Publishes { open: 0, receive_maximum, appends: Vec::new(), appends_total: 0 }
    }

    pub const fn receive_maximum(&self) -> u16 {
        self.receive_maximum
    }

    /// Number of QoS 1 and 2 publishes that count against Receive Maximum.
    pub const fn open(&self) -> u32 {
        self.open
    }

    pub fn is_window_full(&self) -> bool {
        self.open >= u32::from(self.receive_maximum)
    }

    /// Counts a QoS 1 or 2 publish.
    pub const fn begin(&mut self) {
        self.open += 1;
    }

    /// Ends a publish. A PUBCOMP may end an exchange of an earlier connection, which was not counted on this one.
    pub const fn finish(&mut self) {
        self.open = self.open.saturating_sub(1);
    }

    /// Number of appends in flight.
    pub const fn appends(&self) -> u32 {
        self.appends_total
    }

    /// Whether an append with this ordering key is in flight. A later publish with the key must not overtake it.
    pub fn is_appending(&self, key: u64) -> bool {
        self.appends.iter().any(|(other, _)| *other == key)
    }

    pub fn begin_append(&mut self, key: u64) {
        self.appends_total += 1;
        match self.appends.iter_mut().find(|(other, _)| *other == key) {
            Some((_, count)) => *count += 1,
            None => self.appends.push((key, 1)),
        }
    }

    pub fn end_append(&mut self, key: u64) {
        self.appends_total -= 1;
        let at = self.appends.iter().position(|(other, _)| *other == key);
        let Some(at) = at.debug_expect("an append ends only once") else { return };
        self.appends[at].1 -= 1;
        if self.appends[at].1 == 0 {
            self.appends.swap_remove(at);
        }
    }
}
