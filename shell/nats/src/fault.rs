//! A guard that reports a fault in the store's health, and clears it when the failing operation ends.

use super::shared::Shared;
use mast_core::planted::ClusterBug;

/// Held while an operation is retried. Dropping it clears the fault, however the operation ends: an idle edge has no later
/// operation that could.
pub(super) struct Fault<'a> {
    shared: &'a Shared,
    /// The name of the failing component, under which the fault is reported.
    part: &'a str,
    raised: bool,
}

impl<'a> Fault<'a> {
    pub fn of(shared: &'a Shared, part: &'a str) -> Fault<'a> {
        Fault { shared, part, raised: false }
    }

    /// Marks the store as not writable.
    pub fn raise(&mut self, cause: impl ToString) {
        self.raised = true;
        self.shared.set_fault(self.part, Some(cause.to_string()));
    }

    /// Clears the fault. Call it before reporting results, so that their receiver sees a writable store.
    pub fn clear(&mut self) {
        if std::mem::take(&mut self.raised) || self.outlives_commit() {
            self.shared.set_fault(self.part, None);
        }
    }

    /// Whether the simulator has injected the bug that leaves the fault of a lane (a commit queue) uncleared.
    fn outlives_commit(&self) -> bool {
        ClusterBug::FaultOutlivesCommit.is_injected() && self.part.starts_with("lane")
    }
}

impl Drop for Fault<'_> {
    fn drop(&mut self) {
        if !self.outlives_commit() {
            self.clear();
        }
    }
}
