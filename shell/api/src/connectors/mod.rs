//! Routes for connectors: MQTT bridges, webhooks, Kafka, NATS and PostgreSQL. This file has those of one tenant.

mod activity;
mod list;
pub(crate) mod report;
mod settings;
pub(crate) mod shared;
pub(crate) mod shared_alarms;
mod summary;
mod view;
mod write;

pub(crate) use self::settings::{changed, invalid_settings};
pub(crate) use self::view::{backlog_of, is_of_file, state_of};
pub(crate) use self::write::{check_destinations, check_name, prepare, refuse_shared, room, write};

use self::settings::ConnectorSettings;
use self::view::{ConnectorView, one, views};
use self::write::{discard_backlog, may_change};
use super::ownership::{self, Decisions};
use super::wire::{Body, Caller, Names, Page, Params, Part, json_response, json_with_etag, page_of};
use super::{Routes, nodes};
use crate::routing::routes;
use axum::Extension;
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::objects::connectors::ConnectorObject;
use mast_base::model::problem::Problem;
use std::sync::Arc;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_connectors))
        .routes(routes!(read_connector, put_connector, patch_connector, delete_connector))
        .merge(super::connector_checks::routes())
        .merge(list::routes())
        .merge(shared::routes())
}

/// Lists a tenant's connectors with their state, including the shared ones that serve it.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/connectors", tag = "connectors",
    params(("tenant" = String, Path, description = "The tenant"), Part),
    responses((status = 200, body = Page<ConnectorView>), (status = "4XX", body = Problem)))]
async fn list_connectors(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(part): Params<Part>,
    forwarded: Option<Extension<nodes::Forwarded>>,
) -> Result<Response, Problem> {
    let all = views(&caller, &tenant, None, forwarded.is_some()).await?;
    Ok(json_response(200, &page_of(all.into_iter(), &part)?))
}

/// Shows a connector with its state.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/connectors/{name}", tag = "connectors",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The connector")),
    responses((status = 200, body = ConnectorView), (status = "4XX", body = Problem)))]
async fn read_connector(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
    forwarded: Option<Extension<nodes::Forwarded>>,
) -> Result<Response, Problem> {
    let view = one(&caller, &tenant, &name, forwarded.is_some()).await?;
    Ok(json_with_etag(200, view.revision, &view))
}

/// Creates or replaces a connector. It gets every matching message that is published after the response. If it cannot
/// subscribe, the request fails and changes nothing.
#[utoipa::path(put, path = "/api/v1/tenants/{tenant}/connectors/{name}", tag = "connectors", request_body = ConnectorSettings,
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The connector")),
    responses((status = 200, body = ConnectorView), (status = "4XX", body = Problem)))]
async fn put_connector(
    caller: Caller,
    Names(names): Names<(String, String)>,
    Body(new): Body<ConnectorSettings>,
) -> Result<Response, Problem> {
    write(caller, names.into(), new.settings, false, Decisions::default()).await
}

/// Changes some of a connector's settings.
#[utoipa::path(patch, path = "/api/v1/tenants/{tenant}/connectors/{name}", tag = "connectors", request_body = ConnectorSettings,
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The connector")),
    responses((status = 200, body = ConnectorView), (status = "4XX", body = Problem)))]
async fn patch_connector(
    caller: Caller,
    Names(names): Names<(String, String)>,
    Body(new): Body<ConnectorSettings>,
) -> Result<Response, Problem> {
    write(caller, names.into(), new.settings, true, Decisions::default()).await
}

/// Deletes a connector with its backlog and dead letters.
#[utoipa::path(delete, path = "/api/v1/tenants/{tenant}/connectors/{name}", tag = "connectors",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The connector")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub(super) async fn delete_connector(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
) -> Result<Response, Problem> {
    let id = caller.tenant(&tenant)?;
    may_change(&caller, &tenant, &name)?;
    let own = name.clone();
    let discard = move |admin: Arc<Admin>| async move { discard_backlog(&admin, id, &own).await };
    let requester = caller.duplicate();
    let check = move |_: &Admin, stored: Option<&ConnectorObject>| {
        stored.map_or(Ok(()), |object| ownership::check(&requester, object))
    };
    caller.delete::<ConnectorObject, _>("connector", &[&tenant, &name], check, discard).await
}
