//! The tree of a tenant's retained topics, one level at a time.

use super::Routes;
use super::retained::{PROTOCOL_LIMITS, scan};
use super::wire::{Caller, Names, Page, Params, Part, json_response, page_of};
use crate::message_access::MessageAccess;
use crate::routing::routes;
use axum::response::Response;
use mast_base::model::problem::Problem;
use mast_core::topic::{RetainedCursor, check_name};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

#[derive(Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct LevelQuery {
    /// The parent's topic followed by `/`. Absent: the first level, without the topics that start with `$`.
    prefix: Option<String>,
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// `next` of the previous page.
    after: Option<String>,
}

#[derive(Default, Serialize, ToSchema)]
struct TopicView {
    topic: String,
    /// The payload size of its own retained message, if it has one.
    size: Option<usize>,
    /// The number of retained messages below it.
    descendants: u64,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_topics))
}

pub(super) fn check_topic(topic: &str, field: &'static str) -> Result<(), Problem> {
    if check_name(topic, &PROTOCOL_LIMITS).is_err() || topic.contains('\0') {
        return Err(Problem::invalid(
            format!("{field} is not a valid topic name"),
            "use an MQTT topic without wildcards",
        )
        .at(field));
    }
    Ok(())
}

/// Lists the children of a topic that have retained messages at or below them.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/topics", tag = "retained",
    params(("tenant" = String, Path, description = "The tenant"), LevelQuery),
    responses((status = 200, body = Page<TopicView>), (status = "4XX", body = Problem)))]
async fn list_topics(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(query): Params<LevelQuery>,
) -> Result<Response, Problem> {
    let (id, prefix) = (caller.tenant(&tenant)?, query.prefix.unwrap_or_default());
    check_topic(&format!("{prefix}x"), "prefix")?;
    if !prefix.is_empty() && !prefix.ends_with('/') {
        return Err(Problem::invalid("prefix must end with /", "append / to the parent's topic").at("prefix"));
    }
    let (mut next, mut children) =
        (Some(Box::new(RetainedCursor::new(&format!("{prefix}#")))), BTreeMap::<String, TopicView>::new());
    let access = MessageAccess::of(&caller, id)?;
    while let Some(cursor) = next {
        let messages;
        (messages, next) = scan(&caller.admin, id, cursor, u32::MAX).await?;
        for message in messages.iter().filter(|message| access.may_read(message)) {
            match message.topic().strip_prefix(&prefix).map(|rest| rest.split_once('/').ok_or(rest)) {
                Some(Ok((level, _))) => children.entry(level.to_owned()).or_default().descendants += 1,
                Some(Err(level)) => {
                    children.entry(level.to_owned()).or_default().size = Some(message.payload().len())
                }
                None => {}
            }
        }
    }
    // The cursor gets a `/` prefix, because a level can be empty and a cursor cannot.
    let children = children.into_iter().map(|(level, child)| {
        (format!("/{level}"), TopicView { topic: format!("{prefix}{level}"), ..child })
    });
    Ok(json_response(200, &page_of(children, &Part { limit: query.limit, after: query.after })?))
}
