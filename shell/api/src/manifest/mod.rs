//! The routes behind `mast export` and `mast apply`. See docs/apply.md.

mod broker;
mod credentials;
mod declarable;
mod drift;
mod enrollments;
pub mod format;
mod plans;
mod policies;
pub mod schema;
mod service_logins;
mod services;
mod shared_connectors;
mod switches;
mod withdrawn;

use super::Routes;
use super::wire::{Body, Caller, PAGE_MAX, Page, Params, bad_cursor, json_response};
use crate::routing::routes;
use axum::response::Response;
use declarable::{Change, Declarable, Mistakes, Wanted};
use format::{Action, Applied, ApplyRequest, KeyChange, Kind, MAX_RESOURCES, Outcome, Resource, Spec};
use format::{LimitTotals, LimitUse, ResourceList};
use mast_admin::node::client_binding;
use mast_admin::objects::authenticators::{AuthenticatorObject, ChainObject};
use mast_admin::objects::bans::BanObject;
use mast_admin::objects::connectors::ConnectorObject;
use mast_admin::objects::enrollments::EnrollmentObject;
use mast_admin::objects::listeners::ListenerObject;
use mast_admin::objects::plans::{AssignmentObject, PlanObject};
use mast_admin::objects::rules::RulesObject;
use mast_admin::objects::services::ServiceObject;
use mast_admin::objects::shared_connectors::SharedConnectorObject;
use mast_admin::objects::tenant_identity::IdentityObject;
use mast_admin::state::is_named_by_tenant;
use mast_base::model::declared::{GroupObject, StreamObject};
use mast_base::model::operators::Role;
use mast_base::model::operators::{BrandingObject, OperatorObject};
use mast_base::model::problem::Problem;
use mast_base::model::records::{LimitObject, TenantObject, TokenObject, UserObject};
use mast_base::model::switches::*;
use mast_config::connector::HIDDEN;
use mast_config::secret;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::ops::Bound;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(export)).routes(routes!(apply)).routes(routes!(list_for_drift, check_drift))
}

macro_rules! define_of_kind {
    ($($object:ident { table: $table:ident, stored: $stored:expr, $(apply: $variant:ident $properties:tt,)? })*) => {
        /// Calls a generic function for the objects of a kind.
        macro_rules! of_kind {
            ($kind:expr, $function:ident $arguments:tt) => {
                match $kind {
                    $($(Kind::$variant => $function::<$object> $arguments,)?)*
                }
            };
        }
    };
}

mast_base::with_resource_kinds!(define_of_kind);

// It uses the macro above.
mod transaction;

#[derive(Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct ExportQuery {
    #[param(inline)]
    kind: Kind,
    /// Absent: the caller's tenant, or everything for a global caller.
    tenant: Option<String>,
    /// `next` of the previous page.
    after: Option<String>,
}

/// Lists the stored resources of a kind. They include password hashes, and masks in place of secrets.
#[utoipa::path(get, path = "/api/v1/export", tag = "apply", params(ExportQuery),
    responses((status = 200, body = Page<Resource>), (status = "4XX", body = Problem)))]
async fn export(caller: Caller, Params(query): Params<ExportQuery>) -> Result<Response, Problem> {
    if let Some(name) = query.tenant.as_deref().filter(|name| caller.sees(name))
        && mast_admin::node::removed_tenants::is_removed(&caller.admin, name)
    {
        return Err(mast_admin::node::removed_tenants::problem(name));
    }
    let tenant = caller.selected_tenant(query.tenant)?;
    let after: Option<Vec<String>> =
        query.after.map(|text| serde_json::from_str(&text).map_err(|_| bad_cursor())).transpose()?;
    let (requester, kind) = (caller.requester(), query.kind);
    requester
        .compute(move || {
            Ok(json_response(200, &of_kind!(kind, page(&caller, kind, tenant.as_deref(), after))))
        })
        .await
}

/// Like `export`, for any role. Only an admin gets the hashes.
#[utoipa::path(get, path = "/api/v1/drift", tag = "apply", params(ExportQuery),
    responses((status = 200, body = Page<Resource>), (status = "4XX", body = Problem)))]
async fn list_for_drift(caller: Caller, query: Params<ExportQuery>) -> Result<Response, Problem> {
    export(caller, query).await
}

/// The dry run of `apply`, for any role. Only for an admin does it compare secrets and validate all settings.
#[utoipa::path(post, path = "/api/v1/drift", tag = "apply", request_body = ApplyRequest,
    responses((status = 200, body = Applied), (status = "4XX", body = Problem)))]
async fn check_drift(caller: Caller, Body(request): Body<ApplyRequest>) -> Result<Response, Problem> {
    apply(caller, Body(ApplyRequest { dry_run: true, ..request })).await
}

fn page<T: Declarable>(
    caller: &Caller,
    kind: Kind,
    tenant: Option<&str>,
    after: Option<Vec<String>>,
) -> Page<Resource> {
    let adjacent = tenant.filter(|_| is_named_by_tenant(T::KIND));
    let start =
        after.map_or_else(|| Bound::Included(Vec::from_iter(adjacent.map(str::to_owned))), Bound::Excluded);
    let objects: Vec<T> = T::table(&caller.admin.state())
        .range((start, Bound::Unbounded))
        .map(|(_, stored)| &stored.value)
        .take_while(|object| adjacent.is_none() || object.tenant() == adjacent)
        .filter(|object| tenant.is_none() || object.id().0.as_deref() == tenant)
        .take(PAGE_MAX)
        .cloned()
        .collect();
    let next = objects.get(PAGE_MAX - 1).map(|last| json!(last.name()).to_string());
    let is_served = |object: &T| object.id().0.is_none_or(|own| caller.tenant(&own).is_ok());
    let resource = |object: &T| {
        let ((tenant, name), mut spec) = (object.id(), object.spec());
        spec.iter_mut()
            .filter(|(key, value)| kind.has_settings() && secret::holds_secret(key, value))
            .for_each(|(_, value)| *value = json!(HIDDEN));
        spec.retain(|key, _| caller.role == Role::Admin || kind.hash_key() != Some(key));
        Resource { tenant, name, spec: Some(spec), keep: Vec::new() }
    };
    let is_listed = |object: &T| {
        is_served(object) && object.is_exported(&caller.admin) && object.check_access(caller).is_ok()
    };
    let items = objects.iter().filter(|object| is_listed(object)).map(resource);
    Page { items: items.collect(), total: None, next }
}

/// Creates, replaces or deletes resources of one kind, or reports what that would change.
#[utoipa::path(post, path = "/api/v1/apply", tag = "apply", request_body = ApplyRequest,
    responses((status = 200, body = Applied), (status = "4XX", body = Problem)))]
async fn apply(caller: Caller, Body(mut request): Body<ApplyRequest>) -> Result<Response, Problem> {
    if let Some(lists) = request.with.take() {
        let ApplyRequest { dry_run, cycles_checked, .. } = request;
        let part = |ResourceList { kind, resources }| ApplyRequest {
            kind,
            resources,
            dry_run,
            cycles_checked,
            with: None,
        };
        let parts = std::iter::once(request).chain(lists.into_iter().map(part)).collect();
        return Ok(json_response(200, &transaction::apply(caller, parts, dry_run).await?));
    }
    if request.resources.len() > MAX_RESOURCES {
        return Err(Problem::invalid(
            format!("a request can have {MAX_RESOURCES} resources"),
            "send several",
        ));
    }
    check_distinct(request.resources.iter().map(|resource| (request.kind, resource)))?;
    let items = of_kind!(request.kind, boxed(&caller, &request)).await?;
    let is_stored = !request.dry_run && items.iter().all(|outcome| outcome.mistakes.is_empty());
    let warnings = if is_stored { warnings_about(caller, request).await } else { Vec::new() };
    Ok(json_response(200, &Applied { items, warnings, consequences: None }))
}

fn check_distinct<'a>(mut resources: impl Iterator<Item = (Kind, &'a Resource)>) -> Result<(), Problem> {
    let mut seen = BTreeSet::new();
    if resources.all(|(kind, resource)| seen.insert((kind, &resource.tenant, &resource.name))) {
        Ok(())
    } else {
        Err(Problem::invalid("the request has a resource twice", "send each once"))
    }
}

/// The warnings about the resources of a request that has been applied.
async fn warnings_about(caller: Caller, request: ApplyRequest) -> Vec<String> {
    match request.kind {
        Kind::Limit => {
            let limits = request.resources.iter().filter_map(|limit| {
                let tenant = limit.tenant.as_deref().filter(|tenant| caller.sees(tenant))?;
                super::limits::ceiling_warning(&caller.admin, tenant, &limit.name)
            });
            Vec::from_iter(BTreeSet::from_iter(limits))
        }
        Kind::SharedConnector => shared_connectors::warnings(&caller.admin, &request.resources),
        Kind::Rule | Kind::User => {
            let requester = caller.requester();
            // The change is stored, so a failure of this check must not fail the request.
            requester.compute(move || Ok(binding_warnings(&caller, &request))).await.unwrap_or_default()
        }
        _ => Vec::new(),
    }
}

/// The warnings about `%c` for the rule lists or users of a request that has been applied.
fn binding_warnings(caller: &Caller, request: &ApplyRequest) -> Vec<String> {
    let admin = &caller.admin;
    let mut warnings = Vec::new();
    for resources in request.resources.chunk_by(|a, b| a.tenant == b.tenant) {
        let tenant = resources[0].tenant.as_deref();
        if !tenant.map_or_else(|| caller.is_global().is_ok(), |name| caller.tenant(name).is_ok()) {
            continue;
        }
        if request.kind == Kind::Rule {
            warnings.extend(client_binding::warnings(admin, tenant));
        } else if let Some(tenant) = tenant {
            let stored = |user: &Resource| {
                admin
                    .state()
                    .get::<UserObject>(&[tenant, user.name.as_str()])
                    .map(|stored| stored.value.clone())
            };
            let users = Vec::from_iter(resources.iter().filter_map(stored));
            warnings.extend(client_binding::warning_about_users(admin, tenant, &users));
        }
    }
    warnings
}

type Outcomes<'a> = std::pin::Pin<Box<dyn Future<Output = Result<Vec<Outcome>, Problem>> + Send + 'a>>;

fn boxed<'a, T: Declarable>(caller: &'a Caller, request: &'a ApplyRequest) -> Outcomes<'a> {
    Box::pin(apply_all::<T>(caller, request))
}

/// Validates the resources of a request, and compares them with the stored ones.
async fn plan_steps<T: Declarable>(caller: &Caller, request: &ApplyRequest) -> Vec<Step<T>> {
    let mut steps: Vec<Step<T>> = Vec::new();
    for resource in &request.resources {
        let mut step = Step::<T>::default();
        if let Err(mistakes) = step.plan(caller, request, resource).await {
            step.outcome.mistakes.extend(mistakes.0);
        }
        let earlier = Vec::from_iter(steps.iter().filter_map(|step| step.object.as_ref()));
        if let Some(Err(mistakes)) = step.object.as_ref().map(|object| object.check_beside(&earlier)) {
            step.outcome.mistakes.extend(mistakes.0);
        }
        steps.push(step);
        // Other tenants' requests need not wait for a hundred resources.
        tokio::task::yield_now().await;
    }
    if !request.dry_run {
        // A dry run may be one of many, so its sender adds them up.
        let mut totals = LimitTotals::default();
        let mut ordered =
            Vec::from_iter(request.resources.iter().zip(steps.iter_mut().map(|step| &mut step.outcome)));
        ordered.sort_by_key(|(_, outcome)| outcome.action != Action::Delete);
        for (resource, outcome) in ordered {
            if let Err(message) = totals.add(resource, &outcome.limits) {
                outcome.mistakes.extend(Mistakes::at("", message).0);
            }
        }
    }
    steps
}

async fn apply_all<T: Declarable>(caller: &Caller, request: &ApplyRequest) -> Result<Vec<Outcome>, Problem> {
    let steps = plan_steps::<T>(caller, request).await;
    let (mut outcomes, mut changes, mut deleted) = (Vec::new(), Vec::new(), Vec::new());
    for Step { outcome, former, object } in steps {
        match outcome.action {
            Action::Create | Action::Update => changes.extend(object.map(|object| Change { former, object })),
            Action::Delete => deleted.extend(former),
            Action::None => {}
        }
        outcomes.push(outcome);
    }
    if !request.dry_run && outcomes.iter().all(|outcome| outcome.mistakes.is_empty()) {
        if !deleted.is_empty() {
            T::delete(caller, deleted).await?;
        }
        if !changes.is_empty() {
            T::store(caller, changes).await?;
        }
    }
    Ok(outcomes)
}

/// What is to be done for one resource.
struct Step<T> {
    outcome: Outcome,
    former: Option<T>,
    object: Option<T>,
}

impl<T> Default for Step<T> {
    fn default() -> Step<T> {
        Step { outcome: Outcome::default(), former: None, object: None }
    }
}

impl<T: Declarable> Step<T> {
    async fn plan(
        &mut self,
        caller: &Caller,
        request: &ApplyRequest,
        resource: &Resource,
    ) -> Result<(), Mistakes> {
        let (kind, admin) = (request.kind, &caller.admin);
        check_owner(caller, kind, resource)?;
        self.former = T::find(admin, resource);
        self.outcome.name =
            self.former.as_ref().map_or_else(|| resource.name.clone(), |former| former.id().1);
        if let Some(former) = &self.former {
            former.check_access(caller)?;
        }
        let before = self.former.as_ref().map(T::spec);
        let is_reader = caller.role < Role::Admin;
        let resource = match &before {
            Some(stored) if is_reader => &drift::with_stored_secrets(kind, resource, stored),
            Some(_) | None => resource,
        };
        let after = match &resource.spec {
            Some(spec) => 'built: {
                let (spec, mistakes) = complete(kind, spec, &resource.keep, before.as_ref());
                let is_complete = resource.keep.is_empty() || mistakes.0.is_empty();
                self.outcome.mistakes = mistakes.0;
                if is_reader && let Some(keys) = drift::unvalidated(kind, &spec, before.as_ref()) {
                    break 'built Some(keys);
                }
                let wanted = Wanted {
                    caller,
                    resource,
                    spec,
                    dry_run: request.dry_run,
                    cycles_checked: request.cycles_checked,
                };
                match T::build(&wanted, self.former.as_ref()).await {
                    Ok(object) => self.object = Some(object).filter(|object| !object.is_void(admin)),
                    // They may only follow from the missing secret.
                    Err(_) if !is_complete => return Ok(()),
                    Err(mistakes) => return Err(mistakes),
                }
                if !is_reader
                    && let Some(object) = &self.object
                    && withdrawn::has_withdrawn_secret(admin, kind, object, self.former.as_ref())
                {
                    return Err(Mistakes::at("", withdrawn::MISTAKE));
                }
                self.outcome.claims = self.object.as_ref().map(T::claims).unwrap_or_default();
                self.object.as_ref().map(T::spec)
            }
            None if self.former.as_ref().is_some_and(|former| former.is_needed_by(caller)) => return Ok(()),
            None => None,
        };
        self.outcome.action = match (&self.former, &after) {
            _ if before == after => return Ok(()),
            (None, _) => Action::Create,
            (Some(_), Some(_)) => Action::Update,
            (Some(former), None) if former.is_exported(admin) => Action::Delete,
            (Some(_), None) => return Ok(()),
        };
        self.outcome.changes = differences(kind, &before.unwrap_or_default(), &after.unwrap_or_default());
        self.note_limits(caller, resource.tenant.as_deref());
        if T::GLOBAL_ONLY { Ok(caller.is_global()?) } else { Ok(()) }
    }

    fn note_limits(&mut self, caller: &Caller, tenant: Option<&str>) {
        if let Some((limit, free)) =
            self.object.as_ref().or(self.former.as_ref()).and_then(|object| object.room(caller))
        {
            let taken = i64::from(self.object.is_some()) - i64::from(self.former.is_some());
            self.outcome.limits.push(LimitUse { limit, free: free as u64, taken });
        }
        if let Some(tenant) = tenant
            && !T::GLOBAL_ONLY
        {
            self.outcome.limits.push(LimitUse {
                limit: "the tenant's share of the memory for stored objects (limits.memory_budget)"
                    .to_owned(),
                free: caller.admin.free_bytes(tenant),
                taken: mast_admin::Admin::growth(self.former.as_ref(), self.object.as_ref()),
            });
        }
    }
}

fn check_owner(caller: &Caller, kind: Kind, resource: &Resource) -> Result<(), Mistakes> {
    let has_name =
        !matches!(kind.layout(), format::Layout::Root | format::Layout::Table | format::Layout::Rules);
    match &resource.tenant {
        tenant if !kind.exists_in(tenant.is_some()) => {
            let owner = if tenant.is_some() { "the broker" } else { "a tenant" };
            Err(Mistakes::at("", format!("a {} belongs to {owner}", kind.name())))
        }
        _ if has_name == resource.name.is_empty() && kind != Kind::Ban => {
            Err(Mistakes::at("", if has_name { "the name is empty" } else { "this kind has no names" }))
        }
        Some(tenant) if !caller.sees(tenant) => Ok(caller.is_global()?),
        Some(tenant) => Ok(super::tenants::check_tenant_name(tenant)?),
        None => Ok(caller.is_global()?),
    }
}

/// The known keys of a resource, with the stored values of those that it keeps.
fn complete(kind: Kind, spec: &Spec, keep: &[String], stored: Option<&Spec>) -> (Spec, Mistakes) {
    let (mut known, mut mistakes) = (Spec::new(), Mistakes::default());
    for (key, value) in spec {
        if schema::has_key(kind, key) {
            known.insert(key.clone(), schema::as_list_if_needed(kind, key, value));
        } else if !mistakes.is_full() {
            mistakes.check(key, schema::check_key(kind, key));
        }
    }
    for key in keep {
        let own = kind.hash_key().unwrap_or(key);
        let is_kept = |value: &&Value| kind.hash_key().is_some() || secret::holds_secret(own, value);
        match stored.and_then(|stored| stored.get(own)).filter(is_kept) {
            Some(value) => drop(known.insert(own.to_owned(), value.clone())),
            None => mistakes.add(key, format::NOTHING_TO_KEEP),
        }
    }
    (known, mistakes)
}

fn differences(kind: Kind, before: &Spec, after: &Spec) -> Vec<KeyChange> {
    let shown = |spec: &Spec, key: &str| match spec.get(key) {
        Some(_) if kind.hash_key() == Some(key) => json!(HIDDEN),
        value => json!(value.map(|value| secret::masked(key, value))),
    };
    let keys = BTreeSet::from_iter(before.keys().chain(after.keys()));
    let changed = keys.into_iter().filter(|key| before.get(*key) != after.get(*key));
    changed
        .map(|key| KeyChange { key: key.clone(), before: shown(before, key), after: shown(after, key) })
        .collect()
}
