//! Merges the admin objects of one tenant's backup with those of the target's other tenants.

use super::later::audit_name;
use super::restrictions::list;
use crate::objects::rotations::RotationObject;
use crate::state::audit::surplus;
use crate::state::{Kind, State, Stored, Visitor};
use mast_base::model::records::{AuditObject, Object, UserObject, key_of};
use mast_core::store::key::Key;
use std::collections::{BTreeMap, BTreeSet};

/// Collects the objects that belong to another tenant, or to none.
struct Outsiders<'a> {
    tenant: &'a str,
    first_kind: Option<&'static str>,
    found: Vec<String>,
}

impl Visitor for Outsiders<'_> {
    fn visit<T: Kind + 'static>(&mut self, object: &T) {
        if object.tenant() != Some(self.tenant) {
            let owner =
                object.tenant().map_or_else(|| "the broker".to_owned(), |name| format!("tenant {name}"));
            self.first_kind.get_or_insert(T::KIND);
            self.found.push(format!("{} of {owner}", audit_name(object)));
        }
    }
}

/// Fails if writing these keys for `tenant` would replace an object outside it.
pub(super) fn check_owners<'a>(
    target: &State,
    tenant: &str,
    keys: impl Iterator<Item = &'a Key>,
) -> Result<(), String> {
    let mut outsiders = Outsiders { tenant, first_kind: None, found: Vec::new() };
    for key in keys {
        target.visit(key, &mut outsiders);
    }
    let Some(kind) = outsiders.first_kind else { return Ok(()) };
    Err(format!(
        "a {kind} in the backup has the ID of one outside its tenant, so the restore would take over {}",
        list(&outsiders.found)
    ))
}

/// If users of several tenants have the same name, the oldest owns it on shared listeners. A restored user therefore keeps
/// its creation time in the target, or else becomes the newest. A rotation refers to its user by that time, so it follows.
pub(super) fn keep_name_holders(restored: &mut State, target: &State, tenant: &str) {
    let rotations = RotationObject::table(restored).values().map(|stored| &stored.value);
    let mut rotations = Vec::from_iter(rotations.cloned());
    rotations.retain(|rotation| rotation.is_active(restored, rotation.started));
    set_creation_times(restored, target, tenant);
    set_prefixes(restored, target, tenant);
    RotationObject::table_mut(restored).clear();
    for mut rotation in rotations {
        let Some(user) = restored.get::<UserObject>(&[&rotation.tenant, &rotation.user]) else { continue };
        rotation.user_created = user.value.created;
        RotationObject::table_mut(restored).insert(rotation.name(), Stored { value: rotation, revision: 0 });
    }
}

/// A restored user neither takes a bare name from another tenant, nor changes its own login in the target.
fn set_prefixes(restored: &mut State, target: &State, tenant: &str) {
    let users = target.users.values().map(|stored| &stored.value);
    let held = BTreeSet::from_iter(users.filter(|user| !user.needs_prefix).map(|user| user.name.as_str()));
    for Stored { value: user, .. } in restored.users.values_mut() {
        user.needs_prefix = match target.get::<UserObject>(&[tenant, &user.name]) {
            Some(existing) => existing.value.needs_prefix,
            None => user.needs_prefix || held.contains(user.name.as_str()),
        };
    }
}

fn set_creation_times(restored: &mut State, target: &State, tenant: &str) {
    let mut newest: BTreeMap<&str, u64> = BTreeMap::new();
    // `Stored` wraps a stored object (`value`) with the revision of its record.
    for user in target.users.values().map(|stored| &stored.value).filter(|user| user.tenant != tenant) {
        let created = newest.entry(&user.name).or_default();
        *created = user.created.max(*created);
    }
    let mut displaced = Vec::new();
    for Stored { value: user, .. } in restored.users.values_mut() {
        let Some(newest) = newest.get(user.name.as_str()) else { continue };
        if let Some(existing) = target.get::<UserObject>(&[tenant, &user.name]) {
            user.created = existing.value.created;
        } else {
            user.created = user.created.max(newest.saturating_add(1));
            displaced.push(user.name.as_str());
        }
    }
    if let Some(first) = displaced.first() {
        mast_base::warn!(
            count = displaced.len(),
            "other tenants hold the names of some restored users; on a shared listener these must log in with their \
             tenant, such as {:?}",
            format!("{tenant}:{first}")
        );
    }
}

/// Numbers the restored audit records after the target's, without those that it already has. Returns the keys of the
/// target's records that no longer fit.
pub(super) fn append_audit(restored: &mut State, target: &State) -> serde_json::Result<Vec<Key>> {
    let content = |record: &AuditObject| serde_json::to_string(&AuditObject { number: 0, ..record.clone() });
    let present: BTreeSet<String> =
        target.audit.values().map(|stored| content(&stored.value)).collect::<Result<_, _>>()?;
    let (mut all, mut number) = (target.audit.clone(), target.next_change());
    for Stored { value, revision } in std::mem::take(&mut restored.audit).into_values() {
        if !present.contains(&content(&value)?) {
            let value = AuditObject { number, ..value };
            restored.audit.insert(value.name(), Stored { value, revision });
            number += 1;
        }
    }
    all.extend(restored.audit.clone());
    let evicted = surplus(&all, 0).into_iter().filter(|name| restored.audit.remove(name).is_none());
    Ok(evicted.map(|name| key_of(AuditObject::KIND, &name)).collect())
}
