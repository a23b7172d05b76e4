//! Drives the relay of one connection, and keeps it within its service's current definition.

use super::dead_letters::DeadLetters;
use super::links::Links;
use super::socket::BackendSocket;
use super::statistics::Registration;
use crate::Admin;
use crate::objects::services::{Phase, ServiceGroupObject, ServiceObject};
use crate::state::{Kind, State};
use mast_base::model::erasure::ErasureObject;
use mast_core::codec::{Reason, Violation};
use mast_core::conn::handshake::Admission;
use mast_core::connector::relay::{Grants, Relay, RelayOptions, Tenant};
use mast_core::tenant::registry::Registry;
use mast_core::time::Mono;
use mast_net::auth::BanCandidate;
use mast_net::auth::services::{ServiceConnection, ServiceLogin};
use mast_net::listen::revocation::TrackedCertificate;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::watch;

const READ_BYTES: usize = 32 << 10;
/// How long a backend gets to read its last packets.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The task yields after this many rounds of reading and writing.
const ROUNDS_PER_POLL: usize = 4;

const fn revoked(why: &'static str) -> Violation {
    Violation::new(Reason::NOT_AUTHORIZED, why, "")
}

/// The tenants that a service selects or has a backlog in. One whose earlier group is still ending must wait, or a relay would
/// keep that alive.
fn reached_tenants(state: &State, registry: &Registry, service: &ServiceObject) -> Vec<Tenant> {
    let mut erasures = BTreeMap::<&str, u64>::new();
    for erasure in ErasureObject::table(state).values().map(|stored| &stored.value) {
        let latest = erasures.entry(erasure.tenant.as_str()).or_default();
        *latest = erasure.number.unwrap_or(0).max(*latest);
    }
    let mut tenants = Vec::new();
    for id in registry.ids() {
        let Some(name) = registry.name(id).filter(|name| !state.is_being_deleted(name)) else { continue };
        let is_selected = state.is_selected(service, name);
        let is_current = |group: &ServiceGroupObject| is_selected && service.topics.contains(&group.filter);
        let groups = state.of_tenant::<ServiceGroupObject>(name).map(|stored| &stored.value);
        let mut groups = Vec::from_iter(groups.filter(|group| group.service == service.name));
        let must_wait = groups.iter().any(|group| is_current(group) && group.phase == Phase::Ending);
        groups.retain(|group| !is_current(group) && group.phase != Phase::Ending);
        groups.sort_by_key(|group| group.joined);
        if !must_wait && (is_selected || !groups.is_empty()) {
            tenants.push(Tenant {
                id,
                name: name.into(),
                erasure_number: erasures.get(name).copied().unwrap_or(0),
                is_selected,
                former_topics: groups.iter().map(|group| group.filter.clone()).collect(),
            });
        }
    }
    tenants
}

/// What the connection's access rests on.
struct Basis {
    login: ServiceLogin,
    listener: Arc<str>,
    admission: Box<Admission>,
    certificate: Option<Box<TrackedCertificate>>,
    grants: Grants,
    ack_timeout_ms: u64,
}

impl Basis {
    fn check(&self, admin: &Admin) -> Result<(), Violation> {
        let identity = &self.admission.identity;
        let candidate = BanCandidate {
            tenant: None,
            client_id: &self.admission.client_id,
            user: identity.principal.as_deref(),
            address: identity.claims.source,
        };
        if !admin.control.auth.services().is_valid(&self.login) {
            Err(revoked("the service was deleted, or its secret was replaced"))
        } else if !admin.control.config().accepts_services(&self.listener) {
            Err(revoked("the listener no longer accepts services"))
        } else if self.certificate.as_ref().is_some_and(|certificate| certificate.is_revoked()) {
            Err(revoked("the client certificate is revoked, or its CA was removed"))
        } else if admin.control.auth.bans.find(&candidate, admin.clock.now().wall).is_some() {
            Err(Violation::new(Reason::ADMINISTRATIVE_ACTION, "the client is banned", ""))
        } else if admin.edge.get().is_some_and(|edge| edge.is_draining()) {
            Err(Violation::new(Reason::USE_ANOTHER_SERVER, "this edge is draining", ""))
        } else {
            Ok(())
        }
    }

    fn tenants(&self, admin: &Admin) -> Result<Vec<Tenant>, Violation> {
        self.check(admin)?;
        // The shards know these tenants already.
        let registry = admin.control.active_tenancy().registry;
        let state = admin.state();
        let service = state.service(&self.login.name).ok_or(revoked("the service was deleted"))?;
        if service.grants() != self.grants || service.ack_timeout_ms != self.ack_timeout_ms {
            return Err(Violation::new(
                Reason::ADMINISTRATIVE_ACTION,
                "the service's settings have changed",
                "",
            ));
        }
        Ok(reached_tenants(&state, &registry, service))
    }
}

struct Driver {
    admin: Arc<Admin>,
    basis: Basis,
    changes: watch::Receiver<()>,
    relay: Relay,
    socket: BackendSocket,
    links: Links,
    dead_letters: DeadLetters,
    registration: Registration,
    buffer: Vec<u8>,
}

impl Driver {
    fn follow_changes(&mut self, now: Mono) {
        self.changes.mark_unchanged();
        match self.basis.tenants(&self.admin) {
            Ok(mut tenants) => {
                // The shards serve a tenant while it is being restored.
                let closed = self.admin.control.closed_for_restore();
                tenants.retain(|tenant| !closed.iter().any(|name| **name == *tenant.name));
                self.relay.set_tenants(now, &tenants);
                self.relay.set_closed_tenants(closed);
            }
            Err(cause) => self.relay.close(now, cause),
        }
    }

    /// Returns whether there may be more to do.
    fn round(&mut self, cx: &mut Context<'_>) -> bool {
        let now = self.admin.clock.mono();
        let was_reading = self.relay.wants_input();
        let has_read = self.socket.read(cx, &mut self.relay, &mut self.buffer, now);
        self.links.poll_woken(cx, &mut self.relay, &mut self.buffer, now);
        // This comes between reading and relaying, so a change applies to all that was sent after it.
        if self.changes.has_changed().unwrap_or(false) {
            self.follow_changes(now);
        }
        let is_check_due = now >= self.relay.deadline();
        if is_check_due {
            self.registration.set_missing_tenants(self.relay.missing_tenants() as u64);
            if let Err(cause) = self.basis.check(&self.admin) {
                self.relay.close(now, cause);
            }
        }
        self.dead_letters.before_poll(cx, &mut self.relay, now);
        self.relay.poll(now);
        self.dead_letters.after_poll(&self.admin, &mut self.relay, now);
        if is_check_due {
            let tenants = self.relay.take_timed_out_tenants();
            self.registration.add_timeouts(tenants, now, self.basis.ack_timeout_ms);
        }
        self.registration.add(self.relay.take_counts());
        let has_written = self.socket.write(cx, &mut self.relay, now);
        let has_acted = self.links.run_actions(&self.admin, &mut self.relay, &mut self.buffer, now);
        has_read || has_written || has_acted || !was_reading && self.relay.wants_input()
    }

    /// Ready once the relay has finished, or its deadline has moved.
    fn poll(&mut self, cx: &mut Context<'_>, deadline: Mono) -> Poll<()> {
        for _ in 0..ROUNDS_PER_POLL {
            let has_more = self.round(cx);
            if self.relay.is_finished() || self.relay.deadline() != deadline {
                return Poll::Ready(());
            }
            if !has_more {
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    async fn run(&mut self) {
        let mut wakeups = self.changes.clone();
        while !self.relay.is_finished() {
            let deadline = self.relay.deadline();
            let pause = Duration::from_micros(deadline.micros_since(self.admin.clock.mono()));
            // Each pass starts with the relay, which notices a change or a deadline itself.
            tokio::select! {
                biased;
                () = std::future::poll_fn(|cx| self.poll(cx, deadline)) => {}
                _ = wakeups.changed() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }
}

fn start(
    admin: Arc<Admin>,
    connection: ServiceConnection,
    registration: Registration,
) -> io::Result<(Driver, Box<dyn Send>)> {
    let ServiceConnection { login, listener, socket, mut transport, admission, permit, .. } = connection;
    let changes = admin.control.watch_changes();
    let service = admin.state().service(&login.name).cloned().ok_or(io::ErrorKind::NotFound)?;
    let options = RelayOptions {
        service: service.name.clone(),
        nonce: mast_base::entropy::entropy()?,
        grants: service.grants(),
        ack_timeout_ms: service.ack_timeout_ms,
        settings: Arc::clone(&admin.control.acceptor().active.load().handshake.settings),
    };
    let now = admin.clock.mono();
    let connect = admission.packet().map_err(io::Error::other)?;
    let mut relay = Relay::new(options, &connect, admission.assigned.then_some(&*admission.client_id), now);
    relay.receive(now, &admission.leftover);
    let links = Links::new(&login.name, admission.identity.claims.source);
    let certificate = transport.take_certificate();
    let mut driver = Driver {
        admin,
        basis: Basis {
            login,
            listener,
            admission,
            certificate,
            grants: service.grants(),
            ack_timeout_ms: service.ack_timeout_ms,
        },
        changes,
        relay,
        socket: BackendSocket::new(socket.register()?, transport),
        links,
        dead_letters: DeadLetters::new(&service.name, &registration),
        registration,
        buffer: vec![0; READ_BYTES],
    };
    driver.follow_changes(now);
    Ok((driver, permit))
}

pub(super) async fn run(admin: Arc<Admin>, connection: ServiceConnection, registration: Registration) {
    let service = connection.login.name.clone();
    let peer = connection.peer.clone();
    let (mut driver, _permit) = match start(admin, connection, registration) {
        Ok(started) => started,
        Err(error) => {
            mast_base::warn!(service, peer, %error, "failed to start a service's connection");
            return;
        }
    };
    mast_base::info!(service, peer, "service connected");
    driver.run().await;
    mast_base::info!(
        service,
        peer,
        cause = driver.relay.end().map(|cause| cause.why),
        "service disconnected"
    );
    let last = driver.relay.take_output(driver.admin.clock.mono());
    drop(tokio::time::timeout(CLOSE_TIMEOUT, driver.socket.close(last)).await);
}
