//! The offline session that collects a connector's dead letters, and sending them again.

use super::session_identity;
use super::task::{client_id, session_backlog};
use crate::Admin;
use crate::node::internal_client::{ClientError, InternalClient};
use futures_util::FutureExt;
use mast_connector::{Link, Status};
use mast_core::codec::{Packet, Publish, Reason};
use mast_core::connector::{DeadLetter, Session};
use mast_core::identity::ClientType;
use mast_core::ids::TenantId;
use mast_runtime::accept::local;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;
use tokio::time::Instant;

/// The dead letters that are on their way back at a time. The shard holds each in memory.
pub(super) const WINDOW: u16 = 16;
/// The dead letters that a list shows, and among which one can be chosen.
const LISTED: u16 = 100;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// One request sends for at most this long.
const MAX_RESEND_TIME: Duration = Duration::from_secs(5);

/// How often the limits are applied to new dead letters, and the time that the broker gets for that.
const LIMIT_INTERVAL: Duration = Duration::from_secs(5);
const LIMIT_TIME: Duration = Duration::from_millis(500);

/// The client ID of the collecting session.
pub fn collector_id(connector: &str) -> String {
    format!("{}/dead", client_id(connector))
}

/// Connects to the collecting session. It is a device's, whose limits bound the dead letters.
fn open(admin: &Admin, tenant: TenantId, name: &str, window: u16) -> io::Result<InternalClient> {
    let connect = Session::connect_packet(&collector_id(name), window, false);
    InternalClient::open(admin, session_identity(admin, tenant, name, ClientType::Device), &connect)
}

async fn create(admin: &Admin, tenant: TenantId, name: &str) -> Result<(), ClientError> {
    let _turn = admin.connectors.collector_turn(tenant).await;
    open(admin, tenant, name, 1)?.subscribe(&DeadLetter::queue_topic(name)).await
}

/// Creates the collecting session whenever the connector has a dead letter for it.
pub(super) async fn provide_collector(admin: &Admin, tenant: TenantId, name: &str, link: &Link) -> ! {
    loop {
        link.watch(Session::wants_collector).await;
        match create(admin, tenant, name).boxed().await {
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

/// Connects to the collecting session whenever it has overflowed, because only then does the broker drop and count the oldest.
pub(super) async fn apply_limits(admin: &Admin, tenant: TenantId, name: &str, status: &Status) -> ! {
    let client = collector_id(name);
    let mut written = status.snapshot().counts.dead_lettered;
    let mut expected = session_backlog(admin, tenant, &client).boxed().await.unwrap_or(0);
    loop {
        tokio::time::sleep(LIMIT_INTERVAL).await;
        let added = status.snapshot().counts.dead_lettered - written;
        if added == 0 {
            continue;
        }
        written += added;
        // The count leaves out the messages beyond the limits.
        let Some(stored) = session_backlog(admin, tenant, &client).boxed().await else { continue };
        if stored < std::mem::replace(&mut expected, stored) + added {
            connect_briefly(admin, tenant, name).boxed().await;
        }
    }
}

async fn connect_briefly(admin: &Admin, tenant: TenantId, name: &str) {
    let _turn = admin.connectors.collector_turn(tenant).await;
    if let Ok(mut collector) = open(admin, tenant, name, 1)
        && collector.receive().await.is_ok()
    {
        tokio::time::sleep(LIMIT_TIME).await;
    }
}

/// What happens to a dead letter that is taken from the collecting session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It is removed once the connector's session has it.
    Resend,
    Delete,
}

/// The message's own properties come first, and may have the same name.
fn id_of<'a>(letter: &Publish<'a>) -> Option<&'a str> {
    letter.props.user_properties().filter(|(name, _)| *name == "mast-id").map(|(_, id)| id).last()
}

/// Takes the oldest `count` dead letters, or only those with this `id`. Returns how many it has taken,
/// and how many are left for lack of time.
pub async fn take(
    admin: &Admin,
    (tenant, name): (TenantId, &str),
    count: u64,
    id: Option<&str>,
    fate: Fate,
) -> Result<(u64, u64), ClientError> {
    let _turn = admin.connectors.collector_turn(tenant).await;
    let collector = open(admin, tenant, name, if id.is_some() { LISTED } else { WINDOW })?;
    take_from(collector, name, count, id, fate).await
}

/// Like [`take`], for any session that holds messages in the form of dead letters.
pub(super) async fn take_from(
    mut collector: InternalClient,
    name: &str,
    count: u64,
    id: Option<&str>,
    fate: Fate,
) -> Result<(u64, u64), ClientError> {
    let topic = DeadLetter::retry_topic(name);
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
            // Without an acknowledgement, it keeps its place.
            Some(Packet::Publish(letter)) if id.is_some() && id_of(&letter) != id => {}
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
