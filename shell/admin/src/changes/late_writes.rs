//! Keeps a cut-off edge from storing or deleting a deleted tenant's objects after the name has passed to a new tenant.

use crate::Batch;
use crate::state::{State, Stored};
use mast_base::model::records::{AuditObject, Object, TenantObject, key, kind_of};
use mast_core::store::port::{Expect, Write};
use mast_core::store::position::Seq;

impl Batch {
    /// Makes the commit fail if another edge has changed or deleted an object.
    pub(crate) fn require_unchanged<T: Object>(&mut self, object: &Stored<T>) {
        self.conditions.insert(key(&object.value), Expect::Revision(Seq(object.revision)));
    }

    /// Removes the objects of tenants that are being deleted, and returns checks that the others' records are unchanged.
    /// A batch with an audit record needs neither, because a deletion takes that record's number.
    pub(crate) fn guard_owners(&mut self, state: &State) -> Vec<Write> {
        if !self.shared || self.entries.iter().any(|entry| kind_of(&entry.key) == Some(AuditObject::KIND)) {
            return Vec::new();
        }
        let mut conditions = std::mem::take(&mut self.conditions);
        self.entries.retain(|entry| {
            // A tenant of the configuration file has no record.
            let Some(tenant) = entry.tenant.as_deref().and_then(|name| state.get::<TenantObject>(&[name]))
            else {
                return true;
            };
            if tenant.value.ending {
                return false;
            }
            conditions.insert(key(&tenant.value), Expect::Revision(Seq(tenant.revision)));
            true
        });
        conditions.into_iter().map(|(key, expect)| Write::Check { key, expect }).collect()
    }
}
