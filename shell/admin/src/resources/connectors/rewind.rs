//! Appends messages from a stream's history to a connector's backlog. They keep their IDs and origins.

use super::session_identity;
use super::task::client_id;
use crate::Admin;
use crate::node::internal_client::{ClientError, InternalClient};
use mast_base::model::declared::StreamObject;
use mast_connector::Link;
use mast_core::codec::{Packet, Publish, Reason};
use mast_core::connector::{DeadLetter, Session};
use mast_core::identity::ClientType;
use mast_core::ids::TenantId;
use mast_core::message::{Message, QoS};
use mast_core::time::Wall;
use mast_runtime::accept::local;
use std::sync::Arc;

/// The most messages that await their acknowledgement, if the broker allows as many.
const MAX_WINDOW: u16 = 256;

/// Makes a running connector accept rewound messages once its tenant has a stream.
pub(super) async fn prepare(admin: &Admin, tenant: &str, link: &Link) {
    let mut changes = admin.shard_config.watch_streams();
    while admin.state().of_tenant::<StreamObject>(tenant).next().is_none() {
        if changes.changed().await.is_err() {
            return;
        }
    }
    link.update(Session::subscribe_to_returns);
}

/// A connection that sends to one connector.
pub struct Refill {
    client: InternalClient,
    topic: String,
    /// The connector's client ID.
    connector_id: String,
    window: u16,
}

impl Refill {
    /// It takes over the connection of an earlier rewind of this connector.
    pub async fn open(admin: &Admin, tenant: TenantId, name: &str) -> Result<Refill, ClientError> {
        let connector_id = client_id(name);
        let connect = Session::connect_packet(&format!("{connector_id}/rewind"), 1, true);
        let identity = session_identity(admin, tenant, name, ClientType::Application);
        let mut client = InternalClient::open(admin, identity, &connect)?;
        let window = match local::decode(&client.receive().await?) {
            Some(Packet::ConnAck(ack)) => ack.props.receive_maximum().unwrap_or(u16::MAX),
            _ => 1,
        };
        Ok(Refill {
            client,
            topic: DeadLetter::retry_topic(name),
            connector_id,
            window: window.clamp(1, MAX_WINDOW),
        })
    }

    /// Returns how many messages are now in the backlog. Those that the connector published itself are left out.
    pub async fn send(&mut self, messages: &[Arc<Message>], now: Wall) -> Result<u64, ClientError> {
        let mut total = 0;
        for batch in messages.chunks(self.window.into()) {
            let mut sent = 0;
            for message in batch
                .iter()
                .filter(|message| message.origin().is_some_and(|by| by.client_id != self.connector_id))
            {
                let Some(props) = DeadLetter::props_of_rewound(message, now) else { continue };
                sent += 1;
                let publish = Publish {
                    dup: false,
                    qos: QoS::AtLeastOnce,
                    retain: false,
                    topic: &self.topic,
                    packet_id: sent,
                    props: props.as_props(),
                    payload: message.payload(),
                };
                self.client.send(Packet::Publish(publish)).await?;
            }
            total += u64::from(sent);
            let mut unacknowledged = sent;
            while unacknowledged > 0 {
                match local::decode(&self.client.receive().await?) {
                    Some(Packet::PubAck(ack)) if ack.reason == Reason::NO_MATCHING_SUBSCRIBERS => {
                        return Err(ClientError::NoRecipient);
                    }
                    Some(Packet::PubAck(_)) => unacknowledged -= 1,
                    _ => {}
                }
            }
        }
        Ok(total)
    }
}
