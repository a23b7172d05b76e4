//! Routes that list, resend and delete a connector's dead letters. Those of a service are under the name `@$service:NAME`.

use super::origin::OriginView;
use super::wire::{Caller, Names, Page, Params, escape, json_response};
use super::{Routes, nodes, sessions};
use crate::message_access::MessageAccess;
use crate::routing::routes;
use axum::Extension;
use axum::http::Method;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mast_admin::resources::connectors::dead_letters::{self, Fate, collector_id};
use mast_admin::resources::services;
use mast_base::model::problem::Problem;
use mast_core::admin_request::inspect::{Inspected, Inspection};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::connector::DeadLetter;
use mast_core::identity::SERVICE_CONNECTOR_PREFIX;
use mast_core::ids::TenantId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Payloads are cut to this size.
const MAX_PAYLOAD: usize = 4096;

#[derive(Serialize, Deserialize, ToSchema)]
struct DeadLetterView {
    /// The message's ID, which it keeps when it is sent again. Null if it had QoS 0.
    id: Option<String>,
    /// When it was rejected, in milliseconds since the epoch.
    time: u64,
    topic: String,
    reason: String,
    /// The size of the whole payload.
    size: usize,
    /// The first 4 KiB, in base64.
    payload: String,
    /// Null if the message was stored without one.
    origin: Option<OriginView>,
}

#[derive(Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Oldest {
    /// Only this many of the oldest.
    count: Option<u64>,
    /// Only the one with this message ID, which must be among the oldest 100.
    id: Option<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct DeadLettersTaken {
    /// The dead letters that were sent again or deleted.
    pub count: u64,
    /// Those for which there was no time. Repeat the request for them.
    pub remaining: u64,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_dead_letters, delete_dead_letters)).routes(routes!(resend_dead_letters))
}

fn tenant_of(caller: &Caller, tenant: &str, name: &str) -> Result<TenantId, Problem> {
    let id = caller.tenant(tenant)?;
    super::ownership::check_connector(caller, tenant, name)?;
    if let Some(service) = name.strip_prefix(SERVICE_CONNECTOR_PREFIX) {
        let exists = caller.admin.state().service(service).is_some();
        return if exists { Ok(id) } else { Err(Problem::missing("service")) };
    }
    let found = caller.admin.connectors.list(|connector| connector.is(tenant, name));
    if found.is_empty() { Err(Problem::missing("connector")) } else { Ok(id) }
}

/// The oldest dead letters and their total, if this node holds the collecting session.
async fn local(
    caller: &Caller,
    tenant: TenantId,
    name: &str,
) -> Result<Option<(Vec<DeadLetterView>, u64)>, Problem> {
    let client = collector_id(name);
    let ask = AdminRequest::Inspect(Inspection::Queue { tenant, client: client.as_str().into() });
    let messages =
        match caller.admin.request_for_client(tenant, &client, ask).await.map_err(|_| Problem::slow())?.0 {
            AdminResponse::Inspected(Inspected::Queue(messages)) => messages,
            AdminResponse::Busy | AdminResponse::Failed(_) | AdminResponse::ReadFailed => {
                return Err(Problem::slow());
            }
            _ => return Ok(None),
        };
    let access = MessageAccess::of(caller, tenant)?;
    let views = messages.iter().filter(|(message, _)| access.may_read(message)).filter_map(|(message, _)| {
        let (letter, size) = (DeadLetter::of(message)?, message.payload().len());
        Some(DeadLetterView {
            id: letter.id.map(|id| format!("{id:032x}")),
            time: letter.time.0,
            topic: letter.topic.to_owned(),
            reason: letter.reason.to_owned(),
            size,
            origin: letter.origin.map(OriginView::from),
            payload: STANDARD.encode(&message.payload()[..size.min(MAX_PAYLOAD)]),
        })
    });
    let session = sessions::one(&caller.admin, tenant, &client).await?;
    Ok(Some((views.collect(), u64::from(session.queued) + u64::from(session.inflight))))
}

/// Like [`local`], on any edge.
async fn anywhere(
    caller: &Caller,
    (tenant, name): (&str, &str),
    id: TenantId,
) -> Result<(Vec<DeadLetterView>, u64), Problem> {
    if let Some(found) = local(caller, id, name).await? {
        return Ok(found);
    }
    let uri = format!("/api/v1/tenants/{}/connectors/{}/dead-letters", escape(tenant), escape(name));
    let pages = nodes::request_others::<Page<DeadLetterView>>(caller, Method::GET, uri).await.body;
    let pages = pages.into_iter().filter_map(|page| Some((page.items, page.total? as u64)));
    Ok(pages.max_by_key(|(_, total)| *total).unwrap_or_default())
}

/// Shows the oldest 100 of a connector's dead letters, and their number.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/connectors/{name}/dead-letters", tag = "connectors",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The connector")),
    responses((status = 200, body = Page<DeadLetterView>), (status = "4XX", body = Problem)))]
async fn list_dead_letters(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
    forwarded: Option<Extension<nodes::Forwarded>>,
) -> Result<Response, Problem> {
    let id = tenant_of(&caller, &tenant, &name)?;
    let (items, total) = match forwarded {
        Some(_) => local(&caller, id, &name).await?.unwrap_or_default(),
        None => anywhere(&caller, (&tenant, &name), id).await?,
    };
    Ok(json_response(200, &Page { items, next: None, total: Some(total as _) }))
}

async fn take(
    caller: Caller,
    (tenant, name): (String, String),
    oldest: Oldest,
    fate: Fate,
) -> Result<Response, Problem> {
    let id = tenant_of(&caller, &tenant, &name)?;
    let (listed, total) = anywhere(&caller, (&tenant, &name), id).await?;
    let available = match oldest.id {
        None => total,
        Some(_) if listed.iter().any(|letter| letter.id == oldest.id) => 1,
        Some(_) => return Err(Problem::missing("dead letter among the oldest 100")),
    };
    let wanted = available.min(oldest.count.unwrap_or(u64::MAX));
    if wanted == 0 {
        return Ok(json_response(200, &DeadLettersTaken { count: 0, remaining: 0 }));
    }
    let action = if fate == Fate::Resend { "resend" } else { "purge" };
    sessions::note(&caller, action, &tenant, &collector_id(&name)).await?;
    if fate == Fate::Resend
        && let Some(service) = name.strip_prefix(SERVICE_CONNECTOR_PREFIX)
    {
        return resend_anywhere(&caller, (id, service), (&tenant, &name), wanted, oldest.id.as_deref()).await;
    }
    let taken = dead_letters::take(&caller.admin, (id, &name), wanted, oldest.id.as_deref(), fate).await;
    let (count, remaining) = taken.map_err(interrupted)?;
    Ok(json_response(200, &DeadLettersTaken { count, remaining }))
}

fn interrupted(error: impl std::fmt::Display) -> Problem {
    Problem::new(503, "interrupted", error.to_string(), "the other dead letters are kept; try again")
}

/// Resends a service's dead letters. `None` if no backend on this node takes them.
async fn resend_here(
    caller: &Caller,
    owner: (TenantId, &str),
    count: u64,
    letter: Option<&str>,
) -> Result<Option<Response>, Problem> {
    let taken =
        services::dead_letters::resend(&caller.admin, owner, count, letter).await.map_err(interrupted)?;
    Ok(taken.map(|(count, remaining)| json_response(200, &DeadLettersTaken { count, remaining })))
}

/// Like [`resend_here`], on any edge.
async fn resend_anywhere(
    caller: &Caller,
    owner: (TenantId, &str),
    (tenant, name): (&str, &str),
    count: u64,
    letter: Option<&str>,
) -> Result<Response, Problem> {
    if let Some(response) = resend_here(caller, owner, count, letter).await? {
        return Ok(response);
    }
    let chosen = letter.map(|id| format!("&id={}", escape(id))).unwrap_or_default();
    let path = format!("/api/v1/tenants/{}/connectors/{}/dead-letters/resend", escape(tenant), escape(name));
    let reply = nodes::request_in_turn(caller, Method::POST, format!("{path}?count={count}{chosen}")).await;
    reply.as_ref().map(nodes::respond).ok_or_else(|| {
        let message = "no backend of the service is subscribed to the dead letter's tenant and topic";
        Problem::new(
            409,
            "no_backend",
            message,
            "connect the backend, and check the service's tenants and topics",
        )
    })
}

/// Returns a connector's dead letters to the end of its backlog, oldest first.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/connectors/{name}/dead-letters/resend", tag = "connectors",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The connector"), Oldest),
    responses((status = 200, body = DeadLettersTaken), (status = "4XX", body = Problem)))]
async fn resend_dead_letters(
    caller: Caller,
    Names(names): Names<(String, String)>,
    Params(oldest): Params<Oldest>,
    forwarded: Option<Extension<nodes::Forwarded>>,
) -> Result<Response, Problem> {
    if forwarded.is_some()
        && let Some(service) = names.1.strip_prefix(SERVICE_CONNECTOR_PREFIX)
    {
        // The first edge has counted them, and written the audit record.
        let owner = (tenant_of(&caller, &names.0, &names.1)?, service);
        let response = resend_here(&caller, owner, oldest.count.unwrap_or(0), oldest.id.as_deref()).await?;
        return response.ok_or_else(|| Problem::missing("backend"));
    }
    take(caller, names, oldest, Fate::Resend).await
}

/// Deletes a connector's dead letters, oldest first.
#[utoipa::path(delete, path = "/api/v1/tenants/{tenant}/connectors/{name}/dead-letters", tag = "connectors",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The connector"), Oldest),
    responses((status = 200, body = DeadLettersTaken), (status = "4XX", body = Problem)))]
async fn delete_dead_letters(
    caller: Caller,
    Names(names): Names<(String, String)>,
    Params(oldest): Params<Oldest>,
) -> Result<Response, Problem> {
    take(caller, names, oldest, Fate::Delete).await
}
