//! A bounded table that merges equal events into one entry. When it is full, clients and topics with many
//! entries are evicted first, so a noisy one cannot displace rare events.

use crate::field::{Field, Sink, Source};
use alloc::vec::Vec;
use core::hash::{BuildHasher, Hash};
use foldhash::fast::FixedState;
use hashbrown::HashMap;

/// Maximum stored bytes of a client ID or topic. Longer ones that differ only after that are still separate
/// entries.
const KEPT: usize = 256;
/// Once the table is full, a client or topic with 1/8 of all entries in one class evicts its own.
const SHARES: usize = 8;
/// Number of distinct event classes.
const CLASSES: usize = 32;

/// The key of an event. Events with the same key share an entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark {
    whole: u64,
    class: u8,
    client: u64,
    topic: u64,
}

crate::field::fields! { Mark { whole, class, client, topic } }

#[derive(Clone, Debug)]
struct Place<T> {
    mark: Mark,
    /// The value of `turn` at this entry's latest event.
    touched: u64,
    value: T,
}

crate::field::fields! { Place<T> where T { mark, touched, value } }

/// A bounded table of recent events, with one entry per key.
#[derive(Clone, Debug)]
pub(crate) struct RecentEvents<T> {
    seed: u64,
    hasher: FixedState,
    places: Vec<Place<T>>,
    by_mark: HashMap<u64, usize, FixedState>,
    /// An event counter, used to find the least recently updated entry.
    turn: u64,
    /// Number of evicted entries.
    forgotten: u64,
}

impl<T: Field> Field for RecentEvents<T> {
    fn put(&self, out: &mut Sink) {
        let RecentEvents { seed, hasher: _, places, by_mark: _, turn, forgotten } = self;
        seed.put(out);
        places.put(out);
        turn.put(out);
        forgotten.put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<RecentEvents<T>> {
        let mut kinds = RecentEvents::new(from.number()?);
        (kinds.places, kinds.turn, kinds.forgotten) = Field::take(from)?;
        kinds.by_mark.extend(kinds.places.iter().enumerate().map(|(at, place)| (place.mark.whole, at)));
        Some(kinds)
    }
}

impl<T> RecentEvents<T> {
    /// Creates an empty table. `seed` keys its hash.
    pub fn new(seed: u64) -> RecentEvents<T> {
        let hasher = FixedState::with_seed(seed);
        let by_mark = HashMap::with_hasher(hasher.clone());
        RecentEvents { seed, hasher, places: Vec::new(), by_mark, turn: 0, forgotten: 0 }
    }

    /// The key of an event. `class` must be below [`CLASSES`].
    pub fn mark(&self, class: u8, client: impl Hash, topic: impl Hash) -> Mark {
        let (client, topic) = (self.hasher.hash_one(client), self.hasher.hash_one(topic));
        Mark { whole: self.hasher.hash_one((class, client, topic)), class, client, topic }
    }

    /// The existing entry for a key, which is marked as recently updated.
    pub fn again(&mut self, mark: &Mark) -> Option<&mut T> {
        let place = self.places.get_mut(*self.by_mark.get(&mark.whole)?)?;
        self.turn += 1;
        place.touched = self.turn;
        Some(&mut place.value)
    }

    /// Adds an entry for a new key, evicting another if the table already has `most` entries.
    pub fn add(&mut self, most: usize, mark: Mark, value: T) {
        if most == 0 {
            return;
        }
        self.turn += 1;
        let place = Place { mark, touched: self.turn, value };
        if self.places.len() < most {
            self.by_mark.insert(mark.whole, self.places.len());
            self.places.push(place);
            return;
        }
        let at = self.gives_way(&mark);
        let Some(old) = self.places.get_mut(at) else { return };
        self.by_mark.remove(&old.mark.whole);
        self.by_mark.insert(mark.whole, at);
        *old = place;
        self.forgotten += 1;
    }

    /// Chooses the entry to evict: one of the new event's client or topic if that has used its share,
    /// otherwise one of the largest class.
    fn gives_way(&self, new: &Mark) -> usize {
        let share = (self.places.len() / SHARES).max(1);
        let of_client = self.stalest(|m| m.class == new.class && m.client == new.client);
        let of_topic = self.stalest(|m| m.class == new.class && m.topic == new.topic);
        for (count, at) in [of_client, of_topic] {
            if count >= share {
                return at;
            }
        }
        let mut counts = [0usize; CLASSES];
        for place in &self.places {
            counts[usize::from(place.mark.class) % CLASSES] += 1;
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
        for (at, place) in self.places.iter().enumerate().filter(|(_, p)| of(&p.mark)) {
            count += 1;
            if place.touched < since {
                (found, since) = (at, place.touched);
            }
        }
        (count, found)
    }

    /// All entries, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.places.iter().map(|p| &p.value)
    }

    /// Number of entries evicted so far.
    pub const fn forgotten(&self) -> u64 {
        self.forgotten
    }
}

/// Truncates a string to the stored length, at a character boundary.
pub(crate) fn beginning(text: &str) -> &str {
    &text[..text.floor_char_boundary(KEPT)]
}

#[cfg(test)]
mod tests {
    use super::RecentEvents;
    use alloc::format;
    use alloc::vec::Vec;

    fn note(kinds: &mut RecentEvents<(u8, u32)>, class: u8, client: &str, topic: &str, number: u32) {
        let mark = kinds.mark(class, client, topic);
        if kinds.again(&mark).is_none() {
            kinds.add(16, mark, (class, number));
        }
    }

    fn of_class(kinds: &RecentEvents<(u8, u32)>, class: u8) -> Vec<u32> {
        let mut all: Vec<u32> = kinds.iter().filter(|k| k.0 == class).map(|k| k.1).collect();
        all.sort_unstable();
        all
    }

    #[test]
    fn neither_a_client_nor_a_topic_nor_a_class_with_much_pushes_out_what_is_rare() {
        let mut kinds = RecentEvents::new(1);
        for n in 0..3 {
            note(&mut kinds, 1, &format!("rare{n}"), &format!("t{n}"), n);
        }
        note(&mut kinds, 2, "rare", "t", 0);
        for n in 1..5000 {
            note(&mut kinds, 2, "noisy", &format!("t{n}"), n);
        }
        assert_eq!(of_class(&kinds, 1), [0, 1, 2]);
        assert!(of_class(&kinds, 2).contains(&0), "nor within the class");
        for n in 5000..10_000 {
            note(&mut kinds, 2, &format!("c{n}"), "noisy", n);
            note(&mut kinds, 3, &format!("c{n}"), &format!("t{n}"), n);
        }
        assert_eq!(of_class(&kinds, 1), [0, 1, 2]);
        assert_eq!(kinds.iter().count(), 16);
        assert_eq!(kinds.by_mark.len(), 16);
    }
}
