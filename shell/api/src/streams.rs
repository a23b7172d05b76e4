//! Routes for a tenant's streams.

use super::Routes;
use super::declared::{self, DeclarationView, DeclaredSettings};
use super::wire::{Body, Caller, Names, Page, Params, Part, json_with_etag};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::state::Stored;
use mast_base::model::declared::{HistoryUse, StreamObject};
use mast_base::model::problem::Problem;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

#[derive(Serialize, Deserialize, ToSchema)]
pub struct StreamDetails {
    #[serde(flatten)]
    declaration: DeclarationView,
    /// The history is complete from this time on, in milliseconds since the epoch.
    since: u64,
    /// Null if the store does not respond. A cluster counts only the messages that have left its log.
    pub messages: Option<u64>,
    bytes: Option<u64>,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_streams)).routes(routes!(
        read_stream,
        put_stream,
        patch_stream,
        delete_stream
    ))
}

fn view(
    caller: &Caller,
    stored: &Stored<StreamObject>,
    usage: Option<&BTreeMap<String, HistoryUse>>,
) -> StreamDetails {
    let own = usage.map(|usage| usage.get(&stored.value.id).copied().unwrap_or_default());
    StreamDetails {
        declaration: DeclarationView::of(caller, stored),
        since: caller.admin.history_start(&stored.value.policy(own.unwrap_or_default().evicted)).0,
        messages: own.map(|own| own.messages),
        bytes: own.map(|own| own.bytes),
    }
}

async fn respond(caller: &Caller, stored: &Stored<StreamObject>) -> Response {
    let usage = caller.admin.control.store().history_use().await;
    json_with_etag(200, stored.revision, &view(caller, stored, usage.as_deref()))
}

async fn write(
    caller: Caller,
    names: (String, String),
    change: DeclaredSettings,
    merge: bool,
) -> Result<Response, Problem> {
    let (caller, stored) = declared::write(caller, names, change, merge).await?;
    Ok(respond(&caller, &stored).await)
}

/// Lists a tenant's streams with their size.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/streams", tag = "history",
    params(("tenant" = String, Path, description = "The tenant"), Part),
    responses((status = 200, body = Page<StreamDetails>), (status = "4XX", body = Problem)))]
async fn list_streams(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(part): Params<Part>,
) -> Result<Response, Problem> {
    let usage = caller.admin.control.store().history_use().await;
    declared::list::<StreamObject, _>(&caller, &tenant, &part, |stored| {
        view(&caller, stored, usage.as_deref())
    })
}

/// Shows a stream with its size.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/streams/{name}", tag = "history",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The stream")),
    responses((status = 200, body = StreamDetails), (status = "4XX", body = Problem)))]
async fn read_stream(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
) -> Result<Response, Problem> {
    Ok(respond(&caller, &declared::find(&caller, &tenant, &name)?).await)
}

/// Creates a stream or replaces its settings. It keeps every matching message that is published after the response.
#[utoipa::path(put, path = "/api/v1/tenants/{tenant}/streams/{name}", tag = "history", request_body = DeclaredSettings,
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The stream")),
    responses((status = 200, body = StreamDetails), (status = "4XX", body = Problem)))]
async fn put_stream(
    caller: Caller,
    Names(names): Names<(String, String)>,
    Body(change): Body<DeclaredSettings>,
) -> Result<Response, Problem> {
    write(caller, names, change, false).await
}

/// Changes some of a stream's settings.
#[utoipa::path(patch, path = "/api/v1/tenants/{tenant}/streams/{name}", tag = "history", request_body = DeclaredSettings,
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The stream")),
    responses((status = 200, body = StreamDetails), (status = "4XX", body = Problem)))]
async fn patch_stream(
    caller: Caller,
    Names(names): Names<(String, String)>,
    Body(change): Body<DeclaredSettings>,
) -> Result<Response, Problem> {
    write(caller, names, change, true).await
}

/// Deletes a stream with its history.
#[utoipa::path(delete, path = "/api/v1/tenants/{tenant}/streams/{name}", tag = "history",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The stream")),
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn delete_stream(caller: Caller, Names(names): Names<(String, String)>) -> Result<Response, Problem> {
    declared::delete::<StreamObject>(caller, names).await
}
