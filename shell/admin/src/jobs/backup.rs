//! Selects what a backup contains.

use super::restore::lower_limits::queue_limits;
use crate::objects::listeners::ListenerObject;
use crate::objects::restores::RestoreObject;
use crate::state::{State, StoredObject};
use mast_base::model::kinds::is_statistics;
use mast_base::model::operators::LoginObject;
use mast_base::model::records::{AuditObject, Object, TenantObject, encode, key};
use mast_config::Config;
use mast_core::ids::TenantId;
use mast_runtime::backup::Contents;
use std::io;

/// Whether an object belongs in a full backup, or in that of the tenant `only`. Console logins, drop statistics and past
/// alarms are never backed up. A listener opens a port on the machine, so a tenant's backup omits it.
pub fn includes(object: &StoredObject, only: Option<&str>) -> bool {
    object.kind != LoginObject::KIND
        && object.kind != RestoreObject::KIND
        && !is_statistics(object.kind)
        && only.is_none_or(|tenant| {
            object.tenant.as_deref() == Some(tenant) && object.kind != ListenerObject::KIND
        })
}

/// Selects the objects and tenants to back up, except for tenants that are being deleted or restored.
pub fn contents(
    config: &Config,
    state: &State,
    tenants: impl Iterator<Item = (TenantId, String)>,
    only: Option<String>,
) -> io::Result<Contents> {
    let deleting = |name: &str| state.is_being_deleted(name) || state.is_being_restored(name);
    if let Some(tenant) = only.as_deref().filter(|name| state.is_being_restored(name)) {
        return Err(io::Error::other(format!("the restore of tenant {tenant} has not finished")));
    }
    let mut objects = state.stored()?;
    objects.retain(|object| {
        includes(object, only.as_deref()) && !object.tenant.as_deref().is_some_and(deleting)
    });
    let mut objects = Vec::from_iter(objects.into_iter().map(|object| (object.key, object.value)));
    if let Some(tenant) = only.as_deref() {
        // Older records are those of an earlier tenant with the same name.
        let since = state.get::<TenantObject>(&[tenant]).map_or(0, |stored| stored.value.created);
        let is_own = |record: &&AuditObject| record.tenant.as_deref() == Some(tenant) && record.at >= since;
        for record in state.audit.values().map(|stored| &stored.value).filter(is_own) {
            objects.push((key(record), encode(record)?));
        }
    }
    let tenants = Vec::from_iter(
        tenants.filter(|(_, name)| !deleting(name) && only.as_ref().is_none_or(|only| only == name)),
    );
    let limits_of = |name: &String| (name.clone(), queue_limits(config, state, name, state.plan_of(name)));
    Ok(Contents {
        objects,
        queue_limits: tenants.iter().map(|(_, name)| limits_of(name)).collect(),
        tenants,
        streams: state.streams.values().map(|stored| stored.value.clone()).collect(),
        only,
        connector_naming: None,
    })
}

/// The [`contents`] of a running node.
pub fn of_running(admin: &crate::Admin, only: Option<String>) -> io::Result<Contents> {
    let names = admin.control.tenant_names().into_iter();
    let mut tenants = Vec::from_iter(names.filter_map(|name| Some((admin.control.tenant(&name)?, name))));
    tenants.extend(admin.control.unloaded_tenants());
    let config = admin.control.config();
    let mut contents = contents(&config, &admin.state(), tenants.into_iter(), only)?;
    contents.connector_naming = crate::resources::connectors::portable_naming(&admin.control);
    Ok(contents)
}
