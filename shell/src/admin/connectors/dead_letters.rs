//! The offline session that collects a connector's dead letters, and sending them again.

use super::task::{SOURCE, client_id, identity};
use crate::accept::local::{self, LocalClient};
use crate::admin::Admin;
use crate::connector::Link;
use mast_core::codec::{Ack, FiltersBuf, Packet, Props, Publish, Reason, SubOptions, Subscribe};
use mast_core::connector::{DeadLetter, Session};
use mast_core::identity::{Claims, ClientType, Identity};
use mast_core::ids::TenantId;
use mast_core::message::QoS;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The dead letters that are on their way back at a time. The shard holds each in memory.
const WINDOW: u16 = 16;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The broker's response time. It also ends a resend whose remaining letters have expired.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// One request sends for at most this long.
const MAX_RESEND_TIME: Duration = Duration::from_secs(5);

/// Why the collecting session cannot be used.
#[derive(Debug, thiserror::Error)]
pub(in crate::admin) enum CollectorError {
    #[error("this broker refused the session for dead letters: {0}")]
    Refused(Reason),
    #[error("the connector has no subscription for returned dead letters")]
    NoRecipient,
    #[error("the session for dead letters was interrupted: {0}")]
    Io(#[from] io::Error),
}

/// The client ID of the collecting session.
pub(in crate::admin) fn collector_id(connector: &str) -> String {
    format!("{}/dead", client_id(connector))
}

/// A connection to the collecting session.
struct Collector(LocalClient);

impl Collector {
    /// The session is a device's, whose limits bound the dead letters.
    fn open(admin: &Admin, tenant: TenantId, name: &str, window: u16) -> io::Result<Collector> {
        let own = identity(tenant);
        let claims =
            Claims { superuser: true, ..Claims::default() }.with_client_type(Some(ClientType::Device));
        let connect = Session::connect_packet(&collector_id(name), window, false);
        LocalClient::with(admin.control.acceptor(), Identity { claims, ..own }, &connect, SOURCE)
            .map(Collector)
    }

    async fn send(&mut self, packet: Packet<'_>) -> io::Result<()> {
        timeout(RESPONSE_TIMEOUT, self.0.send(&local::encode(&packet)?)).await?
    }

    async fn acknowledge(&mut self, packet_id: u16) -> io::Result<()> {
        self.send(Packet::PubAck(Ack { packet_id, reason: Reason::SUCCESS, props: Props::EMPTY })).await
    }

    /// The next packet, unless it reports an error.
    async fn receive(&mut self) -> Result<bytes::Bytes, CollectorError> {
        let packet = timeout(RESPONSE_TIMEOUT, self.0.receive()).await.map_err(io::Error::from)??;
        let reason = match local::decode(&packet) {
            Some(Packet::ConnAck(ack)) => ack.code,
            Some(Packet::SubAck(ack)) => Reason(ack.codes.first().copied().unwrap_or_default()),
            Some(Packet::PubAck(ack)) => ack.reason,
            Some(Packet::Disconnect(packet)) => packet.reason,
            _ => Reason::SUCCESS,
        };
        if reason.is_error() { Err(CollectorError::Refused(reason)) } else { Ok(packet) }
    }

    /// Waits until the broker has handled everything sent so far.
    async fn close(mut self) -> Result<(), CollectorError> {
        self.send(Packet::PingReq).await?;
        while local::decode(&self.receive().await?) != Some(Packet::PingResp) {}
        Ok(())
    }
}

async fn create(admin: &Admin, tenant: TenantId, name: &str) -> Result<(), CollectorError> {
    let _turn = admin.connectors.collector_turn(tenant).await;
    let (mut collector, mut filters) = (Collector::open(admin, tenant, name, 1)?, FiltersBuf::new());
    collector.receive().await?;
    filters.push(&DeadLetter::queue_topic(name), SubOptions::new(QoS::AtLeastOnce)).unwrap_or_default();
    collector
        .send(Packet::Subscribe(Subscribe {
            packet_id: 1,
            props: Props::EMPTY,
            filters: filters.as_filters(),
        }))
        .await?;
    while !matches!(local::decode(&collector.receive().await?), Some(Packet::SubAck(_))) {}
    Ok(())
}

/// Creates the collecting session whenever the connector has a dead letter for it.
pub(super) async fn provide_collector(
    admin: &Admin,
    tenant: TenantId,
    name: &str,
    link: &Link,
) -> Infallible {
    loop {
        link.watch(Session::wants_collector).await;
        match create(admin, tenant, name).await {
            Ok(()) => link.update(|session| session.collector_checked(true)),
            Err(error @ CollectorError::Refused(Reason::QUOTA_EXCEEDED | Reason::NOT_AUTHORIZED)) => {
                tracing::warn!(connector = name, %error, "dead letters are not kept");
                link.update(|session| session.collector_checked(false));
            }
            Err(error) => {
                link.update(|session| session.warn(error.to_string()));
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// What happens to a dead letter that is taken from the collecting session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::admin) enum Fate {
    /// It is removed once the connector's session has it.
    Resend,
    Delete,
}

/// Takes the oldest `count` dead letters. Returns how many it has taken, and how many are left for lack of time.
pub(in crate::admin) async fn take(
    admin: &Admin,
    (tenant, name): (TenantId, &str),
    count: u64,
    fate: Fate,
) -> Result<(u64, u64), CollectorError> {
    let _turn = admin.connectors.collector_turn(tenant).await;
    let (mut collector, topic) =
        (Collector::open(admin, tenant, name, WINDOW)?, DeadLetter::retry_topic(name));
    // The packet ID of each returned letter, by that of its copy.
    let (mut awaited, mut sent, end) = (BTreeMap::new(), 0_u64, Instant::now() + MAX_RESEND_TIME);
    let wants_more = |sent: u64| sent < count && Instant::now() < end;
    while wants_more(sent) || !awaited.is_empty() {
        let packet = match collector.receive().await {
            Err(CollectorError::Io(error))
                if error.kind() == io::ErrorKind::TimedOut && awaited.is_empty() =>
            {
                return Ok((sent, 0));
            }
            packet => packet?,
        };
        match local::decode(&packet) {
            Some(Packet::Publish(letter)) if wants_more(sent) && fate == Fate::Delete => {
                collector.acknowledge(letter.packet_id).await?;
                sent += 1;
            }
            Some(Packet::Publish(letter)) if wants_more(sent) => {
                let packet_id = (sent % u64::from(u16::MAX)) as u16 + 1;
                let (props, payload) = Session::travelling_parts(&letter);
                let copy = Publish {
                    dup: false,
                    topic: &topic,
                    packet_id,
                    props: props.as_props(),
                    payload,
                    ..letter
                };
                collector.send(Packet::Publish(copy)).await?;
                awaited.insert(packet_id, letter.packet_id);
                sent += 1;
            }
            Some(Packet::PubAck(ack)) if ack.reason == Reason::NO_MATCHING_SUBSCRIBERS => {
                return Err(CollectorError::NoRecipient);
            }
            Some(Packet::PubAck(ack)) => {
                let packet_id =
                    awaited.remove(&ack.packet_id).ok_or(io::Error::from(io::ErrorKind::InvalidData))?;
                collector.acknowledge(packet_id).await?;
            }
            _ => {}
        }
    }
    collector.close().await.map(|()| (sent, count - sent))
}
