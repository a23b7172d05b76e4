//! Publishes over HTTP. The message takes a client's path, so the same limits and guarantees apply.

use super::Routes;
use super::wire::{Body, Caller, Names, done};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mast_base::model::problem::Problem;
use mast_core::codec::{Disconnect, Publish};
use mast_core::codec::{Packet, Property, Props, PropsBuf, Reason};
use mast_core::identity::{CONSOLE_USER_PREFIX, Claims, Identity};
use mast_core::ids::TenantId;
use mast_core::message::QoS;
use mast_runtime::accept::local::LocalClient;
use mast_runtime::accept::local::{decode, encode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use utoipa_axum::routes;

const CLOSE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);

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

/// A superuser of the tenant, so only the node's rules apply.
pub(super) fn identity(caller: &Caller, tenant: TenantId) -> Identity {
    Identity {
        claims: Claims { superuser: true, ..Claims::default() },
        ..Identity::new(tenant, Some(format!("{CONSOLE_USER_PREFIX}{}", caller.who).into()))
    }
}

pub(super) fn connect(caller: &Caller, tenant: TenantId, keep_alive: u16) -> io::Result<LocalClient> {
    if caller.admin.control.registry().name(tenant).is_some_and(|name| caller.admin.is_starting(name)) {
        return Err(io::Error::other("the tenant is starting: its plan is not in place yet"));
    }
    LocalClient::connect(caller.admin.control.acceptor(), identity(caller, tenant), keep_alive)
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
        let (mut props, invalid) = (PropsBuf::new(), || {
            Problem::invalid(
                "the topic or a property is not valid in MQTT",
                "use shorter text without control characters",
            )
        });
        for property in properties
            .into_iter()
            .flatten()
            .chain(self.user_properties.iter().map(|(name, value)| Property::UserProperty(name, value)))
        {
            props.push(&property).map_err(|_| invalid())?;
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
        .map_err(|_| invalid())
    }
}

pub(super) fn reason_in(packet: &Packet<'_>) -> Option<Reason> {
    Some(match packet {
        Packet::ConnAck(ack) => ack.code,
        Packet::SubAck(ack) => Reason(*ack.codes.first()?),
        Packet::PubAck(ack) | Packet::PubRec(ack) => ack.reason,
        Packet::Disconnect(packet) => packet.reason,
        Packet::PingResp => Reason::SUCCESS,
        _ => return None,
    })
}

/// The reason code in the broker's next packet.
async fn outcome(client: &mut LocalClient) -> io::Result<Reason> {
    Ok(decode(&client.receive().await?).as_ref().and_then(reason_in).ok_or(io::ErrorKind::InvalidData)?)
}

/// Waiting for the close frees the tenant's connection before the next request.
pub(super) async fn disconnect(mut client: LocalClient) {
    let close = async {
        client
            .send(&encode(&Packet::Disconnect(Disconnect { reason: Reason::SUCCESS, props: Props::EMPTY }))?)
            .await?;
        while client.receive().await.is_ok() {}
        io::Result::Ok(())
    };
    drop(tokio::time::timeout(CLOSE_TIMEOUT, close).await);
}

async fn send(mut client: LocalClient, mut packet: Vec<u8>, qos: QoS) -> io::Result<Reason> {
    let accepted = outcome(&mut client).await?;
    if accepted.is_error() {
        return Ok(accepted);
    }
    if qos == QoS::AtMostOnce {
        packet.extend(encode(&Packet::PingReq)?);
    }
    client.send(&packet).await?;
    let reason = outcome(&mut client).await?;
    disconnect(client).await;
    Ok(reason)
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
    let tenant = caller.tenant(&tenant)?;
    let qos = message.qos()?;
    let packet = message.packet(None)?;
    let reason = async { send(connect(&caller, tenant, 0)?, packet, qos).await }.await;
    let reason = reason.map_err(|error| interrupted(&error))?;
    if reason.is_error() { Err(refused(reason)) } else { Ok(done()) }
}

pub(super) fn interrupted(error: &io::Error) -> Problem {
    Problem::new(503, "not_published", format!("the message was not acknowledged: {error}"), "try again")
}

pub(super) fn refused(reason: Reason) -> Problem {
    let (status, hint) = match reason {
        Reason::NOT_AUTHORIZED => (403, "check the topic and the node's rules"),
        Reason::PACKET_TOO_LARGE => (413, "send a smaller message"),
        Reason::QUOTA_EXCEEDED => (429, "check the tenant's limits and the store's free space"),
        Reason::SERVER_UNAVAILABLE
        | Reason::SERVER_BUSY
        | Reason::USE_ANOTHER_SERVER
        | Reason::UNSPECIFIED_ERROR
        | Reason::IMPLEMENTATION_SPECIFIC_ERROR => (503, "try again, or use another edge"),
        _ => (422, "check the message against the tenant's limits"),
    };
    Problem::new(
        status,
        "not_published",
        format!("the message was refused: {} ({:#04x})", reason.name(), reason.0),
        hint,
    )
}
