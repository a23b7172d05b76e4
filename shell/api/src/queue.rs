//! Routes that show and purge a session's queued messages.

use super::origin::OriginView;
use super::ownership::check_session;
use super::sessions;
use super::wire::{AdminHandle, Caller, Names, Page, done, json_response};
use super::{Routes, nodes};
use crate::message_access::MessageAccess;
use crate::routing::routes;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mast_base::model::problem::Problem;
use mast_core::admin_request::inspect::{Inspected, Inspection};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::ids::TenantId;
use serde::{Deserialize, Serialize};

/// Payloads are cut to this size.
const MAX_PAYLOAD: usize = 4096;

#[derive(Serialize, utoipa::ToSchema)]
pub(super) struct QueuedMessage {
    topic: String,
    /// The QoS at which it was published.
    qos: u8,
    /// It was sent and is not acknowledged.
    inflight: bool,
    /// The size of the whole payload.
    size: usize,
    /// The first 4 KiB, in base64.
    payload: String,
    /// Milliseconds since the epoch.
    expires: Option<u64>,
    /// Null if the message was stored without one.
    origin: Option<OriginView>,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct Purged {
    /// The number of dropped messages.
    pub purged: u64,
    /// Messages in flight that may still arrive.
    #[serde(default)]
    pub inflight: u64,
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new().routes(
        routes!(peek_queue, purge_queue).layer(from_fn_with_state(handle.clone(), nodes::on_owning_edge)),
    )
}

async fn respond(
    caller: &Caller,
    tenant: TenantId,
    client: &str,
    inspection: Inspection,
) -> Result<Response, Problem> {
    // `ask_of` sends the request to the shard that serves this client.
    response(
        caller,
        tenant,
        caller
            .admin
            .request_for_client(tenant, client, AdminRequest::Inspect(inspection))
            .await
            .map_err(|_| Problem::slow())?
            .0,
        "session",
    )
}

/// The response for a shard's answer about the queue of a session or group, which `kind` names.
pub(super) fn response(
    caller: &Caller,
    tenant: TenantId,
    found: AdminResponse,
    kind: &str,
) -> Result<Response, Problem> {
    let access = MessageAccess::of(caller, tenant)?;
    let clock = caller.admin.timeline().current();
    match found {
        AdminResponse::Done => Ok(done()),
        AdminResponse::Inspected(Inspected::Purged(counts)) => {
            Ok(json_response(200, &Purged { purged: counts.dropped, inflight: counts.inflight }))
        }
        AdminResponse::Inspected(Inspected::Queue(messages)) => {
            let found = messages.len();
            let items = messages.into_iter().filter(|(message, _)| access.may_read(message)).map(
                |(message, inflight)| {
                    let size = message.payload().len();
                    QueuedMessage {
                        topic: message.topic().to_owned(),
                        qos: message.qos as u8,
                        inflight,
                        origin: message.origin().map(OriginView::from),
                        size,
                        payload: STANDARD.encode(&message.payload()[..size.min(MAX_PAYLOAD)]),
                        expires: message.expires.map(|at| clock.system_time(at).0),
                    }
                },
            );
            let items = Vec::from_iter(items);
            let total = (items.len() < found).then_some(found);
            Ok(json_response(200, &Page { items, next: None, total }))
        }
        AdminResponse::Busy if kind == "session" => {
            Err(Problem::new(409, "busy", "this client is connecting or disconnecting", "try again"))
        }
        AdminResponse::Busy => Err(Problem::new(409, "busy", format!("this {kind} is busy"), "try again")),
        AdminResponse::Failed(mast_core::store::port::CommitResult::Unknown) => Err(Problem::new(
            503,
            "store_unavailable",
            "the store has not confirmed the change, so a crash may undo it",
            "check /readyz, and repeat the request",
        )),
        AdminResponse::Failed(_) | AdminResponse::ReadFailed => Err(unreadable_log()),
        _ => Err(Problem::missing(kind)),
    }
}

pub(super) fn unreadable_log() -> Problem {
    Problem::new(503, "store_unavailable", "the log cannot be read", "check /readyz, and try again")
}

/// Shows up to 100 of a session's oldest queued messages, without removing them. If node rules withhold some, `total`
/// counts those too.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/sessions/{client}/queue", tag = "sessions",
    params(("tenant" = String, Path, description = "The tenant"), ("client" = String, Path, description = "Client id")),
    responses((status = 200, body = Page<QueuedMessage>), (status = "4XX", body = Problem)))]
async fn peek_queue(
    caller: Caller,
    Names((tenant, client)): Names<(String, String)>,
) -> Result<Response, Problem> {
    let tenant = caller.tenant(&tenant)?;
    check_session(&caller, &client)?;
    respond(&caller, tenant, &client, Inspection::Queue { tenant, client: client.as_str().into() }).await
}

/// Drops a session's unacknowledged messages, and counts them as `purged`. Those in flight are not sent again, but a
/// QoS 2 exchange still ends with a PUBREL, on which a client may deliver the message. Retained messages that a SUBSCRIBE has
/// requested, and those of shared groups, stay.
#[utoipa::path(delete, path = "/api/v1/tenants/{tenant}/sessions/{client}/queue", tag = "sessions",
    params(("tenant" = String, Path, description = "The tenant"), ("client" = String, Path, description = "Client id")),
    responses((status = 200, body = Purged), (status = "4XX", body = Problem)))]
async fn purge_queue(
    caller: Caller,
    Names((name, client)): Names<(String, String)>,
) -> Result<Response, Problem> {
    let tenant = caller.tenant(&name)?;
    crate::message_access::check_queue_delete(&caller, &client)?;
    sessions::one(&caller.admin, tenant, &client).await?;
    sessions::note(&caller, "purge", &name, &client).await?;
    respond(&caller, tenant, &client, Inspection::Purge { tenant, client: client.as_str().into() }).await
}
