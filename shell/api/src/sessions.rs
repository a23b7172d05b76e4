//! Routes for a tenant's sessions and subscriptions. The data comes directly from the shards.

use super::Routes;
use super::nodes;
use super::ownership::check_session;
use super::wire::AdminHandle;
use super::wire::{Caller, Names, Page, Params, bad_cursor, done, json_response, page_size};
use crate::routing::routes;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use futures_util::StreamExt as _;
use mast_admin::Admin;
use mast_base::model::declared::GroupObject;
use mast_base::model::problem::Problem;
use mast_core::admin_request::Disconnected;
use mast_core::admin_request::{AdminRequest, AdminResponse, SessionFilter, SessionInfo, SubscriptionInfo};
use mast_core::codec::{Reason, Version};
use mast_core::declared::anchor_id;
use mast_core::history::filter_as_sent;
use mast_core::ids::{ShardIx, TenantId};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The most shard requests per API request. With a very selective filter, the client needs several API requests.
const MAX_SHARD_REQUESTS: usize = 64;

/// A session.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SessionView {
    pub client: String,
    /// In a cluster: the edge that holds the session.
    pub node: Option<String>,
    /// Absent for an anonymous client.
    pub user: Option<String>,
    pub connected: bool,
    pub connection: Option<ConnectionView>,
    /// When an offline session lost its connection, in milliseconds since the epoch.
    pub away_since: Option<u64>,
    /// The session outlives its connection.
    pub persistent: bool,
    /// `device` or `application`.
    #[serde(default)]
    pub client_type: String,
    /// The Session Expiry Interval, in seconds. Absent if it never expires.
    pub expiry: Option<u32>,
    pub subscriptions: u32,
    /// Messages that were sent and not acknowledged. `inflight_max` is their limit.
    pub inflight: u32,
    pub inflight_max: u16,
    /// QoS 2 messages received and not released.
    pub inbound: u32,
    /// Messages waiting for delivery, in memory and in the log, and their bytes.
    pub queued: u32,
    pub queued_bytes: u64,
    /// How many of the queued messages are in the log. Null if the session receives messages live.
    pub lag: Option<u64>,
    pub will: bool,
    /// How many times a client has connected to this session.
    pub connects: u64,
    /// How its last connection on this node ended. A restart forgets it.
    pub last_disconnect: Option<String>,
}

/// The connection of a session.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ConnectionView {
    pub address: String,
    pub version: MqttVersion,
    /// In seconds; 0 means disabled.
    pub keep_alive: u32,
    /// Milliseconds since the epoch.
    pub since: u64,
    /// When the client's credentials expire, in milliseconds since the epoch.
    pub expires: Option<u64>,
    /// Bytes waiting to be written to the socket.
    pub out_bytes: u64,
}

/// A version of the MQTT protocol.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub enum MqttVersion {
    #[serde(rename = "3.1")]
    V31,
    #[serde(rename = "3.1.1")]
    V311,
    #[serde(rename = "5")]
    V5,
}

impl From<Version> for MqttVersion {
    fn from(version: Version) -> MqttVersion {
        match version {
            Version::V31 => MqttVersion::V31,
            Version::V311 => MqttVersion::V311,
            Version::V5 => MqttVersion::V5,
        }
    }
}

/// A subscription.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub struct SubscriptionView {
    pub client: String,
    pub filter: String,
    pub qos: u8,
    pub no_local: bool,
    pub retain_as_published: bool,
    /// When retained messages are sent. 0: at every subscribe; 1: only for a new subscription; 2: never.
    pub retain_handling: u8,
    /// Subscription Identifier.
    pub id: Option<u32>,
}

/// Filters and paging for the list of sessions.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct SessionQuery {
    /// The page size: 1 to 1000.
    #[param(minimum = 1, maximum = 1000)]
    pub(super) limit: Option<usize>,
    /// `next` of the previous page.
    pub(super) after: Option<String>,
    /// Only client IDs that start with this.
    pub(super) client_prefix: Option<String>,
    /// Only the sessions of this user.
    pub(super) user: Option<String>,
    /// Only connected (true) or offline (false) sessions.
    pub(super) connected: Option<bool>,
}

/// Paging for a list of subscriptions.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct SubscriptionQuery {
    /// The page size: 1 to 1000.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// `next` of the previous page.
    after: Option<String>,
}

pub(crate) const NORMAL_DISCONNECT: &str = "by the client";

pub(super) fn describe_disconnect(how: Disconnected) -> String {
    match how {
        Disconnected::Lost => "connection lost".to_owned(),
        Disconnected::ByClient(Reason::SUCCESS) => NORMAL_DISCONNECT.to_owned(),
        Disconnected::ByClient(reason) => format!("by the client: {} ({:#04x})", reason.name(), reason.0),
        Disconnected::ByBroker(reason) => format!("by the broker: {} ({:#04x})", reason.name(), reason.0),
    }
}

pub(super) fn view(admin: &Admin, info: &SessionInfo, peer: &str) -> SessionView {
    let connection = info.connection.as_ref().map(|conn| ConnectionView {
        // `peer` has the form `ADDRESS (CLIENT_ID)`.
        address: peer.split(" (").next().unwrap_or_default().to_owned(),
        version: conn.version.into(),
        keep_alive: conn.keep_alive,
        since: conn.since.0,
        expires: conn.expires.map(|at| at.0),
        out_bytes: conn.out_bytes,
    });
    SessionView {
        client: info.client.to_string(),
        node: admin.control.node(),
        user: info.user.as_deref().map(str::to_owned),
        connected: connection.is_some(),
        connection,
        away_since: info.away_since.map(|at| at.0),
        persistent: info.persistent,
        client_type: info.client_type.name().to_owned(),
        expiry: Some(info.expiry_secs).filter(|secs| *secs != u32::MAX),
        subscriptions: info.subscriptions,
        inflight: info.inflight,
        inflight_max: info.inflight_max,
        inbound: info.inbound,
        queued: info.queued,
        queued_bytes: info.queued_bytes,
        lag: info.lag,
        will: info.will,
        connects: info.epoch,
        last_disconnect: info.last_disconnect.map(describe_disconnect),
    }
}

pub(super) fn subscription_view(client: &str, info: &SubscriptionInfo) -> SubscriptionView {
    SubscriptionView {
        client: client.to_owned(),
        filter: filter_as_sent(&info.filter).unwrap_or_else(|| info.filter.to_string()),
        qos: info.options.qos as u8,
        no_local: info.options.no_local,
        retain_as_published: info.options.retain_as_published,
        retain_handling: info.options.retain_handling,
        id: Some(info.id).filter(|id| *id != 0),
    }
}

/// A paging cursor in a node's sessions. It stays valid as sessions come and go: a session that exists throughout is
/// listed exactly once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SessionCursor {
    shard: u16,
    slot: u32,
}

impl SessionCursor {
    fn read(text: Option<&str>) -> Result<SessionCursor, Problem> {
        let Some(text) = text else { return Ok(SessionCursor { shard: 0, slot: 0 }) };
        let (shard, slot) = text.split_once('.').ok_or_else(bad_cursor)?;
        Ok(SessionCursor {
            shard: shard.parse().map_err(|_| bad_cursor())?,
            slot: slot.parse().map_err(|_| bad_cursor())?,
        })
    }

    fn write(self) -> String {
        format!("{}.{}", self.shard, self.slot)
    }
}

/// Lists sessions from `cursor` on, and returns the cursor of the next page.
async fn page(
    admin: &Admin,
    tenant: TenantId,
    mut cursor: SessionCursor,
    size: usize,
    filter: &SessionFilter,
) -> Result<(Vec<SessionView>, Option<SessionCursor>), Problem> {
    let mut items = Vec::new();
    for _ in 0..MAX_SHARD_REQUESTS {
        if cursor.shard >= admin.shard_rpc().shards() {
            return Ok((items, None));
        }
        let max = size.saturating_sub(items.len()) as u32;
        let ask = AdminRequest::Sessions { tenant, from: cursor.slot, max, filter: filter.clone() };
        let response =
            admin.shard_rpc().request(ShardIx(cursor.shard), ask).await.map_err(|_| Problem::slow())?;
        let (AdminResponse::Sessions { sessions, next }, peers) = response else {
            return Err(Problem::slow());
        };
        items.extend(sessions.iter().zip(&peers).map(|(info, peer)| view(admin, info, peer)));
        cursor = match next {
            Some(slot) => SessionCursor { shard: cursor.shard, slot },
            None => SessionCursor { shard: cursor.shard + 1, slot: 0 },
        };
        if items.len() >= size {
            break;
        }
    }
    Ok((items, (cursor.shard < admin.shard_rpc().shards()).then_some(cursor)))
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new()
        .routes(routes!(list).layer(from_fn_with_state(handle.clone(), nodes::listed)))
        .routes(routes!(read, delete).layer(from_fn_with_state(handle.clone(), nodes::on_owning_edge)))
        .routes(routes!(disconnect).layer(from_fn_with_state(handle.clone(), nodes::on_owning_edge)))
        .routes(routes!(subscriptions).layer(from_fn_with_state(handle.clone(), nodes::on_owning_edge)))
        .routes(routes!(all_subscriptions).layer(from_fn_with_state(handle.clone(), nodes::listed)))
}

/// Lists a tenant's sessions, connected and offline. A short or empty page may still have a next page. In a
/// cluster the list covers all edges, and `missing` lists edges that did not respond.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/sessions", tag = "sessions",
    params(("tenant" = String, Path, description = "The tenant"), SessionQuery),
    responses((status = 200, body = Page<SessionView>), (status = "4XX", body = Problem)))]
pub async fn list(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(query): Params<SessionQuery>,
) -> Result<Response, Problem> {
    Ok(json_response(200, &local_page(&caller, caller.tenant(&tenant)?, query).await?))
}

/// A page of the sessions on this node.
pub(super) async fn local_page(
    caller: &Caller,
    id: TenantId,
    query: SessionQuery,
) -> Result<Page<SessionView>, Problem> {
    let size = page_size(query.limit)?;
    let cursor = SessionCursor::read(query.after.as_deref())?;
    let filter = SessionFilter {
        client_prefix: query.client_prefix.unwrap_or_default().into(),
        user: query.user.map(Into::into),
        connected: query.connected,
    };
    let (items, next) = page(&caller.admin, id, cursor, size, &filter).await?;
    let items = with_backlogs(&caller.admin, id, items, Duration::from_secs(2)).await;
    Ok(Page { total: None, items, next: next.map(SessionCursor::write) })
}

/// Counts the messages that listed sessions have in the log. A session that cannot be counted in time keeps its
/// distance in the log as `lag`, which is only an estimate.
pub(super) async fn with_backlogs(
    admin: &Admin,
    tenant: TenantId,
    mut sessions: Vec<SessionView>,
    limit: Duration,
) -> Vec<SessionView> {
    const PARALLEL: usize = 16;

    let count =
        futures_util::stream::iter(&mut sessions).for_each_concurrent(PARALLEL, |session| async move {
            if session.lag > Some(0)
                && let Ok(counted) = one(admin, tenant, &session.client).await
            {
                *session = counted;
            }
        });
    tokio::time::timeout(limit, count).await.unwrap_or_default();
    sessions
}

pub(super) async fn one(admin: &Admin, tenant: TenantId, client: &str) -> Result<SessionView, Problem> {
    let ask = AdminRequest::SessionWithBacklog { tenant, client: client.into() };
    // `ask_of` sends the request to the shard that serves this client.
    match admin.request_for_client(tenant, client, ask).await.map_err(|_| Problem::slow())? {
        (AdminResponse::Session(info), peers) => {
            let mut session = view(admin, &info, peers.first().map_or("", |peer| peer));
            if let Some(connection) = &mut session.connection {
                connection.expires = connection
                    .expires
                    .or_else(|| super::client_certificates::expiry_of(admin, tenant, client));
            }
            Ok(session)
        }
        _ => Err(Problem::missing("session")),
    }
}

/// Returns a session.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/sessions/{client}", tag = "sessions",
    params(("tenant" = String, Path, description = "The tenant"), ("client" = String, Path, description = "Client id")),
    responses((status = 200, body = SessionView), (status = "4XX", body = Problem)))]
pub async fn read(
    caller: Caller,
    Names((tenant, client)): Names<(String, String)>,
) -> Result<Response, Problem> {
    let id = caller.tenant(&tenant)?;
    Ok(json_response(200, &one(&caller.admin, id, &client).await?))
}

/// Writes an audit record for an action on a session.
pub(super) async fn note(
    caller: &Caller,
    action: &'static str,
    tenant: &str,
    client: &str,
) -> Result<(), Problem> {
    caller.note_in(action, "session", (tenant, client)).await
}

/// Disconnects a client (MQTT 5: 0x98). Its session is treated as after any lost connection, and its will is
/// published.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/sessions/{client}/disconnect", tag = "sessions",
    params(("tenant" = String, Path, description = "The tenant"), ("client" = String, Path, description = "Client id")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub async fn disconnect(
    caller: Caller,
    Names((tenant, client)): Names<(String, String)>,
) -> Result<Response, Problem> {
    let id = caller.tenant(&tenant)?;
    caller.may_write()?;
    check_session(&caller, &client)?;
    one(&caller.admin, id, &client).await?;
    note(&caller, "disconnect", &tenant, &client).await?;
    let reason = Reason::ADMINISTRATIVE_ACTION;
    let ask = AdminRequest::Disconnect { tenant: id, client: client.as_str().into(), reason };
    match caller.admin.request_for_client(id, &client, ask).await.map_err(|_| Problem::slow())?.0 {
        AdminResponse::Done => Ok(done()),
        _ => Err(Problem::new(
            409,
            "not_connected",
            "this client is not connected",
            "its session can be deleted",
        )),
    }
}

/// Deletes the session of an offline client. A pending will is published.
#[utoipa::path(delete, path = "/api/v1/tenants/{tenant}/sessions/{client}", tag = "sessions",
    params(("tenant" = String, Path, description = "The tenant"), ("client" = String, Path, description = "Client id")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub async fn delete(
    caller: Caller,
    Names((tenant, client)): Names<(String, String)>,
) -> Result<Response, Problem> {
    let id = caller.tenant(&tenant)?;
    caller.may_write()?;
    if caller
        .admin
        .state()
        .of_tenant::<GroupObject>(&tenant)
        .any(|group| anchor_id(&group.value.name) == client)
    {
        return Err(Problem::new(
            409,
            "group",
            "this session holds a declared group",
            "delete the group instead",
        ));
    }
    crate::message_access::check_queue_delete(&caller, &client)?;
    one(&caller.admin, id, &client).await?;
    note(&caller, "delete", &tenant, &client).await?;
    let ask = AdminRequest::EndSession { tenant: id, client: client.as_str().into() };
    match caller.admin.request_for_client(id, &client, ask).await.map_err(|_| Problem::slow())?.0 {
        AdminResponse::Done => Ok(done()),
        AdminResponse::Busy => Err(Problem::new(
            409,
            "connected",
            "this client is connected, or was a moment ago",
            "disconnect it first, then delete its session",
        )),
        AdminResponse::Failed(result) => Err(Problem::not_stored(&result)),
        _ => Err(Problem::missing("session")),
    }
}

async fn subscriptions_of(
    admin: &Admin,
    tenant: TenantId,
    client: &str,
    after: Option<&str>,
    size: usize,
) -> Result<(Vec<SubscriptionView>, bool), Problem> {
    let ask = AdminRequest::Subscriptions {
        tenant,
        client: client.into(),
        after: after.map(Into::into),
        max: size as u32,
    };
    match admin.request_for_client(tenant, client, ask).await.map_err(|_| Problem::slow())?.0 {
        AdminResponse::Subscriptions { subscriptions, more } => {
            Ok((subscriptions.iter().map(|info| subscription_view(client, info)).collect(), more))
        }
        _ => Err(Problem::missing("session")),
    }
}

/// Lists a session's subscriptions, ordered by filter.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/sessions/{client}/subscriptions", tag = "sessions",
    params(("tenant" = String, Path, description = "The tenant"), ("client" = String, Path, description = "Client id"),
        SubscriptionQuery),
    responses((status = 200, body = Page<SubscriptionView>), (status = "4XX", body = Problem)))]
pub async fn subscriptions(
    caller: Caller,
    Names((tenant, client)): Names<(String, String)>,
    Params(query): Params<SubscriptionQuery>,
) -> Result<Response, Problem> {
    let id = caller.tenant(&tenant)?;
    check_session(&caller, &client)?;
    let size = page_size(query.limit)?;
    let (items, more) = subscriptions_of(&caller.admin, id, &client, query.after.as_deref(), size).await?;
    let next = items.last().filter(|_| more).map(|last| last.filter.clone());
    Ok(json_response(200, &Page { total: None, items, next }))
}

/// Lists all of a tenant's subscriptions, grouped by session. A short or empty page may still have a next
/// page. In a cluster the list covers all edges, and `missing` lists edges that did not respond.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/subscriptions", tag = "sessions",
    params(("tenant" = String, Path, description = "The tenant"), SubscriptionQuery),
    responses((status = 200, body = Page<SubscriptionView>), (status = "4XX", body = Problem)))]
pub async fn all_subscriptions(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(query): Params<SubscriptionQuery>,
) -> Result<Response, Problem> {
    let id = caller.tenant(&tenant)?;
    let size = page_size(query.limit)?;
    // The cursor has the form `SHARD.SLOT:FILTER`: a session, and the filter after which its list continues.
    let (at, mut after) = match query.after.as_deref().map(|text| text.split_once(':').unwrap_or((text, "")))
    {
        Some((at, filter)) => (Some(at), Some(filter).filter(|f| !f.is_empty()).map(str::to_owned)),
        None => (None, None),
    };
    let mut cursor = SessionCursor::read(at)?;
    let mut items: Vec<SubscriptionView> = Vec::new();
    for _ in 0..MAX_SHARD_REQUESTS {
        let (sessions, next) = page(&caller.admin, id, cursor, 1, &SessionFilter::default()).await?;
        if let Some(session) = sessions.first()
            && check_session(&caller, &session.client).is_ok()
        {
            let left = size - items.len();
            let found = subscriptions_of(&caller.admin, id, &session.client, after.as_deref(), left).await;
            // The session may have ended meanwhile.
            let (more_items, more) = found.unwrap_or_default();
            items.extend(more_items);
            if let (true, Some(last)) = (more, items.last()) {
                let next = format!("{}:{}", cursor.write(), last.filter);
                return Ok(json_response(200, &Page { total: None, items, next: Some(next) }));
            }
        }
        after = None;
        match next {
            None => return Ok(json_response(200, &Page { total: None, items, next: None })),
            Some(next) => cursor = next,
        }
        if items.len() >= size {
            break;
        }
    }
    Ok(json_response(200, &Page { total: None, items, next: Some(cursor.write()) }))
}
