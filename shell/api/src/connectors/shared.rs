//! Routes that show and change a shared connector. Only a global caller can use them. See docs/shared-connectors.md.

use super::activity::{Counting, broker_drops};
use super::report::{self, Query};
use super::settings::{
    ConnectorSettings, Revised, check_target, check_valid_name, has_same_destination, invalid_settings,
    removal_warnings,
};
use super::summary::Summary;
use super::view::ConnectorView;
use crate::Routes;
use crate::routing::routes;
use crate::wire::{Body, Caller, Names, done, json_with_etag};
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::objects::connector_name::ConnectorName;
use mast_admin::objects::plans::PlanObject;
use mast_admin::objects::shared_connectors::{MemberObject, Phase, SharedConnectorObject};
use mast_admin::resources::connectors::identity_prefix;
use mast_admin::resources::connectors::shared::Definition;
use mast_admin::resources::membership::{self, Scope};
use mast_admin::resources::plans::unknown_plan;
use mast_base::masking::mask_text;
use mast_base::model::problem::Problem;
use mast_base::model::records::Object;
use mast_config::connector::Connector;
use mast_config::connector::shared::{Interference, marked_name};
use mast_config::given::Settings;
use mast_config::selector::Selector;
use mast_connector::{Reach, Target};
use mast_core::identity::{ALARM_TOPIC, ConnectorOwner};
use serde::Serialize;
use std::collections::BTreeSet;
use std::sync::Arc;
use utoipa::ToSchema;

/// The most tenants that a warning names.
const MAX_NAMED_TENANTS: usize = 10;

/// A shared connector. Its counters and backlog are sums over its tenants; its state is that of its connections.
#[derive(Serialize, ToSchema)]
pub(super) struct SharedConnectorView {
    #[serde(flatten)]
    pub connector: ConnectorView,
    /// The tenants that it serves.
    pub tenants: u64,
    /// The tenants in which it cannot start, cannot reach its target, has stalled or is rejected.
    pub failing_tenants: u64,
    /// The tenants that are no longer selected, and whose remaining backlog it still delivers.
    pub leaving_tenants: u64,
    /// The edges that did not respond. The sums lack their tenants.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing: Option<Vec<String>>,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(
        read_shared_connector,
        put_shared_connector,
        patch_shared_connector,
        delete_shared_connector
    ))
}

/// The shared connector with this name, for a global caller.
pub(crate) fn definition(caller: &Caller, name: &str) -> Result<Arc<Definition>, Problem> {
    caller.is_global()?;
    caller.admin.shared_connectors().remove(name).ok_or_else(|| Problem::missing("shared connector"))
}

/// The memberships of the tenants that are served, in the order of their names.
pub(super) fn members(admin: &Admin, name: &str) -> Vec<MemberObject> {
    let mut members = Vec::from_iter(admin.state().members_of(name).cloned());
    members.retain(|member| admin.control.tenant(&member.tenant).is_some());
    members
}

impl SharedConnectorView {
    pub async fn new(
        caller: &Caller,
        name: &str,
        definition: &Definition,
        summary: Summary,
    ) -> Result<SharedConnectorView, Problem> {
        let admin = &caller.admin;
        let members = members(admin, name);
        let marked = marked_name(name);
        let names = Vec::from_iter(members.iter().map(|member| ConnectorName::new(&member.tenant, &marked)));
        let dropped = broker_drops(admin, &names).await?;
        let tenants =
            members.iter().filter(|member| matches!(member.phase, Phase::Joining | Phase::Active)).count();
        let failing_tenants = summary.failing_tenants();
        let mut activity = summary.into_activity(admin.now());
        activity.dropped += dropped.values().sum::<u64>();
        Ok(SharedConnectorView {
            connector: ConnectorView::of_shared(caller, name, definition, activity),
            tenants: tenants as u64,
            failing_tenants,
            leaving_tenants: (members.len() - tenants) as u64,
            missing: None,
        })
    }
}

async fn respond(caller: &Caller, name: &str, warnings: Vec<String>) -> Result<Response, Problem> {
    let definition = definition(caller, name)?;
    let query =
        Query { summaries: vec![name.to_owned()], counting: Counting::UnlessIdle, ..Query::default() };
    let mut report = report::gather(&caller.admin, &query).await;
    let summary = report.body.summaries.pop().unwrap_or_default();
    let mut view = SharedConnectorView::new(caller, name, &definition, summary).await?;
    view.missing = report.missing;
    view.connector.warnings = warnings;
    Ok(json_with_etag(200, view.connector.revision, &view))
}

pub(crate) fn is_of_file(admin: &Admin, name: &str) -> bool {
    admin.control.config().shared_connectors.contains_key(name)
}

fn may_change(caller: &Caller, name: &str) -> Result<(), Problem> {
    caller.is_global()?;
    if is_of_file(&caller.admin, name) {
        let file = caller.admin.control.file_for(caller.reader());
        return Err(Problem::of_file(
            "this shared connector",
            &format!("[connector.{name}]"),
            file.as_deref(),
        ));
    }
    Ok(())
}

/// The first plan of a selector that does not exist.
pub(crate) fn missing_plan<'a>(admin: &Admin, selector: &'a Selector) -> Option<&'a str> {
    let state = admin.state();
    selector.plans.iter().map(String::as_str).find(|plan| state.get::<PlanObject>(&[*plan]).is_none())
}

pub(crate) fn check_plans(admin: &Admin, object: &SharedConnectorObject) -> Result<(), Problem> {
    missing_plan(admin, object.selector()).map_or(Ok(()), |plan| Err(unknown_plan(plan).at("plans")))
}

/// Checks a change, except for its plans, and returns the object to store.
pub(crate) fn prepare(
    caller: &Caller,
    name: &str,
    change: Settings,
    merge: bool,
) -> Result<SharedConnectorObject, Problem> {
    may_change(caller, name)?;
    check_valid_name(name)?;
    let stored = caller.admin.state().get::<SharedConnectorObject>(&[name]).cloned();
    let stored = stored.filter(|stored| stored.value.is_of_api() || stored.value.is_deleted());
    let former = stored.as_ref().map(|stored| &stored.value);
    if former.is_some_and(SharedConnectorObject::is_deleted) {
        let hint = "wait for the deletion to finish; the name can then be reused";
        return Err(Problem::new(409, "ending", "a shared connector of this name is being deleted", hint));
    }
    // Before validation, which would judge a stale change against settings that its sender has not seen.
    caller.check_match(stored.as_ref().map_or(0, |stored| stored.revision))?;
    let revised = Revised::new(former.map(SharedConnectorObject::settings), change, merge)?;
    let object = SharedConnectorObject::new(name, revised.settings().clone())
        .map_err(|errors| invalid_settings(&errors, None, name))?;
    let connector = object.parse().map_err(|errors| invalid_settings(&errors, None, name))?.connector;
    let config = caller.admin.control.config();
    let target = Target {
        identity: format!("{}{}", identity_prefix(&caller.admin.control), connector.name),
        tenant: String::new(),
        connector: Arc::new(connector),
        reach: Reach::Anywhere,
        owner: ConnectorOwner::Operator,
        cluster: config.cluster.name.clone(),
        member: None,
    };
    check_target(&target)?;
    let before = former.and_then(|former| former.parse().ok());
    // A connector that an earlier release has stored without isolation can still be disabled or changed.
    if let Err(Interference { key, problem }) = target.connector.check_isolation()
        && before.as_ref().is_none_or(|before| before.connector.check_isolation().is_ok())
    {
        return Err(Problem::invalid(format!("{key}: {problem}"), "see docs/shared-connectors.md").at(key));
    }
    if before.is_some_and(|before| !has_same_destination(&before.connector, &target.connector)) {
        revised.refuse_stored_secrets()?;
    }
    Ok(object)
}

pub(crate) fn selector_warnings(admin: &Admin, name: &str, selector: &Selector) -> Vec<String> {
    let mut warnings = Vec::new();
    if !members(admin, name).iter().any(|member| matches!(member.phase, Phase::Joining | Phase::Active)) {
        warnings.push("it selects no tenant yet, so it delivers nothing; check tenants and plans".to_owned());
    }
    let named = selector.tenants.iter().map(String::as_str).filter(|pattern| !pattern.contains('*'));
    let unknown = named.filter(|tenant| admin.control.tenant(tenant).is_none());
    let unknown = Vec::from_iter(unknown.take(MAX_NAMED_TENANTS)).join(", ");
    if !unknown.is_empty() {
        warnings.push(format!("these tenants do not exist, and are served once they do: {unknown}"));
    }
    warnings
}

/// Describes the settings that affect every selected tenant beyond the delivery of its messages.
fn side_effects(connector: &Connector) -> Vec<String> {
    let effects = [
        (
            connector.keys.keep_qos0 && connector.is_set("keep_qos0"),
            "keep_qos0 also queues the matching QoS 0 messages for the offline clients of every selected tenant",
        ),
        (
            connector.events != 0,
            "events stores a message for each such event in every selected tenant, and they count against its storage limits",
        ),
        (
            connector.routes.to_remote(ALARM_TOPIC).is_some(),
            "it sends the alarms of every selected tenant; if alarms.tenant is selected too, it sends each of them twice",
        ),
    ];
    effects.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
}

/// A stored change of a shared connector.
struct Replaced {
    former: Option<SharedConnectorObject>,
    object: SharedConnectorObject,
    revision: u64,
}

async fn commit(caller: Caller, name: String, change: Settings, merge: bool) -> Result<Replaced, Problem> {
    let admin = &caller.admin;
    let former =
        admin.state().get::<SharedConnectorObject>(&[name.as_str()]).map(|stored| stored.value.clone());
    let object = prepare(&caller, &name, change, merge)?;
    check_plans(admin, &object)?;
    let revision = caller.store(admin, object.clone()).await?;
    Ok(Replaced { former, object, revision })
}

/// Stores a change, and waits until its tenants have subscribed. Returns its warnings.
pub(crate) async fn write(
    caller: Caller,
    name: &str,
    change: Settings,
    merge: bool,
) -> Result<Vec<String>, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let admin = Arc::clone(&caller.admin);
    let sent = BTreeSet::from_iter(change.keys().cloned());
    let own = name.to_owned();
    let Replaced { former, object, revision } =
        caller.requester().change(move |_| commit(caller, own, change, merge)).await?;
    let failure = membership::activate(&admin, name, revision).await?;
    let before = former.as_ref().map(SharedConnectorObject::settings);
    let mut warnings = removal_warnings(before, object.settings(), &sent);
    if let Some(error) = failure {
        warnings.push(format!("it cannot start in all its tenants: {}", mask_text(&error)));
    }
    warnings.extend(selector_warnings(&admin, name, object.selector()));
    let effects_of = |object: &SharedConnectorObject| {
        object.parse().map(|shared| side_effects(&shared.connector)).unwrap_or_default()
    };
    let known = former.as_ref().map(effects_of).unwrap_or_default();
    warnings.extend(effects_of(&object).into_iter().filter(|effect| !known.contains(effect)));
    Ok(warnings)
}

/// Shows a shared connector, with the sums of its tenants.
#[utoipa::path(get, path = "/api/v1/connectors/{name}", tag = "connectors",
    params(("name" = String, Path, description = "The shared connector, without @")),
    responses((status = 200, body = SharedConnectorView), (status = "4XX", body = Problem)))]
async fn read_shared_connector(caller: Caller, Names(name): Names<String>) -> Result<Response, Problem> {
    respond(&caller, &name, Vec::new()).await
}

/// Creates or replaces a shared connector. It gets every matching message that a selected tenant publishes after the response.
/// A tenant in which it cannot subscribe causes a warning.
#[utoipa::path(put, path = "/api/v1/connectors/{name}", tag = "connectors", request_body = ConnectorSettings,
    params(("name" = String, Path, description = "The shared connector, without @")),
    responses((status = 200, body = SharedConnectorView), (status = "4XX", body = Problem)))]
async fn put_shared_connector(
    caller: Caller,
    Names(name): Names<String>,
    Body(new): Body<ConnectorSettings>,
) -> Result<Response, Problem> {
    let reader = caller.duplicate();
    let warnings = write(caller, &name, new.settings, false).await?;
    respond(&reader, &name, warnings).await
}

/// Changes some of a shared connector's settings. A tenant that is no longer selected still delivers its backlog.
#[utoipa::path(patch, path = "/api/v1/connectors/{name}", tag = "connectors", request_body = ConnectorSettings,
    params(("name" = String, Path, description = "The shared connector, without @")),
    responses((status = 200, body = SharedConnectorView), (status = "4XX", body = Problem)))]
async fn patch_shared_connector(
    caller: Caller,
    Names(name): Names<String>,
    Body(new): Body<ConnectorSettings>,
) -> Result<Response, Problem> {
    let reader = caller.duplicate();
    let warnings = write(caller, &name, new.settings, true).await?;
    respond(&reader, &name, warnings).await
}

async fn commit_deletion(caller: Caller, name: String) -> Result<(), Problem> {
    let admin = &caller.admin;
    may_change(&caller, &name)?;
    let stored = admin.state().get::<SharedConnectorObject>(&[name.as_str()]).cloned();
    let has_members = admin.state().members_of(&name).next().is_some();
    match stored {
        // The request waits for the deletion that is under way.
        Some(stored) if stored.value.is_deleted() => return Ok(()),
        Some(stored) if stored.value.is_of_api() => caller.check_match(stored.revision)?,
        Some(_) => caller.check_match(0)?,
        None if has_members => caller.check_match(0)?,
        None => return Err(Problem::missing("shared connector")),
    }
    let mut batch = admin.batch(&caller.who);
    batch.put_unaudited(SharedConnectorObject::deleted(&name))?;
    batch.note("delete", format!("{}/{name}", SharedConnectorObject::KIND), None)?;
    admin.commit(batch).await.map(|_| ())
}

/// Deletes a shared connector with the backlogs and dead letters of all its tenants. It also deletes those that a connector has
/// left behind when it was removed from the configuration file.
#[utoipa::path(delete, path = "/api/v1/connectors/{name}", tag = "connectors",
    params(("name" = String, Path, description = "The shared connector, without @")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub(crate) async fn delete_shared_connector(
    caller: Caller,
    Names(name): Names<String>,
) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let admin = Arc::clone(&caller.admin);
    let own = name.clone();
    caller.requester().change(move |_| commit_deletion(caller, own)).await?;
    membership::settle(&admin, Scope::Connector(&name)).await?;
    Ok(done())
}
