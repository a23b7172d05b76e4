//! Counts a connection's unfinished inbound publishes, for Receive Maximum and for ordering.

use crate::invariant::DebugExpect;
use crate::sparse::{Empty, Sparse};
use crate::time::Mono;
use alloc::vec::Vec;

/// In a cluster, how long a stored QoS 0 message may take to reach the other nodes through the log.
const LOG_DELAY_SECS: u32 = 15;
/// The number of topics with such a message that a connection remembers. Beyond it, the oldest is forgotten.
const MAX_RECENT: usize = 64;

/// Why the publishes of an ordering key have to go through the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hold {
    /// This many appends are in flight, at least one.
    Appends(u32),
    /// A stored message may be on its way to other nodes until this second of the monotonic clock.
    Until(u32),
}

crate::field::in_raw_form!(Hold);

impl Hold {
    /// Marks a deadline in a snapshot.
    const UNTIL: u32 = 1 << 31;

    const fn to_raw(self) -> u32 {
        match self {
            Hold::Appends(count) => count,
            Hold::Until(second) => Hold::UNTIL | second,
        }
    }

    const fn from_raw(raw: u32) -> Hold {
        if raw < Hold::UNTIL { Hold::Appends(raw) } else { Hold::Until(raw - Hold::UNTIL) }
    }

    const fn deadline(self) -> Option<u32> {
        if let Hold::Until(second) = self { Some(second) } else { None }
    }
}

const fn second_of(now: Mono) -> u32 {
    (now.0 / 1_000_000) as u32
}

/// The inbound publishes of one connection that are not finished yet.
#[derive(Debug)]
pub(crate) struct Publishes {
    /// QoS 1 publishes without PUBACK and QoS 2 publishes without PUBCOMP, on this connection only (MQTT 5, 4.9).
    open: u32,
    /// The broker's Receive Maximum for this client.
    receive_maximum: u16,
    stored: Sparse<StoredPublishes>,
}

/// The publishes that go through the store.
#[derive(Debug, Default)]
struct StoredPublishes {
    /// By ordering key, which is a hash of topic and QoS.
    holds: Vec<(u64, Hold)>,
    /// The sum of all [`Hold::Appends`].
    appends_total: u32,
}

impl Empty for StoredPublishes {
    const EMPTY: &'static StoredPublishes = &StoredPublishes { holds: Vec::new(), appends_total: 0 };
}

crate::field::fields! {
    Publishes { open, receive_maximum, stored }
    StoredPublishes { holds, appends_total }
}

impl Publishes {
    pub(super) fn new(receive_maximum: u16) -> Publishes {
        Publishes { open: 0, receive_maximum, stored: Sparse::default() }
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
    pub fn appends(&self) -> u32 {
        self.stored.appends_total
    }

    /// Whether [`Publishes::must_be_stored`] can be true for any key.
    pub fn has_stored_keys(&self) -> bool {
        !self.stored.holds.is_empty()
    }

    /// Whether a publish with this ordering key has to go through the store, because it could otherwise overtake an earlier
    /// one that did.
    pub fn must_be_stored(&mut self, key: u64, now: Mono) -> bool {
        self.stored.holds.retain(|(_, hold)| hold.deadline().is_none_or(|until| until > second_of(now)));
        self.stored.holds.iter().any(|(other, _)| *other == key)
    }

    /// The keys for which [`Publishes::must_be_stored`] is true.
    pub fn stored_keys(&self, now: Mono) -> Vec<u64> {
        let is_active = |hold: &Hold| hold.deadline().is_none_or(|until| until > second_of(now));
        self.stored.holds.iter().filter(|(_, hold)| is_active(hold)).map(|(key, _)| *key).collect()
    }

    /// Notes a stored message whose delivery this connection cannot observe. Either other nodes read it from the log, which is
    /// slower than the direct route of unstored messages, or the previous connection has published it.
    pub fn stored_unobserved(&mut self, key: u64, now: Mono) {
        self.stored.holds.retain(|(other, hold)| *other != key || hold.deadline().is_none());
        let recent = || {
            self.stored.holds.iter().enumerate().filter_map(|(at, (_, hold))| Some((hold.deadline()?, at)))
        };
        if recent().count() >= MAX_RECENT
            && let Some((_, oldest)) = recent().min()
        {
            self.stored.holds.swap_remove(oldest);
        }
        self.stored.holds.push((key, Hold::Until(second_of(now) + LOG_DELAY_SECS)));
    }

    /// The index and count of a key's appends in flight.
    fn in_flight(&self, key: u64) -> Option<(usize, u32)> {
        self.stored.holds.iter().enumerate().find_map(|(at, entry)| match *entry {
            (other, Hold::Appends(count)) if other == key => Some((at, count)),
            _ => None,
        })
    }

    pub fn begin_append(&mut self, key: u64) {
        self.stored.appends_total += 1;
        match self.in_flight(key) {
            Some((at, count)) => self.stored.holds[at].1 = Hold::Appends(count + 1),
            None => self.stored.holds.push((key, Hold::Appends(1))),
        }
    }

    pub fn end_append(&mut self, key: u64) {
        self.stored.appends_total -= 1;
        let Some((at, count)) = self.in_flight(key).debug_expect("an append ends only once") else { return };
        self.stored.holds[at].1 = Hold::Appends(count - 1);
        if count == 1 {
            self.stored.holds.swap_remove(at);
        }
    }

    /// The size of the parts that are allocated on first use, without their contents.
    pub fn boxed_bytes(&self) -> usize {
        self.stored.boxed_bytes()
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
        publishes.stored_unobserved(1, at(0));
        assert!(publishes.must_be_stored(1, at(14)) && !publishes.must_be_stored(2, at(14)));
        publishes.begin_append(1);
        assert!(publishes.must_be_stored(1, at(20)), "an append is in flight");
        publishes.end_append(1);
        assert!(!publishes.must_be_stored(1, at(20)) && !publishes.has_stored_keys());
    }

    #[test]
    fn a_connections_list_of_recently_stored_topics_evicts_the_oldest_when_full() {
        let mut publishes = Publishes::new(10);
        publishes.stored_unobserved(0, at(0));
        (1..=MAX_RECENT as u64).for_each(|key| publishes.stored_unobserved(key, at(1)));
        assert!(!publishes.must_be_stored(0, at(2)));
        assert!((1..=MAX_RECENT as u64).all(|key| publishes.must_be_stored(key, at(2))));
    }
}
