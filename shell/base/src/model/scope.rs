//! Where an admin object applies, and how far a caller reaches.

/// The whole broker, or one tenant. An object's scope does not say who may change it: the operator can own an object in a
/// tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope<'a> {
    Global,
    Tenant(&'a str),
}

impl<'a> Scope<'a> {
    /// The scope that a stored or transmitted `tenant` field stands for.
    pub fn of(tenant: Option<&'a str>) -> Scope<'a> {
        tenant.map_or(Scope::Global, Scope::Tenant)
    }

    /// Whether `other` is this scope or lies within it.
    pub fn contains(self, other: Scope<'_>) -> bool {
        match (self, other) {
            (Scope::Global, _) => true,
            (Scope::Tenant(_), Scope::Global) => false,
            (Scope::Tenant(own), Scope::Tenant(tenant)) => own == tenant,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_global_scope_contains_every_scope_and_a_tenant_only_itself() {
        let global = Scope::of(None);
        let acme = Scope::of(Some("acme"));
        assert!(global.contains(global));
        assert!(global.contains(acme));
        assert!(acme.contains(acme));
        assert!(!acme.contains(global));
        assert!(!acme.contains(Scope::Tenant("other")));
    }
}
