//! What a shard is waiting for: store operations and timers.

pub(crate) mod fallback;
pub(crate) mod ops;
pub(crate) mod retained_page;
pub(crate) mod timer;
pub(crate) mod turns;
