//! The open connections of each listener.

use std::num::NonZeroU32;
use std::sync::Arc;

/// Stands for a listener's name in a quarter of the space. It counts from 1.
#[derive(Clone, Copy)]
pub(super) struct ListenerId(NonZeroU32);

/// A listener keeps its place, even without connections.
#[derive(Default)]
pub(super) struct ListenerCounts(Vec<(Arc<str>, usize)>);

impl ListenerCounts {
    pub fn all(&self) -> &[(Arc<str>, usize)] {
        &self.0
    }

    pub fn of(&self, name: &Arc<str>) -> usize {
        self.index_of(name).map_or(0, |index| self.0[index].1)
    }

    pub fn increment(&mut self, name: &Arc<str>) -> ListenerId {
        let index = self.index_of(name).unwrap_or_else(|| {
            self.0.push((Arc::clone(name), 0));
            self.0.len() - 1
        });
        self.0[index].1 += 1;
        ListenerId(NonZeroU32::MIN.saturating_add(index as u32))
    }

    pub fn decrement(&mut self, id: ListenerId) {
        self.0[id.0.get() as usize - 1].1 -= 1;
    }

    fn index_of(&self, name: &Arc<str>) -> Option<usize> {
        self.0.iter().position(|(known, _)| known == name)
    }
}
