//! The offline session that collects a connector's dead letters, and sending them again.

use super::task::client_id;
use crate::Admin;
use crate::internal_client::{ClientError, InternalClient, identity};
use mast_connector::Link;
use mast_core::codec::{Packet, Publish, Reason};
use mast_core::connector::{DeadLetter, Session};
use mast_core::identity::ClientType;
use mast_core::ids::TenantId;
use mast_runtime::accept::local;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::time::Duration;
use tokio::time::Instant;

/// The dead letters that are on their way back at a time. The shard holds each in memory.
const WINDOW: u16 = 16;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// One request sends for at most this long.
const MAX_RESEND_TIME: Duration = Duration::from_secs(5);

/// The client ID of the collecting session.
pub fn collector_id(connector: &str) -> String {
    format!("{}/dead", client_id(connector))
}

/// Connects to the collecting session. It is a device's, whose limits bound the dead letters.
fn open(admin: &Admin, tenant: TenantId, name: &str, window: u16) -> io::Result<InternalClient> {
    let connect = Session::connect_packet(&collector_id(name), window, false);
    InternalClient::open(admin, identity(tenant, ClientType::Device), &connect)
}

async fn create(admin: &Admin, tenant: TenantId, name: &str) -> Result<(), ClientError> {
    let _turn = admin.connectors.collector_turn(tenant).await;
    open(admin, tenant, name, 1)?.subscribe(&DeadLetter::queue_topic(name)).await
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
            Err(error @ ClientError::Refused(Reason::QUOTA_EXCEEDED | Reason::NOT_AUTHORIZED)) => {
                mast_base::warn!(connector = name, %error, "dead letters are not kept");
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
pub enum Fate {
    /// It is removed once the connector's session has it.
    Resend,
    Delete,
}

/// Takes the oldest `count` dead letters. Returns how many it has taken, and how many are left for lack of time.
pub async fn take(
    admin: &Admin,
    (tenant, name): (TenantId, &str),
    count: u64,
    fate: Fate,
) -> Result<(u64, u64), ClientError> {
    let _turn = admin.connectors.collector_turn(tenant).await;
    let (mut collector, topic) = (open(admin, tenant, name, WINDOW)?, DeadLetter::retry_topic(name));
    // The packet ID of each returned letter, by that of its copy.
    let (mut awaited, mut sent, end) = (BTreeMap::new(), 0_u64, Instant::now() + MAX_RESEND_TIME);
    let wants_more = |sent: u64| sent < count && Instant::now() < end;
    while wants_more(sent) || !awaited.is_empty() {
        let packet = match collector.receive().await {
            // The remaining letters have expired.
            Err(ClientError::Io(error)) if error.kind() == io::ErrorKind::TimedOut && awaited.is_empty() => {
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
                return Err(ClientError::NoRecipient);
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
