//! Counts of traffic, usage, backlogs and drops.

pub mod activity;
pub mod backlogs;
pub mod drops;
pub mod history;
pub mod usage;
