//! Validates and stores a change of a tenant's own connector, and undoes it if the connector cannot subscribe.

use super::settings::{
    Revised, check_target, check_valid_name, has_same_destination, invalid_settings, removal_warnings,
};
use super::view::{ConnectorView, is_of_file, one};
use crate::connector_checks;
use crate::ownership::{self, Decisions};
use crate::wire::{Caller, json_with_etag};
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::node::control::Control;
use mast_admin::objects::connector_name::ConnectorName;
use mast_admin::objects::connectors::ConnectorObject;
use mast_admin::objects::drop_count::EarlierDrops;
use mast_admin::objects::ownership::Lockable;
use mast_admin::resources::connectors::{ActivationError, activate, client_id, discard_session};
use mast_admin::statistics::drops;
use mast_base::model::problem::Problem;
use mast_config::connector::shared::unmarked_name;
use mast_config::given::Settings;
use mast_core::ids::TenantId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Refuses a change of a shared connector through a route of one of its tenants.
pub(crate) fn refuse_shared(caller: &Caller, tenant: &str, name: &str) -> Result<(), Problem> {
    let Some(shared) = unmarked_name(name) else { return Ok(()) };
    ownership::check_connector(caller, tenant, name)?;
    let message =
        "a name that starts with @ belongs to a shared connector, which cannot be changed for one tenant";
    let hint = format!("use /api/v1/connectors/{shared:.64}, or `mast connector --shared`");
    Err(Problem::new(409, "shared_connector", message, hint))
}

pub(super) fn may_change(caller: &Caller, tenant: &str, name: &str) -> Result<(), Problem> {
    refuse_shared(caller, tenant, name)?;
    if is_of_file(&caller.admin, tenant, name) {
        let file = caller.admin.control.file_for(caller.reader());
        return Err(Problem::of_file(
            "this connector",
            &format!("[tenant.{tenant}.connector.{name}]"),
            file.as_deref(),
        ));
    }
    Ok(())
}

pub(crate) fn check_name(caller: &Caller, tenant: &str, name: &str) -> Result<(), Problem> {
    may_change(caller, tenant, name)?;
    check_valid_name(name)
}

/// Applies `connectors.allow`.
pub(crate) async fn check_destinations(caller: &Caller, object: &ConnectorObject) -> Result<(), Problem> {
    if let Ok(target) = object.target(&caller.admin.control).map(Arc::new)
        && !object.trusted
        && target.connector.keys.enabled
    {
        for address in target.connector.destinations() {
            target.reach.resolve(&address.host, address.port).await.map_err(|failure| {
                let message = format!("{}: {failure}", address.authority());
                Problem::new(422, "destination", message, "check the URL, or ask the operator to allow it")
                    .at("url")
            })?;
        }
    }
    Ok(())
}

/// How many more connectors the caller may create. `None` for a global caller, who has no limit.
pub(crate) fn room(caller: &Caller, tenant: &str) -> Option<usize> {
    caller.tenant.as_ref()?;
    let max = caller.admin.control.config().connector_limits.max_per_tenant;
    Some(max.saturating_sub(caller.admin.state().of_tenant::<ConnectorObject>(tenant).count()))
}

/// Checks the change and returns the object to store.
pub(crate) fn prepare(
    caller: &Caller,
    connector: ConnectorName,
    change: Settings,
    merge: bool,
    decisions: Decisions,
) -> Result<ConnectorObject, Problem> {
    let stored = caller.admin.state().get::<ConnectorObject>(&[&connector.tenant, &connector.name]).cloned();
    let former = stored.as_ref().map(|stored| &stored.value);
    if let Some(former) = former {
        ownership::check(caller, former)?;
    }
    // Before validation, which would judge a stale change against settings that its sender has not seen.
    caller.check_match(stored.as_ref().map_or(0, |stored| stored.revision))?;
    let mut object = validated(caller, connector, former, change, merge, decisions.approved)?;
    ownership::decide_lock(caller, former, &mut object, decisions.locked);
    Ok(object)
}

/// The object after a change, without its lock.
fn validated(
    caller: &Caller,
    ConnectorName { tenant, name }: ConnectorName,
    former: Option<&ConnectorObject>,
    change: Settings,
    merge: bool,
    trusted: Option<bool>,
) -> Result<ConnectorObject, Problem> {
    let admin = &caller.admin;
    let revised = Revised::new(former.map(|former| &former.settings), change, merge)?;
    let mut object = ConnectorObject {
        tenant,
        name,
        settings: revised.settings().clone().into(),
        trusted: trusted.unwrap_or(caller.tenant.is_none()),
        unifies_numbers: false,
        locked: None,
        earlier_drops: former.and_then(|former| former.earlier_drops),
    };
    let mut target = object
        .target(&admin.control)
        .map_err(|errors| invalid_settings(&errors, Some(object.tenant.as_str()), &object.name))?;
    check_target(&target)?;
    object.unifies_numbers = Arc::make_mut(&mut target.connector).unify_numbers();
    let before = former.and_then(|former| former.target(&admin.control).ok());
    connector_checks::check_remote_identity(caller, before.as_ref(), &target)?;
    let Some((former, before)) = former.zip(before) else {
        return Ok(object);
    };
    // A field that is already written as an integer must stay one.
    object.unifies_numbers &=
        former.unifies_numbers || !Arc::unwrap_or_clone(Arc::clone(&before.connector)).unify_numbers();
    if has_same_destination(&before.connector, &target.connector) {
        // Pausing a tenant's connector must not lift its restrictions, nor must editing the operator's add them.
        object.trusted = trusted.unwrap_or(former.trusted);
    } else {
        revised.refuse_stored_secrets()?;
    }
    Ok(object)
}

pub(crate) async fn write(
    caller: Caller,
    ConnectorName { tenant, name }: ConnectorName,
    change: Settings,
    merge: bool,
    decisions: Decisions,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    check_name(&caller, &tenant, &name)?;
    // Outside the change, because a name lookup can take long.
    let object = prepare(&caller, ConnectorName::new(&tenant, &name), change.clone(), merge, decisions)?;
    check_destinations(&caller, &object).await?;
    connector_checks::check_leftover_sessions(&caller, &object).await?;
    let sent: BTreeSet<String> = change.keys().cloned().collect();
    let names = ConnectorName::new(&tenant, &name);
    let stored = caller.requester().change(|admin| async move {
        let id = caller.tenant(&names.tenant)?;
        let former = admin
            .state()
            .get::<ConnectorObject>(&[&names.tenant, &names.name])
            .map(|stored| stored.value.clone());
        let mut object = prepare(&caller, names, change, merge, decisions)?;
        connector_checks::check_local(&admin, &object)?;
        if former.is_none() && room(&caller, &object.tenant) == Some(0) {
            return Err(Problem::invalid(
                "this tenant has reached connectors.max_per_tenant",
                "delete a connector first",
            ));
        }
        if former.is_none() {
            let entries = drops::of(&admin, &object.tenant, id).await?.entries;
            object.earlier_drops = EarlierDrops::of(&entries, &object.name, admin.now());
        }
        let revision = caller.store(&admin, object.clone()).await?;
        Ok((caller, Replaced { former, object, revision }))
    });
    let (caller, replaced) = stored.await?;
    let former = replaced.former.as_ref().map(|former| &former.settings);
    let mut warnings = removal_warnings(former, &replaced.object.settings, &sent);
    if replaced.object.is_locked() && replaced.former.as_ref().is_some_and(|former| !former.is_locked()) {
        warnings.push(ownership::LOCKED_BY_SECRET.to_owned());
    }
    replaced.activate_or_undo(&caller).await?;
    warnings.extend(connector_checks::collision_warning(&caller, &tenant, &name));
    warnings.extend(connector_checks::alarm_warnings(&caller, &tenant, &name));
    let view = ConnectorView { warnings, ..one(&caller, &tenant, &name, false).await? };
    Ok(json_with_etag(200, view.revision, &view))
}

/// A stored change of a connector.
struct Replaced {
    former: Option<ConnectorObject>,
    object: ConnectorObject,
    revision: u64,
}

impl Replaced {
    /// Whether the change leaves the connector disabled and needs no further subscription.
    fn is_pause(&self, control: &Control) -> bool {
        let connector = |object: &ConnectorObject| Some(object.target(control).ok()?.connector);
        self.former.as_ref().and_then(connector).zip(connector(&self.object)).is_some_and(|(old, new)| {
            !new.keys.enabled && old.routes == new.routes && old.events == new.events
        })
    }

    async fn activate_or_undo(self, caller: &Caller) -> Result<(), Problem> {
        let admin = &caller.admin;
        let name = ConnectorName::new(&self.object.tenant, &self.object.name);
        match activate(admin, &name, self.revision).await {
            Ok(()) => Ok(()),
            // It must be possible to disable a connector that cannot start.
            Err(_) if self.is_pause(&admin.control) => Ok(()),
            Err(error @ ActivationError::TimedOut) => Err(Problem::new(
                503,
                "slow",
                format!("the connector is stored, but {error}"),
                "check its state, and repeat the request before you rely on it",
            )),
            Err(ActivationError::Refused { error, new_session }) => {
                let message = match self.undo(caller, new_session).await {
                    Ok(()) => format!("change not applied: {error}"),
                    Err(problem) => format!("{error}; undoing the change failed: {}", problem.message),
                };
                let hint = "check the node rules, and the tenant's limits on sessions and subscriptions";
                Err(Problem::new(409, "not_started", message, hint))
            }
        }
    }

    async fn undo(self, caller: &Caller, new_session: bool) -> Result<(), Problem> {
        let (Replaced { former, object, revision }, who) = (self, caller.who.clone());
        let tenant = caller.tenant(&object.tenant)?;
        let undo = |admin: Arc<Admin>| async move {
            let names = [&*object.tenant, &*object.name];
            let current = admin.state().get::<ConnectorObject>(&names).map(|stored| stored.revision);
            if current != Some(revision) {
                return Err(Problem::write_conflict());
            }
            let (mut batch, discard) = (admin.batch(&who), former.is_none() && new_session);
            match former {
                Some(former) => batch.put(&admin.state(), former)?,
                None => batch.delete(&object),
            }
            admin.commit(batch).await?;
            if discard { discard_backlog(&admin, tenant, &object.name).await } else { Ok(()) }
        };
        caller.requester().change(undo).await
    }
}

pub(super) async fn discard_backlog(admin: &Admin, tenant: TenantId, name: &str) -> Result<(), Problem> {
    discard_session(admin, tenant, name).await.map_err(|error| {
        let message = format!("the connector was deleted, but its backlog was not: {error}");
        Problem::new(503, "backlog_left", message, format!("delete the session {}", client_id(name)))
    })
}
