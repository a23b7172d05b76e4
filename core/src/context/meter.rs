//! Counts the work that a shard does, so that a step can end after a bounded amount, whether or not that work had a result.
//! The unit is one delivery, or one visit of a retained topic: some tens of nanoseconds.

/// The work to check, add or remove one filter of a session.
pub(crate) const FILTER_WORK: usize = 16;
/// The work to end a session or publish its will, apart from its filters.
pub(crate) const SESSION_WORK: usize = 32;

/// Work that has not been deducted from a step's budget yet.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Meter(u32);

crate::field::newtypes!(Meter);

impl Meter {
    /// Inputs may do the work of this many steps between two polls. Interrupting an input costs a copy of it.
    const STEPS_PER_INPUT: u32 = 8;

    #[inline]
    pub fn charge(&mut self, work: usize) {
        self.0 = self.0.saturating_add(u32::try_from(work).unwrap_or(u32::MAX));
    }

    /// Whether further work has to wait for a later step.
    #[inline]
    pub const fn is_exhausted(&self, step_budget: u32) -> bool {
        self.0 >= Meter::input_limit(step_budget)
    }

    /// The work that inputs may do between two polls. At least 1.
    #[inline]
    pub const fn input_limit(step_budget: u32) -> u32 {
        if step_budget == 0 { 1 } else { step_budget.saturating_mul(Meter::STEPS_PER_INPUT) }
    }

    /// Returns the work since the last call.
    #[inline]
    pub fn take(&mut self) -> u32 {
        core::mem::take(&mut self.0)
    }
}
