//! The path of a commit into the log: [`intake`] admits it, [`commit`] splits it and [`writer`] appends it.

pub(super) mod admission;
pub(super) mod burst;
pub(super) mod commit;
pub(super) mod held;
pub(super) mod intake;
pub(super) mod outbox;
pub(super) mod replacement;
pub(super) mod session_usage;
pub(super) mod space;
pub(super) mod transit;
pub(super) mod writer;
