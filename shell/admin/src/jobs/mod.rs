//! Work that outlasts a request.

pub mod alarm_events;
pub mod alarms;
pub mod backup;
pub mod backup_bucket;
pub(crate) mod backup_directory;
pub(crate) mod backup_schedule;
pub mod erasures;
pub mod handover;
pub mod loading;
pub(crate) mod memberships;
pub(crate) mod plans;
pub mod restore;
pub mod s3;
pub mod tenant_changes;
pub mod tenant_deletion;
pub mod unloaded_tenants;
