//! Counts a connection's unfinished inbound publishes, for Receive Maximum and for ordering.

use crate::invariant::DebugExpect;
use crate::sparse::Sparse;
use crate::time::Mono;
use alloc::vec::Vec;

/// In a cluster, how long a stored QoS 0 message may take to reach the other nodes through the log.
const LOG_DELAY_SECS: u32 = 15;
/// The number of topics with such a message that a connection remembers. Beyond it, the oldest is forgotten.
const MAX_RECENT: usize = 64;
/// Marks an entry of [`Publishes::appends`] whose number is a deadline in seconds instead of a count. Both kinds share one
/// list to keep a connection small.
const RECENT: u32 = 1 << 31;

fn recent_until(now: Mono, delay_secs: u32) -> u32 {
    RECENT | ((now.0 / 1_000_000) as u32 + delay_secs)
}

/// The inbound publishes of one connection that are not finished yet.
#[derive(Debug)]
pub(crate) struct Publishes {
    /// QoS 1 publishes without PUBACK and QoS 2 publishes without PUBCOMP, on this connection only (MQTT 5, 4.9).
    open: u32,
    /// The broker's Receive Maximum for this client.
    receive_maximum: u16,
    /// Number of appends in flight per ordering key, which is a hash of topic and QoS. No count is 0. Also holds
    /// the [`RECENT`] entries.
    appends: Sparse<Vec<(u64, u32)>>,
    /// The sum of the counts in `appends`.
    appends_total: u32,
}

crate::field::fields! { Publishes { open, receive_maximum, appends, appends_total } }

impl Publishes {
    pub(super) fn new(receive_maximum: u16) -> Publishes {
        Publishes { open: 0, receive_maximum, appends: Sparse::default(), appends_total: 0 }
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

    /// Whether [`Publishes::must_be_stored`] can be true for any key.
    pub fn has_stored_keys(&self) -> bool {
        !self.appends.is_empty()
    }

    /// Whether a publish with this ordering key has to go through the store, because it could otherwise overtake an earlier
    /// one that did.
    pub fn must_be_stored(&mut self, key: u64, now: Mono) -> bool {
        self.appends.retain(|(_, number)| *number < RECENT || *number > recent_until(now, 0));
        self.appends.iter().any(|(other, _)| *other == key)
    }

    /// Notes that a QoS 0 message was stored in a cluster. Other nodes read it from the log, which is slower than the direct
    /// route of unstored messages.
    pub fn stored_in_cluster(&mut self, key: u64, now: Mono) {
        self.appends.retain(|(other, number)| *other != key || *number < RECENT);
        let recent = || self.appends.iter().enumerate().filter(|(_, (_, number))| *number >= RECENT);
        if recent().count() >= MAX_RECENT
            && let Some((oldest, _)) = recent().min_by_key(|(_, (_, until))| *until)
        {
            self.appends.swap_remove(oldest);
        }
        self.appends.push((key, recent_until(now, LOG_DELAY_SECS)));
    }

    /// The index of the count of a key's appends in flight.
    fn in_flight(&self, key: u64) -> Option<usize> {
        self.appends.iter().position(|(other, number)| *other == key && *number < RECENT)
    }

    pub fn begin_append(&mut self, key: u64) {
        self.appends_total += 1;
        match self.in_flight(key) {
            Some(at) => self.appends[at].1 += 1,
            None => self.appends.push((key, 1)),
        }
    }

    pub fn end_append(&mut self, key: u64) {
        self.appends_total -= 1;
        let Some(at) = self.in_flight(key).debug_expect("an append ends only once") else { return };
        self.appends[at].1 -= 1;
        if self.appends[at].1 == 0 {
            self.appends.swap_remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_RECENT, Publishes};
    use crate::time::Mono;

    const fn at(secs: u64) -> Mono {
        Mono(secs * 1_000_000)
    }

    #[test]
    fn publishes_to_a_recently_stored_topic_are_also_stored_until_the_topic_is_idle() {
        let mut publishes = Publishes::new(10);
        publishes.stored_in_cluster(1, at(0));
        assert!(publishes.must_be_stored(1, at(14)) && !publishes.must_be_stored(2, at(14)));
        publishes.begin_append(1);
        assert!(publishes.must_be_stored(1, at(20)), "an append is in flight");
        publishes.end_append(1);
        assert!(!publishes.must_be_stored(1, at(20)) && !publishes.has_stored_keys());
    }

    #[test]
    fn a_connections_list_of_recently_stored_topics_evicts_the_oldest_when_full() {
        let mut publishes = Publishes::new(10);
        publishes.stored_in_cluster(0, at(0));
        (1..=MAX_RECENT as u64).for_each(|key| publishes.stored_in_cluster(key, at(1)));
        assert!(!publishes.must_be_stored(0, at(2)));
        assert!((1..=MAX_RECENT as u64).all(|key| publishes.must_be_stored(key, at(2))));
    }
}
