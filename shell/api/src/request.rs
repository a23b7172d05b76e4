//! Sends a command over HTTP and waits for its reply, with Response Topic and Correlation Data (MQTT 5, 4.10).

use super::Routes;
use super::history::StoredMessage;
use super::publish::NewMessage;
use super::sender::{self, Sender};
use super::wire::{Body, Caller, Names, Params, json_response};
use crate::routing::routes;
use axum::response::Response;
use bytes::Bytes;
use mast_admin::node::http_clients::{Expected, Failure, Outcome, Publication, Reply};
use mast_base::model::problem::Problem;
use mast_core::codec::{Packet, Publish, Reason};
use mast_core::connector::Session;
use mast_runtime::accept::local::decode;
use serde::Deserialize;
use std::time::Duration;

const DEFAULT_TIMEOUT_SECS: u32 = 10;
/// The HTTP server ends a request after 30 seconds.
const MAX_TIMEOUT_SECS: u32 = 25;
const MAY_HAVE_ARRIVED: &str = "the device may have received the command";
const STOPPING: &str = "stopping";

#[derive(Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct RequestQuery {
    /// How long to wait, in seconds. The default is 10.
    #[param(minimum = 1, maximum = 25)]
    timeout: Option<u32>,
    /// Also accept a reply without Correlation Data, such as that of an MQTT 3 device.
    uncorrelated: Option<bool>,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(send_request))
}

/// A command that has passed its checks.
struct Exchange<'a> {
    sender: Sender<'a>,
    command: Publication,
    expected: Expected,
    timeout: Duration,
}

impl<'a> Exchange<'a> {
    fn new(
        caller: &'a Caller,
        tenant: &'a str,
        query: &RequestQuery,
        mut message: NewMessage,
    ) -> Result<Exchange<'a>, Problem> {
        let sender = Sender::new(caller, tenant)?;
        let seconds = query.timeout.unwrap_or(DEFAULT_TIMEOUT_SECS);
        if !(1..=MAX_TIMEOUT_SECS).contains(&seconds) {
            return Err(Problem::invalid(
                format!("timeout must be 1 to {MAX_TIMEOUT_SECS} seconds"),
                "subscribe to the replies of a slower command",
            )
            .at("timeout"));
        }
        let topic = message.prepare_request(seconds)?;
        if query.uncorrelated == Some(true) {
            super::service_access::check_uncorrelated(caller, tenant, &topic)?;
        }
        let correlation = mast_admin::access::tokens::generate_id().map_err(|_| Problem::no_random())?;
        let command = sender.check(message.packet(Some(correlation.as_bytes()))?)?;
        let expected = Expected {
            follows_command: topic == message.topic,
            topic,
            correlation,
            accepts_uncorrelated: query.uncorrelated == Some(true),
        };
        Ok(Exchange { sender, command, expected, timeout: Duration::from_secs(seconds.into()) })
    }

    /// Returns the PUBLISH packet of the reply, and counts the outcome.
    async fn run(self, caller: &Caller) -> Result<Bytes, Problem> {
        let Exchange { sender, command, expected, timeout } = self;
        let topic = expected.topic.clone();
        let ended = tokio::select! {
            ended = tokio::time::timeout(timeout, send_and_wait(&sender, &command, expected)) => ended.unwrap_or(Ok(None)),
            problem = sender.access_lost() => Err(problem),
        };
        let has_reply = matches!(ended, Ok(Some(_)));
        let sent = command.finish();
        // A caller that has lost its access since the last check does not get the reply.
        let ended = sender.recheck().and(ended);
        if let Err(failure) = sent
            && failure != Failure::Unconfirmed
        {
            let problem = sender::explain(failure, &ended.err().unwrap_or_else(sender::not_sent_in_time));
            sender::count(caller, Some(&problem));
            return Err(problem);
        }
        let counts = &caller.admin.http_clients;
        counts.count(if has_reply || sent.is_ok() { Outcome::Published } else { Outcome::Unconfirmed });
        counts.count(if has_reply { Outcome::Replied } else { Outcome::NoReply });
        ended.map_err(ended_early)?.ok_or_else(|| no_reply(&topic))
    }
}

/// `None` if no reply can arrive any more.
async fn send_and_wait(
    sender: &Sender<'_>,
    command: &Publication,
    expected: Expected,
) -> Result<Option<Bytes>, Problem> {
    let mut reply = sender.client().expect_reply(command, expected).await.map_err(sender::refused)?;
    tokio::select! {
        early = &mut reply => return packet_of(early.ok()),
        () = sender.client().publish(std::slice::from_ref(command)) => {}
    }
    match command.finish() {
        Ok(()) | Err(Failure::Unconfirmed) => packet_of(reply.await.ok()),
        Err(Failure::Refused(_) | Failure::NotSent) => Ok(None),
    }
}

fn packet_of(reply: Option<Reply>) -> Result<Option<Bytes>, Problem> {
    if let Some(Err(Reason::SERVER_SHUTTING_DOWN | Reason::USE_ANOTHER_SERVER)) = reply {
        let hint = "repeat the command later or on another edge, if it is safe to repeat";
        return Err(Problem::new(503, STOPPING, "this node is stopping or draining", hint));
    }
    Ok(reply.and_then(Result::ok))
}

/// A proxy could take a 5xx status for a failure of the broker, and send the command again.
fn no_reply(topic: &str) -> Problem {
    let hint = "check that the device is connected, may publish to that topic and returns the Correlation Data; for one that does not return it, set uncorrelated (--uncorrelated)";
    Problem::new(424, "no_reply", format!("no reply arrived on {topic}; {MAY_HAVE_ARRIVED}"), hint)
}

/// The error of a request whose command has gone out. The status and code of a refusal would say that it has not.
fn ended_early(cause: Problem) -> Problem {
    if cause.code == STOPPING {
        return Problem { message: format!("{}; {MAY_HAVE_ARRIVED}", cause.message), ..cause };
    }
    let what = format!("the caller lost its access while it waited; {MAY_HAVE_ARRIVED}");
    let hint =
        "check the caller's permissions and the tenant; repeat the command only if it is safe to repeat";
    Problem::new(424, "no_reply", what, hint)
}

fn view(packet: &[u8]) -> Option<StoredMessage> {
    let Packet::Publish(reply) = decode(packet)? else { return None };
    let (_, payload) = Session::travelling_parts(&reply);
    Some(StoredMessage::of_packet(&Publish { payload, ..reply }))
}

/// Publishes a command and returns its reply. `response_topic` defaults to the topic followed by `/reply`, and `expires_in`
/// to the timeout, so that an offline device does not receive the command later. Without a reply, the status is 424.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/request", tag = "messages", request_body = NewMessage,
    params(("tenant" = String, Path, description = "The tenant"), RequestQuery),
    responses((status = 200, body = StoredMessage), (status = "4XX", body = Problem)))]
async fn send_request(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(query): Params<RequestQuery>,
    Body(message): Body<NewMessage>,
) -> Result<Response, Problem> {
    let exchange = Exchange::new(&caller, &tenant, &query, message)
        .inspect_err(|problem| sender::count(&caller, Some(problem)))?;
    let packet = exchange.run(&caller).await?;
    // The status 429 would say that the command was not published.
    let _reserved = crate::fair_use::reserve_reply(&caller, packet.len()).map_err(|problem| {
        let what = format!("the device replied, but its reply was discarded: {}", problem.message);
        Problem { status: 424, code: "reply_discarded", message: what, ..problem }
    })?;
    crate::fair_use::encode_payloads(packet.len(), move || json_response(200, &view(&packet))).await
}
