//! Routes that list a tenant's subscribers by topic or filter, and its shared groups.

use super::Routes;
use super::ranking::of_all_edges;
use super::ranking::{Ranked, Ranking};
use super::sessions::{SubscriptionView, subscription_view};
use super::wire::{AdminHandle, Caller, Names, Params, Part, json_response};
use crate::routing::routes;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use futures_util::StreamExt;
use mast_admin::Admin;
use mast_base::model::declared::GroupObject;
use mast_base::model::problem::Problem;
use mast_core::activity::contains;
use mast_core::admin_request::inspect::{Inspected, Inspection};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::declared::is_anchor;
use mast_core::identity::CONNECTOR_PREFIX;
use mast_core::ids::ShardIx;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::Instant;

/// How long the lags of one page may take to count.
const COUNT_TIMEOUT: Duration = Duration::from_millis(600);

#[derive(Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct SubscriberQuery {
    /// Only the subscriptions that match this topic.
    topic: Option<String>,
    /// Only this exact filter. `$share/NAME/FILTER` lists a group's members.
    filter: Option<String>,
    /// Text in the filter or client ID.
    search: Option<String>,
    /// False leaves out the sessions of connectors.
    internal: Option<bool>,
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// `next` of the previous page.
    after: Option<String>,
}

#[derive(Serialize, utoipa::ToSchema)]
struct SubscriberView {
    #[serde(flatten)]
    subscription: SubscriptionView,
    connected: bool,
    node: Option<String>,
}

/// A shared subscription group.
#[derive(Serialize, utoipa::ToSchema)]
struct GroupView {
    name: String,
    filter: String,
    /// Set if the group is declared: the key of the messages that stay in order, or `none`.
    order: Option<String>,
    /// In a cluster: the edge that leads it.
    node: Option<String>,
    members: usize,
    /// The members that accept messages.
    connected: usize,
    /// Messages that members have not acknowledged.
    inflight: usize,
    /// Messages that no member has received. Null if they could not be counted in time.
    lag: Option<u64>,
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new()
        .routes(routes!(list_subscribers).layer(from_fn_with_state(handle.clone(), of_all_edges)))
        .routes(routes!(list_groups).layer(from_fn_with_state(handle.clone(), of_all_edges)))
}

pub(super) async fn inspect(admin: &Admin, shard: u16, inspection: Inspection) -> Option<Inspected> {
    match admin.shard_rpc().request(ShardIx(shard), AdminRequest::Inspect(inspection)).await.ok()?.0 {
        AdminResponse::Inspected(found) => Some(found),
        _ => None,
    }
}

/// Lists a tenant's subscriptions on all edges, ordered by filter and client.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/subscribers", tag = "sessions",
    params(("tenant" = String, Path, description = "The tenant"), SubscriberQuery),
    responses((status = 200, body = Ranked<SubscriberView>), (status = "4XX", body = Problem)))]
async fn list_subscribers(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(query): Params<SubscriberQuery>,
) -> Result<Response, Problem> {
    let (admin, tenant, mut ranking) =
        (&caller.admin, caller.tenant(&tenant)?, Ranking::new(query.limit, query.after)?);
    query.topic.as_deref().map_or(Ok(()), |topic| super::topics::check_topic(topic, "topic"))?;
    let search = query.search.unwrap_or_default();
    for shard in 0..admin.shard_rpc().shards() {
        let mut slot = Some(0);
        while let Some(from) = slot {
            let inspection =
                Inspection::Subscriptions { tenant, from, topic: query.topic.as_deref().map(Into::into) };
            let Some(Inspected::Subscriptions(found, next)) = inspect(admin, shard, inspection).await else {
                return Err(Problem::slow());
            };
            for (client, connected, info) in found {
                if query.filter.as_deref().is_none_or(|filter| *filter == *info.filter)
                    && !is_anchor(&client)
                    && super::ownership::check_session(&caller, &client).is_ok()
                    && (query.internal != Some(false) || !client.starts_with(CONNECTOR_PREFIX))
                    && (contains(&info.filter, &search) || contains(&client, &search))
                {
                    ranking.offer(format!("{}\n{client}", info.filter), || SubscriberView {
                        subscription: subscription_view(&client, &info),
                        connected,
                        node: admin.control.node(),
                    });
                }
            }
            slot = next;
        }
    }
    Ok(json_response(200, &ranking.finish()))
}

/// Lists a tenant's shared subscription groups on all edges, ordered by name.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/groups", tag = "sessions",
    params(("tenant" = String, Path, description = "The tenant"), Part),
    responses((status = 200, body = Ranked<GroupView>), (status = "4XX", body = Problem)))]
async fn list_groups(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(part): Params<Part>,
) -> Result<Response, Problem> {
    let (admin, tenant_name) = (&caller.admin, &*tenant);
    let (tenant, mut ranking) = (caller.tenant(tenant_name)?, Ranking::new(part.limit, part.after)?);
    for shard in 0..admin.shard_rpc().shards() {
        let Some(Inspected::Groups(groups)) = inspect(admin, shard, Inspection::Groups { tenant }).await
        else {
            return Err(Problem::slow());
        };
        for group in groups {
            ranking.offer(format!("{}/{}", group.name, group.filter), || (shard, group));
        }
    }
    let (mut page, deadline) = (ranking.finish(), Instant::now() + COUNT_TIMEOUT);
    let views =
        futures_util::stream::iter(std::mem::take(&mut page.items)).map(|(shard, group)| async move {
            let mut logged = (!group.behind).then_some(0);
            let count = inspect(
                admin,
                shard,
                Inspection::GroupLag { tenant, name: group.name.clone(), filter: group.filter.clone() },
            );
            if group.behind
                && Instant::now() < deadline
                && let Ok(Some(Inspected::Count(count))) = tokio::time::timeout_at(deadline, count).await
            {
                logged = Some(count);
            }
            let declared = admin
                .state()
                .get::<GroupObject>(&[tenant_name, &group.name])
                .map(|stored| stored.value.clone());
            GroupView {
                order: declared
                    .filter(|declared| *declared.filter == *group.filter)
                    .map(|declared| declared.order)
                    .or_else(|| admin.state().service_group_order(&group.name, &group.filter)),
                name: group.name.into(),
                filter: group.filter.into(),
                node: admin.control.node(),
                members: group.members,
                connected: group.connected,
                inflight: group.inflight,
                lag: logged.map(|count| count + group.queued as u64),
            }
        });
    let views = views.buffered(16).collect().await;
    Ok(json_response(200, &page.with_items(views)))
}
