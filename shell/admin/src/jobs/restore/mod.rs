//! Restores backups: the parts that every restore needs, and the restore of one tenant into a running broker.

pub mod checked;
mod later;
pub(super) mod lower_limits;
mod merge;
pub mod online;
mod restrictions;
mod steps;
