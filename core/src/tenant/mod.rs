//! Tenants: their registry, the mount that scopes each client topic to its tenant, and their rules and
//! limits.

pub mod limits;
pub(crate) mod map;
pub mod memory;
pub mod mount;
pub mod registry;
pub mod rules;
pub(crate) mod slots;
pub mod tenancy;

pub use tenancy::Tenancy;
