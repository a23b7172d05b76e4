//! The route that reads a stream's history.

use super::Routes;
use super::origin::OriginView;
use super::retained::PROTOCOL_LIMITS;
use super::wire::{Caller, Names, Params, json_response, page_size};
use crate::history_cursor::{Cursor, OPEN_END};
use crate::message_access::MessageAccess;
use crate::routing::routes;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mast_admin::Admin;
use mast_base::model::declared::StreamObject;
use mast_base::model::problem::Problem;
use mast_base::timestamp::rfc3339;
use mast_core::codec::Publish;
use mast_core::codec::{Place, Props};
use mast_core::history::is_log_start;
use mast_core::history::{Start, StartError, parse_time};
use mast_core::message::Message;
use mast_core::time::Wall;
use mast_core::topic;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::Instant;
use utoipa::{IntoParams, ToSchema};

/// A request reads no further once its messages have this size.
const ENOUGH_BYTES: usize = 256 << 10;
/// How long a request looks for messages before it returns a short or empty page.
const MAX_SEARCH_TIME: Duration = Duration::from_secs(2);

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct HistoryQuery {
    /// A topic or filter. One stream must hold all its topics.
    filter: String,
    /// An age such as `2h`, an ISO 8601 time, epoch milliseconds, a position or `earliest`, the default.
    since: Option<String>,
    /// An age or a time. Later messages are left out. Default: the time of the first page's request.
    until: Option<String>,
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// `next` of the previous page. It replaces `since` and `until`.
    after: Option<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct HistoryView {
    /// Oldest first. A page can be short or empty although `next` is set.
    pub items: Vec<StoredMessage>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// On the last page of a request without `until`: a later read or a `$since` subscription can continue from here.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<String>,
    /// The history is complete from this time on, in milliseconds since the epoch.
    pub begins: u64,
    /// Messages were asked for that are older than the history, were evicted during the read, or were lost in a restore.
    pub incomplete: bool,
    /// The messages that were left out because a node rule denies them to the caller.
    #[serde(default)]
    #[schema(required)]
    pub withheld: u64,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct StoredMessage {
    pub topic: String,
    pub qos: u8,
    /// In base64.
    pub payload: String,
    pub content_type: Option<String>,
    /// Each as a name and a value.
    pub user_properties: Vec<Vec<String>>,
    pub origin: Option<OriginView>,
}

impl StoredMessage {
    fn of(message: &Message) -> StoredMessage {
        let props = Props::parse(message.props(), Place::Publish).unwrap_or(Props::EMPTY);
        let packet = Publish {
            dup: false,
            qos: message.qos,
            retain: false,
            topic: message.topic(),
            packet_id: 0,
            props,
            payload: message.payload(),
        };
        StoredMessage { origin: message.origin().map(OriginView::from), ..StoredMessage::of_packet(&packet) }
    }

    pub(super) fn of_packet(Publish { topic, qos, payload, props, .. }: &Publish<'_>) -> StoredMessage {
        StoredMessage {
            topic: (*topic).to_owned(),
            qos: *qos as u8,
            payload: STANDARD.encode(payload),
            content_type: props.content_type().map(str::to_owned),
            user_properties: props
                .user_properties()
                .map(|(name, value)| vec![name.to_owned(), value.to_owned()])
                .collect(),
            origin: None,
        }
    }
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(read_history))
}

/// The stream that holds all topics of a filter.
pub(super) fn stream_of(admin: &Admin, tenant: &str, filter: &str) -> Result<StreamObject, Problem> {
    let state = admin.state();
    let found =
        state.of_tenant::<StreamObject>(tenant).find(|stream| topic::covers(&stream.value.filter, filter));
    found.map(|stream| stream.value.clone()).ok_or_else(|| no_stream(tenant, filter))
}

pub(super) fn no_stream(tenant: &str, filter: &str) -> Problem {
    let hint = "`mast stream list` shows the streams; a new one keeps messages from its creation on";
    Problem::new(409, "no_stream", format!("no stream of tenant {tenant} holds all topics of {filter}"), hint)
}

/// The time from which a stream's history is complete.
pub(super) fn oldest(admin: &Admin, stream: &StreamObject) -> Wall {
    admin.history_start(&admin.shard_config.policy_of(stream))
}

pub(super) fn invalid_start(field: &'static str, text: &str, error: StartError) -> Problem {
    Problem::invalid(format!("invalid {field} `{}`: {error}", text.escape_debug()), "see docs/history.md")
        .at(field)
}

/// The time to which a rewind goes. One before the history is refused, because the result would have a gap.
pub(super) fn rewind_time(admin: &Admin, text: &str, oldest: Wall) -> Result<Wall, Problem> {
    match Start::parse(text, Wall(admin.now())).map_err(|error| invalid_start("to", text, error))? {
        Start::Earliest => Ok(oldest),
        Start::Time(time) if time >= oldest => Ok(time),
        Start::Time(_) => {
            let message = format!("the history begins only at {}", rfc3339(oldest.0));
            Err(Problem::new(409, "too_old", message, "choose a later time, or `earliest`").at("to"))
        }
        _ => Err(Problem::invalid(
            "a rewind needs a time, not a position",
            "give an age, a time or `earliest`",
        )
        .at("to")),
    }
}

/// The cursor of a first page, and whether its start is older than the history or precedes a gap.
fn first_cursor(
    admin: &Admin,
    query: &HistoryQuery,
    stream: &StreamObject,
    begins: Wall,
) -> Result<(Cursor, bool), Problem> {
    let now = Wall(admin.now());
    let until = match query.until.as_deref() {
        Some(text) => {
            parse_time(text, now).ok_or_else(|| invalid_start("until", text, StartError::Malformed))?
        }
        // Nothing that was read is left out, so that the final position has no gap.
        None => OPEN_END,
    };
    let text = query.since.as_deref().unwrap_or("earliest");
    match Start::parse(text, now).map_err(|error| invalid_start("since", text, error))? {
        Start::Time(time) if time > until => {
            Err(Problem::invalid("`since` is later than `until`", "swap the two times").at("since"))
        }
        Start::Time(time) => {
            Ok((Cursor::new(time.max(begins), until), time < begins || stream.has_gap_since(time)))
        }
        Start::After(_) if is_log_start(text) => {
            Ok((Cursor::new(begins, until), stream.created < begins.0 || stream.has_gap_since(begins)))
        }
        Start::After(position) => {
            let streams = Vec::from_iter(
                admin.state().of_tenant::<StreamObject>(&stream.tenant).map(|stored| stored.value.identity()),
            );
            if !stream.identity().accepts(text, streams.iter()) {
                return Err(invalid_start("since", text, StartError::Position));
            }
            Ok((Cursor::new(Wall(stream.created), until).after(position), false))
        }
        _ => Ok((Cursor::new(begins, until), stream.has_gap_since(begins))),
    }
}

/// Reads the messages that a stream holds for a topic or filter. Expired messages are left out.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/history", tag = "history",
    params(("tenant" = String, Path, description = "The tenant"), HistoryQuery),
    responses((status = 200, body = HistoryView), (status = "4XX", body = Problem)))]
async fn read_history(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(query): Params<HistoryQuery>,
) -> Result<Response, Problem> {
    let (admin, id, size) = (&caller.admin, caller.tenant(&tenant)?, page_size(query.limit)?);
    if let Err(error) = topic::check_filter(&query.filter, &PROTOCOL_LIMITS) {
        return Err(Problem::invalid(format!("invalid filter: {}", error.why()), "use an MQTT topic filter")
            .at("filter"));
    }
    let stream = stream_of(admin, &tenant, &query.filter)?;
    if query.after.is_none() {
        admin.note_evictions().await;
    }
    let begins = oldest(admin, &stream);
    let (mut cursor, mut incomplete) = match query.after.as_deref() {
        Some(text) => (Cursor::parse(text, &stream)?, false),
        None => first_cursor(admin, &query, &stream, begins)?,
    };
    let deadline = Instant::now() + MAX_SEARCH_TIME;
    let mut messages = Vec::new();
    let mut bytes = 0;
    let mut withheld = 0;
    let access = MessageAccess::of(&caller, id)?;
    let last = loop {
        let mut page = cursor.read(admin, (id, &stream), &query.filter, size - messages.len()).await?;
        incomplete |= page.has_gap;
        withheld += access.withhold(&mut page.messages);

        bytes += page.messages.iter().map(|message| message.size()).sum::<usize>();
        messages.append(&mut page.messages);
        if page.is_last || messages.len() >= size || bytes >= ENOUGH_BYTES || Instant::now() >= deadline {
            break page;
        }
    };
    let view = HistoryView {
        items: Vec::new(),
        next: (!last.is_last).then(|| cursor.format(&stream)),
        position: (last.is_last && cursor.is_open_ended()).then(|| stream.identity().format(&last.upto)),
        begins: begins.0,
        incomplete,
        withheld,
    };
    crate::fair_use::encode_payloads(bytes, move || {
        let items = messages.iter().map(|message| StoredMessage::of(message)).collect();
        json_response(200, &HistoryView { items, ..view })
    })
    .await
}
