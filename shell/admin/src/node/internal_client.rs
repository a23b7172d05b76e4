//! An MQTT connection through which the admin layer creates, uses and ends the broker's own sessions.

use crate::Admin;
use mast_core::codec::{Ack, Disconnect, FiltersBuf, Packet, Props, Reason, SubOptions, Subscribe};
use mast_core::connector::Session;
use mast_core::identity::{CONNECTOR_USER, Claims, ClientType, ConnectorOwner, Identity};
use mast_core::ids::TenantId;
use mast_core::message::QoS;
use mast_runtime::accept::local::{self, LocalClient};
use std::io;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::timeout;

/// Shown as the address of these connections.
pub(crate) const SOURCE: &str = "connector";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why an internal session cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("this broker refused its own session: {0}")]
    Refused(Reason),
    #[error("the connector has no subscription for returned messages")]
    NoRecipient,
    #[error("the broker's own session was interrupted: {0}")]
    Io(#[from] io::Error),
}

/// A superuser of its tenant, so only the node rules apply.
pub(crate) fn identity(tenant: TenantId, client_type: ClientType) -> Identity {
    // The sessions of a shared connector's tenants share these attributes.
    static OF_APPLICATION: LazyLock<Claims> = LazyLock::new(|| claims_of(ClientType::Application));
    let claims =
        if client_type == ClientType::Application { OF_APPLICATION.clone() } else { claims_of(client_type) };
    Identity { claims, ..Identity::new(tenant, Some(CONNECTOR_USER.into())) }
}

fn claims_of(client_type: ClientType) -> Claims {
    Claims { superuser: true, ..Claims::default() }.with_client_type(Some(client_type))
}

/// The identity of any of a connector's sessions.
pub(crate) fn connector_identity(
    tenant: TenantId,
    client_type: ClientType,
    owner: ConnectorOwner,
) -> Identity {
    let common = identity(tenant, client_type);
    Identity { claims: common.claims.with_connector_owner(owner), ..common }
}

pub(crate) struct InternalClient(LocalClient);

impl InternalClient {
    /// `connect` is an encoded CONNECT. CONNACK is the first packet received.
    pub fn open(admin: &Admin, identity: Identity, connect: &[u8]) -> io::Result<InternalClient> {
        LocalClient::with(admin.control.acceptor(), identity, connect, SOURCE).map(InternalClient)
    }

    /// Ends a session, on whichever edge it is.
    pub async fn discard(admin: &Admin, tenant: TenantId, client_id: &str) -> Result<(), ClientError> {
        let connect = Session::connect_packet(client_id, 1, true);
        let mut client = InternalClient::open(admin, identity(tenant, ClientType::Application), &connect)?;
        // A session on an unresponsive edge is taken over only after that edge's lease.
        checked(client.0.receive().await?)?;
        // The session that has replaced it is listed until the broker closes this connection. It holds nothing and
        // ends by itself, so a slow end is no failure.
        timeout(RESPONSE_TIMEOUT, client.disconnect()).await.unwrap_or_default();
        Ok(())
    }

    /// Returns once the broker has closed the connection.
    async fn disconnect(mut self) {
        let packet = Packet::Disconnect(Disconnect { reason: Reason::SUCCESS, props: Props::EMPTY });
        if self.send(packet).await.is_ok() {
            while self.0.receive().await.is_ok() {}
        }
    }

    pub async fn send(&mut self, packet: Packet<'_>) -> io::Result<()> {
        timeout(RESPONSE_TIMEOUT, self.0.send(&local::encode(&packet)?)).await?
    }

    pub async fn acknowledge(&mut self, packet_id: u16) -> io::Result<()> {
        self.send(Packet::PubAck(Ack { packet_id, reason: Reason::SUCCESS, props: Props::EMPTY })).await
    }

    /// The next packet, unless it reports an error.
    pub async fn receive(&mut self) -> Result<bytes::Bytes, ClientError> {
        checked(timeout(RESPONSE_TIMEOUT, self.0.receive()).await.map_err(io::Error::from)??)
    }

    /// Waits for CONNACK, subscribes with QoS 1, and returns once that is stored.
    pub async fn subscribe(&mut self, filter: &str) -> Result<(), ClientError> {
        self.receive().await?;
        let mut filters = FiltersBuf::new();
        filters.push(filter, SubOptions::new(QoS::AtLeastOnce)).unwrap_or_default();
        self.send(Packet::Subscribe(Subscribe {
            packet_id: 1,
            props: Props::EMPTY,
            filters: filters.as_filters(),
        }))
        .await?;
        while !matches!(local::decode(&self.receive().await?), Some(Packet::SubAck(_))) {}
        Ok(())
    }

    /// Waits for CONNACK, and returns QoS 1 unless the broker or the tenant allows only QoS 0.
    pub async fn publish_qos(&mut self) -> Result<QoS, ClientError> {
        let packet = self.receive().await?;
        let is_limited = matches!(local::decode(&packet), Some(Packet::ConnAck(ack)) if ack.props.maximum_qos() == Some(0));
        Ok(if is_limited { QoS::AtMostOnce } else { QoS::AtLeastOnce })
    }

    /// Ends the connection once the broker has handled everything sent so far.
    pub async fn close(mut self) -> Result<(), ClientError> {
        self.ping().await
    }

    /// Waits until the broker has handled everything sent so far.
    pub async fn ping(&mut self) -> Result<(), ClientError> {
        self.send(Packet::PingReq).await?;
        while local::decode(&self.receive().await?) != Some(Packet::PingResp) {}
        Ok(())
    }
}

fn checked(packet: bytes::Bytes) -> Result<bytes::Bytes, ClientError> {
    let reason = match local::decode(&packet) {
        Some(Packet::ConnAck(ack)) => ack.code,
        Some(Packet::SubAck(ack)) => Reason(ack.codes.first().copied().unwrap_or_default()),
        Some(Packet::PubAck(ack)) => ack.reason,
        Some(Packet::Disconnect(packet)) => packet.reason,
        _ => Reason::SUCCESS,
    };
    if reason.is_error() { Err(ClientError::Refused(reason)) } else { Ok(packet) }
}
