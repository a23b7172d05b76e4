//! How a change is scheduled, stored and applied, on this node and on the others.

mod bare_names;
pub(crate) mod batch;
mod completion;
pub mod consequences;
pub(crate) mod late_writes;
pub mod propagation;
pub mod reconcile;
pub mod remote_changes;
pub mod scheduling;
pub(crate) mod stored_size;
mod user_history;
pub mod write;
