//! Queues, groups, streams and pipelining, with default limits and under load.

mod backlog;
mod client_libraries;
mod client_types;
mod declared_groups;
mod delayed;
mod discards;
mod drops;
mod drops_after_crash;
mod held_keys;
mod history;
mod home_automation;
mod load;
mod offline_limits;
pub mod origin;
mod pipelining;
mod protocol;
mod receipts;
mod shared_exactly_once;
mod unfinished_exchanges;
