//! Indexes of the stored objects, so that no request has to scan a table. They change together with the [`State`].

use super::audit::AuditIndex;
use super::changed::{Changed, Follower, Pending};
use super::{Kind, State, Visitor, is_named_by_tenant};
use mast_base::model::records::{AuditObject, TokenObject, UserObject, encode};
use mast_base::model::scope::Scope;
use mast_core::store::key::Key;
use std::any::Any;
use std::collections::btree_set::Range;
use std::collections::{BTreeMap, BTreeSet};

/// An object is held by the state, the store, the catalog and the component that applies it.
const BYTES_PER_OBJECT: u64 = 768;
const COPIES: u64 = 3;
/// Each string of a list or map is allocated separately in every copy.
const BYTES_PER_STRING: u64 = 96;
/// The field names and plain fields that [`BYTES_PER_OBJECT`] covers.
const INCLUDED_STRINGS: u64 = 12;

/// The estimated memory of an object with this encoding, in bytes.
pub(crate) fn footprint(encoded: &[u8]) -> u64 {
    let strings = encoded.iter().filter(|byte| **byte == b'"').count() as u64 / 2;
    BYTES_PER_OBJECT
        + COPIES * encoded.len() as u64
        + BYTES_PER_STRING * strings.saturating_sub(INCLUDED_STRINGS)
}

/// A user's name, creation time and tenant, and whether it needs its tenant's prefix.
type Namesake = (Box<str>, u64, Box<str>, bool);

#[derive(Debug, Default)]
pub struct Catalog {
    /// Only tenants that own objects.
    tenants: BTreeMap<String, Owned>,
    /// The tenants whose [`Catalog::bytes`] have changed since [`Catalog::take_resized`].
    resized: BTreeSet<String>,
    namesakes: BTreeSet<Namesake>,
    /// Token IDs by digest.
    tokens: BTreeMap<String, String>,
    audit: AuditIndex,
    changed: Pending,
}

/// The objects of one tenant.
#[derive(Debug, Default)]
struct Owned {
    bytes: u64,
    /// By kind.
    counts: BTreeMap<&'static str, usize>,
    /// The kind and name of the objects whose names do not start with the tenant's.
    scattered: BTreeSet<(&'static str, Vec<String>)>,
}

/// Adds objects to a catalog, or removes them.
struct Update<'a> {
    catalog: &'a mut Catalog,
    adds: bool,
}

fn update_set<T: Ord>(set: &mut BTreeSet<T>, value: T, adds: bool) {
    let changed = if adds { set.insert(value) } else { set.remove(&value) };
    debug_assert!(changed, "the catalog follows every change of the state");
}

impl Visitor for Update<'_> {
    fn visit<T: Kind + 'static>(&mut self, object: &T) {
        let (catalog, adds, any) = (&mut *self.catalog, self.adds, object as &dyn Any);
        if let Some(user) = any.downcast_ref::<UserObject>() {
            update_set(
                &mut catalog.namesakes,
                ((*user.name).into(), user.created, (*user.tenant).into(), user.needs_prefix),
                adds,
            );
        } else if let Some(token) = any.downcast_ref::<TokenObject>() {
            if adds {
                catalog.tokens.insert(token.digest.clone(), token.id.clone());
            } else {
                catalog.tokens.remove(&token.digest);
            }
        } else if let Some(record) = any.downcast_ref::<AuditObject>() {
            catalog.audit.update(record, adds);
        }
        catalog.changed.note(T::KIND, object.scope());
        let Scope::Tenant(tenant) = object.scope() else { return };
        let owned = catalog.tenants.entry(tenant.to_owned()).or_default();
        let (count, bytes) =
            (owned.counts.entry(T::KIND).or_default(), footprint(&encode(object).unwrap_or_default()));
        (*count, owned.bytes) = match adds {
            true => (*count + 1, owned.bytes + bytes),
            false => (count.saturating_sub(1), owned.bytes.saturating_sub(bytes)),
        };
        if !is_named_by_tenant(T::KIND) {
            update_set(&mut owned.scattered, (T::KIND, object.name()), adds);
        }
        if owned.counts.values().all(|count| *count == 0) {
            catalog.tenants.remove(tenant);
        }
        catalog.resized.insert(tenant.to_owned());
    }
}

impl Catalog {
    pub fn of(state: &State) -> Catalog {
        let mut catalog = Catalog::default();
        state.visit_all(&mut Update { catalog: &mut catalog, adds: true });
        catalog
    }

    /// Runs `write`, which changes only the object with this key, and updates the indexes.
    pub fn track<R>(&mut self, state: &mut State, key: &Key, write: impl FnOnce(&mut State) -> R) -> R {
        state.visit(key, &mut Update { catalog: self, adds: false });
        let result = write(state);
        state.visit(key, &mut Update { catalog: self, adds: true });
        result
    }

    /// The tenants that own objects.
    pub fn owners(&self) -> impl Iterator<Item = &str> {
        self.tenants.keys().map(String::as_str)
    }

    /// How many objects of a kind a tenant owns.
    pub fn count(&self, kind: &str, tenant: &str) -> usize {
        self.tenants.get(tenant).and_then(|owned| owned.counts.get(kind)).copied().unwrap_or(0)
    }

    /// The names of up to `max` objects of a kind that a tenant owns.
    pub fn names<T: Kind>(&self, state: &State, tenant: &str, max: usize) -> Vec<Vec<String>> {
        if is_named_by_tenant(T::KIND) {
            return state.of_tenant::<T>(tenant).take(max).map(|stored| stored.value.name()).collect();
        }
        let from = self
            .tenants
            .get(tenant)
            .into_iter()
            .flat_map(|owned| owned.scattered.range((T::KIND, Vec::new())..));
        from.take_while(|(kind, _)| *kind == T::KIND).take(max).map(|(_, name)| name.clone()).collect()
    }

    /// The estimated memory of a tenant's objects.
    pub fn bytes(&self, tenant: &str) -> u64 {
        self.tenants.get(tenant).map_or(0, |owned| owned.bytes)
    }

    pub fn take_resized(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.resized)
    }

    /// What has changed since this follower's previous call.
    pub(crate) fn take_changed(&mut self, follower: Follower) -> Changed {
        self.changed.take(follower)
    }

    /// The creation time and tenant of the users with this name, oldest first.
    pub fn namesakes(&self, name: &str) -> impl DoubleEndedIterator<Item = (u64, &str)> {
        self.users_named(name).map(|(_, created, tenant, _)| (*created, &**tenant))
    }

    fn users_named(&self, name: &str) -> Range<'_, Namesake> {
        let first = |name: &str| -> Namesake { (name.into(), 0, "".into(), false) };
        self.namesakes.range(first(name)..first(&format!("{name}\0")))
    }

    /// The tenant of the stored user that logs in with this bare name.
    pub fn holder(&self, name: &str) -> Option<&str> {
        self.users_named(name).find(|(.., needs_prefix)| !needs_prefix).map(|(_, _, tenant, _)| &**tenant)
    }

    /// The name and tenant of each user that needs no prefix, by name and then oldest first.
    pub(crate) fn bare_names(&self) -> impl Iterator<Item = (&str, &str)> {
        let users = self.namesakes.iter().filter(|(.., needs_prefix)| !needs_prefix);
        users.map(|(name, _, tenant, _)| (&**name, &**tenant))
    }

    /// The token with this digest. The timing of the search can reveal only digests, which do not reveal a token.
    pub fn token<'a>(&self, state: &'a State, digest: &str) -> Option<&'a TokenObject> {
        state.get::<TokenObject>(&[self.tokens.get(digest)?]).map(|stored| &stored.value)
    }

    /// The names of the audit records to delete, to make room for `new` more.
    pub fn surplus_audit_records(&self, new: usize) -> Vec<Vec<String>> {
        self.audit.surplus(new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::bans::BanObject;
    use mast_base::model::records::{Object, key};
    use mast_core::store::port::CommittedRecord;
    use mast_core::store::position::Seq;
    use serde_json::{Value, from_value, json};

    fn write<T: Object>(catalog: &mut Catalog, state: &mut State, object: Value, exists: bool) {
        let object: T = from_value(object).expect("a valid object");
        let record = CommittedRecord {
            seq: Seq(1),
            key: key(&object),
            value: encode(&object).ok().filter(|_| exists),
        };
        catalog.track(state, &record.key, |state| state.follow(&record)).expect("a valid record");
    }

    #[test]
    fn the_indexes_follow_creation_replacement_and_deletion() {
        let (catalog, state) = (&mut Catalog::default(), &mut State::default());
        let user = |tenant, name, created| json!({ "tenant": tenant, "name": name, "hash": "", "enabled": true, "created": created });
        let ban = json!({ "id": "x", "tenant": "a" });
        for user in [user("a", "ann", 9), user("a", "ann", 2), user("ab", "ann", 1), user("a", "anna", 0)] {
            write::<UserObject>(catalog, state, user, true);
        }
        write::<BanObject>(catalog, state, ban.clone(), true);
        assert_eq!(Vec::from_iter(catalog.namesakes("ann")), [(1, "ab"), (2, "a")]);
        assert_eq!(catalog.names::<UserObject>(state, "a", 9), [["a", "ann"], ["a", "anna"]]);
        assert_eq!(catalog.names::<BanObject>(state, "a", 9), [["x"]]);
        assert_eq!((catalog.count("user", "a"), catalog.bytes("a")), (2, Catalog::of(state).bytes("a")));
        write::<UserObject>(catalog, state, user("a", "ann", 0), false);
        write::<UserObject>(catalog, state, user("a", "anna", 0), false);
        write::<BanObject>(catalog, state, ban, false);
        assert_eq!(Vec::from_iter(catalog.tenants.keys()), ["ab"]);
    }
}
