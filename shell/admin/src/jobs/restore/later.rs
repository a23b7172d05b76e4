//! Finds the changes that a target has had since a backup, by comparing their audit logs.

use crate::objects::kinds::*;
use crate::state::{State, audit};
use mast_base::model::records::Object;
use std::collections::{BTreeMap, BTreeSet};

/// The name of an object in the audit log.
pub(super) fn audit_name<T: Object>(object: &T) -> String {
    audit::short_name(format!("{}/{}", T::KIND, object.name().join("/")))
}

fn records(state: &State) -> impl DoubleEndedIterator<Item = &AuditObject> {
    state.audit.values().map(|stored| &stored.value)
}

/// A restore can give a record another number.
fn is_same_change(one: &AuditObject, other: &AuditObject) -> bool {
    one.at == other.at && one.object == other.object && one.action == other.action && one.who == other.who
}

/// Whether the target has the same incarnation of a tenant as the backup, or with `None`, is the same broker.
pub(super) fn is_continued(saved: &State, target: &State, tenant: Option<&str>) -> bool {
    let created = |state: &State, name| state.get::<TenantObject>(&[name]).map(|stored| stored.value.created);
    match tenant {
        Some(name) if target.is_being_restored(name) || target.is_being_deleted(name) => false,
        Some(name) => created(saved, name) == created(target, name),
        None => {
            let is_shared = |token: &TokenObject| {
                target.get::<TokenObject>(&[&token.id]).is_some_and(|own| own.value.digest == token.digest)
            };
            let mut names = saved.tenants.values().map(|stored| stored.value.name.as_str());
            saved.tokens.values().any(|stored| is_shared(&stored.value))
                || names.any(|name| created(saved, name) == created(target, name))
        }
    }
}

/// The tenants for which the target's log no longer reaches back to the backup's. `None` stands for the broker's own objects.
fn with_evicted_records(saved: &State, target: &State) -> BTreeSet<Option<String>> {
    if audit::surplus(&target.audit, 1).is_empty() {
        return BTreeSet::new();
    }
    let newest_saved = BTreeMap::from_iter(records(saved).map(|record| (&record.tenant, record.at)));
    let oldest = BTreeMap::from_iter(records(target).rev().map(|record| (&record.tenant, record.at)));
    let mut tenants = BTreeSet::new();
    for (tenant, at) in oldest {
        let has_gap = newest_saved.get(tenant).is_none_or(|newest| at > *newest);
        if has_gap && is_continued(saved, target, tenant.as_deref()) {
            tenants.insert(tenant.clone());
        }
    }
    tenants
}

pub(super) struct LaterChanges<'a> {
    /// Oldest first.
    pub records: Vec<&'a AuditObject>,
    /// The actions on each object.
    actions: BTreeMap<&'a str, BTreeSet<&'a str>>,
    /// An import has one record for all its users.
    imported_into: BTreeSet<&'a str>,
    /// In these tenants, any difference counts as a later change.
    incomplete: BTreeSet<Option<String>>,
}

impl<'a> LaterChanges<'a> {
    /// The time at which the backup was `taken` decides only if the target lacks the backup's last record. Without any record,
    /// every change is later, because the backup may be of a restored copy.
    pub fn find(saved: &State, taken: u64, target: &'a State) -> LaterChanges<'a> {
        let last = records(saved).next_back();
        let shared = last.and_then(|last| records(target).position(|record| is_same_change(record, last)));
        let later = match shared {
            Some(position) => Vec::from_iter(records(target).skip(position + 1)),
            None => Vec::from_iter(records(target).filter(|record| last.is_none() || record.at >= taken)),
        };
        let mut actions = BTreeMap::<&str, BTreeSet<&str>>::new();
        let mut imported_into = BTreeSet::new();
        for record in &later {
            for object in record.subjects() {
                actions.entry(object).or_default().insert(&record.action);
            }
            if record.action == "import" {
                imported_into.extend(record.tenant.as_deref());
            }
        }
        LaterChanges {
            records: later,
            actions,
            imported_into,
            incomplete: with_evicted_records(saved, target),
        }
    }

    fn has_action<T: Object>(&self, object: &T, is_wanted: impl Fn(&str) -> bool) -> bool {
        let mut actions = self.actions.get(&*audit_name(object)).into_iter().flatten();
        actions.any(|action| is_wanted(action))
            || self.incomplete.contains(&object.tenant().map(str::to_owned))
    }

    /// Whether an object of this name may have been created, changed or deleted.
    pub fn concerns<T: Object>(&self, object: &T) -> bool {
        self.has_action(object, |_| true)
    }

    /// Whether it may have been changed or deleted. One that was only created is not the backup's object.
    pub fn has_changed<T: Object>(&self, object: &T) -> bool {
        let is_imported = T::KIND == UserObject::KIND
            && object.tenant().is_some_and(|tenant| self.imported_into.contains(tenant));
        is_imported || self.has_action(object, |action| action != "create")
    }

    /// Whether it may have been deleted on its own, and not with its tenant or by a restore.
    pub fn has_deleted<T: Object>(&self, object: &T) -> bool {
        self.has_action(object, |action| action == "delete")
    }

    /// The records of an object's updates, oldest first.
    pub fn updates_of<T: Object>(&self, object: &T) -> impl Iterator<Item = &AuditObject> {
        let name = audit_name(object);
        // Most objects have none, and the log is long.
        let records = if self.actions.contains_key(&*name) { &self.records[..] } else { &[] };
        records
            .iter()
            .copied()
            .filter(move |record| record.action == "update" && record.subjects().contains(&name))
    }

    /// The objects of a kind as they were last written, each with whether it was deleted afterwards.
    pub fn written<T: Object>(&self) -> impl Iterator<Item = (T, bool)> {
        let prefix = format!("{}/", T::KIND);
        let mut objects = BTreeMap::<&str, (T, bool)>::new();
        for record in self.records.iter().filter(|record| record.object.starts_with(&prefix)) {
            if let Ok(object) = serde_json::to_value(&record.after).and_then(serde_json::from_value) {
                objects.insert(&record.object, (object, false));
            } else if let Some((_, is_deleted)) = objects.get_mut(&*record.object) {
                *is_deleted |= record.action == "delete";
            }
        }
        objects.into_values()
    }
}
