//! A bounded table that merges equal events into one entry. When it is full, clients and topics with many
//! entries are evicted first, so a noisy one cannot displace rare events.

use crate::field::{Field, Sink, Source};
use alloc::vec::Vec;
use core::hash::{BuildHasher, Hash};
use foldhash::fast::FixedState;
use hashbrown::HashMap;

/// Maximum stored bytes of a client ID or topic. Longer ones that differ only after that are still separate
/// entries.
const MAX_TEXT_BYTES: usize = 256;
/// Once the table is full, a client or topic with 1/8 of all entries in one class evicts its own.
const SHARES: usize = 8;
/// Number of distinct event classes.
const CLASSES: usize = 32;

/// The key of an event. Events with the same key share an entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark {
    hash: u64,
    class: u8,
    client: u64,
    topic: u64,
}

crate::field::fields! { Mark { hash, class, client, topic } }

#[derive(Clone, Debug)]
struct Entry<T> {
    mark: Mark,
    /// The value of `clock` at this entry's latest event.
    updated_at: u64,
    value: T,
}

crate::field::fields! { Entry<T> where T { mark, updated_at, value } }

/// A bounded table of recent events, with one entry per key.
#[derive(Clone, Debug)]
pub(crate) struct RecentEvents<T> {
    seed: u64,
    hasher: FixedState,
    entries: Vec<Entry<T>>,
    by_key: HashMap<u64, usize, FixedState>,
    /// An event counter, used to find the least recently updated entry.
    clock: u64,
    /// Number of evicted entries.
    forgotten: u64,
}

impl<T: Field> Field for RecentEvents<T> {
    fn put(&self, out: &mut Sink) {
        let RecentEvents { seed, hasher: _, entries, by_key: _, clock, forgotten } = self;
        seed.put(out);
        entries.put(out);
        clock.put(out);
        forgotten.put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<RecentEvents<T>> {
        let mut events = RecentEvents::new(from.number()?);
        (events.entries, events.clock, events.forgotten) = Field::take(from)?;
        events.by_key.extend(events.entries.iter().enumerate().map(|(at, entry)| (entry.mark.hash, at)));
        Some(events)
    }
}

impl<T> RecentEvents<T> {
    /// Creates an empty table. `seed` keys its hash.
    pub fn new(seed: u64) -> RecentEvents<T> {
        let hasher = FixedState::with_seed(seed);
        let by_key = HashMap::with_hasher(hasher.clone());
        RecentEvents { seed, hasher, entries: Vec::new(), by_key, clock: 0, forgotten: 0 }
    }

    /// The key of an event. `class` must be below [`CLASSES`].
    pub fn mark(&self, class: u8, client: impl Hash, topic: impl Hash) -> Mark {
        let (client, topic) = (self.hasher.hash_one(client), self.hasher.hash_one(topic));
        Mark { hash: self.hasher.hash_one((class, client, topic)), class, client, topic }
    }

    /// The existing entry for a key, which is marked as recently updated.
    pub fn again(&mut self, mark: &Mark) -> Option<&mut T> {
        let entry = self.entries.get_mut(*self.by_key.get(&mark.hash)?)?;
        self.clock += 1;
        entry.updated_at = self.clock;
        Some(&mut entry.value)
    }

    /// Adds an entry for a new key, evicting another if the table already has `max_entries` entries.
    pub fn add(&mut self, max_entries: usize, mark: Mark, value: T) {
        if max_entries == 0 {
            return;
        }
        self.clock += 1;
        let entry = Entry { mark, updated_at: self.clock, value };
        if self.entries.len() < max_entries {
            self.by_key.insert(mark.hash, self.entries.len());
            self.entries.push(entry);
            return;
        }
        let at = self.choose_eviction(&mark);
        let Some(old) = self.entries.get_mut(at) else { return };
        self.by_key.remove(&old.mark.hash);
        self.by_key.insert(mark.hash, at);
        *old = entry;
        self.forgotten += 1;
    }

    /// Chooses the entry to evict: one of the new event's client or topic if that has used its share,
    /// otherwise one of the largest class.
    fn choose_eviction(&self, new: &Mark) -> usize {
        let share = (self.entries.len() / SHARES).max(1);
        let of_client = self.stalest(|m| m.class == new.class && m.client == new.client);
        let of_topic = self.stalest(|m| m.class == new.class && m.topic == new.topic);
        for (count, at) in [of_client, of_topic] {
            if count >= share {
                return at;
            }
        }
        let mut counts = [0usize; CLASSES];
        for entry in &self.entries {
            counts[usize::from(entry.mark.class) % CLASSES] += 1;
        }
        let largest = counts.iter().copied().max().unwrap_or_default();
        let own = usize::from(new.class) % CLASSES;
        let class = if counts[own] == largest {
            own
        } else {
            counts.iter().position(|n| *n == largest).unwrap_or_default()
        };
        self.stalest(|m| usize::from(m.class) % CLASSES == class).1
    }

    /// The number of matching entries, and the index of the least recently updated one.
    fn stalest(&self, of: impl Fn(&Mark) -> bool) -> (usize, usize) {
        let (mut count, mut found, mut since) = (0, 0, u64::MAX);
        for (at, entry) in self.entries.iter().enumerate().filter(|(_, p)| of(&p.mark)) {
            count += 1;
            if entry.updated_at < since {
                (found, since) = (at, entry.updated_at);
            }
        }
        (count, found)
    }

    /// All entries, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.entries.iter().map(|p| &p.value)
    }

    /// Number of entries evicted so far.
    pub const fn forgotten(&self) -> u64 {
        self.forgotten
    }
}

/// Truncates a string to the stored length, at a character boundary.
pub(crate) fn beginning(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_TEXT_BYTES)]
}

#[cfg(test)]
mod tests {
    use super::RecentEvents;
    use alloc::format;
    use alloc::vec::Vec;

    fn record(events: &mut RecentEvents<(u8, u32)>, class: u8, client: &str, topic: &str, number: u32) {
        let mark = events.mark(class, client, topic);
        if events.again(&mark).is_none() {
            events.add(16, mark, (class, number));
        }
    }

    fn of_class(events: &RecentEvents<(u8, u32)>, class: u8) -> Vec<u32> {
        let mut all: Vec<u32> = events.iter().filter(|k| k.0 == class).map(|k| k.1).collect();
        all.sort_unstable();
        all
    }

    #[test]
    fn a_noisy_client_topic_or_class_does_not_evict_rare_events() {
        let mut events = RecentEvents::new(1);
        for n in 0..3 {
            record(&mut events, 1, &format!("rare{n}"), &format!("t{n}"), n);
        }
        record(&mut events, 2, "rare", "t", 0);
        for n in 1..5000 {
            record(&mut events, 2, "noisy", &format!("t{n}"), n);
        }
        assert_eq!(of_class(&events, 1), [0, 1, 2]);
        assert!(of_class(&events, 2).contains(&0), "a rare event survives within the noisy class");
        for n in 5000..10_000 {
            record(&mut events, 2, &format!("c{n}"), "noisy", n);
            record(&mut events, 3, &format!("c{n}"), &format!("t{n}"), n);
        }
        assert_eq!(of_class(&events, 1), [0, 1, 2]);
        assert_eq!(events.iter().count(), 16);
        assert_eq!(events.by_key.len(), 16);
    }
}
