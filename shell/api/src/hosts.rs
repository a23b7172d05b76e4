//! Routes with which the global operator approves and removes tenants' host names.

use super::Routes;
use super::tenant_identity::stored;
use super::wire::{Body, Caller, Names, Page, Params, Part as PageQuery, done, json_response, page_of};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::objects::tenant_identity::{ClaimObject, IdentityObject};
use mast_base::model::problem::Problem;
use mast_config::given::Settings;
use mast_config::tenant_identity::{HostSettings, Part, host_name};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use utoipa::ToSchema;

#[derive(Serialize, ToSchema)]
struct HostView {
    name: String,
    /// The tenant that claims it.
    tenant: String,
    /// Whether it is served.
    approved: bool,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Approval {
    /// The tenant that may use the name. It is required, because the claim may have changed since it was listed.
    #[serde(default)]
    pub tenant: String,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_hosts)).routes(routes!(approve_host)).routes(routes!(delete_host))
}

/// The settings of the tenant that claims a host name.
fn claimant(admin: &Admin, name: &str) -> Option<IdentityObject> {
    let tenant = admin.state().get::<ClaimObject>(&[Part::Host.name(), name])?.value.tenant.clone();
    stored(admin, &tenant, Part::Host).map(|stored| stored.value)
}

/// Lists the host names that tenants claim.
#[utoipa::path(get, path = "/api/v1/hosts", tag = "identity", params(PageQuery),
    responses((status = 200, body = Page<HostView>), (status = "4XX", body = Problem)))]
async fn list_hosts(caller: Caller, Params(page): Params<PageQuery>) -> Result<Response, Problem> {
    caller.is_global()?;
    let state = caller.admin.state();
    let claims = state.claims.range(vec![Part::Host.name().to_owned()]..).map(|(_, stored)| &stored.value);
    let views = claims.take_while(|claim| claim.part == Part::Host).map(|claim| {
        let host = state.get::<IdentityObject>(&[&claim.tenant, Part::Host.name()]);
        let approved = host.is_some_and(|host| host.value.approved);
        (claim.value.clone(), HostView { name: claim.value.clone(), tenant: claim.tenant.clone(), approved })
    });
    Ok(json_response(200, &page_of(views, &page)?))
}

/// Approves a host name for a tenant, even if it has not claimed one yet. This deletes another tenant's unapproved claim.
#[utoipa::path(post, path = "/api/v1/hosts/{name}/approve", tag = "identity", request_body = Approval,
    params(("name" = String, Path, description = "The host name")),
    responses((status = 200, body = HostView), (status = "4XX", body = Problem)))]
async fn approve_host(
    caller: Caller,
    Names(name): Names<String>,
    Body(body): Body<Approval>,
) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let (admin, Approval { tenant }) = (Arc::clone(&caller.admin), body);
    if tenant.is_empty() {
        return Err(
            Problem::invalid("tenant is required", "name the tenant that may use the host name").at("tenant")
        );
    }
    let settings = Settings::from([("name".to_owned(), name.into())]);
    let name = HostSettings::parse(&settings)?.name;
    let approved = admin.change(|admin| async move {
        caller.tenant(&tenant)?;
        let former = stored(&admin, &tenant, Part::Host).map(|stored| stored.value);
        if let Some(other) = former.iter().flat_map(|former| &former.claims).find(|other| **other != name) {
            let message = format!("tenant {tenant} claims the host name {other} instead");
            return Err(Problem::new(409, "claimed", message, "approve that name, or delete it first"));
        }
        let rival = claimant(&admin, &name).filter(|rival| rival.tenant != tenant);
        if let Some(rival) = rival.as_ref().filter(|rival| rival.approved) {
            let message = format!("this host name is approved for tenant {}", rival.tenant);
            return Err(Problem::new(409, "claimed", message, "delete it first"));
        }
        let settings = former.as_ref().map_or(settings.into(), |former| former.settings.clone());
        let claims = vec![name.clone()];
        let locked = former.as_ref().and_then(|former| former.locked);
        let object = IdentityObject {
            tenant: tenant.clone(),
            part: Part::Host,
            settings,
            approved: true,
            claims,
            locked,
        };
        let mut batch = admin.batch(&caller.who);
        // The rival's claim is overwritten, so it needs no release.
        rival.iter().for_each(|rival| batch.delete(rival));
        batch.put_identity(&admin.state(), object, former.as_ref())?;
        admin.commit(batch).await?;
        Ok(HostView { name, tenant, approved: true })
    });
    Ok(json_response(200, &approved.await?))
}

/// Rejects a claim, or stops serving an approved name. The tenant's certificate and key are deleted with it.
#[utoipa::path(delete, path = "/api/v1/hosts/{name}", tag = "identity",
    params(("name" = String, Path, description = "The host name")),
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn delete_host(caller: Caller, Names(name): Names<String>) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let deleted = caller.admin.change(|admin| {
        let who = caller.who.clone();
        async move {
            let object = claimant(&admin, &host_name(&name)).ok_or_else(|| Problem::missing("host name"))?;
            let mut batch = admin.batch(&who);
            batch.delete_identity(&object);
            admin.commit(batch).await
        }
    });
    deleted.await.map(|_| done())
}
