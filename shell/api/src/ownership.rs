//! Keeps a tenant's callers away from the connectors and identity parts that the operator has locked.

use super::wire::Caller;
use mast_admin::Admin;
use mast_admin::objects::alarms::Alarm;
use mast_admin::objects::connectors::ConnectorObject;
use mast_admin::objects::ownership::{Lockable, is_locked_after_change};
use mast_admin::objects::tenant_identity::IdentityObject;
use mast_admin::state::State;
use mast_base::model::excerpt::Excerpt;
use mast_base::model::problem::Problem;
use mast_base::model::records::{AuditObject, Object};
use mast_config::connector::is_valid_name;
use mast_config::connector::shared::unmarked_name;
use mast_config::tenant_identity::Part;
use mast_core::identity::CONNECTOR_PREFIX;
use serde_json::json;

/// The warning for a change that has taken an object from its tenant.
pub(super) const LOCKED_BY_SECRET: &str = "it is now locked, because it holds a secret of the operator; unlock it if the tenant should still manage it";

/// The explicit decisions of a global caller about an object. With `None`, the change itself decides.
#[derive(Clone, Copy, Default)]
pub(super) struct Decisions {
    pub approved: Option<bool>,
    pub locked: Option<bool>,
}

fn owned_by_operator<T: Lockable>() -> Problem {
    let message = format!("the operator manages this {}", T::KIND);
    Problem::new(403, "owned_by_operator", message, "ask the operator to make the change, or to unlock it")
}

/// Fails if the caller belongs to a tenant and the object is locked.
pub(super) fn check<T: Lockable>(caller: &Caller, object: &T) -> Result<(), Problem> {
    if object.owner().admits(caller.scope()) { Ok(()) } else { Err(owned_by_operator::<T>()) }
}

/// Whether a connector is the operator's. A shared one, and one of the configuration file, always is.
pub(super) fn is_connector_locked(admin: &Admin, tenant: &str, name: &str) -> bool {
    unmarked_name(name).is_some()
        || super::connectors::is_of_file(admin, tenant, name)
        || admin.state().is_locked::<ConnectorObject>(tenant, name)
}

/// Like [`check`], for a connector of a tenant that the caller may see. It need not exist.
pub(super) fn check_connector(caller: &Caller, tenant: &str, name: &str) -> Result<(), Problem> {
    if caller.tenant.is_some() && is_connector_locked(&caller.admin, tenant, name) {
        return Err(owned_by_operator::<ConnectorObject>());
    }
    Ok(())
}

/// Like [`check_connector`], for any of a connector's sessions, such as `$connector/NAME/dead`. Sessions that have
/// outlived their connector are the operator's.
pub(super) fn check_session(caller: &Caller, client: &str) -> Result<(), Problem> {
    let connector = client.strip_prefix(CONNECTOR_PREFIX).and_then(|rest| rest.split('/').next());
    match (&caller.tenant, connector) {
        (Some(tenant), Some(name))
            if is_valid_name(name)
                && caller.admin.state().get::<ConnectorObject>(&[tenant.as_str(), name]).is_none() =>
        {
            Err(owned_by_operator::<ConnectorObject>())
        }
        (Some(tenant), Some(name)) => check_connector(caller, tenant, name),
        _ => Ok(()),
    }
}

/// Sets the lock of an object that replaces `former`. Only a global caller's `requested` lock counts.
pub(super) fn decide_lock<T: Lockable>(
    caller: &Caller,
    former: Option<&T>,
    object: &mut T,
    requested: Option<bool>,
) {
    let is_wanted =
        caller.tenant.is_none() && requested.unwrap_or_else(|| is_locked_after_change(former, &*object));
    // Storing "unlocked" would take the operator's permissions from a connector that no tenant has changed.
    let is_undecided = former.is_some_and(|former| former.stored_lock().is_none() && former.is_trusted());
    let stays_undecided = !is_wanted && is_undecided && requested.is_none() && caller.tenant.is_none();
    object.set_lock((!stays_undecided).then_some(is_wanted));
}

/// Whether an audit record's copy of an object, which may be truncated, shows it as locked.
fn shows_lock(excerpt: &Excerpt) -> bool {
    let shown = json!(excerpt);
    shown["locked"] == true
        || shown["beginning"].as_str().is_some_and(|text| text.contains(r#""locked":true"#))
}

/// Whether an audit record concerns a shared connector within a tenant, such as a rewind or a purge of its dead letters.
pub(super) fn is_of_shared_connector(record: &AuditObject) -> bool {
    let mut parts = record.object.splitn(3, '/');
    let name = match (parts.next(), parts.nth(1)) {
        (Some(kind), name) if kind == ConnectorObject::KIND => name,
        (Some("session"), Some(client)) => client.strip_prefix(CONNECTOR_PREFIX),
        _ => None,
    };
    name.and_then(unmarked_name).is_some()
}

/// Removes the settings from the audit record of an object that is locked, or was at the time.
pub(super) fn redact_audit_record(state: &State, record: &mut AuditObject) {
    let parts = Vec::from_iter(record.object.split('/'));
    let is_locked_now = match parts[..] {
        [kind, tenant, name] if kind == ConnectorObject::KIND => {
            state.is_locked::<ConnectorObject>(tenant, name)
        }
        [kind, tenant, name] if kind == IdentityObject::KIND => {
            state.is_locked::<IdentityObject>(tenant, name)
        }
        _ => return,
    };
    if is_locked_now || record.before.iter().chain(&record.after).any(shows_lock) {
        record.before = None;
        record.after = None;
        record.changes.clear();
        record.has_more_changes = false;
    }
}

/// Removes the error, which can name a server, from the alarm of a locked object. A deleted connector may have been one.
pub(super) fn redact_alarm(admin: &Admin, alarm: &mut Alarm) {
    let is_hidden = match (alarm.kind.as_str(), alarm.subject.split_once('/')) {
        ("connector", Some((tenant, name))) => {
            let is_stored = admin.state().get::<ConnectorObject>(&[tenant, name]).is_some();
            !is_stored || is_connector_locked(admin, tenant, name)
        }
        ("authorization", _) => {
            admin.state().is_locked::<IdentityObject>(&alarm.subject, Part::Authorization.name())
        }
        _ => false,
    };
    if is_hidden && let Some(end) = alarm.message.find(": ") {
        alarm.message.truncate(end);
    }
}
