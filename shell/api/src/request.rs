//! Sends a command over HTTP and waits for its reply, with Response Topic and Correlation Data (MQTT 5, 4.10).

use super::Routes;
use super::history::StoredMessage;
use super::publish::{self, NewMessage};
use super::wire::{Body, Caller, Names, Params, answer};
use axum::response::Response;
use bytes::Bytes;
use mast_base::model::problem::Problem;
use mast_core::codec::{Ack, FiltersBuf, Packet, Props, Reason, SubOptions, Subscribe};
use mast_core::message::QoS;
use mast_runtime::accept::local::{LocalClient, decode, encode};
use serde::Deserialize;
use std::io;
use std::time::Duration;
use utoipa_axum::routes;

const DEFAULT_TIMEOUT_SECS: u32 = 10;
/// The HTTP server ends a request after 30 seconds.
const MAX_TIMEOUT_SECS: u32 = 25;
const INTERRUPTIONS: [Reason; 5] = [
    Reason::USE_ANOTHER_SERVER,
    Reason::SERVER_SHUTTING_DOWN,
    Reason::SERVER_BUSY,
    Reason::ADMINISTRATIVE_ACTION,
    Reason::UNSPECIFIED_ERROR,
];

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

struct Exchange {
    client: LocalClient,
    correlation: String,
    accepts_uncorrelated: bool,
    is_sent: bool,
}

fn subscribe_packet(topic: &str) -> io::Result<Vec<u8>> {
    let options = SubOptions { no_local: true, retain_handling: 2, ..SubOptions::new(QoS::AtLeastOnce) };
    let mut filters = FiltersBuf::new();
    filters.push(topic, options).map_err(|_| io::ErrorKind::InvalidInput)?;
    encode(&Packet::Subscribe(Subscribe { packet_id: 1, props: Props::EMPTY, filters: filters.as_filters() }))
}

impl Exchange {
    /// Returns the PUBLISH packet of the reply, or the reason for which the broker refused a step.
    async fn run(&mut self, response_topic: &str, command: &[u8]) -> io::Result<Result<Bytes, Reason>> {
        loop {
            let packet = self.client.receive().await?;
            let decoded = decode(&packet).ok_or(io::ErrorKind::InvalidData)?;
            // That does not say whether the command was delivered.
            if self.is_sent
                && matches!(&decoded, Packet::Disconnect(end) if INTERRUPTIONS.contains(&end.reason))
            {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
            if let Some(reason) = publish::reason_in(&decoded).filter(|reason| reason.is_error()) {
                return Ok(Err(reason));
            }
            match decoded {
                Packet::ConnAck(_) => self.client.send(&subscribe_packet(response_topic)?).await?,
                Packet::SubAck(_) => {
                    self.is_sent = true;
                    self.client.send(command).await?;
                }
                Packet::Publish(reply) => {
                    if reply.qos > QoS::AtMostOnce {
                        let ack =
                            Ack { packet_id: reply.packet_id, reason: Reason::SUCCESS, props: Props::EMPTY };
                        self.client.send(&encode(&Packet::PubAck(ack))?).await?;
                    }
                    let data = reply.props.correlation_data();
                    if self.is_sent
                        && data.map_or(self.accepts_uncorrelated, |data| data == self.correlation.as_bytes())
                    {
                        return Ok(Ok(packet));
                    }
                }
                _ => {}
            }
        }
    }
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
    Body(mut message): Body<NewMessage>,
) -> Result<Response, Problem> {
    let tenant = caller.tenant(&tenant)?;
    let seconds = query.timeout.unwrap_or(DEFAULT_TIMEOUT_SECS);
    if !(1..=MAX_TIMEOUT_SECS).contains(&seconds) {
        return Err(Problem::invalid(
            format!("timeout must be 1 to {MAX_TIMEOUT_SECS} seconds"),
            "subscribe to the replies of a slower command",
        )
        .at("timeout"));
    }
    let response_topic = message.prepare_request(seconds)?;
    let correlation = mast_admin::access::tokens::generate_id().map_err(|_| Problem::no_random())?;
    let command = message.packet(Some(correlation.as_bytes()))?;
    let client = publish::connect(&caller, tenant, 0).map_err(|error| publish::interrupted(&error))?;
    let mut exchange = Exchange {
        client,
        correlation,
        accepts_uncorrelated: query.uncorrelated == Some(true),
        is_sent: false,
    };
    let result =
        tokio::time::timeout(Duration::from_secs(seconds.into()), exchange.run(&response_topic, &command))
            .await;
    publish::disconnect(exchange.client).await;
    let packet = match result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(reply) => reply.map_err(publish::refused)?,
        Err(error) if !exchange.is_sent => return Err(publish::interrupted(&error)),
        Err(_) => {
            let what =
                format!("no reply arrived on {response_topic}; the device may have received the command");
            let hint = "check that the device is connected, may publish to that topic and returns the Correlation Data; for one that does not return it, set uncorrelated (--uncorrelated)";
            // A proxy could take a 5xx status for a failure of the broker, and send the command again.
            return Err(Problem::new(424, "no_reply", what, hint));
        }
    };
    let respond = move |packet: Bytes| match decode(&packet) {
        Some(Packet::Publish(reply)) => Some(StoredMessage::of_packet(&reply)),
        _ => None,
    };
    crate::fair_use::encode_payloads(packet.len(), move || answer(200, &respond(packet))).await
}
