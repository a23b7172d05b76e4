//! The route that lists a tenant's dropped messages.

use super::Routes;
use super::retained::PROTOCOL_LIMITS;
use super::wire::{Caller, Names, Page, Params, Part, json_response, page_of};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::objects::drops::DropEntry;
use mast_admin::statistics::drops;
use mast_base::model::problem::Problem;
use mast_core::sys::DROPS;
use mast_core::sys::discards::Cause;
use mast_core::topic::{check_filter, matches};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The sort order.
#[derive(Clone, Copy, Debug, Default, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Order {
    /// The most recent drop first.
    #[default]
    Newest,
    /// The highest count first.
    Biggest,
}

/// Filters and paging for the list of drops.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DropsQuery {
    /// As in `mast_dropped_total`.
    reason: Option<String>,
    /// The client id.
    client: Option<String>,
    /// A topic filter.
    topic: Option<String>,
    /// `newest` (the default) or `biggest`.
    #[param(inline)]
    order: Option<Order>,
    /// The page size: 1 to 1000. Default: 100.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// `next` of the previous page.
    after: Option<String>,
}

/// A tenant's dropped messages.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub struct DropsView {
    /// The tenant's exact totals by reason, regardless of the filters.
    pub totals: BTreeMap<String, u64>,
    pub items: Vec<DropEntry>,
    /// The number of matching entries on all pages.
    pub total: Option<usize>,
    /// To be sent as `after` for the next page; absent at the end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

fn check(query: &DropsQuery) -> Result<(), Problem> {
    if query.topic.as_deref().is_some_and(|filter| check_filter(filter, &PROTOCOL_LIMITS).is_err()) {
        return Err(Problem::invalid(
            "topic is not a valid topic filter",
            "use an MQTT topic filter, as in SUBSCRIBE",
        ));
    }
    let words: Vec<&str> = DROPS.iter().map(|(_, word)| *word).chain(Cause::ALL.map(Cause::as_str)).collect();
    if query.reason.as_deref().is_some_and(|reason| !words.contains(&reason)) {
        return Err(Problem::invalid("unknown drop reason", format!("use one of {}", words.join(", "))));
    }
    Ok(())
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list))
}

/// Lists dropped messages by reason, client and topic. Totals are exact; entries are bounded, and are sampled
/// when drops are frequent.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/drops", tag = "drops",
    params(("tenant" = String, Path, description = "The tenant"), DropsQuery),
    responses((status = 200, body = DropsView), (status = "4XX", body = Problem)))]
pub async fn list(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(query): Params<DropsQuery>,
) -> Result<Response, Problem> {
    let id = caller.tenant(&tenant)?;
    check(&query)?;
    let all = drops::of(&caller.admin, &tenant, id).await?;
    let wanted = |entry: &DropEntry| {
        query.reason.as_ref().is_none_or(|reason| *reason == entry.reason)
            && query.client.as_ref().is_none_or(|client| *client == entry.client)
            && query.topic.as_ref().is_none_or(|f| !entry.topic.is_empty() && matches(f, &entry.topic))
    };
    // An entry's paging cursor. The number is inverted, so that the largest sorts first.
    let cursor = |entry: &DropEntry| {
        let number = match query.order.unwrap_or_default() {
            Order::Newest => entry.last,
            Order::Biggest => entry.count,
        };
        let (reason, role, client, topic, qos) = entry.name();
        format!("{:020}\n{reason}\n{role}\n{client}\n{topic}\n{}", u64::MAX - number, qos.unwrap_or(3))
    };
    let mut named: Vec<(String, DropEntry)> =
        all.entries.into_iter().filter(wanted).map(|entry| (cursor(&entry), entry)).collect();
    named.sort_by(|a, b| a.0.cmp(&b.0));
    let Page { items, next, total } =
        page_of(named.into_iter(), &Part { limit: query.limit, after: query.after })?;
    Ok(json_response(200, &DropsView { totals: all.totals, items, next, total }))
}
