//! The timers of a shard: a hierarchical wheel of four levels with 64 slots each.
//!
//! Timers are lazy: they have no handle and cannot be cancelled. When one fires, its owner checks whether it
//! is still due and otherwise sets another, so keep alive costs nothing per packet.

use crate::field::{Field, Sink, Source};
use crate::time::Mono;
use alloc::collections::BinaryHeap;
use alloc::vec::Vec;
use core::cmp::Ordering;

/// A tick is 2^14 µs (16.4 ms), well within the 0.5 s tolerance of keep alive.
const TICK_BITS: u32 = 14;
const SLOT_BITS: u32 = 6;
const SLOTS: usize = 1 << SLOT_BITS;
const LEVELS: usize = 4;
/// An emptied slot keeps capacity for this many timers.
const SPARE_CAPACITY: usize = 256;

#[derive(Clone, Copy, Debug)]
struct Entry<T> {
    at: u64,
    /// Order of insertion.
    nth: u64,
    item: T,
}

crate::field::fields! { Entry<T> where T { at, nth, item } }

impl<T> Entry<T> {
    fn order(&self) -> (u64, u64) {
        (self.at, self.nth)
    }
}

/// Reversed, so that the max-heap yields the earliest entry.
impl<T> Ord for Entry<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        other.order().cmp(&self.order())
    }
}

impl<T> PartialOrd for Entry<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> PartialEq for Entry<T> {
    fn eq(&self, other: &Self) -> bool {
        self.order() == other.order()
    }
}

impl<T> Eq for Entry<T> {}

#[derive(Clone, Debug)]
struct Slot<T> {
    entries: Vec<Entry<T>>,
    /// The earliest `at` in the slot; `u64::MAX` if it is empty.
    earliest: u64,
}

impl<T> Slot<T> {
    const fn new() -> Slot<T> {
        Slot { entries: Vec::new(), earliest: u64::MAX }
    }

    fn push(&mut self, entry: Entry<T>) {
        self.earliest = self.earliest.min(entry.at);
        self.entries.push(entry);
    }

    /// Moves the entries to `due`, keeping a little capacity.
    fn drain_into(&mut self, due: &mut Vec<Entry<T>>) {
        self.earliest = u64::MAX;
        due.append(&mut self.entries);
        self.entries.shrink_to(SPARE_CAPACITY);
    }

    fn take(&mut self) -> Vec<Entry<T>> {
        self.earliest = u64::MAX;
        core::mem::take(&mut self.entries)
    }
}

/// One level of the wheel. Slot `i` holds the timers whose tick has digit `i` at this level and equals the
/// current tick in all higher digits.
#[derive(Clone, Debug)]
struct Level<T> {
    occupied: u64,
    slots: [Slot<T>; SLOTS],
}

/// A set of items, each due at a given time.
#[derive(Clone, Debug)]
pub struct Wheel<T> {
    /// Timers of the current tick and earlier ones. This is a heap because `expire` may be called many times within a
    /// tick.
    current: BinaryHeap<Entry<T>>,
    levels: [Level<T>; LEVELS],
    /// Timers after the current span of 2^24 ticks (76 hours). They are re-sorted when that span ends.
    far: Slot<T>,
    /// The tick up to which the wheel has advanced.
    current_tick: u64,
    /// The earliest `at` of all timers; `u64::MAX` if there are none.
    earliest: u64,
    count: usize,
    inserted: u64,
    /// Reused by `expire`.
    due: Vec<Entry<T>>,
}

impl<T: Copy> Wheel<T> {
    /// An empty wheel at the time `start`.
    #[must_use]
    pub fn new(start: Mono) -> Wheel<T> {
        let level = |_| Level { occupied: 0, slots: [const { Slot::new() }; SLOTS] };
        Wheel {
            current: BinaryHeap::new(),
            levels: [0; LEVELS].map(level),
            far: Slot::new(),
            current_tick: start.0 >> TICK_BITS,
            earliest: u64::MAX,
            count: 0,
            inserted: 0,
            due: Vec::new(),
        }
    }

    /// Arms a timer. If `at` has passed, it fires at the next [`expire`](Self::expire). O(1).
    pub fn insert(&mut self, at: Mono, item: T) {
        self.count += 1;
        self.inserted += 1;
        self.earliest = self.earliest.min(at.0);
        self.insert_entry(Entry { at: at.0, nth: self.inserted, item });
    }

    fn insert_entry(&mut self, entry: Entry<T>) {
        let tick = entry.at >> TICK_BITS;
        if tick <= self.current_tick {
            return self.current.push(entry);
        }
        let level = ((tick ^ self.current_tick).ilog2() / SLOT_BITS) as usize;
        match self.levels.get_mut(level) {
            Some(l) => {
                let slot = digit(tick, level);
                l.occupied |= 1 << slot;
                l.slots[slot].push(entry);
            }
            None => self.far.push(entry),
        }
    }

    /// When to call [`expire`](Self::expire) next: in the last microsecond of the earliest timer's tick, so
    /// that all timers of a tick share a wake-up. `None` without timers. O(1).
    #[must_use]
    pub fn next_wake(&self) -> Option<Mono> {
        (self.count > 0).then_some(end_of_tick(Mono(self.earliest)))
    }

    /// Appends all timers with `at <= now` to `out`, ordered by `at` and then by insertion. O(1) if there are
    /// none. Otherwise the cost depends on the timers that are due (n log n) or change level, not on how far
    /// `now` jumps.
    pub fn expire(&mut self, now: Mono, out: &mut Vec<(Mono, T)>) {
        if self.count == 0 || now.0 < self.earliest {
            return;
        }
        let mut due = core::mem::take(&mut self.due);
        self.advance(now.0, &mut due);
        while self.current.peek().is_some_and(|e| e.at <= now.0) {
            due.extend(self.current.pop());
        }
        // `nth` is unique, so the unstable sort is deterministic.
        due.sort_unstable_by_key(Entry::order);
        out.extend(due.iter().map(|e| (Mono(e.at), e.item)));
        self.count -= due.len();
        due.clear();
        due.shrink_to(SPARE_CAPACITY);
        if self.current.is_empty() {
            self.current.shrink_to(SPARE_CAPACITY);
        }
        self.due = due;
        self.earliest = self.find_earliest();
    }

    /// Advances the wheel to `now`. Due timers move to `due`, and those that now share more digits with the
    /// current tick move to a lower level.
    fn advance(&mut self, now: u64, due: &mut Vec<Entry<T>>) {
        let target = now >> TICK_BITS;
        if target <= self.current_tick {
            return;
        }
        let top = ((target ^ self.current_tick).ilog2() / SLOT_BITS) as usize;
        self.current_tick = target;
        for (level, l) in self.levels.iter_mut().enumerate().take(top + 1) {
            // Below the highest digit that changes, all slots are in the past. At that digit, only the lower
            // slots are.
            let past_slots = if level < top { u64::MAX } else { (1 << digit(target, level)) - 1 };
            let mut slots = l.occupied & past_slots;
            l.occupied &= !past_slots;
            while slots != 0 {
                l.slots[slots.trailing_zeros() as usize].drain_into(due);
                slots &= slots - 1;
            }
        }
        let mixed = match self.levels.get_mut(top) {
            Some(l) => {
                let slot = digit(target, top);
                l.occupied &= !(1 << slot);
                &mut l.slots[slot]
            }
            None => &mut self.far,
        };
        let mut entries = mixed.take();
        for entry in entries.drain(..) {
            if entry.at <= now { due.push(entry) } else { self.insert_entry(entry) }
        }
    }

    fn find_earliest(&self) -> u64 {
        if let Some(first) = self.current.peek() {
            return first.at;
        }
        let first =
            |l: &Level<T>| (l.occupied != 0).then(|| l.slots[l.occupied.trailing_zeros() as usize].earliest);
        // Every timer in a level is earlier than all timers in the next level.
        self.levels.iter().find_map(first).unwrap_or(self.far.earliest)
    }

    /// Number of pending timers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether no timer is pending.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

/// Slots are not serialized, because a timer's slot follows from its time and the current tick.
impl<T: Copy + Field> Field for Wheel<T> {
    fn put(&self, out: &mut Sink) {
        let Wheel { current, levels, far, current_tick, earliest: _, count, inserted, due: _ } = self;
        current_tick.put(out);
        inserted.put(out);
        count.put(out);
        current.iter().for_each(|entry| entry.put(out));
        let slots = levels.iter().flat_map(|level| &level.slots).chain([far]);
        slots.flat_map(|slot| &slot.entries).for_each(|entry| entry.put(out));
    }
    fn take(from: &mut Source<'_>) -> Option<Wheel<T>> {
        let mut wheel = Wheel::new(Mono(0));
        (wheel.current_tick, wheel.inserted) = Field::take(from)?;
        for _ in 0..from.number()? {
            wheel.insert_entry(Entry::take(from)?);
            wheel.count += 1;
        }
        wheel.earliest = wheel.find_earliest();
        Some(wheel)
    }
}

/// The last microsecond of the tick that `at` is in.
pub(crate) const fn end_of_tick(at: Mono) -> Mono {
    Mono(at.0 | ((1 << TICK_BITS) - 1))
}

fn digit(tick: u64, level: usize) -> usize {
    (tick >> (SLOT_BITS * level as u32)) as usize % SLOTS
}
