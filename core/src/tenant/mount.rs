//! The mount maps a client's topic to its tenant-qualified form.
//!
//! Inside the broker, a topic is a pair of tenant and topic. Only [`Mount::mount`] creates a [`TenantTopic`].
//! Indexes are per tenant. Delivery also compares each message's tenant with the receiver's mount, and does
//! not send the message if they differ.

use crate::ids::TenantId;

/// A connection's topic namespace: the tenant that authentication assigned to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mount {
    tenant: TenantId,
}

crate::field::fields! { Mount { tenant } }

/// A topic name or filter, qualified by its tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TenantTopic<'a> {
    tenant: TenantId,
    topic: &'a str,
}

impl Mount {
    /// The mount of `tenant`. Only admission and restore call this, with the authenticated tenant.
    #[must_use]
    pub const fn new(tenant: TenantId) -> Mount {
        Mount { tenant }
    }

    /// The tenant.
    #[must_use]
    pub const fn tenant(self) -> TenantId {
        self.tenant
    }

    /// Qualifies a client's topic or filter with the tenant.
    #[must_use]
    pub const fn mount(self, topic: &str) -> TenantTopic<'_> {
        TenantTopic { tenant: self.tenant, topic }
    }
}

impl<'a> TenantTopic<'a> {
    /// The tenant.
    #[must_use]
    pub const fn tenant(&self) -> TenantId {
        self.tenant
    }

    /// The tenant-local text: for indexes and the log, never for a client.
    #[must_use]
    pub const fn local(&self) -> &'a str {
        self.topic
    }
}
