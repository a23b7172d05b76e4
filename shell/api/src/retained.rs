//! Routes that list, read and delete a tenant's retained messages.

use super::Routes;
use super::origin::OriginView;
use super::wire::{Caller, Names, Page, Params, bad_cursor, done, json_response, page_size};
use crate::message_access::MessageAccess;
use crate::routing::routes;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mast_admin::Admin;
use mast_base::model::problem::Problem;
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::ids::TenantId;
use mast_core::message::Message;
use mast_core::timeline::Period;
use mast_core::topic::{Limits, RetainedCursor, check_filter, check_name};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// After this many shard requests, a list request returns the matches that it has, if any.
const MAX_SHARD_REQUESTS: usize = 64;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);
/// Topic limits that allow everything that MQTT does.
pub(super) const PROTOCOL_LIMITS: Limits =
    Limits { max_bytes: 65_535, max_levels: 65_535, max_plus: u16::MAX };

/// A retained message, without its payload.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RetainedView {
    pub topic: String,
    pub qos: u8,
    /// The payload size, in bytes.
    pub size: usize,
    /// The expiry time, in milliseconds since the epoch. Absent if it never expires.
    pub expires: Option<u64>,
}

/// A retained message.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RetainedMessage {
    #[serde(flatten)]
    pub about: RetainedView,
    /// In base64.
    pub payload: String,
}

/// A retained message with its origin.
#[derive(Serialize, utoipa::ToSchema)]
struct RetainedDetails {
    #[serde(flatten)]
    message: RetainedMessage,
    /// Null if the message was stored without one.
    origin: Option<OriginView>,
}

/// The filter and paging for the list of retained messages.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct RetainedQuery {
    /// A topic filter. Default: `#`.
    filter: Option<String>,
    /// The page size: 1 to 1000.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// `next` of the previous page.
    after: Option<String>,
}

/// Selects one topic.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct TopicQuery {
    topic: String,
}

fn view(message: &Message, clock: Period) -> RetainedView {
    RetainedView {
        topic: message.topic().to_owned(),
        qos: message.qos as u8,
        size: message.payload().len(),
        expires: message.expires.map(|at| clock.system_time(at).0),
    }
}

pub(super) async fn scan(
    admin: &Admin,
    tenant: TenantId,
    cursor: Box<RetainedCursor>,
    max: u32,
) -> Result<(Vec<Arc<Message>>, Option<Box<RetainedCursor>>), Problem> {
    let response =
        admin.shard_rpc().request_home(tenant, AdminRequest::Retained { tenant, cursor, max }).await;
    match response.map_err(|_| Problem::slow())?.0 {
        AdminResponse::Retained { messages, next } => Ok((messages, next)),
        _ => Err(Problem::missing("tenant")),
    }
}

/// Makes the writes that other edges have acknowledged visible.
async fn catch_up(admin: &Admin, tenant: TenantId, filter: &str) -> Result<(), Problem> {
    match tokio::time::timeout(CATCH_UP_TIMEOUT, admin.control.store().catch_up(tenant, filter)).await {
        Ok(true) => Ok(()),
        _ => Err(Problem::slow()),
    }
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list)).routes(routes!(read, delete))
}

/// Lists a tenant's retained messages that match a topic filter, ordered by topic.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/retained", tag = "retained",
    params(("tenant" = String, Path, description = "The tenant"), RetainedQuery),
    responses((status = 200, body = Page<RetainedView>), (status = "4XX", body = Problem)))]
pub async fn list(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(query): Params<RetainedQuery>,
) -> Result<Response, Problem> {
    let id = caller.tenant(&tenant)?;
    let size = page_size(query.limit)?;
    let filter = query.filter.as_deref().unwrap_or("#");
    if check_filter(filter, &PROTOCOL_LIMITS).is_err() {
        return Err(Problem::invalid(
            "filter is not a valid topic filter",
            "use an MQTT topic filter, as in SUBSCRIBE",
        ));
    }
    let mut cursor = RetainedCursor::new(filter);
    if let Some(after) = &query.after {
        check_name(after, &PROTOCOL_LIMITS).map_err(|_| bad_cursor())?;
        cursor = cursor.behind(after);
    } else {
        catch_up(&caller.admin, id, filter).await?;
    }
    let clock = caller.admin.timeline().current();
    let mut cursor = Box::new(cursor);
    let mut items: Vec<RetainedView> = Vec::new();
    let access = MessageAccess::of(&caller, id)?;
    for requests in 1.. {
        let max = (size - items.len()) as u32;
        let (messages, next) = scan(&caller.admin, id, cursor, max).await?;
        items.extend(
            messages.iter().filter(|message| access.may_read(message)).map(|message| view(message, clock)),
        );
        match next {
            None => return Ok(json_response(200, &Page { total: None, items, next: None })),
            Some(next) => cursor = next,
        }
        if items.len() >= size || (requests >= MAX_SHARD_REQUESTS && !items.is_empty()) {
            break;
        }
    }
    // The page is full, or the scan reached its request limit. The next page continues after the last match.
    let next = items.last().map(|last| last.topic.clone());
    Ok(json_response(200, &Page { total: None, items, next }))
}

async fn find(admin: &Admin, tenant: TenantId, topic: &str) -> Result<Arc<Message>, Problem> {
    // Earlier releases stored presence topics with control characters.
    let is_presence = topic.starts_with("$presence/") && !topic.contains(['+', '#', '\0']);
    if !is_presence && check_name(topic, &PROTOCOL_LIMITS).is_err() {
        return Err(Problem::invalid(
            "topic is not a valid topic name",
            "use an MQTT topic name, as in PUBLISH",
        ));
    }
    catch_up(admin, tenant, topic).await?;
    let (messages, _) = scan(admin, tenant, Box::new(RetainedCursor::new(topic)), 1).await?;
    messages.into_iter().next().ok_or_else(|| Problem::missing("retained message"))
}

/// Returns the retained message of a topic, with its payload.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/retained/message", tag = "retained",
    params(("tenant" = String, Path, description = "The tenant"), TopicQuery),
    responses((status = 200, body = RetainedDetails), (status = "4XX", body = Problem)))]
pub async fn read(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(query): Params<TopicQuery>,
) -> Result<Response, Problem> {
    let id = caller.tenant(&tenant)?;
    let access = MessageAccess::of(&caller, id)?;
    access.check_read(&query.topic)?;
    let message = find(&caller.admin, id, &query.topic).await?;
    if !access.may_read(&message) {
        return Err(Problem::missing("retained message"));
    }
    let about = view(&message, caller.admin.timeline().current());
    crate::fair_use::encode_payloads(message.size(), move || {
        let payload = STANDARD.encode(message.payload());
        let origin = message.origin().map(OriginView::from);
        json_response(200, &RetainedDetails { message: RetainedMessage { about, payload }, origin })
    })
    .await
}

/// Removes the retained message of a topic, as an empty retained publish does.
#[utoipa::path(delete, path = "/api/v1/tenants/{tenant}/retained/message", tag = "retained",
    params(("tenant" = String, Path, description = "The tenant"), TopicQuery),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub async fn delete(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(query): Params<TopicQuery>,
) -> Result<Response, Problem> {
    let id = caller.tenant(&tenant)?;
    caller.may_write()?;
    MessageAccess::of(&caller, id)?.check_retained_delete(&query.topic)?;
    find(&caller.admin, id, &query.topic).await?;
    if query.topic.starts_with("$SYS/") {
        return Err(Problem::invalid(
            "this message is published by the broker",
            "it is republished periodically",
        ));
    }
    let (who, topic) = (caller.who.clone(), query.topic);
    let audited_topic = topic.clone();
    caller
        .requester()
        .change(|admin| async move {
            let mut batch = admin.batch(&who);
            batch.note("delete", format!("retained/{tenant}/{audited_topic}"), Some(&tenant))?;
            admin.commit(batch).await
        })
        .await?;
    let ask = AdminRequest::RemoveRetained { tenant: id, topic: topic.as_str().into() };
    match caller.admin.shard_rpc().request_home(id, ask).await.map_err(|_| Problem::slow())?.0 {
        AdminResponse::Done => Ok(done()),
        AdminResponse::Failed(result) => Err(Problem::not_stored(&result)),
        _ => Err(Problem::missing("retained message")),
    }
}
