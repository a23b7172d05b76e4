//! Work on the store as a whole: creating, migrating and growing it, and erasing data from its files.

mod claims;
pub mod core_janitor;
pub(super) mod erasing;
pub(super) mod generations;
pub mod hold;
pub(super) mod level;
pub(super) mod migrate;
pub(super) mod rewrite;
pub(crate) mod setup;
pub(crate) mod state_moves;
