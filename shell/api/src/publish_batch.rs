//! Publishes many messages, into any of the caller's tenants, in one request.

use super::Routes;
use super::publish::NewMessage;
use super::sender::{self, Sender};
use super::wire::{Body, Caller, json_response};
use crate::routing::routes;
use axum::response::Response;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use mast_admin::node::request_pools::RequestCharges;
use mast_base::model::problem::Problem;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use utoipa::ToSchema;

const MAX_MESSAGES: usize = 1000;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct MessageBatch {
    /// Up to 1,000. Each is validated by itself.
    #[schema(value_type = Vec<BatchMessage>)]
    messages: Vec<Value>,
}

/// A message, as for a single publish, and its tenant.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct BatchMessage {
    /// The default is the caller's tenant. A global caller must name one.
    tenant: Option<String>,
    topic: String,
    #[serde(default)]
    payload: String,
    /// `payload` is in base64.
    #[serde(default)]
    base64: bool,
    /// The default is 1.
    #[schema(maximum = 2)]
    qos: Option<u8>,
    #[serde(default)]
    retain: bool,
    /// The Message Expiry Interval, in seconds.
    expires_in: Option<u32>,
    content_type: Option<String>,
    response_topic: Option<String>,
    #[serde(default)]
    user_properties: BTreeMap<String, String>,
}

#[derive(Serialize, ToSchema)]
struct BatchResults {
    published: usize,
    failed: usize,
    /// One for each message, in the same order.
    results: Vec<MessageResult>,
}

#[derive(Serialize, ToSchema)]
struct MessageResult {
    /// The status of a single publish of this message: 204 if it was published.
    status: u16,
    /// With the code `unconfirmed`, the message may still be published. With any other, it is not.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Problem>,
}

/// A message's position in the batch, and its PUBLISH packet.
struct Encoded {
    index: usize,
    packet: Vec<u8>,
}

/// The errors, by position in the batch.
type Errors = BTreeMap<usize, Problem>;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(publish_batch))
}

/// Returns a message's tenant and its packet.
fn parse(caller: &Caller, value: Value) -> Result<(String, Vec<u8>), Problem> {
    let given: BatchMessage = serde_json::from_value(value).map_err(|error| {
        let hint = "send JSON as /api/v1/openapi.json describes it";
        Problem::new(400, "body", format!("invalid message: {error}"), hint)
    })?;
    let tenant = given.tenant.or_else(|| caller.tenant.clone()).ok_or_else(|| {
        Problem::invalid("the message names no tenant", "add tenant to every message").at("tenant")
    })?;
    let message = NewMessage {
        topic: given.topic,
        payload: given.payload,
        base64: given.base64,
        qos: given.qos,
        retain: given.retain,
        expires_in: given.expires_in,
        content_type: given.content_type,
        response_topic: given.response_topic,
        user_properties: given.user_properties,
    };
    Ok((tenant, message.packet(None)?))
}

/// The charges of a global caller's batch. They pass from tenant to tenant, because only its body names them.
fn movable_charges(caller: &Caller) -> Option<&RequestCharges> {
    caller.charges.as_deref().filter(|_| caller.tenant.is_none())
}

fn admit<'a>(caller: &'a Caller, tenant: &'a str) -> Result<Sender<'a>, Problem> {
    let sender = Sender::new(caller, tenant)?;
    if let Some(charges) = movable_charges(caller) {
        charges.check_share(tenant)?;
    }
    Ok(sender)
}

async fn publish_into(sender: Sender<'_>, messages: Vec<Encoded>) -> Errors {
    let mut errors = Errors::new();
    let mut indexes = Vec::new();
    let mut publications = Vec::new();
    for Encoded { index, packet } in messages {
        match sender.check(packet) {
            Ok(publication) => {
                indexes.push(index);
                publications.push(publication);
            }
            Err(problem) => {
                errors.insert(index, problem);
            }
        }
    }
    let results = sender.publish(&publications).await;
    errors
        .extend(indexes.into_iter().zip(results).filter_map(|(index, result)| Some((index, result.err()?))));
    errors
}

/// Publishes up to 1,000 messages, and returns a result for each. It is not atomic: a bad message does not stop the others.
/// Messages with the same tenant, topic and QoS keep their order.
#[utoipa::path(post, path = "/api/v1/publish", tag = "messages", request_body = MessageBatch,
    responses((status = 200, body = BatchResults), (status = "4XX", body = Problem)))]
async fn publish_batch(caller: Caller, Body(batch): Body<MessageBatch>) -> Result<Response, Problem> {
    let count = batch.messages.len();
    if count > MAX_MESSAGES {
        let message =
            format!("nothing was published: the batch has {count} messages, and the limit is {MAX_MESSAGES}");
        return Err(Problem::invalid(message, "split the batch").at("messages"));
    }
    let mut errors = Errors::new();
    let mut by_tenant = BTreeMap::<String, Vec<Encoded>>::new();
    for (index, value) in batch.messages.into_iter().enumerate() {
        match parse(&caller, value) {
            Ok((tenant, packet)) => by_tenant.entry(tenant).or_default().push(Encoded { index, packet }),
            Err(problem) => {
                errors.insert(index, problem);
            }
        }
    }
    // The tenants run side by side, so that one tenant's rate limit does not delay another's messages.
    let mut tenants = Vec::new();
    let mut running = FuturesOrdered::new();
    // All are admitted before the first transfer, which would count the batch itself against a tenant's share.
    for (tenant, messages) in &mut by_tenant {
        match admit(&caller, tenant) {
            Ok(sender) => {
                tenants.push(tenant.as_str());
                running.push_back(publish_into(sender, std::mem::take(messages)));
            }
            Err(problem) => errors.extend(messages.iter().map(|message| (message.index, problem.clone()))),
        }
    }
    for tenant in tenants {
        // The first tenant that has not finished is charged for the wait.
        if let Some(charges) = movable_charges(&caller) {
            charges.transfer(tenant);
        }
        let tenant_errors = running.next().await;
        errors.extend(tenant_errors.unwrap_or_default());
    }
    let failed = errors.len();
    let mut results = Vec::with_capacity(count);
    for index in 0..count {
        let error = errors.remove(&index);
        sender::count(&caller, error.as_ref());
        results.push(MessageResult { status: error.as_ref().map_or(204, |problem| problem.status), error });
    }
    Ok(json_response(200, &BatchResults { published: count - failed, failed, results }))
}
