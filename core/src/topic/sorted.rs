//! Slot numbers sorted by names that are stored elsewhere. A B-tree would copy each name's pointer and use
//! six times the memory.

use alloc::vec::Vec;

const MAX_RUN: usize = 256;

/// No run is empty.
#[derive(Clone, Debug, Default)]
pub(super) struct Sorted(Vec<Vec<u32>>);

impl Sorted {
    /// The run and offset of the first number for which `before` is false. If there is none, the end of the
    /// last run.
    fn locate(&self, before: impl Fn(u32) -> bool) -> (usize, usize) {
        // A restart adds the names in order.
        if let Some(run) = self.0.last()
            && run.last().is_some_and(|last| before(*last))
        {
            return (self.0.len() - 1, run.len());
        }
        let all_but_last = &self.0[..self.0.len().saturating_sub(1)];
        let run = all_but_last.partition_point(|run| run.last().is_some_and(|last| before(*last)));
        (run, self.0.get(run).map_or(0, |run| run.partition_point(|number| before(*number))))
    }

    /// Inserts `number` after all numbers for which `before` is true.
    pub fn insert(&mut self, number: u32, before: impl Fn(u32) -> bool) {
        let (run, at) = self.locate(before);
        let Some(numbers) = self.0.get_mut(run) else { return self.0.push(alloc::vec![number]) };
        numbers.insert(at, number);
        if numbers.len() == MAX_RUN {
            let upper = numbers.split_off(MAX_RUN / 2);
            numbers.shrink_to_fit();
            self.0.insert(run + 1, upper);
        }
    }

    /// Removes the first number for which `before` is false.
    pub fn remove(&mut self, before: impl Fn(u32) -> bool) {
        let (run, at) = self.locate(before);
        let Some(numbers) = self.0.get_mut(run).filter(|numbers| at < numbers.len()) else { return };
        numbers.remove(at);
        if numbers.is_empty() {
            self.0.remove(run);
        } else if numbers.len() * 4 < numbers.capacity() {
            numbers.shrink_to_fit();
        }
        if self.0.is_empty() {
            self.0 = Vec::new();
        }
    }

    /// The numbers from the first for which `before` is false.
    pub fn from<'a>(&'a self, before: &dyn Fn(u32) -> bool) -> impl Iterator<Item = u32> + use<'a> {
        let (run, at) = self.locate(before);
        let first = self.0.get(run).map_or(&[][..], |numbers| &numbers[at..]);
        first.iter().chain(self.0.iter().skip(run + 1).flatten()).copied()
    }

    pub fn heap_bytes(&self) -> usize {
        let numbers: usize = self.0.iter().map(Vec::capacity).sum();
        numbers * size_of::<u32>() + self.0.capacity() * size_of::<Vec<u32>>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;

    #[test]
    fn the_sorted_list_stays_in_order_through_many_inserts_and_removals() {
        let (mut sorted, mut model) = (Sorted::default(), BTreeSet::new());
        for number in (0..6000).map(|n| n * 1237 % 3000) {
            if model.insert(number) {
                sorted.insert(number, |other| other < number);
            } else {
                model.remove(&number);
                sorted.remove(|other| other < number);
            }
            assert!(
                sorted.from(&|other| other < number).take(300).eq(model.range(number..).take(300).copied())
            );
        }
        assert_eq!(sorted.heap_bytes(), 0);
    }
}
