//! The offline session that collects a connector's dead letters, and sending them again.

use super::session_identity;
use super::task::client_id;
use crate::Admin;
use crate::node::internal_client::{ClientError, InternalClient};
use futures_util::FutureExt;
use mast_connector::{Link, Target};
use mast_core::admin_request::{AdminRequest, AdminResponse, SessionInfo};
use mast_core::codec::{Packet, PropsBuf, Publish, Reason};
use mast_core::connector::{DeadLetter, Room, Session};
use mast_core::identity::ClientType;
use mast_core::ids::TenantId;
use mast_core::message::QoS;
use mast_core::tenant::limits::Row;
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
pub(crate) const MAX_RESEND_TIME: Duration = Duration::from_secs(5);

/// The client ID of the collecting session.
pub fn collector_id(connector: &str) -> String {
    format!("{}/dead", client_id(connector))
}

/// Connects to the collecting session. It is an application's, so that the broker drops nothing at the limits of [`room_after`].
fn open(admin: &Admin, tenant: TenantId, name: &str, window: u16) -> io::Result<InternalClient> {
    let connect = Session::connect_packet(&collector_id(name), window, false);
    InternalClient::open(admin, session_identity(admin, tenant, name, ClientType::Application), &connect)
}

/// The dead letters that are stored.
#[derive(Clone, Copy, Default)]
struct Usage {
    messages: u64,
    bytes: u64,
}

impl Usage {
    /// `None` if the count has failed.
    fn of(info: &SessionInfo) -> Option<Usage> {
        let messages = u64::from(info.queued) + u64::from(info.inflight);
        let is_counted = info.lag.is_none_or(|lag| lag <= info.queued.into());
        is_counted.then_some(Usage { messages, bytes: info.queued_bytes })
    }
}

/// Dead letters have the queue limits of a device, but there is always room for one.
fn room_after(admin: &Admin, tenant: &str, usage: Usage) -> Room {
    let node = &admin.control.config().offline;
    let limit = |row, default| {
        admin.limit(tenant, row).filter(|limit| !limit.observe).map_or(default, |limit| limit.value)
    };
    // A connector and its side queue can both use the whole room before they count again.
    let unevicted = limit(Row::ApplicationBytes, node.application_max_bytes) / 2;
    Room {
        messages: limit(Row::OfflineMessages, node.max_messages).max(1).saturating_sub(usage.messages),
        bytes: limit(Row::OfflineBytes, node.max_bytes).min(unevicted).max(1).saturating_sub(usage.bytes),
    }
}

/// Counts a connector's dead letters, for which their session has to be on this node.
pub(super) struct Collector<'a> {
    admin: &'a Admin,
    tenant: TenantId,
    name: &'a str,
    has_connected: bool,
}

impl<'a> Collector<'a> {
    pub const fn new(admin: &'a Admin, tenant: TenantId, name: &'a str) -> Collector<'a> {
        Collector { admin, tenant, name, has_connected: false }
    }

    /// Creates the session, or takes it over from another edge.
    async fn connect(&mut self) -> Result<(), ClientError> {
        let _turn = self.admin.connectors.collector_turn(self.tenant).await;
        open(self.admin, self.tenant, self.name, 1)?.subscribe(&DeadLetter::queue_topic(self.name)).await?;
        self.has_connected = true;
        Ok(())
    }

    /// `None` if the session is not on this node.
    async fn count_here(&self) -> io::Result<Option<Usage>> {
        let client = collector_id(self.name);
        let request =
            AdminRequest::SessionWithBacklog { tenant: self.tenant, client: client.as_str().into() };
        let uncounted = || io::Error::other("its dead letters cannot be counted");
        match self.admin.request_for_client(self.tenant, &client, request).await {
            Ok((AdminResponse::Session(info), _)) => Usage::of(&info).map(Some).ok_or_else(uncounted),
            Ok((AdminResponse::Missing, _)) => Ok(None),
            Ok(_) | Err(_) => Err(uncounted()),
        }
    }

    async fn count(&mut self) -> Result<Usage, ClientError> {
        if let Some(usage) = self.count_here().await? {
            return Ok(usage);
        }
        if self.has_connected && self.admin.is_shared() {
            // A request on another edge has probably taken the session, and would be interrupted.
            tokio::time::sleep(MAX_RESEND_TIME).await;
        }
        self.connect().await?;
        Ok(self.count_here().await?.ok_or_else(|| io::Error::other("its dead letters have moved"))?)
    }

    /// Whether there is known to be no dead letter. It connects only if it must, because that delays the session's expiry.
    pub async fn is_empty(&mut self) -> bool {
        let usage = if self.admin.is_shared() {
            match self.count().await {
                // The session is here, but has not subscribed.
                Err(ClientError::Refused(_)) => self.count_here().await.ok().flatten(),
                counted => counted.ok(),
            }
        } else {
            self.count_here().await.ok().map(Option::unwrap_or_default)
        };
        usage.is_some_and(|usage| usage.messages == 0)
    }
}

/// Returns once the collecting session exists and has room.
async fn wait_for_room(
    admin: &Admin,
    tenant: TenantId,
    target: &Target,
    link: &Link,
) -> Result<Room, ClientError> {
    let mut collector = Collector::new(admin, tenant, &target.connector.name);
    collector.connect().await?;
    loop {
        let room = room_after(admin, &target.tenant, collector.count().await?);
        if !room.is_used_up() {
            return Ok(room);
        }
        link.update(|session| {
            session.warn("its dead letters are full, so its backlog waits; resend or purge them".to_owned());
        });
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Creates the collecting session and reports its room, whenever the connector has a dead letter that may not fit.
pub(super) async fn provide_collector(admin: &Admin, tenant: TenantId, target: &Target, link: &Link) -> ! {
    loop {
        link.watch(Session::wants_collector).await;
        match wait_for_room(admin, tenant, target, link).boxed().await {
            Ok(room) => link.update(|session| session.collector_checked(room)),
            Err(error) => {
                let warning = format!("a dead letter cannot be stored, so the backlog waits: {error}");
                link.update(|session| session.warn(warning));
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Stores one dead letter for a service, which has no session of its own to publish it. Fails if there is no room.
pub(crate) async fn store(
    admin: &Admin,
    (tenant, tenant_name): (TenantId, &str),
    name: &str,
    props: &PropsBuf,
    payload: &[u8],
) -> Result<(), ClientError> {
    let topic = DeadLetter::queue_topic(name);
    let _turn = admin.connectors.collector_turn(tenant).await;
    open(admin, tenant, name, 1)?.subscribe(&topic).await?;
    let usage = Collector::new(admin, tenant, name).count_here().await?;
    if usage.is_none_or(|usage| room_after(admin, tenant_name, usage).is_used_up()) {
        return Err(io::Error::other("its dead letters are full, or in use on another edge").into());
    }
    // The collecting session cannot publish it, because a connector's sessions never receive their own messages.
    let connect = Session::connect_packet(&format!("{}/store", client_id(name)), 1, true);
    let identity = session_identity(admin, tenant, name, ClientType::Application);
    let mut client = InternalClient::open(admin, identity, &connect)?;
    client.receive().await?;
    let (qos, props) = (QoS::AtLeastOnce, props.as_props());
    let letter = Publish { dup: false, qos, retain: false, topic: &topic, packet_id: 1, props, payload };
    client.send(Packet::Publish(letter)).await?;
    loop {
        let packet = client.receive().await?;
        if let Some(Packet::PubAck(ack)) = local::decode(&packet) {
            return if ack.reason == Reason::SUCCESS {
                Ok(())
            } else {
                Err(ClientError::Refused(ack.reason))
            };
        }
    }
}

/// Whether the collecting session may be on this node.
pub(crate) async fn may_be_here(admin: &Admin, tenant: TenantId, name: &str) -> bool {
    !matches!(Collector::new(admin, tenant, name).count_here().await, Ok(None))
}

/// Ends the collecting session, and with it the dead letters.
pub(crate) async fn discard(admin: &Admin, tenant: TenantId, name: &str) -> Result<(), ClientError> {
    let _turn = admin.connectors.collector_turn(tenant).await;
    InternalClient::discard(admin, tenant, &collector_id(name)).await
}

/// What happens to a dead letter that is taken from the collecting session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It is removed once the connector's session has it.
    Resend,
    Delete,
}

/// Whether a dead letter has this `id`, if one is given. The message's own properties come first, and may have the same name.
pub(crate) fn is_chosen(letter: &Publish<'_>, id: Option<&str>) -> bool {
    let own = letter.props.user_properties().filter(|(name, _)| *name == "mast-id").map(|(_, id)| id);
    id.is_none() || own.last() == id
}

/// Connects with a window that reaches the dead letter with this `id`.
pub(crate) fn open_to_take(
    admin: &Admin,
    (tenant, name): (TenantId, &str),
    id: Option<&str>,
) -> io::Result<InternalClient> {
    open(admin, tenant, name, if id.is_some() { LISTED } else { WINDOW })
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
    let collector = open_to_take(admin, (tenant, name), id)?;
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
            // The connector counts them on another edge. Those on their way are still stored here.
            Err(ClientError::Refused(Reason::SESSION_TAKEN_OVER)) => {
                let taken = sent - awaited.len() as u64;
                return Ok((taken, count - taken));
            }
            packet => packet?,
        };
        match local::decode(&packet) {
            // Without an acknowledgement, it keeps its place.
            Some(Packet::Publish(letter)) if !is_chosen(&letter, id) => {}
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
