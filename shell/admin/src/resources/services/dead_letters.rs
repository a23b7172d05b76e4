//! A service's dead letters. Each tenant keeps them like those of a connector, and a connected replica gets those that are resent.

use super::recent_tenants::RecentTenants;
use super::statistics::Registration;
use crate::Admin;
use crate::node::internal_client::ClientError;
use crate::resources::connectors::dead_letters::{self, MAX_RESEND_TIME};
use bytes::Bytes;
use mast_base::sync::lock;
use mast_core::codec::Packet;
use mast_core::connector::relay::{Failures, Rejection, Relay, ResendId};
use mast_core::identity::SERVICE_CONNECTOR_PREFIX;
use mast_core::ids::TenantId;
use mast_core::time::Mono;
use mast_runtime::accept::local;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// The dead letters that wait for a connection's task.
const MAX_OFFERS: usize = 16;
/// A request waits this long for the backend to acknowledge one dead letter.
const ACK_TIMEOUT: Duration = Duration::from_secs(15);
/// The alarm names a tenant for this long after its latest dead letter.
const ALARM_MS: u64 = 3_600_000;

/// The name under which a service's dead letters are kept.
pub(crate) fn connector_name(service: &str) -> String {
    format!("{SERVICE_CONNECTOR_PREFIX}{service}")
}

/// A dead letter for a connection's backend.
struct Offer {
    tenant: TenantId,
    letter: Bytes,
    /// True once the backend has acknowledged it, and false if this connection cannot send it.
    response: oneshot::Sender<bool>,
}

/// What a service's connections on one node share.
#[derive(Default)]
pub(super) struct Shared {
    failures: Mutex<Failures>,
    connections: Mutex<Vec<mpsc::Sender<Offer>>>,
    /// The number of dead letters that this node has stored.
    pub stored: AtomicU64,
    recent: Mutex<RecentTenants>,
}

impl Shared {
    /// The alarm's text, if this node has recently stored a dead letter.
    pub fn warning(&self, service: &str, now: Mono) -> Option<String> {
        let tenants = lock(&self.recent).describe(now)?;
        Some(format!(
            "service {service} has new dead letters, which expire after offline.max_age; \
             run `mast service dead-letters {service}` for {tenants}"
        ))
    }
}

/// One connection's part.
pub(super) struct DeadLetters {
    service: String,
    shared: Arc<Shared>,
    offers: mpsc::Receiver<Offer>,
    awaited: BTreeMap<ResendId, oneshot::Sender<bool>>,
}

impl DeadLetters {
    pub fn new(service: &str, registration: &Registration) -> DeadLetters {
        let shared = registration.dead_letters();
        let (sender, offers) = mpsc::channel(MAX_OFFERS);
        let mut connections = lock(&shared.connections);
        connections.retain(|connection| !connection.is_closed());
        connections.push(sender);
        drop(connections);
        DeadLetters { service: service.to_owned(), shared, offers, awaited: BTreeMap::new() }
    }

    pub fn before_poll(&mut self, cx: &mut Context<'_>, relay: &mut Relay, now: Mono) {
        relay.share_failures(now, &mut lock(&self.shared.failures));
        while let Poll::Ready(Some(Offer { tenant, letter, response })) = self.offers.poll_recv(cx) {
            self.awaited.retain(|_, response| !response.is_closed());
            match relay.resend(now, tenant, letter) {
                Some(id) => drop(self.awaited.insert(id, response)),
                None => response.send(false).unwrap_or_default(),
            }
        }
    }

    /// Call it before the links close, so that the next connection knows of this one's failures.
    pub fn after_poll(&mut self, admin: &Arc<Admin>, relay: &mut Relay, now: Mono) {
        relay.share_failures(now, &mut lock(&self.shared.failures));
        for rejection in relay.take_rejections() {
            if lock(&self.shared.failures).start_storing(rejection.key) {
                let shared = Arc::clone(&self.shared);
                mast_base::task::spawn(store(Arc::clone(admin), self.service.clone(), shared, rejection));
            }
        }
        for (id, is_acknowledged) in relay.take_resent() {
            if let Some(response) = self.awaited.remove(&id) {
                response.send(is_acknowledged).unwrap_or_default();
            }
        }
    }
}

/// It outlasts the connection, which another message may end.
async fn store(admin: Arc<Admin>, service: String, shared: Arc<Shared>, rejection: Rejection) {
    let id = rejection.key.tenant;
    let tenant = admin.control.registry().name(id).unwrap_or_default().to_owned();
    let name = connector_name(&service);
    let (props, payload) = rejection.dead_letter(admin.clock.now().wall);
    let result = dead_letters::store(&admin, (id, &tenant), &name, &props, payload).await;
    lock(&shared.failures).finish_storing(rejection.key, result.is_ok());
    match result {
        Ok(()) => {
            shared.stored.fetch_add(1, Ordering::Relaxed);
            lock(&shared.recent).record([Box::<str>::from(tenant.as_str())], admin.clock.mono(), ALARM_MS);
            mast_base::warn!(service, tenant, "a message keeps failing; stored it as a dead letter");
        }
        Err(error) => {
            mast_base::warn!(service, tenant, %error, "failed to store a dead letter; keeping its message");
        }
    }
}

/// Discards a deleted service's dead letters on this node. No membership leads to those in the tenants that it had left.
pub(super) async fn discard_all(admin: Arc<Admin>, service: String) {
    let name = connector_name(&service);
    for tenant in admin.control.tenant_names() {
        let Some(id) = admin.control.tenant(&tenant) else { continue };
        if !dead_letters::may_be_here(&admin, id, &name).await {
            continue;
        }
        let is_created_again = admin.state().service(&service).is_some();
        if is_created_again {
            return;
        }
        if let Err(error) = dead_letters::discard(&admin, id, &name).await {
            mast_base::warn!(service, tenant, %error, "failed to discard a deleted service's dead letters");
        }
    }
}

/// Returns once a backend on this node has acknowledged the dead letter's message.
async fn deliver(shared: &Shared, tenant: TenantId, letter: &Bytes) -> Result<(), ClientError> {
    let connections = lock(&shared.connections).clone();
    for connection in connections {
        let (response, outcome) = oneshot::channel();
        if connection.try_send(Offer { tenant, letter: letter.clone(), response }).is_err() {
            continue;
        }
        match tokio::time::timeout(ACK_TIMEOUT, outcome).await {
            Ok(Ok(true)) => return Ok(()),
            Ok(Ok(false)) => {}
            // It may have crashed this replica, so the others do not get it.
            Ok(Err(_)) | Err(_) => {
                return Err(io::Error::other("the backend has not acknowledged the dead letter").into());
            }
        }
    }
    Err(ClientError::NoRecipient)
}

/// Like [`dead_letters::take`], for a resend. It sends one at a time, and removes each after the backend has acknowledged it.
///
/// `None` if no backend on this node has subscribed to the first one's topic.
pub async fn resend(
    admin: &Admin,
    (tenant, service): (TenantId, &str),
    count: u64,
    id: Option<&str>,
) -> Result<Option<(u64, u64)>, ClientError> {
    let shared = admin.services.dead_letters(service).filter(|_| admin.services.connections(service) > 0);
    let Some(shared) = shared else { return Ok(None) };
    let _turn = admin.connectors.collector_turn(tenant).await;
    let mut collector = dead_letters::open_to_take(admin, (tenant, &connector_name(service)), id)?;
    let (mut sent, end) = (0_u64, Instant::now() + MAX_RESEND_TIME);
    while sent < count && Instant::now() < end {
        let packet = match collector.receive().await {
            // The remaining ones have been erased.
            Err(ClientError::Io(error)) if error.kind() == io::ErrorKind::TimedOut => {
                return Ok(Some((sent, 0)));
            }
            packet => packet?,
        };
        let packet_id = match local::decode(&packet) {
            Some(Packet::Publish(letter)) if dead_letters::is_chosen(&letter, id) => letter.packet_id,
            _ => continue,
        };
        match deliver(&shared, tenant, &packet).await {
            Ok(()) => collector.acknowledge(packet_id).await?,
            Err(ClientError::NoRecipient) if sent == 0 => return Ok(None),
            Err(ClientError::NoRecipient) => break,
            Err(error) => return collector.close().await.and(Err(error)),
        }
        sent += 1;
    }
    collector.close().await.map(|()| Some((sent, count - sent)))
}
