//! A shard's tenant configuration: the registry, rules and limits. It is one value so that changes apply
//! atomically.

use crate::tenant::limits::Limits;
use crate::tenant::registry::Registry;
use crate::tenant::rules::Rules;

/// The tenants of a node, with their rules and limits.
#[derive(Clone, Debug, Default)]
pub struct Tenancy {
    /// The tenants' names and IDs. A shard creates state for new tenants and refuses the clients of removed
    /// ones.
    pub registry: Registry,
    /// Their authorization rules.
    pub rules: Rules,
    /// Their resource limits.
    pub limits: Limits,
}
