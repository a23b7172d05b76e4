//! Routes for services. Only a global caller can use them.

use super::Routes;
use super::change::describe_errors;
use super::wire::{Body, Caller, Names, Page, Params, Part, json_response, json_with_etag, page_of};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::access::tokens;
use mast_admin::objects::plans::PlanObject;
use mast_admin::objects::services::ServiceObject;
use mast_admin::resources::membership::{self, Scope};
use mast_admin::resources::plans::unknown_plan;
use mast_admin::resources::services::check_new;
use mast_admin::state::{Kind, Stored};
use mast_base::model::problem::Problem;
use mast_config::given::Settings;
use mast_config::kind::{show_size, show_time};
use mast_core::declared::service_group;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use utoipa::ToSchema;

/// How long a request waits for the tenants to get their groups. The rest continues in the background.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The most backlogs that a warning names.
const MAX_NAMED_BACKLOGS: usize = 10;

/// A service.
#[derive(Serialize, ToSchema)]
struct ServiceView {
    name: String,
    /// Its password, which also works as a token for publishing. It is returned only when it is generated.
    #[serde(skip_serializing_if = "Option::is_none")]
    secret: Option<String>,
    tenants: Vec<String>,
    plans: Vec<String>,
    topics: Vec<String>,
    subscribe: Vec<String>,
    publish: Vec<String>,
    order: String,
    max_messages: u64,
    max_size: String,
    ack_timeout: String,
    /// The name of each filter's group in every selected tenant, by the filter.
    groups: BTreeMap<String, String>,
    /// How many tenants it selects.
    selected: usize,
    /// Its connections on the node that responds.
    connections: u64,
    /// `api`, or `file` if only the configuration file can change it.
    source: &'static str,
    revision: u64,
    /// What may not work as intended, such as the lack of a listener for services.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    warnings: Vec<String>,
}

/// Settings of a service. An absent one gets its default in a PUT, and keeps its value in a PATCH.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ServiceChange {
    /// Tenant names, in which `*` stands for any text.
    tenants: Option<Vec<String>>,
    /// Plans whose tenants are selected too.
    plans: Option<Vec<String>>,
    /// Filters whose messages are queued for the service in each tenant. They must not overlap.
    topics: Option<Vec<String>>,
    /// Filters within which it may make other subscriptions. Those are not durable.
    subscribe: Option<Vec<String>>,
    /// Filters for the topics to which it may publish.
    publish: Option<Vec<String>>,
    /// `topic` (the default), `publisher`, `level:N` or `none`.
    order: Option<String>,
    /// The most messages that wait for each tenant and filter. Default: 1000000.
    max_messages: Option<u64>,
    /// The same in bytes. Default: 1GiB.
    max_size: Option<String>,
    /// A replica that has messages and acknowledges none for this long is disconnected. Default: 30s.
    ack_timeout: Option<String>,
    // The other fields of a read are ignored, so that it can be written back.
    #[serde(rename = "name", skip_serializing)]
    _name: Option<serde_json::Value>,
    #[serde(rename = "groups", skip_serializing)]
    _groups: Option<serde_json::Value>,
    #[serde(rename = "selected", skip_serializing)]
    _selected: Option<serde_json::Value>,
    #[serde(rename = "connections", skip_serializing)]
    _connections: Option<serde_json::Value>,
    #[serde(rename = "source", skip_serializing)]
    _source: Option<serde_json::Value>,
    #[serde(rename = "revision", skip_serializing)]
    _revision: Option<serde_json::Value>,
    #[serde(rename = "warnings", skip_serializing)]
    _warnings: Option<serde_json::Value>,
}

/// How a request treats the stored service.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Replace,
    Merge,
    /// Like `Merge`, with a new secret.
    ReplaceSecret,
}

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_services))
        .routes(routes!(read_service, put_service, patch_service, delete_service))
        .routes(routes!(replace_service_secret))
}

pub(super) fn is_of_file(admin: &Admin, name: &str) -> bool {
    admin.control.config().services.contains_key(name)
}

pub(super) fn check_not_of_file(admin: &Admin, name: &str) -> Result<(), Problem> {
    if is_of_file(admin, name) {
        let key = format!("[service.{name}]");
        return Err(Problem::of_file("this service", &key, admin.control.config().file.as_deref()));
    }
    Ok(())
}

/// Fails if the service names a plan that does not exist, and that `former` did not name.
pub(super) fn check_plans(
    admin: &Admin,
    service: &ServiceObject,
    former: Option<&ServiceObject>,
) -> Result<(), Problem> {
    let state = admin.state();
    let is_unknown = |plan: &&String| {
        state.get::<PlanObject>(&[plan.as_str()]).is_none()
            && !former.is_some_and(|former| former.selector.names_plan(plan))
    };
    service.selector.plans.iter().find(is_unknown).map_or(Ok(()), |plan| Err(unknown_plan(plan).at("plans")))
}

/// Fails if a service's selector names this plan.
pub(super) fn check_plan_unused(admin: &Admin, plan: &str) -> Result<(), Problem> {
    let state = admin.state();
    let Some(service) = state.services().find(|service| service.selector.names_plan(plan)) else {
        return Ok(());
    };
    let message = format!("the plan {plan} is in use by the service {}", service.name);
    Err(Problem::new(409, "in_use", message, "remove it there with `mast service set`"))
}

/// Names the backlogs of tenants and filters that a service no longer selects.
fn former_backlogs(admin: &Admin, service: &str) -> Option<String> {
    let state = admin.state();
    let groups = state.service_groups().filter(|group| group.service == service && group.phase.is_leaving());
    let all = Vec::from_iter(groups.map(|group| format!("{}/{}", group.tenant, group.filter)));
    let named = all[..all.len().min(MAX_NAMED_BACKLOGS)].join(", ");
    let rest = match all.len().saturating_sub(MAX_NAMED_BACKLOGS) {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    (!all.is_empty())
        .then(|| format!("it no longer selects {named}{rest}, and delivers only the backlog there"))
}

fn view(admin: &Admin, stored: Stored<ServiceObject>) -> ServiceView {
    let service = stored.value;
    let mut selected = admin.control.tenant_names();
    selected.retain(|tenant| admin.state().is_selected(&service, tenant));
    let is_of_file = is_of_file(admin, &service.name);
    let config = admin.control.config();
    let mut warnings = Vec::new();
    if !config.listeners.iter().any(|listener| listener.accepts_services) {
        warnings.push(
            "no listener in this node's configuration file has services = true, so the service cannot log in"
                .to_owned(),
        );
    }
    if service.digest.is_none() && !is_of_file {
        warnings.push(
            "it has left the configuration file, and has no secret until `mast service rotate`".to_owned(),
        );
    }
    warnings.extend(former_backlogs(admin, &service.name));
    ServiceView {
        secret: None,
        groups: service
            .topics
            .iter()
            .map(|filter| (filter.clone(), service_group(&service.name, filter)))
            .collect(),
        selected: selected.len(),
        connections: admin.services.connections(&service.name),
        name: service.name,
        tenants: service.selector.tenants,
        plans: service.selector.plans,
        topics: service.topics,
        subscribe: service.subscribe,
        publish: service.publish,
        order: service.order,
        max_messages: service.max_messages,
        max_size: show_size(service.max_bytes),
        ack_timeout: show_time(Duration::from_millis(service.ack_timeout_ms)),
        source: if is_of_file { "file" } else { "api" },
        revision: stored.revision,
        warnings,
    }
}

/// Waits until the tenants have their groups. The work continues after an error, or if the request is cancelled.
pub(super) async fn settle(admin: &Arc<Admin>) -> Result<(), Problem> {
    let admin = Arc::clone(admin);
    let task = mast_base::task::spawn(async move { membership::settle(&admin, Scope::Services).await });
    match tokio::time::timeout(SETTLE_TIMEOUT, task).await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(_)) | Err(_) => {
            let message = "the change is stored, but has not reached the groups of all tenants yet";
            Err(Problem::new(503, "slow", message, "the broker continues in the background"))
        }
    }
}

fn parse(name: &str, mut settings: Settings, change: &ServiceChange) -> Result<ServiceObject, Problem> {
    let given: Settings = serde_json::from_value(serde_json::json!(change)).unwrap_or_default();
    settings.extend(given.into_iter().filter(|(_, value)| !value.is_null()));
    let service = mast_config::service::parse(name, &settings).map_err(|errors| {
        let (key, what) = describe_errors(&errors, &format!("service.{name}."));
        let problem = Problem::invalid(what, "see docs/services.md");
        let keys =
            mast_config::service::ServiceKeys::KEYS.iter().chain(mast_config::selector::Selector::KEYS);
        match keys.map(|known| known.name).find(|known| *known == key) {
            Some(field) => problem.at(field),
            None => problem,
        }
    })?;
    Ok(ServiceObject::new(name, service, None))
}

/// Returns the service, and its secret if that is new. A change without effect commits nothing.
async fn commit(
    caller: Caller,
    name: String,
    change: ServiceChange,
    mode: Mode,
) -> Result<(Stored<ServiceObject>, Option<String>), Problem> {
    let admin = &caller.admin;
    let stored = admin.state().get::<ServiceObject>(&[name.as_str()]).cloned();
    let former = stored.as_ref().map(|stored| &stored.value);
    let base = match mode {
        Mode::Replace => Settings::new(),
        Mode::Merge | Mode::ReplaceSecret => former.ok_or_else(|| Problem::missing("service"))?.settings(),
    };
    caller.check_match(stored.as_ref().map_or(0, |stored| stored.revision))?;
    let mut service = parse(&name, base, &change)?;
    check_plans(admin, &service, former)?;
    if former.is_none() {
        check_new(admin, &name)?;
    }
    service.digest = former.and_then(|former| former.digest.clone());
    let mut secret = None;
    if former.is_none() || mode == Mode::ReplaceSecret {
        let (generated, digest) = tokens::generate().map_err(|_| Problem::no_random())?;
        service.digest = Some(digest);
        secret = Some(generated);
    }
    let revision = match stored {
        Some(stored) if stored.value == service => stored.revision,
        Some(_) | None => caller.store(admin, service.clone()).await?,
    };
    Ok((Stored { value: service, revision }, secret))
}

async fn write(caller: Caller, name: String, change: ServiceChange, mode: Mode) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let admin = Arc::clone(&caller.admin);
    check_not_of_file(&admin, &name)?;
    let (stored, secret) = caller.requester().change(move |_| commit(caller, name, change, mode)).await?;
    // The secret cannot be read again, so an error must not replace the response.
    let unsettled =
        settle(&admin).await.err().map(|problem| format!("{}; the broker keeps trying", problem.message));
    let mut view = ServiceView { secret, ..view(&admin, stored) };
    view.warnings.extend(unsettled);
    Ok(json_with_etag(200, view.revision, &view))
}

/// Lists the services.
#[utoipa::path(get, path = "/api/v1/services", tag = "services", params(Part),
    responses((status = 200, body = Page<ServiceView>), (status = "4XX", body = Problem)))]
async fn list_services(caller: Caller, Params(part): Params<Part>) -> Result<Response, Problem> {
    caller.is_global()?;
    let all = Vec::from_iter(ServiceObject::table(&caller.admin.state()).values().cloned());
    let Page { items, total, next } =
        page_of(all.into_iter().map(|stored| (stored.value.name.clone(), stored)), &part)?;
    let items = items.into_iter().map(|stored| view(&caller.admin, stored)).collect();
    Ok(json_response(200, &Page::<ServiceView> { items, total, next }))
}

/// Returns a service.
#[utoipa::path(get, path = "/api/v1/services/{name}", tag = "services", params(("name" = String, Path, description = "The service")),
    responses((status = 200, body = ServiceView), (status = "4XX", body = Problem)))]
async fn read_service(caller: Caller, Names(name): Names<String>) -> Result<Response, Problem> {
    caller.is_global()?;
    let stored = caller.admin.state().get::<ServiceObject>(&[name.as_str()]).cloned();
    let view = view(&caller.admin, stored.ok_or_else(|| Problem::missing("service"))?);
    Ok(json_with_etag(200, view.revision, &view))
}

/// Creates a service and returns its secret, or replaces its settings. It gets every message that is published after the response.
#[utoipa::path(put, path = "/api/v1/services/{name}", tag = "services", request_body = ServiceChange,
    params(("name" = String, Path, description = "The service")),
    responses((status = 200, body = ServiceView), (status = "4XX", body = Problem)))]
async fn put_service(
    caller: Caller,
    Names(name): Names<String>,
    Body(change): Body<ServiceChange>,
) -> Result<Response, Problem> {
    write(caller, name, change, Mode::Replace).await
}

/// Changes some of a service's settings. A tenant or a filter that leaves still delivers its backlog.
#[utoipa::path(patch, path = "/api/v1/services/{name}", tag = "services", request_body = ServiceChange,
    params(("name" = String, Path, description = "The service")),
    responses((status = 200, body = ServiceView), (status = "4XX", body = Problem)))]
async fn patch_service(
    caller: Caller,
    Names(name): Names<String>,
    Body(change): Body<ServiceChange>,
) -> Result<Response, Problem> {
    write(caller, name, change, Mode::Merge).await
}

/// Generates a new secret, and closes the connections that use the old one. The backlog stays.
#[utoipa::path(post, path = "/api/v1/services/{name}/secret", tag = "services", params(("name" = String, Path, description = "The service")),
    responses((status = 200, body = ServiceView), (status = "4XX", body = Problem)))]
async fn replace_service_secret(caller: Caller, Names(name): Names<String>) -> Result<Response, Problem> {
    write(caller, name, ServiceChange::default(), Mode::ReplaceSecret).await
}

/// Deletes a service, closes its connections and drops its backlog.
#[utoipa::path(delete, path = "/api/v1/services/{name}", tag = "services", params(("name" = String, Path, description = "The service")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub(super) async fn delete_service(caller: Caller, Names(name): Names<String>) -> Result<Response, Problem> {
    caller.is_global()?;
    let admin = Arc::clone(&caller.admin);
    check_not_of_file(&admin, &name)?;
    let response = caller.remove::<ServiceObject>("service", &[name.as_str()], |_, _| Ok(())).await?;
    settle(&admin).await?;
    Ok(response)
}
