//! Takes one connection from accept to its shard: PROXY header, TLS, WebSocket, CONNECT and authentication. Each step has a
//! deadline and a size limit.

mod layers;

use crate::accept::authenticate::{ClientCertificate, LoginState};
use crate::accept::error::HandshakeError;
use crate::accept::failures::Failure;
use crate::accept::handover::Handover;
use crate::accept::socket::NewSocket;
use crate::accept::{Accepted, Acceptor, ActiveConfig};
use arc_swap::ArcSwapOption;
use futures_util::future::poll_immediate;
use mast_config::{Config, Listener};
use mast_core::codec::{Reason, Violation};
use mast_core::conn::handshake::{Admission, AuthOutcome, CredentialCheck, Handshake, Progress, shard_of};
use mast_core::rng::Rng;
use mast_core::tenant::memory::OVER_SHARE;
use mast_mailbox::{Arrival, FinalCheck, Permit};
use mast_net::auth::login_basis::{Evidence, LoginBasis, LoginPlace};
use mast_net::auth::services::{ServiceConnection, ServiceLogin};
use mast_net::auth::tenant_identity::TlsPeer;
use mast_net::listen::admission::Admitted;
use mast_net::listen::tls::TlsListener;
use mast_net::listen::transport::{Flow, Transport};
use mast_obs::activity::Certificate;
use mast_obs::log::ClientText;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const CONNECTION_SHARE_USED: &str =
    "the tenant is using its fair share of connections (limits.max_connections or the limit on open files)";
const LOGINS_QUEUED: &str = "too many of this tenant's logins wait for a password check (auth.hash_queue) or for its own authenticator";
/// A TLS handshake that makes progress may take this many times `limits.handshake_timeout`.
const TLS_TIMEOUTS: u32 = 4;
/// The longest wait for authentication, which queues during a connection burst.
const AUTH_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs the handshakes of one listener's connections.
pub struct Handshaker {
    pub(super) acceptor: Arc<Acceptor>,
    pub(super) name: Arc<str>,
    pub(super) shards: Vec<Arc<Handover>>,
    /// The settings with which the listener was opened.
    pub(super) opened: Arc<Listener>,
    pub(super) tls: Option<Arc<TlsListener>>,
    /// Shared by all its anonymous connections.
    pub(super) anonymous: ArcSwapOption<LoginBasis>,
}

/// A connection whose handshake is in progress.
struct PendingConnection {
    socket: NewSocket,
    transport: Transport,
    peer: String,
    ip: Option<IpAddr>,
    /// MQTT bytes that were received but not yet processed.
    mqtt: Vec<u8>,
    certificate: Option<Box<ClientCertificate>>,
    /// The client's certificate as its device page shows it, whichever CA has issued it.
    presented: Option<Certificate>,
    tls_peer: Option<Box<TlsPeer>>,
    login: LoginState,
    /// Set if the client has logged in as a service.
    service: Option<ServiceLogin>,
    /// The number of tenant IDs when the connection was accepted.
    known_tenants: u32,
    admitted: Admitted,
    listener: Arc<Listener>,
    active: Arc<ActiveConfig>,
}

impl Handshaker {
    /// The listener's settings in `config`, or those it was opened with if the change needs a restart.
    pub(super) fn listener(&self, config: &Config) -> Arc<Listener> {
        match config.listeners.iter().find(|listener| listener.has_same_sockets(&self.opened)) {
            Some(listener) if *listener != *self.opened => Arc::new(listener.clone()),
            Some(_) => Arc::clone(&self.opened),
            None => self.until_restart(config),
        }
    }

    /// The settings for a listener whose change needs a restart. Disabling anonymous access takes effect at once
    /// nevertheless.
    fn until_restart(&self, config: &Config) -> Arc<Listener> {
        let opened = &self.opened;
        let kind = |l: &Listener| (l.tls.is_some(), l.ws.is_some());
        match config.listeners.iter().find(|l| l.name == opened.name && kind(l) == kind(opened)) {
            Some(new) if opened.allow_anonymous && !new.allow_anonymous => {
                Arc::new(Listener { endpoint: opened.endpoint.clone(), ..new.clone() })
            }
            Some(_) | None => Arc::clone(opened),
        }
    }

    /// Runs a connection's handshake until its shard has it, it fails, or a newer connection evicts it.
    pub async fn run(
        self: Arc<Self>,
        accepted: Accepted,
        mut admitted: Admitted,
        listener: Arc<Listener>,
        active: Arc<ActiveConfig>,
    ) {
        let peer = accepted.peer.clone();
        let evicted = admitted.start_handshake();
        let result = tokio::select! {
            done = self.try_run(accepted, admitted, listener, active) => done,
            limit = evicted => Err(HandshakeError::Limit(limit)),
        };
        if let Err(error) = result {
            self.report_failure(&peer, &error);
        }
    }

    fn report_failure(&self, peer: &str, error: &HandshakeError) {
        let failure = match error {
            HandshakeError::Io(_) | HandshakeError::Tls(_) => Some(Failure::Error),
            HandshakeError::TimedOut(_) => Some(Failure::Timeout),
            HandshakeError::PeerClosed => Some(Failure::Left),
            HandshakeError::Refused(_) => Some(Failure::Refused),
            HandshakeError::Violation(_) => Some(Failure::Violation),
            // Already counted by the limit.
            HandshakeError::Limit(_) => None,
        };
        if let Some(failure) = failure {
            self.acceptor.failures.count(failure);
        }
        let cause = match error {
            HandshakeError::Io(_) | HandshakeError::PeerClosed => {
                mast_base::debug!(listener = %self.name, %peer, "ended before CONNACK: {error}");
                return;
            }
            // Already logged with client, user and cause.
            HandshakeError::Violation(Violation { statement: "MQTT-3.1.4-2", .. }) => return,
            HandshakeError::TimedOut(_) => "handshake timeout",
            HandshakeError::Refused(_) => "handshake refused",
            HandshakeError::Tls(_) => "TLS failure",
            HandshakeError::Limit(refusal) => refusal.reason(),
            HandshakeError::Violation(violation) => violation.why,
        };
        let now = Duration::from_micros(self.acceptor.clock.mono().0);
        if let Some(held_back) = self.acceptor.log_limit.permit(cause, now) {
            let reason = match error {
                HandshakeError::Violation(violation) => Some(format!("{:#04x}", violation.reason.0)),
                HandshakeError::Io(_)
                | HandshakeError::TimedOut(_)
                | HandshakeError::PeerClosed
                | HandshakeError::Refused(_)
                | HandshakeError::Tls(_)
                | HandshakeError::Limit(_) => None,
            };
            mast_base::warn!(listener = %self.name, %peer, reason, held_back, "not admitted: {error}");
        }
    }

    async fn try_run(
        &self,
        accepted: Accepted,
        admitted: Admitted,
        listener: Arc<Listener>,
        active: Arc<ActiveConfig>,
    ) -> Result<(), HandshakeError> {
        let Accepted { socket, ip, port, peer } = accepted;
        let mut pending = PendingConnection {
            socket: NewSocket::Unregistered(socket),
            transport: Transport::default(),
            peer,
            ip,
            mqtt: Vec::new(),
            certificate: None,
            presented: None,
            tls_peer: None,
            login: LoginState::new(port),
            service: None,
            known_tenants: self.acceptor.authenticator.tenants().numbers(),
            admitted,
            listener,
            active,
        };
        let limits = &pending.active.config.limits;
        let (step, connect_timeout) = (limits.handshake_timeout, limits.connect_timeout);
        let mut early = Vec::new();
        if pending.listener.proxy.is_some() {
            early = timed("the PROXY header", step, Box::pin(self.proxy(&mut pending))).await?;
        }
        if let Some(tls) = self.tls.clone() {
            pending =
                timed("the TLS handshake", step * TLS_TIMEOUTS, Box::pin(self.secure(pending, &tls, early)))
                    .await?;
            early = Vec::new();
        }
        if pending.listener.ws.is_some() {
            timed("the WebSocket upgrade", step, Box::pin(self.upgrade(&mut pending, &mut early))).await?;
        }
        let clients =
            pending.active.config.listener(&pending.listener.name).map(|listener| &listener.clients);
        if let Some(prefix) = clients.and_then(|clients| clients.mount_point.as_ref()) {
            pending.transport.set_mount_point(prefix, &mut pending.mqtt)?;
        }
        let deadline = Instant::now() + connect_timeout;
        let admission = until(
            "authentication",
            deadline + AUTH_TIMEOUT,
            pin!(self.connect(&mut pending, early, deadline)),
        )
        .await?;
        match pending.service.take() {
            Some(login) => self.hand_over_service(pending, admission, login),
            None => self.hand_over(pending, admission),
        }
    }

    /// Reads CONNECT and authenticates the client, which must have sent its packets by `deadline`.
    async fn connect(
        &self,
        pending: &mut PendingConnection,
        early: Vec<u8>,
        deadline: Instant,
    ) -> Result<Box<Admission>, HandshakeError> {
        let acceptor = &self.acceptor;
        let mut machine = Handshake::new(Arc::clone(&pending.active.handshake), acceptor.clock.mono());
        let mut rng = Rng::new(mast_base::entropy::entropy()?);
        let mut mqtt = std::mem::take(&mut pending.mqtt);
        let mut raw = early;
        loop {
            let mut layer_out = Vec::new();
            let flow = pending.transport.receive(&raw, &mut mqtt, &mut layer_out);
            until("CONNECT", deadline, pin!(send(&mut pending.socket, &layer_out))).await?;
            let flow = flow?;
            if !mqtt.is_empty() {
                let mut out = Vec::new();
                let mut progress = machine.receive(&mqtt, &mut rng, &mut out);
                mqtt.clear();
                loop {
                    self.send_to_client(pending, &mut out).await?;
                    match progress {
                        Progress::More => break,
                        Progress::Admit(admission) => return Ok(admission),
                        Progress::Close(violation) => {
                            Box::pin(self.close_gracefully(pending)).await?;
                            return Err(HandshakeError::Violation(violation));
                        }
                        Progress::Authenticate(credential_check) => {
                            if let Some(response) = self.respond_to_service(&credential_check, pending) {
                                progress = machine.authenticated(response, &mut out);
                                continue;
                            }
                            let (CredentialCheck::Password { client_id, .. }
                            | CredentialCheck::Step { client_id, .. }) = &credential_check;
                            let client_id = client_id.clone();
                            let now = acceptor.clock.now();
                            let certificate = (pending.certificate.as_deref(), pending.tls_peer.as_deref());
                            // Boxed, so that sockets that never send a CONNECT do not pay for this future.
                            let response = Box::pin(acceptor.authenticator.respond_to_step(
                                (credential_check, &mut pending.login),
                                &pending.active.config,
                                &pending.listener,
                                certificate,
                                pending.ip,
                                now,
                            ))
                            .await;
                            progress = match self.exceeded_limit(&response, pending, &client_id) {
                                Some((reason, limit)) => machine.refuse_because(reason, limit, &mut out),
                                None => machine.authenticated(response, &mut out),
                            };
                        }
                    }
                }
            }
            if flow == Flow::Closed {
                return Err(HandshakeError::PeerClosed);
            }
            raw.clear();
            if Instant::now() >= deadline {
                return Err(HandshakeError::TimedOut("CONNECT"));
            }
            until("CONNECT", deadline, pin!(receive(&mut pending.socket, &mut raw))).await?;
        }
    }

    /// `None` unless the client claims to be a service.
    fn respond_to_service(
        &self,
        credential_check: &CredentialCheck,
        pending: &mut PendingConnection,
    ) -> Option<AuthOutcome> {
        let Acceptor { authenticator, clock, .. } = &*self.acceptor;
        let (response, login) = authenticator.service_login(
            credential_check,
            &pending.active.config,
            &self.name,
            pending.ip,
            clock,
        )?;
        pending.service = login;
        Some(response)
    }

    fn hand_over_service(
        &self,
        pending: PendingConnection,
        admission: Box<Admission>,
        login: ServiceLogin,
    ) -> Result<(), HandshakeError> {
        let PendingConnection { socket, transport, peer, admitted, active, .. } = pending;
        let peer =
            format!("{peer} ({})", ClientText::new(&admission.client_id, active.config.limits.max_log_text));
        self.acceptor.authenticator.state.services().hand_over(ServiceConnection {
            login,
            listener: Arc::clone(&self.name),
            socket: socket.into_unregistered()?,
            transport,
            admission,
            peer,
            permit: admitted.into_permit(),
        });
        Ok(())
    }

    /// Charges an accepted client to its tenant. Returns the reason code and Reason String if a limit refuses the client.
    fn exceeded_limit(
        &self,
        response: &AuthOutcome,
        pending: &mut PendingConnection,
        client_id: &str,
    ) -> Option<(Reason, &'static str)> {
        let Acceptor { authenticator, clock, .. } = &*self.acceptor;
        match response {
            // Its listener, certificate or login may be of a deleted tenant with the same name.
            AuthOutcome::Accept { identity, .. } if identity.tenant.0 >= pending.known_tenants => {
                Some((Reason::NOT_AUTHORIZED, "the tenant was created after this connection"))
            }
            AuthOutcome::Accept { identity, .. } => {
                if let Err(refusal) = pending.admitted.check_memory_of(identity.tenant) {
                    self.acceptor.log_refusal(&pending.peer, refusal);
                    authenticator.record_overload(identity, client_id, refusal.reason(), clock.now());
                    return Some((Reason::SERVER_BUSY, OVER_SHARE));
                }
                let tenants = authenticator.tenants();
                let is_only_tenant = tenants.numbers() == 1 || tenants.ids().nth(1).is_none();
                pending.admitted.charge(tenants.name(identity.tenant)?, is_only_tenant).err()?;
                authenticator.record_overload(identity, client_id, CONNECTION_SHARE_USED, clock.now());
                Some((Reason::QUOTA_EXCEEDED, CONNECTION_SHARE_USED))
            }
            AuthOutcome::Refuse { reason: Reason::QUOTA_EXCEEDED } => {
                Some((Reason::QUOTA_EXCEEDED, LOGINS_QUEUED))
            }
            AuthOutcome::Refuse { .. } | AuthOutcome::Continue { .. } => None,
        }
    }

    async fn send_to_client(
        &self,
        pending: &mut PendingConnection,
        out: &mut Vec<u8>,
    ) -> Result<(), HandshakeError> {
        if out.is_empty() {
            return Ok(());
        }
        let mut raw = Vec::new();
        pending.transport.send(out, &mut raw)?;
        out.clear();
        send(&mut pending.socket, &raw).await
    }

    /// Closes a refused connection so that the refusal arrives. It sends the WebSocket and TLS close messages and a FIN,
    /// and then reads the remaining input, because closing with unread bytes would send a reset.
    async fn close_gracefully(&self, pending: &mut PendingConnection) -> Result<(), HandshakeError> {
        let mut raw = Vec::new();
        pending.transport.close(&mut raw)?;
        send(&mut pending.socket, &raw).await?;
        pending.socket.registered()?.finish()?;
        let drain = async {
            let mut discarded = Vec::new();
            // The timeout below bounds the time, and this loop bounds the bytes from a peer that keeps sending.
            for _ in 0..64 {
                discarded.clear();
                if receive(&mut pending.socket, &mut discarded).await.is_err() {
                    return;
                }
            }
        };
        // The connection closes whether or not this times out.
        tokio::time::timeout(Duration::from_secs(1), drain).await.unwrap_or_default();
        Ok(())
    }

    fn track(&self, evidence: Arc<Evidence>, client_id: Box<str>, host: Option<&str>) -> Arc<LoginBasis> {
        let place = LoginPlace {
            listener: Arc::clone(&self.opened),
            tls: self.tls.clone(),
            host: host.map(Box::from),
            client_id,
        };
        self.acceptor.authenticator.state.open_logins().track(place, evidence)
    }

    /// A withdrawal is final, so a listener that allows anonymous clients again needs a new basis.
    fn anonymous_basis(&self) -> Arc<LoginBasis> {
        self.anonymous.load_full().filter(|basis| basis.withdrawal().is_none()).unwrap_or_else(|| {
            let basis = self.track(Evidence::anonymous(), Box::default(), None);
            self.anonymous.store(Some(Arc::clone(&basis)));
            basis
        })
    }

    fn hand_over(&self, pending: PendingConnection, admission: Box<Admission>) -> Result<(), HandshakeError> {
        let PendingConnection {
            socket, transport, peer, admitted, active, presented, login, tls_peer, ..
        } = pending;
        let login_basis = if admission.identity.principal.is_none() {
            Some(self.anonymous_basis())
        } else {
            let host = tls_peer.as_deref().and_then(TlsPeer::host);
            login.accepted.map(|(evidence, client_id)| self.track(evidence, client_id, host))
        };
        let client = ClientText::new(&admission.client_id, active.config.limits.max_log_text);
        let peer = format!("{peer} ({client})");
        let permit = Permit(admitted.into_permit());
        let shards = &self.shards;
        let tenant = admission.identity.tenant;
        if let Some(certificate) = presented {
            let activity = self.acceptor.authenticator.state.activity();
            activity.add_certificate(
                tenant,
                &admission.client_id,
                self.acceptor.clock.now().wall,
                certificate,
            );
        }
        let spread = self.acceptor.authenticator.is_spread(tenant);
        let shard = shard_of(tenant, &admission.client_id, shards.len() as u16, spread);
        let acceptor = Arc::clone(&self.acceptor);
        let arrival = Arrival {
            socket: socket.into_unregistered()?,
            transport,
            admission,
            login_basis,
            unwritten: Vec::new(),
            peer: peer.into_boxed_str(),
            permit: Some(permit),
            last_look: FinalCheck(Box::new(move |admission| {
                acceptor.authenticator.may_stay(admission, acceptor.clock.now())
            })),
        };
        if let Some(handover) = shards.get(shard.0 as usize) {
            handover.push(arrival);
        }
        Ok(())
    }
}

async fn timed<T>(
    what: &'static str,
    limit: Duration,
    step: impl Future<Output = Result<T, HandshakeError>> + Unpin,
) -> Result<T, HandshakeError> {
    until(what, Instant::now() + limit, step).await
}

/// Most steps complete at once, and then need no timer.
async fn until<T>(
    what: &'static str,
    deadline: Instant,
    mut step: impl Future<Output = Result<T, HandshakeError>> + Unpin,
) -> Result<T, HandshakeError> {
    match poll_immediate(&mut step).await {
        Some(result) => result,
        None => tokio::time::timeout_at(deadline, step).await.unwrap_or(Err(HandshakeError::TimedOut(what))),
    }
}

async fn receive(socket: &mut NewSocket, into: &mut Vec<u8>) -> Result<(), HandshakeError> {
    if socket.receive(into).await? { Ok(()) } else { Err(HandshakeError::PeerClosed) }
}

async fn send(socket: &mut NewSocket, bytes: &[u8]) -> Result<(), HandshakeError> {
    Ok(socket.send(bytes).await?)
}
