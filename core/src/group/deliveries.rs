//! A group's unfinished deliveries by number. Numbers ascend and most deliveries finish in order, so this is a queue with gaps.

use super::Outstanding;
use alloc::collections::VecDeque;

#[derive(Debug, Default)]
pub(crate) struct Deliveries {
    /// The deliveries in ascending order of their numbers. A finished one leaves a gap (`None`), except at
    /// the front.
    entries: VecDeque<(u64, Option<Outstanding>)>,
    /// The number of entries that are not gaps.
    len: usize,
}

crate::field::fields! { Deliveries { entries, len } }

impl Deliveries {
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Adds a delivery. `number` must exceed all earlier ones.
    pub fn push(&mut self, number: u64, delivery: Outstanding) {
        // One stalled member must not make the queue grow.
        if self.entries.len() > 4 * self.len + 64 {
            self.entries.retain(|(_, delivery)| delivery.is_some());
        }
        self.entries.push_back((number, Some(delivery)));
        self.len += 1;
    }

    /// Finds a delivery's entry. Numbers are usually consecutive, so its distance from the back is tried
    /// before a binary search.
    fn slot(&mut self, number: u64) -> Option<&mut Option<Outstanding>> {
        let from_back = usize::try_from(self.entries.back()?.0.checked_sub(number)?).ok()?;
        let guess =
            (self.entries.len() - 1).checked_sub(from_back).filter(|at| self.entries[*at].0 == number);
        let at = guess.or_else(|| self.entries.binary_search_by_key(&number, |entry| entry.0).ok())?;
        Some(&mut self.entries[at].1)
    }

    pub fn get_mut(&mut self, number: u64) -> Option<&mut Outstanding> {
        self.slot(number)?.as_mut()
    }

    pub fn remove(&mut self, number: u64) -> Option<Outstanding> {
        let delivery = self.slot(number)?.take()?;
        self.len -= 1;
        while self.entries.front().is_some_and(|(_, delivery)| delivery.is_none()) {
            self.entries.pop_front();
        }
        Some(delivery)
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, &Outstanding)> {
        self.entries.iter().filter_map(|(number, delivery)| Some((*number, delivery.as_ref()?)))
    }

    pub fn values(&self) -> impl Iterator<Item = &Outstanding> {
        self.iter().map(|(_, delivery)| delivery)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Outstanding> {
        self.entries.iter_mut().filter_map(|(_, delivery)| delivery.as_mut())
    }
}
