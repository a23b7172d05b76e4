//! Packet traces. A trace runs on all edges, because its client may connect to any.

use super::ownership::check_session;
use super::wire::{AdminHandle, Caller, Names, Params, json_response};
use super::{Routes, nodes};
use crate::message_access::MessageAccess;
use crate::routing::routes;
use axum::Extension;
use axum::extract::Request;
use axum::extract::State;
use axum::middleware::Next;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use mast_base::model::problem::Problem;
use mast_mailbox::ShardMessage;
use mast_recording::packet_trace::{Trace, TracedPacket};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;

const MAX_SECONDS: u64 = 3600;

#[derive(Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct TraceQuery {
    /// How long to trace. The default is 60.
    #[param(minimum = 1, maximum = 3600)]
    seconds: Option<u64>,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct TraceView {
    pub running: bool,
    /// When it ends or ended, in milliseconds since the epoch. Null if there is no trace.
    pub until: Option<u64>,
    /// The last 1,000 packets on each node, oldest first.
    #[schema(value_type = Vec<TracedPacket>)]
    pub items: Vec<Value>,
}

/// The fields of a [`TracedPacket`] that other edges and the CLI read.
#[derive(Deserialize)]
pub struct PacketSummary {
    pub number: u64,
    pub node: Option<String>,
    pub at: u64,
    pub direction: String,
    pub packet: String,
    pub detail: String,
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new().routes(
        routes!(read_trace, start_trace, stop_trace).layer(from_fn_with_state(handle.clone(), on_all_edges)),
    )
}

async fn on_all_edges(State(handle): State<AdminHandle>, request: Request, next: Next) -> Response {
    let add = |all: &mut TraceView, part: TraceView| {
        if part.until > all.until {
            all.until = part.until;
            all.running = part.running;
        }
        all.items.extend(part.items);
        all.items.sort_by_cached_key(|item| PacketSummary::deserialize(item).ok().map(|packet| packet.at));
    };
    nodes::gather_as(&handle, request, next, add).await
}

fn view(caller: &Caller, trace: Option<Arc<Trace>>) -> Result<Response, Problem> {
    let until = trace.as_ref().map(|trace| trace.until_ms());
    let items = match trace {
        Some(trace) => {
            let access = MessageAccess::of(caller, trace.tenant)?;
            trace.packets(|topic| {
                topic.map_or(access.may_read_everything(), |topic| access.may_read_topic(topic))
            })
        }
        None => Vec::new(),
    };
    let items = items.iter().map(|packet| json!(packet)).collect();
    Ok(json_response(200, &TraceView { running: until > Some(caller.admin.now()), until, items }))
}

/// Returns a client's running or last trace.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/traces/{client}", tag = "traces",
    params(("tenant" = String, Path, description = "The tenant"), ("client" = String, Path, description = "Client id")),
    responses((status = 200, body = TraceView), (status = "4XX", body = Problem)))]
async fn read_trace(
    caller: Caller,
    Names((tenant, client)): Names<(String, String)>,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    check_session(&caller, &client)?;
    view(&caller, caller.admin.traces.get(&tenant, &client))
}

/// Starts a new trace of a client's packets. The client need not be connected.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/traces/{client}", tag = "traces",
    params(("tenant" = String, Path, description = "The tenant"), ("client" = String, Path, description = "Client id"), TraceQuery),
    responses((status = 200, body = TraceView), (status = "4XX", body = Problem)))]
async fn start_trace(
    caller: Caller,
    Names((tenant, client)): Names<(String, String)>,
    Params(query): Params<TraceQuery>,
    forwarded: Option<Extension<nodes::Forwarded>>,
) -> Result<Response, Problem> {
    let (admin, id, seconds) = (&caller.admin, caller.tenant(&tenant)?, query.seconds.unwrap_or(60));
    check_session(&caller, &client)?;
    if !(1..=MAX_SECONDS).contains(&seconds) {
        return Err(Problem::invalid(
            format!("seconds must be 1 to {MAX_SECONDS}"),
            "choose another duration",
        )
        .at("seconds"));
    }
    if forwarded.is_none() {
        super::sessions::note(&caller, "trace", &tenant, &client).await?;
    }
    let trace = Arc::new(Trace::new(id, &client, admin.control.node(), admin.now() + 1000 * seconds));
    admin.traces.insert(&tenant, &client, Arc::clone(&trace), admin.now())?;
    admin.shard_rpc().notify_all(|| ShardMessage::Trace(Arc::clone(&trace)));
    admin.settle().await?;
    view(&caller, Some(trace))
}

/// Stops a trace. Its packets stay readable.
#[utoipa::path(delete, path = "/api/v1/tenants/{tenant}/traces/{client}", tag = "traces",
    params(("tenant" = String, Path, description = "The tenant"), ("client" = String, Path, description = "Client id")),
    responses((status = 200, body = TraceView), (status = "4XX", body = Problem)))]
async fn stop_trace(
    caller: Caller,
    Names((tenant, client)): Names<(String, String)>,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    check_session(&caller, &client)?;
    view(&caller, caller.admin.traces.get(&tenant, &client).inspect(|trace| trace.stop(caller.admin.now())))
}
