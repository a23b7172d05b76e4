//! The broker's background jobs as state machines (docs/adr/0023-background-jobs.md). A machine returns actions, and a driver
//! performs them and reports their results. `mast-admin` has the broker's drivers, and `mast-sim` those of the simulator.
//!
//! This crate performs no I/O, reads no clock and takes no lock.

pub mod alarms;
pub mod bug;
pub mod erasures;
pub mod file_versions;
pub mod gaps;
pub mod membership;
pub mod ownership;
pub mod responsible;
pub mod tenant_deletion;
pub mod tenant_restore;
