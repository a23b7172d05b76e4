//! Routes for the ordered access rules: the node rules, which are evaluated first, and each tenant's. A list is always
//! read and written as a whole, because its order matters.

use super::Routes;
use super::nodes;
use super::wire::AdminHandle;
use super::wire::{Body, Caller, Names, Page, Params, Part, json_response, json_with_etag, page_of};
use crate::routing::routes;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::node::client_binding;
use mast_admin::objects::rules::{NODE, RuleSpec, RulesObject};
use mast_admin::resources::rules::check_replacement;
use mast_base::model::problem::Problem;
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::authz::{Access, Denied};
use serde::{Deserialize, Serialize};

/// Only a few lists with more entries than this may wait at once.
const MAX_ORDINARY_ENTRIES: usize = 4000;

/// A list of rules.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RulesView {
    pub rules: Vec<RuleSpec>,
    /// Changes with every update. 0 if no list is stored.
    pub revision: u64,
    /// An empty list is stored. Unlike no list, it denies by default.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub empty: bool,
    /// When reading a tenant's list: the rules of its plan, which follow its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan_rules: Option<Vec<RuleSpec>>,
    /// After a change: rules that allow topics by client ID to clients that can choose it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl RulesView {
    pub const fn new(rules: Vec<RuleSpec>, revision: u64) -> RulesView {
        let empty = rules.is_empty() && revision > 0;
        RulesView { rules, revision, empty, plan_rules: None, warnings: Vec::new() }
    }
}

/// The rules that replace the stored list.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRules {
    pub rules: Vec<RuleSpec>,
    /// As it was read. 0 with no rules stands for no list, instead of an empty list that denies by default.
    pub revision: Option<u64>,
}

/// A client's denied requests for one action and topic.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub struct DeniedView {
    pub client: String,
    /// `publish`, `receive` or `subscribe`.
    pub action: &'static str,
    pub topic: String,
    pub count: u64,
    /// Milliseconds since the epoch.
    pub first: u64,
    pub last: u64,
    /// The rule that denied the latest request.
    pub why: String,
}

fn read_list(caller: &Caller, of: &str) -> Response {
    let stored = caller.admin.state().get::<RulesObject>(&[of]).cloned();
    let (rules, revision) = stored.map(|stored| (stored.value.rules, stored.revision)).unwrap_or_default();
    let plan_rules = caller.admin.state().plan_of(of).and_then(|plan| plan.rules.clone());
    json_with_etag(200, revision, &RulesView { plan_rules, ..RulesView::new(rules, revision) })
}

async fn apply(caller: Caller, of: String, new: NewRules) -> Result<Response, Problem> {
    if !new.rules.is_empty() || new.revision != Some(0) {
        return replace(caller, of, new.rules).await;
    }
    caller.may_write()?;
    let clear = caller.requester().change(|admin| async move {
        admin.control.rules_owned_by_file(&of, caller.reader())?;
        let stored = admin.state().get::<RulesObject>(&[&of]).cloned();
        caller.check_match(stored.as_ref().map_or(0, |stored| stored.revision))?;
        let mut batch = admin.batch(&caller.who);
        stored.iter().for_each(|stored| batch.delete(&stored.value));
        admin.commit(batch).await
    });
    clear.await?;
    Ok(json_with_etag(200, 0, &RulesView::new(Vec::new(), 0)))
}

async fn replace(caller: Caller, of: String, rules: Vec<RuleSpec>) -> Result<Response, Problem> {
    caller.may_write()?;
    let rules = Vec::from_iter(rules.into_iter().enumerate().map(|(index, rule)| rule.numbered(index)));
    let is_large = rules.iter().map(RuleSpec::entries).sum::<usize>() > MAX_ORDINARY_ENTRIES;
    let _place = is_large.then(|| caller.requester().admit_large_request()).transpose()?;
    let admin = std::sync::Arc::clone(&caller.admin);
    let check = move || {
        check_replacement(&admin, &of, &rules).map(|()| (RulesObject { of, rules: rules.clone() }, rules))
    };
    let (object, rules) = caller.requester().compute(check).await?;
    let requester = caller.requester();
    let admin = std::sync::Arc::clone(&caller.admin);
    let tenant = (object.of != NODE).then(|| object.of.clone());
    let view = caller
        .requester()
        .change(|admin| async move {
            if object.of != NODE {
                caller.tenant(&object.of)?;
            }
            admin.control.rules_owned_by_file(&object.of, caller.reader())?;
            let revision = caller.store(&admin, object).await?;
            Ok(RulesView::new(rules, revision))
        })
        .await?;
    // The change is stored, so a failure of this check must not fail the request.
    let warnings = requester.compute(move || Ok(client_binding::warnings(&admin, tenant.as_deref()))).await;
    Ok(json_with_etag(200, view.revision, &RulesView { warnings: warnings.unwrap_or_default(), ..view }))
}

async fn remove(caller: Caller, of: String) -> Result<Response, Problem> {
    let (list, reader) = (of.clone(), caller.reader());
    let check =
        move |admin: &Admin, _: Option<&RulesObject>| admin.control.rules_owned_by_file(&list, reader);
    caller.remove("list of rules", &[&of], check).await
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new()
        .routes(routes!(read_node, write_node, delete_node))
        .routes(routes!(read, write, delete))
        .routes(routes!(denied).layer(from_fn_with_state(handle.clone(), nodes::listed)))
}

/// Returns the node rules.
#[utoipa::path(get, path = "/api/v1/rules", tag = "rules",
    responses((status = 200, body = RulesView), (status = "4XX", body = Problem)))]
pub async fn read_node(caller: Caller) -> Result<Response, Problem> {
    caller.is_global()?;
    Ok(read_list(&caller, NODE))
}

/// Replaces the node rules. They are active once the request returns.
#[utoipa::path(put, path = "/api/v1/rules", tag = "rules", request_body = NewRules,
    responses((status = 200, body = RulesView), (status = "4XX", body = Problem)))]
async fn write_node(caller: Caller, Body(new): Body<NewRules>) -> Result<Response, Problem> {
    caller.is_global()?;
    apply(caller, NODE.to_owned(), new).await
}

/// Removes the node rules.
#[utoipa::path(delete, path = "/api/v1/rules", tag = "rules",
    responses((status = 204), (status = "4XX", body = Problem)))]
pub async fn delete_node(caller: Caller) -> Result<Response, Problem> {
    caller.is_global()?;
    remove(caller, NODE.to_owned()).await
}

/// Returns a tenant's rules.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/rules", tag = "rules",
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 200, body = RulesView), (status = "4XX", body = Problem)))]
pub async fn read(caller: Caller, Names(tenant): Names<String>) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    Ok(read_list(&caller, &tenant))
}

/// Replaces a tenant's rules. They are active once the request returns; an empty list denies everything.
#[utoipa::path(put, path = "/api/v1/tenants/{tenant}/rules", tag = "rules", request_body = NewRules,
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 200, body = RulesView), (status = "4XX", body = Problem)))]
async fn write(
    caller: Caller,
    Names(tenant): Names<String>,
    Body(new): Body<NewRules>,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    apply(caller, tenant, new).await
}

/// Removes a tenant's rules.
#[utoipa::path(delete, path = "/api/v1/tenants/{tenant}/rules", tag = "rules",
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub async fn delete(caller: Caller, Names(tenant): Names<String>) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    remove(caller, tenant).await
}

fn view(denied: &Denied) -> DeniedView {
    DeniedView {
        client: denied.client_id.to_string(),
        action: match denied.access {
            Access::Publish => "publish",
            Access::Receive => "receive",
            Access::Subscribe => "subscribe",
        },
        topic: denied.topic.to_string(),
        count: denied.count,
        first: denied.first.0,
        last: denied.last.0,
        why: denied.why.to_string(),
    }
}

/// Lists a tenant's denied requests and the rules that denied them, aggregated since startup.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/denied", tag = "rules",
    params(("tenant" = String, Path, description = "The tenant"), Part),
    responses((status = 200, body = Page<DeniedView>), (status = "4XX", body = Problem)))]
pub async fn denied(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(part): Params<Part>,
) -> Result<Response, Problem> {
    let id = caller.tenant(&tenant)?;
    let responses = caller.admin.shard_rpc().request_all(&AdminRequest::Denials { tenant: id }).await;
    let mut all = Vec::new();
    for reply in responses.map_err(|_| Problem::slow())? {
        if let AdminResponse::Denials(denials) = reply {
            all.extend(denials.iter().map(view));
        }
    }
    let name = |d: &DeniedView| format!("{}\n{}\n{}", d.client, d.action, d.topic);
    all.sort_by_cached_key(name);
    Ok(json_response(200, &page_of(all.into_iter().map(|d| (name(&d), d)), &part)?))
}
