//! Applies each kind of stored object to the running node.

pub mod authenticators;
pub mod bans;
pub(crate) mod closed_listeners;
pub mod connectors;
pub mod declared;
pub(crate) mod enrollments;
pub mod group_order;
pub mod held_connectors;
pub mod listeners;
pub mod membership;
pub mod plans;
mod restores;
pub mod rotations;
pub mod rules;
pub mod services;
mod switches;
pub mod tenant_identity;
pub(crate) mod users;
pub(crate) mod weak_hashes;
