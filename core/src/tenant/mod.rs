//! Tenants: their registry, the mount that scopes each client topic to its tenant, and their rules and
//! limits.

pub mod limits;
pub mod memory;
mod map;
pub mod mount;
pub mod registry;
pub mod rules;
pub mod tenancy;

pub use tenancy::Tenancy;
