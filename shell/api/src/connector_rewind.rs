//! The route that sends a stream's history through a connector again.

use super::Routes;
use super::connectors::backlog_of;
use super::history;
use super::wire::{Caller, Names, PAGE_MAX, Params, bad_cursor, json_response};
use crate::history_cursor::Cursor;
use crate::message_access::MessageAccess;
use crate::routing::routes;
use axum::response::Response;
use mast_admin::node::internal_client::ClientError;
use mast_admin::resources::connectors::rewind::Refill;
use mast_base::model::declared::StreamObject;
use mast_base::model::problem::Problem;
use mast_core::time::Wall;
use mast_core::topic;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::Instant;
use utoipa::{IntoParams, ToSchema};

/// One request sends for at most this long.
const MAX_SEND_TIME: Duration = Duration::from_secs(5);
/// A rewind lets the connector's backlog grow to this many messages, and waits for it to shrink.
const MAX_BACKLOG: u64 = 20_000;
/// A message counts once for each of these that it has begun.
const BYTES_PER_MESSAGE: usize = 1024;
const FULL_BACKLOG_PAUSE: Duration = Duration::from_millis(200);
/// How long a request waits for a connector that is moving to another edge.
const RESUME_TIMEOUT: Duration = Duration::from_secs(10);
const RESUME_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct RewindQuery {
    /// An age such as `2h`, an ISO 8601 time, epoch milliseconds or `earliest`.
    to: String,
    /// `next` of the previous response.
    after: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct Rewound {
    /// The messages that this request has added to the backlog. 0 while the backlog is large.
    count: u64,
    /// Repeat the request with this as `after`. Absent at the end.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
    /// Messages were evicted before they could be sent.
    incomplete: bool,
    /// The messages that were left out because a node rule denies them to the connector.
    withheld: u64,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(rewind_connector))
}

fn interrupted(error: ClientError) -> Problem {
    Problem::new(
        503,
        "interrupted",
        error.to_string(),
        "check that the connector runs, and repeat the request",
    )
}

/// A connector's backlog is unknown until the edge that runs it has resumed its sessions.
async fn backlog_once_resumed(caller: &Caller, tenant: &str, name: &str) -> Result<u64, Problem> {
    let deadline = Instant::now() + RESUME_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(backlog) = backlog_of(caller, tenant, name).await? {
            return Ok(backlog);
        }
        tokio::time::sleep(RESUME_POLL_INTERVAL).await;
    }
    Err(interrupted(ClientError::NoRecipient))
}

/// The streams that share topics with a connector's filters, by name, each with the filter to read from it.
fn sources(caller: &Caller, tenant: &str, filters: &[&str]) -> Result<Vec<(StreamObject, String)>, Problem> {
    let state = caller.admin.state();
    let sources =
        state.of_tenant::<StreamObject>(tenant).filter_map(|stored| {
            let stream = &stored.value;
            let filter =
                match Vec::from_iter(filters.iter().filter(|own| topic::overlap(own, &stream.filter)))[..] {
                    [] => return None,
                    [only] if topic::covers(&stream.filter, only) => only,
                    _ => &*stream.filter,
                };
            Some((stream.clone(), filter.to_owned()))
        });
    let sources = Vec::from_iter(sources);
    if sources.is_empty() { Err(history::no_stream(tenant, "this connector")) } else { Ok(sources) }
}

/// Adds the messages since a time to the end of a connector's backlog, as far as streams hold them. They keep their IDs, so
/// a table with a unique key gets only the rows that it lacks.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/connectors/{name}/rewind", tag = "connectors",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The connector"), RewindQuery),
    responses((status = 200, body = Rewound), (status = "4XX", body = Problem)))]
async fn rewind_connector(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
    Params(query): Params<RewindQuery>,
) -> Result<Response, Problem> {
    let (admin, id) = (&caller.admin, caller.tenant(&tenant)?);
    super::ownership::check_connector(&caller, &tenant, &name)?;
    let found = admin.connectors.list(|connector| connector.is(&tenant, &name)).pop();
    let (target, _) = found.ok_or_else(|| Problem::missing("connector"))?;
    let filters = Vec::from_iter(target.connector.routes.local_filters());
    let sources = sources(&caller, &tenant, &filters)?;
    let mut incomplete = false;
    let (mut index, mut cursor) = match query.after.as_deref() {
        Some(text) => {
            let (stream, cursor) = text.split_once(':').ok_or_else(bad_cursor)?;
            let index = sources.iter().position(|(own, _)| own.name == stream).ok_or_else(bad_cursor)?;
            (index, Cursor::parse(cursor, &sources[index].0)?)
        }
        None => {
            admin.note_evictions().await;
            let starts = sources.iter().map(|(stream, _)| history::oldest(admin, stream));
            let oldest = if query.to == "earliest" { starts.min() } else { starts.max() };
            let since = history::rewind_time(admin, &query.to, oldest.unwrap_or_default())?;
            incomplete = sources.iter().any(|(stream, _)| stream.has_gap_since(since));
            caller.note_in("rewind", "connector", (&tenant, &name)).await?;
            (0, Cursor::new(since, admin.timeline().latest(Wall(admin.now()))))
        }
    };
    let backlog = backlog_once_resumed(&caller, &tenant, &name).await?;
    let (mut room, deadline) = (MAX_BACKLOG.saturating_sub(backlog), Instant::now() + MAX_SEND_TIME);
    if room < MAX_BACKLOG / 4 {
        tokio::time::sleep(FULL_BACKLOG_PAUSE).await;
    }
    let mut refill = Refill::open(admin, id, &name).await.map_err(interrupted)?;
    let access = MessageAccess::of_connector(&caller, id, &name)?;
    let mut count = 0;
    let mut withheld = 0;
    while room > 0
        && Instant::now() < deadline
        && let Some((stream, filter)) = sources.get(index)
    {
        let mut page = cursor.read(admin, (id, stream), filter, PAGE_MAX).await?;
        page.messages.retain(|message| filters.iter().any(|own| topic::matches(own, message.topic())));
        withheld += access.withhold(&mut page.messages);
        count += refill.send(&page.messages, admin.steady_time()).await.map_err(interrupted)?;
        let weight = page.messages.iter().map(|message| 1 + message.payload().len() / BYTES_PER_MESSAGE);
        room = room.saturating_sub(weight.sum::<usize>() as u64);
        incomplete |= page.has_gap;
        if page.is_last {
            (index, cursor) = (index + 1, cursor.restarted());
        }
    }
    let next = sources.get(index).map(|(stream, _)| format!("{}:{}", stream.name, cursor.format(stream)));
    Ok(json_response(200, &Rewound { count, next, incomplete, withheld }))
}
