//! Tenants that have left the configuration file without being deleted.
//!
//! Such a tenant has no record, but its users, tokens and settings are stored under its name, and a running node still serves it.
//! A new tenant would inherit all that, so the name stays taken.

use crate::Admin;
use crate::objects::kinds::{MemberObject, ServiceGroupObject, SetupObject};
use crate::state::KINDS;
use mast_base::model::kinds::is_statistics;
use mast_base::model::problem::Problem;
use mast_base::model::records::{Object, TenantObject};
use mast_core::tenant::registry::check_name;
use std::collections::BTreeSet;

/// Whether the broker itself writes the objects of this kind for every tenant. They give nobody access.
fn is_bookkeeping(kind: &str) -> bool {
    is_statistics(kind) || [MemberObject::KIND, ServiceGroupObject::KIND, SetupObject::KIND].contains(&kind)
}

/// Whether a name belongs to a removed tenant. It does not if that tenant is unloaded.
pub fn is_removed(admin: &Admin, name: &str) -> bool {
    if admin.control.is_of_file(name) || check_name(name).is_err() {
        return false;
    }
    let state = admin.state();
    if state.get::<TenantObject>(&[name]).is_some()
        || state.is_being_restored(name)
        || admin.control.is_unloaded(name)
    {
        return false;
    }
    admin.control.tenant(name).is_some()
        || KINDS.iter().any(|kind| !is_bookkeeping(kind) && admin.catalog().count(kind, name) > 0)
}

pub fn names(admin: &Admin) -> BTreeSet<String> {
    let mut names = BTreeSet::from_iter(admin.control.tenant_names());
    names.extend(admin.catalog().owners().map(str::to_owned));
    names.retain(|name| is_removed(admin, name));
    names
}

/// The error for a request that would create a tenant with this name.
pub fn problem(name: &str) -> Problem {
    let message = format!("the tenant {name} is not in the configuration file, but has not been deleted");
    let hint = format!(
        "to free the name, run `mast tenant delete {name}`; to keep the tenant with its users, tokens and data, run \
         `mast tenant create {name} --adopt`"
    );
    Problem::new(409, "removed", message, hint)
}
