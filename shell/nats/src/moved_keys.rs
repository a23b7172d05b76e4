//! A lane's cache of the keys that an erasure has [moved](crate::wire::Stored::revision).

use std::collections::HashMap;

const MAX_PER_GENERATION: usize = 100_000;

/// The stream sequences of moved keys by revision, in two generations. A condition has to name the sequence, so a missing or
/// outdated entry costs a failed attempt.
#[derive(Default)]
pub(super) struct MovedKeys {
    current: HashMap<u64, u64>,
    previous: HashMap<u64, u64>,
    learned: u64,
}

impl MovedKeys {
    pub(super) fn insert(&mut self, revision: u64, seq: u64) {
        if self.sequence_of(revision).is_none_or(|known| known < seq) {
            self.learned += 1;
        }
        if self.current.len() >= MAX_PER_GENERATION {
            self.previous = std::mem::take(&mut self.current);
        }
        self.current.insert(revision, seq);
    }

    /// How many of the inserted moves were new.
    pub(super) const fn learned(&self) -> u64 {
        self.learned
    }

    pub(super) fn sequence_of(&self, revision: u64) -> Option<u64> {
        self.current.get(&revision).or_else(|| self.previous.get(&revision)).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_is_learned_once() {
        let mut moved = MovedKeys::default();
        moved.insert(7, 20);
        moved.insert(7, 20);
        assert_eq!(moved.learned(), 1);
        moved.insert(7, 30);
        assert_eq!(moved.learned(), 2);
    }
}
