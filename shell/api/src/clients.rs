//! The route that searches and sorts a tenant's sessions.

use super::Routes;
use super::ranking::of_all_edges;
use super::ranking::{Ranked, Ranking};
use super::sessions::{SessionView, view, with_backlogs};
use super::wire::{AdminHandle, Caller, Names, Params, json_response};
use crate::routing::routes;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use mast_admin::statistics::{backlogs, drops};
use mast_base::model::client_type::ClientType;
use mast_base::model::problem::Problem;
use mast_core::activity::contains;
use mast_core::admin_request::{SessionFilter, SessionInfo};
use mast_core::declared::is_anchor;
use mast_core::identity::CONNECTOR_PREFIX;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::time::Duration;
use utoipa::ToSchema;

/// How long the backlogs of one page may take to count.
const COUNT_TIMEOUT: Duration = Duration::from_millis(300);

/// Client IDs ascend; with the others the highest or newest comes first.
#[derive(Clone, Copy, PartialEq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum Sort {
    Client,
    Backlog,
    Drops,
    Subscriptions,
    Since,
}

#[derive(Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct ClientQuery {
    /// Text in the client ID, user name or address. ASCII case is ignored.
    search: Option<String>,
    user: Option<String>,
    /// False leaves out the sessions of connectors.
    internal: Option<bool>,
    connected: Option<bool>,
    #[param(inline)]
    client_type: Option<ClientType>,
    /// At least this many unacknowledged messages.
    min_backlog: Option<u64>,
    /// At least this many dropped messages.
    min_drops: Option<u64>,
    #[param(inline)]
    sort: Option<Sort>,
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// `next` of the previous page.
    after: Option<String>,
}

#[derive(Serialize, utoipa::ToSchema)]
struct ClientView {
    #[serde(flatten)]
    session: SessionView,
    /// The sum of its entries in the tenant's bounded list of drops.
    dropped: u64,
    /// The messages that it has not acknowledged: `queued` plus `inflight`.
    backlog: u64,
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new().routes(routes!(search_clients).layer(from_fn_with_state(handle.clone(), of_all_edges)))
}

/// Searches and sorts a tenant's sessions on all edges.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/clients", tag = "sessions",
    params(("tenant" = String, Path, description = "The tenant"), ClientQuery),
    responses((status = 200, body = Ranked<ClientView>), (status = "4XX", body = Problem)))]
async fn search_clients(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(query): Params<ClientQuery>,
) -> Result<Response, Problem> {
    let (admin, id, mut ranking) =
        (&caller.admin, caller.tenant(&tenant)?, Ranking::new(query.limit, query.after)?);
    let (logged, counting) = if query.sort == Some(Sort::Backlog) || query.min_backlog.is_some() {
        backlogs::of(admin, &tenant, id).await
    } else {
        Default::default()
    };
    let mut dropped = HashMap::<String, u64>::new();
    for entry in
        drops::of(admin, &tenant, id).await?.entries.into_iter().filter(|entry| entry.role != "group")
    {
        *dropped.entry(entry.client).or_default() += entry.count;
    }
    let dropped = |client: &str| dropped.get(client).copied().unwrap_or(0);

    let (search, client_type) =
        (query.search.unwrap_or_default(), query.client_type.map(|wanted| wanted.attribute().1));
    let offer = |info: SessionInfo, peer: &str| {
        let backlog = u64::from(info.queued)
            + u64::from(info.inflight)
            + info.lag.and(logged.get(&info.client)).unwrap_or(&0);
        let number = match query.sort.unwrap_or(Sort::Client) {
            Sort::Client => 0,
            Sort::Backlog => backlog,
            Sort::Drops => dropped(&info.client),
            Sort::Subscriptions => info.subscriptions.into(),
            Sort::Since => {
                info.connection.as_ref().map(|conn| conn.since).or(info.away_since).map_or(0, |at| at.0)
            }
        };
        if Some(backlog) >= query.min_backlog
            && !is_anchor(&info.client)
            && (query.internal != Some(false) || !info.client.starts_with(CONNECTOR_PREFIX))
            && Some(dropped(&info.client)) >= query.min_drops
            && client_type.as_ref().is_none_or(|name| name == info.client_type.name())
            && [&info.client, info.user.as_deref().unwrap_or_default(), peer]
                .iter()
                .any(|text| contains(text, &search))
        {
            ranking.offer(format!("{:016x}{}", !number, info.client), || view(admin, &info, peer));
        }
    };
    let filter = SessionFilter {
        user: query.user.map(Into::into),
        connected: query.connected,
        ..SessionFilter::default()
    };
    backlogs::each_session(admin, id, &filter, offer).await?;

    let mut page = ranking.finish();
    page.counting = counting;
    let sessions = with_backlogs(admin, id, std::mem::take(&mut page.items), COUNT_TIMEOUT).await;
    Ok(json_response(
        200,
        &page.with_items(
            sessions
                .into_iter()
                .map(|session| {
                    let backlog = u64::from(session.queued) + u64::from(session.inflight);
                    ClientView { dropped: dropped(&session.client), backlog, session }
                })
                .collect(),
        ),
    ))
}
