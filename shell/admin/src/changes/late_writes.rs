//! Keeps a cut-off edge from storing a deleted tenant's objects, which the next tenant of that name would inherit.

use crate::Batch;
use crate::state::State;
use mast_base::model::records::{AuditObject, Object, TenantObject, key, kind_of};
use mast_core::store::port::{Expect, Write};
use mast_core::store::position::Seq;
use std::collections::BTreeMap;

impl Batch {
    /// Removes the objects of tenants that are being deleted, and returns checks that the others' records are unchanged.
    /// A batch with an audit record needs neither, because a deletion takes that record's number.
    pub(crate) fn guard_owners(&mut self, state: &State) -> Vec<Write> {
        if !self.shared || self.entries.iter().any(|entry| kind_of(&entry.key) == Some(AuditObject::KIND)) {
            return Vec::new();
        }
        let mut conditions = BTreeMap::new();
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
