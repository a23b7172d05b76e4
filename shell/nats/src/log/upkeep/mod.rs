//! Work on the store as a whole: creating, filling and growing it, and erasing data from its files.

mod claims;
pub mod core_janitor;
pub(super) mod erasing;
pub(super) mod generations;
pub mod hold;
pub mod import;
pub(super) mod level;
mod placeholder;
pub(super) mod rewrite;
pub(crate) mod setup;
pub(crate) mod state_moves;
pub mod unopened;
