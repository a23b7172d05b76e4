//! The messages of a backlog that its reader will never receive. They take no room in its limits, so they evict no others.

/// What a [measurement](super::read::Read::Bound) leaves out.
#[derive(Clone, Debug, Default)]
pub struct Exempt {
    /// A message above this size can never fit into the backlog. The reader drops and counts it.
    pub larger_than: Option<u64>,
}

impl Exempt {
    /// Whether a message of this size can never fit.
    #[must_use]
    pub fn is_oversized(&self, size: u64) -> bool {
        self.larger_than.is_some_and(|max| size > max)
    }
}
