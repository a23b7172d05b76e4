//! Publishes over HTTP. The message takes a client's path, so the same limits and guarantees apply.

use super::Routes;
use super::sender::{self, Sender};
use super::wire::{Body, Caller, Names, done};
use crate::routing::routes;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mast_base::model::problem::Problem;
use mast_core::codec::{Packet, Property, PropsBuf, Publish};
use mast_core::message::QoS;
use mast_runtime::accept::local::encode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMessage {
    pub topic: String,
    #[serde(default)]
    pub payload: String,
    /// `payload` is in base64.
    #[serde(default)]
    pub base64: bool,
    /// The default is 1.
    #[schema(maximum = 2)]
    pub qos: Option<u8>,
    #[serde(default)]
    pub retain: bool,
    /// The Message Expiry Interval, in seconds.
    pub expires_in: Option<u32>,
    pub content_type: Option<String>,
    pub response_topic: Option<String>,
    #[serde(default)]
    pub user_properties: BTreeMap<String, String>,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(publish))
}

pub(super) fn not_mqtt() -> Problem {
    Problem::invalid(
        "the topic or a property is not valid in MQTT",
        "use shorter text without control characters",
    )
}

impl NewMessage {
    fn qos(&self) -> Result<QoS, Problem> {
        QoS::from_bits(self.qos.unwrap_or(1))
            .ok_or_else(|| Problem::invalid("invalid QoS", "use 0, 1 or 2").at("qos"))
    }

    /// Applies the defaults of a command that waits for its reply, and returns the Response Topic.
    pub(super) fn prepare_request(&mut self, timeout_secs: u32) -> Result<String, Problem> {
        if self.retain {
            return Err(Problem::invalid("a request cannot be retained", "omit retain").at("retain"));
        }
        super::topics::check_topic(&self.topic, "topic")?;
        self.expires_in.get_or_insert(timeout_secs);
        let topic = self.response_topic.get_or_insert_with(|| format!("{}/reply", self.topic));
        super::topics::check_topic(topic, "response_topic")?;
        // A subscription with such a prefix would join a group or replay a history.
        if ["$share/", "$since/"].iter().any(|prefix| topic.starts_with(prefix)) {
            return Err(Problem::invalid(
                "a Response Topic cannot start with $share/ or $since/",
                "choose another topic",
            )
            .at("response_topic"));
        }
        Ok(topic.clone())
    }

    pub(super) fn packet(&self, correlation: Option<&[u8]>) -> Result<Vec<u8>, Problem> {
        let qos = self.qos()?;
        super::topics::check_topic(&self.topic, "topic")?;
        if let Some(topic) = &self.response_topic {
            super::topics::check_topic(topic, "response_topic")?;
        }
        let payload =
            if self.base64 { STANDARD.decode(&self.payload) } else { Ok(self.payload.clone().into_bytes()) };
        let payload = &payload.map_err(|_| {
            Problem::invalid("the payload is not base64", "encode it, or omit base64").at("payload")
        })?;
        let properties = [
            correlation.map(Property::CorrelationData),
            self.expires_in.map(Property::MessageExpiry),
            self.content_type.as_deref().map(Property::ContentType),
            self.response_topic.as_deref().map(Property::ResponseTopic),
        ];
        let mut props = PropsBuf::new();
        for property in properties
            .into_iter()
            .flatten()
            .chain(self.user_properties.iter().map(|(name, value)| Property::UserProperty(name, value)))
        {
            props.push(&property).map_err(|_| not_mqtt())?;
        }
        encode(&Packet::Publish(Publish {
            dup: false,
            qos,
            retain: self.retain,
            topic: &self.topic,
            packet_id: (qos > QoS::AtMostOnce).into(),
            props: props.as_props(),
            payload,
        }))
        .map_err(|_| not_mqtt())
    }
}

async fn send(caller: &Caller, tenant: &str, message: &NewMessage) -> Result<(), Problem> {
    let sender = Sender::new(caller, tenant)?;
    let publications = [sender.check(message.packet(None)?)?];
    let results = sender.publish(&publications).await;
    results.into_iter().collect()
}

/// Publishes a message. At QoS 1 and 2 the response is its acknowledgement.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/publish", tag = "messages", request_body = NewMessage,
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn publish(
    caller: Caller,
    Names(tenant): Names<String>,
    Body(message): Body<NewMessage>,
) -> Result<Response, Problem> {
    let result = send(&caller, &tenant, &message).await;
    sender::count(&caller, result.as_ref().err());
    result.map(|()| done())
}
