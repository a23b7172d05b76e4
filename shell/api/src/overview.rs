//! Routes that summarise the broker or one tenant: counters and their history.

use super::wire::{AdminHandle, Caller, Params, json_response};
use super::{Routes, nodes};
use crate::routing::routes;
use axum::extract::Request;
use axum::extract::State;
use axum::middleware::Next;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use mast_admin::statistics::history::{self, Sample};
use mast_base::model::problem::Problem;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct TenantQuery {
    /// Absent: the caller's tenant, or all tenants for a global caller.
    tenant: Option<String>,
}

impl TenantQuery {
    pub fn resolve(self, caller: &Caller) -> Result<Option<String>, Problem> {
        caller.selected_tenant(self.tenant)
    }
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct Overview {
    pub version: String,
    pub now: Sample,
    /// Messages since the start that are known to have had neither a connected subscriber nor a queue.
    #[serde(default)]
    pub unrouted: u64,
    /// One sample per 10 seconds for up to 15 minutes, oldest first.
    pub history: Vec<Sample>,
    /// The edges that did not respond.
    pub missing: Option<Vec<String>>,
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new().routes(routes!(overview).layer(from_fn_with_state(handle.clone(), summed)))
}

async fn summed(State(handle): State<AdminHandle>, request: Request, next: Next) -> Response {
    let add = |sum: &mut Overview, part: Overview| {
        sum.unrouted += part.unrouted;
        sum.now.add_edge(&part.now);
        for sample in part.history {
            match sum.history.binary_search_by_key(&sample.at, |known| known.at) {
                Ok(at) => sum.history[at].add_edge(&sample),
                Err(at) => sum.history.insert(at, sample),
            }
        }
    };
    nodes::gather_as(&handle, request, next, add).await
}

/// Returns current and recent counters, summed over all edges.
#[utoipa::path(get, path = "/api/v1/overview", tag = "node",
    params(TenantQuery),
    responses((status = 200, body = Overview), (status = "4XX", body = Problem)))]
async fn overview(caller: Caller, Params(query): Params<TenantQuery>) -> Result<Response, Problem> {
    let tenant = query.resolve(&caller)?;
    let now = history::current(&caller.admin, tenant.as_deref()).await?;
    let by_tenant = caller.admin.control.auth.activity().unrouted();
    let unrouted = match &tenant {
        Some(name) => by_tenant.get(&caller.tenant(name)?).copied().unwrap_or(0),
        None => by_tenant.values().sum(),
    };
    Ok(json_response(
        200,
        &Overview {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            now,
            unrouted,
            history: caller.admin.history.of(tenant.as_deref(), now.at),
            missing: None,
        },
    ))
}
