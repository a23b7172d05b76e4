//! The stored types. They import nothing of the layers that act on them.

pub mod alarms;
pub mod authenticators;
pub mod bans;
pub mod connector_name;
pub mod connectors;
pub mod drop_count;
pub mod drops;
pub mod enrollments;
pub(crate) mod kinds;
pub mod listener_tls;
pub mod listeners;
pub mod ownership;
pub mod plans;
pub mod restores;
pub mod rotations;
pub mod rules;
pub mod services;
pub mod shared_connectors;
pub mod tenant_identity;
pub(crate) mod users;
