//! Debug assertions for lookups that cannot fail.

/// Marks an `Option` that an invariant guarantees to be `Some`.
pub(crate) trait DebugExpect {
    /// In a debug build, panics with `invariant` if the value is `None`. A release build returns the `None`, so the
    /// caller abandons one step instead of stopping the shard and all its clients.
    #[must_use]
    fn debug_expect(self, invariant: &'static str) -> Self;
}

impl<T> DebugExpect for Option<T> {
    #[cfg_attr(debug_assertions, track_caller)]
    fn debug_expect(self, invariant: &'static str) -> Self {
        debug_assert!(self.is_some(), "broken invariant: {invariant}");
        self
    }
}
