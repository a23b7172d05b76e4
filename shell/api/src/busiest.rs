//! Routes for the busiest clients and topics, and the tree of the topics that were published to recently.

use super::devices::ClientTraffic;
use super::topics::check_topic;
use super::wire::{AdminHandle, Caller, Names, Params, json_response};
use super::{Routes, nodes};
use crate::routing::routes;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use mast_admin::statistics::activity;
use mast_base::model::problem::Problem;
use mast_core::ids::TenantId;
use mast_core::time::Wall;
use mast_obs::activity::Topic;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound;
use utoipa::{IntoParams, ToSchema};

/// An edge's response must fit into one NATS message.
const MAX_LIMIT: usize = 250;

#[derive(Clone, Copy, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Measure {
    #[default]
    Messages,
    Bytes,
}

impl Measure {
    const fn of(self, (messages, bytes): (u64, u64)) -> u64 {
        match self {
            Measure::Messages => messages,
            Measure::Bytes => bytes,
        }
    }
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct BusiestQuery {
    /// Absent: the caller's tenant, or all tenants for a global caller.
    tenant: Option<String>,
    /// The recent figure by which to rank.
    #[param(inline)]
    by: Option<Measure>,
    #[param(minimum = 1, maximum = 250)]
    limit: Option<usize>,
}

/// Estimates from samples of the published messages and their payloads. They are exact for slow publishers.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct TopicTraffic {
    /// Since the topic was first recorded.
    pub messages: u64,
    pub bytes: u64,
    /// In about the last minute.
    pub recent_messages: u64,
    pub recent_bytes: u64,
    /// The time of the latest sample, in milliseconds since the epoch.
    pub last: u64,
}

impl TopicTraffic {
    fn of(topic: &Topic, now: Wall) -> TopicTraffic {
        let ((messages, bytes), (recent_messages, recent_bytes)) = (topic.totals(), topic.recent().at(now));
        TopicTraffic { messages, bytes, recent_messages, recent_bytes, last: topic.recent().last().0 }
    }

    fn add(&mut self, other: &TopicTraffic) {
        self.messages += other.messages;
        self.bytes += other.bytes;
        self.recent_messages += other.recent_messages;
        self.recent_bytes += other.recent_bytes;
        self.last = self.last.max(other.last);
    }
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct BusyClient {
    pub tenant: String,
    pub client: String,
    #[serde(flatten)]
    pub traffic: ClientTraffic,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct BusyTopic {
    pub tenant: String,
    pub topic: String,
    #[serde(flatten)]
    pub traffic: TopicTraffic,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct Busiest {
    pub by: Measure,
    pub limit: usize,
    pub clients: Vec<BusyClient>,
    pub topics: Vec<BusyTopic>,
    /// The edges that did not respond.
    pub missing: Option<Vec<String>>,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct LiveQuery {
    /// The parent's topic followed by `/`. Absent: the first level.
    prefix: Option<String>,
    #[param(minimum = 1, maximum = 250)]
    limit: Option<usize>,
    /// `next` of the previous page.
    after: Option<String>,
}

/// A topic with the traffic at and below it.
#[derive(Default, Serialize, Deserialize, ToSchema)]
struct LiveTopic {
    topic: String,
    /// Messages were published to this very topic.
    published: bool,
    /// The topics below it. In a cluster, the most that one edge has seen.
    descendants: u64,
    #[serde(flatten)]
    traffic: TopicTraffic,
}

#[derive(Serialize, Deserialize, ToSchema)]
struct LiveTopics {
    items: Vec<LiveTopic>,
    limit: usize,
    /// To be sent as `after` for the next page; null at the end.
    next: Option<String>,
    /// The edges that did not respond.
    missing: Option<Vec<String>>,
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new()
        .routes(routes!(busiest).layer(from_fn_with_state(handle.clone(), merge_busiest)))
        .routes(routes!(live_topics).layer(from_fn_with_state(handle.clone(), merge_live_topics)))
}

pub(super) fn limit_of(limit: Option<usize>, default: usize) -> Result<usize, Problem> {
    let limit = Some(limit.unwrap_or(default)).filter(|limit| (1..=MAX_LIMIT).contains(limit));
    limit.ok_or_else(|| Problem::invalid(format!("limit must be 1 to {MAX_LIMIT}"), "request fewer entries"))
}

/// Adds another edge's items to those with the same key, and orders all by it.
fn combine<T, K: Ord>(all: &mut Vec<T>, part: Vec<T>, key: impl Fn(&T) -> K, add: impl Fn(&mut T, &T)) {
    all.extend(part);
    all.sort_by_cached_key(&key);
    all.dedup_by(|later, first| (key(later) == key(first)).then(|| add(first, later)).is_some());
}

async fn merge_busiest(State(handle): State<AdminHandle>, request: Request, next: Next) -> Response {
    nodes::gather_as(&handle, request, next, |all: &mut Busiest, part| {
        let Busiest { by, limit, clients, topics, .. } = all;
        combine(
            clients,
            part.clients,
            |item| (item.tenant.clone(), item.client.clone()),
            |sum, item| sum.traffic.add(&item.traffic),
        );
        combine(
            topics,
            part.topics,
            |item| (item.tenant.clone(), item.topic.clone()),
            |sum, item| sum.traffic.add(&item.traffic),
        );
        clients.sort_by_key(|item| Reverse(by.of((item.traffic.recent_messages, item.traffic.recent_bytes))));
        topics.sort_by_key(|item| Reverse(by.of((item.traffic.recent_messages, item.traffic.recent_bytes))));
        clients.truncate(*limit);
        topics.truncate(*limit);
    })
    .await
}

async fn merge_live_topics(State(handle): State<AdminHandle>, request: Request, next: Next) -> Response {
    nodes::gather_as(&handle, request, next, |all: &mut LiveTopics, part| {
        combine(
            &mut all.items,
            part.items,
            |item| item.topic.clone(),
            |sum, item| {
                (sum.published, sum.descendants) =
                    (sum.published || item.published, sum.descendants.max(item.descendants));
                sum.traffic.add(&item.traffic);
            },
        );
        let has_more = all.next.is_some() || part.next.is_some() || all.items.len() > all.limit;
        all.items.truncate(all.limit);
        all.next = all.items.last().filter(|_| has_more).map(|last| last.topic.clone());
    })
    .await
}

/// The entries with the highest scores above 0, highest first.
fn highest<'a, T>(
    tables: impl Iterator<Item = (TenantId, &'a BTreeMap<Box<str>, T>)>,
    limit: usize,
    score: impl Fn(&T) -> u64,
) -> impl Iterator<Item = (TenantId, String, &'a T)>
where
    T: 'a,
{
    let mut best = BTreeMap::new();
    for (tenant, (name, entry)) in
        tables.flat_map(|(tenant, table)| table.iter().map(move |entry| (tenant, entry)))
    {
        let key = (Reverse(score(entry)), name, tenant);
        if key.0.0 > 0 && (best.len() < limit || best.last_key_value().is_some_and(|(last, _)| key < *last)) {
            best.insert(key, entry);
        }
        if best.len() > limit {
            best.pop_last();
        }
    }
    best.into_iter().map(|((_, name, tenant), entry)| (tenant, name.to_string(), entry))
}

/// Lists the clients and topics with the most recent traffic, including clients that have left.
#[utoipa::path(get, path = "/api/v1/busiest", tag = "sessions",
    params(BusiestQuery),
    responses((status = 200, body = Busiest), (status = "4XX", body = Problem)))]
async fn busiest(caller: Caller, Params(query): Params<BusiestQuery>) -> Result<Response, Problem> {
    let (admin, limit, by) = (&caller.admin, limit_of(query.limit, 20)?, query.by.unwrap_or_default());
    let only = caller.selected_tenant(query.tenant)?.map(|name| caller.tenant(&name)).transpose()?;
    let (registry, now) = (admin.control.registry(), Wall(admin.now()));
    let busiest = activity::read(admin, caller.requester(), move |tenants| {
        let seen = || tenants.iter().filter(|(tenant, _)| only.is_none_or(|only| only == **tenant));
        let name_of = |tenant| registry.name(tenant).unwrap_or_default().to_owned();
        let clients = highest(seen().map(|(tenant, own)| (*tenant, own.devices())), limit, |device| {
            by.of(device.recent().at(now))
        });
        let topics = highest(seen().map(|(tenant, own)| (*tenant, own.topics())), limit, |topic| {
            by.of(topic.recent().at(now))
        });
        Busiest {
            by,
            limit,
            clients: clients
                .map(|(tenant, client, device)| BusyClient {
                    tenant: name_of(tenant),
                    client,
                    traffic: ClientTraffic::of(device, now),
                })
                .collect(),
            topics: topics
                .map(|(tenant, topic, own)| BusyTopic {
                    tenant: name_of(tenant),
                    topic,
                    traffic: TopicTraffic::of(own, now),
                })
                .collect(),
            missing: None,
        }
    });
    Ok(json_response(200, &busiest.await?))
}

/// Lists the children of a topic that have recently had messages at or below them, whether retained or not.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/live-topics", tag = "retained",
    params(("tenant" = String, Path, description = "The tenant"), LiveQuery),
    responses((status = 200, body = LiveTopics), (status = "4XX", body = Problem)))]
async fn live_topics(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(query): Params<LiveQuery>,
) -> Result<Response, Problem> {
    let (admin, id, limit) = (&caller.admin, caller.tenant(&tenant)?, limit_of(query.limit, 100)?);
    let (prefix, now) = (query.prefix.unwrap_or_default(), Wall(admin.now()));
    check_topic(&format!("{prefix}x"), "prefix")?;
    let page = activity::read(admin, caller.requester(), move |tenants| {
        let from = (Bound::Included(&*prefix), Bound::Unbounded);
        let topics = tenants.get(&id).into_iter().flat_map(|own| own.topics().range::<str, _>(from));
        let mut children = BTreeMap::<&str, LiveTopic>::new();
        for (name, topic) in topics.take_while(|(name, _)| name.starts_with(&prefix)) {
            let child = name[prefix.len()..].find('/').map_or(&**name, |end| &name[..prefix.len() + end]);
            if query.after.as_deref().is_none_or(|after| child > after) {
                let entry = children.entry(child).or_default();
                entry.published |= child.len() == name.len();
                entry.descendants += u64::from(child.len() < name.len());
                entry.traffic.add(&TopicTraffic::of(topic, now));
            }
            if children.len() > limit + 1 {
                children.pop_last();
            }
        }
        let has_more = children.len() > limit;
        let items = Vec::from_iter(
            children
                .into_iter()
                .take(limit)
                .map(|(topic, entry)| LiveTopic { topic: topic.to_owned(), ..entry }),
        );
        LiveTopics {
            next: items.last().filter(|_| has_more).map(|last| last.topic.clone()),
            items,
            limit,
            missing: None,
        }
    });
    Ok(json_response(200, &page.await?))
}
