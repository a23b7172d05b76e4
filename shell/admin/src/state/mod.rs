//! The registry of admin resources, and the in-memory copy of their stored objects.

pub mod audit;
pub(crate) mod catalog;
pub(crate) mod changed;
pub(crate) mod enrollments;
mod plans;
mod services;
mod shared_connectors;
pub mod switches;

use self::catalog::Catalog;
use crate::objects::kinds::*;
use crate::objects::ownership::Lockable;
use mast_base::model::kinds::ResourceKind;
use mast_base::model::records::{Object, decode, encode, key, key_of, kind_of, parts_of};
use mast_base::model::scope::Scope;
use mast_core::store::key::Key;
use mast_core::store::port::CommittedRecord;
use mast_store::AdminRecord;
use std::collections::BTreeMap;

/// An object and the revision of its record.
#[derive(Clone, Debug)]
pub struct Stored<T> {
    pub value: T,
    /// Sequence of its last write.
    pub revision: u64,
}

/// An object's record, and the tenant that owns it.
#[derive(Clone, Debug)]
pub struct StoredObject {
    pub kind: &'static str,
    pub key: Key,
    pub value: bytes::Bytes,
    pub tenant: Option<String>,
}

/// The kind of the record that keeps a broker from starting on a partly restored store.
pub const UNFINISHED_RESTORE: &str = "restore";

/// Objects of one kind by name.
pub type Table<T> = BTreeMap<Vec<String>, Stored<T>>;

/// A kind of object that has a table in [`State`].
pub trait Kind: Object {
    fn table(state: &State) -> &Table<Self>;
    fn table_mut(state: &mut State) -> &mut Table<Self>;
}

/// Visits objects of any kind.
pub(crate) trait Visitor {
    fn visit<T: Kind + 'static>(&mut self, object: &T);
}

/// Whether the names of this kind start with their tenant's, which makes a tenant's objects adjacent in the table.
pub fn is_named_by_tenant(kind: &str) -> bool {
    ResourceKind::named(kind).is_some_and(|kind| kind.is_named_by_tenant)
}

macro_rules! kinds {
    ($($kind:ident { table: $table:ident, $($properties:tt)* })*) => {
        /// The stored objects, one table per kind.
        #[derive(Debug, Default)]
        pub struct State {
            $(pub $table: Table<$kind>,)*
        }

        $(impl Kind for $kind {
            fn table(state: &State) -> &Table<Self> {
                &state.$table
            }

            fn table_mut(state: &mut State) -> &mut Table<Self> {
                &mut state.$table
            }
        })*

        /// The name of each kind, in reconcile order.
        pub const KINDS: &[&str] = &[$(<$kind>::KIND),*];

        /// Decodes a record and inserts it into the table of its kind.
        fn insert_record(state: &mut State, record: &AdminRecord) -> Result<(), String> {
            let kind = kind_of(&record.key).unwrap_or_default();
            $(if kind == <$kind>::KIND {
                let value: $kind = decode(&record.value)?;
                state.$table.insert(value.name(), Stored { value, revision: record.revision.0 });
                return Ok(());
            })*
            if kind == UNFINISHED_RESTORE {
                return Err("a restore is running or was interrupted; repeat `mast restore` with --force".to_owned());
            }
            Err(format!("unknown record kind \"{kind}\"; use the version that wrote it"))
        }

        impl State {
            /// Every object as it is stored.
            pub fn stored(&self) -> Result<Vec<StoredObject>, serde_json::Error> {
                let mut all = Vec::new();
                $(for Stored { value, .. } in self.$table.values() {
                    let tenant = value.tenant().map(str::to_owned);
                    all.push(StoredObject { kind: <$kind>::KIND, key: key(value), value: encode(value)?, tenant });
                })*
                Ok(all)
            }

            pub(crate) fn visit_all(&self, visitor: &mut impl Visitor) {
                $(self.$table.values().for_each(|stored| visitor.visit(&stored.value));)*
            }

            /// Visits the object with this key, if it exists.
            pub(crate) fn visit(&self, key: &Key, visitor: &mut impl Visitor) {
                let Some((kind, name)) = parts_of(key) else { return };
                $(if kind == <$kind>::KIND && let Some(stored) = self.$table.get(&name) {
                    visitor.visit(&stored.value);
                })*
            }

            /// The key and revision of each object that a tenant owns, except for its own record.
            pub(crate) fn owned_by(&self, catalog: &Catalog, tenant: &str) -> BTreeMap<Key, u64> {
                let mut owned = BTreeMap::new();
                $(if <$kind>::KIND != TenantObject::KIND {
                    for name in catalog.names::<$kind>(self, tenant, usize::MAX) {
                        let stored = self.$table.get(&name);
                        owned.extend(stored.map(|stored| (key_of(<$kind>::KIND, &name), stored.revision)));
                    }
                })*
                owned
            }

            pub(crate) fn remove(&mut self, key: &Key) {
                let Some((kind, name)) = parts_of(key) else { return };
                $(if kind == <$kind>::KIND {
                    self.$table.remove(&name);
                })*
            }
        }
    };
}

mast_base::with_resource_kinds!(kinds);

impl State {
    /// Builds the state from the store's admin records.
    pub fn read(records: &[AdminRecord]) -> Result<State, String> {
        let mut state = State::default();
        for record in records {
            insert_record(&mut state, record)?;
        }
        Ok(state)
    }

    /// Applies one committed write or deletion, from any node.
    pub fn follow(&mut self, record: &CommittedRecord) -> Result<(), String> {
        let CommittedRecord { seq, key, value } = record;
        match value {
            Some(value) => {
                insert_record(self, &AdminRecord { key: key.clone(), value: value.clone(), revision: *seq })
            }
            None => {
                self.remove(key);
                Ok(())
            }
        }
    }

    /// An object by name.
    pub fn get<T: Kind>(&self, name: &[&str]) -> Option<&Stored<T>> {
        let name: Vec<String> = name.iter().map(|part| (*part).to_owned()).collect();
        T::table(self).get(&name)
    }

    /// The objects of a kind in a tenant's scope.
    pub fn of_tenant<'a, T: Kind + 'a>(&'a self, tenant: &'a str) -> impl Iterator<Item = &'a Stored<T>> {
        let objects = match is_named_by_tenant(T::KIND) {
            true => T::table(self).range(vec![tenant.to_owned()]..vec![format!("{tenant}\0")]),
            false => T::table(self).range::<Vec<String>, _>(..),
        };
        objects.map(|(_, stored)| stored).filter(move |stored| stored.value.scope() == Scope::Tenant(tenant))
    }

    /// Whether the object with this name exists and is locked.
    pub fn is_locked<T: Kind + Lockable>(&self, tenant: &str, name: &str) -> bool {
        self.get::<T>(&[tenant, name]).is_some_and(|stored| stored.value.is_locked())
    }

    /// Whether a tenant is closed for an online restore.
    pub fn is_being_restored(&self, tenant: &str) -> bool {
        self.get::<RestoreObject>(&[tenant]).is_some()
    }

    /// The number of the next change.
    pub fn next_change(&self) -> u64 {
        self.audit.values().next_back().map_or(1, |last| last.value.number + 1)
    }
}

#[cfg(test)]
mod tests {
    use mast_base::model::kinds::RESOURCE_KINDS;

    #[test]
    fn each_kind_is_listed_under_the_name_that_its_type_is_stored_with() {
        assert_eq!(Vec::from_iter(RESOURCE_KINDS.iter().map(|kind| kind.name)), super::KINDS);
    }
}
