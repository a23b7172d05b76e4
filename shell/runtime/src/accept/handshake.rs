//! Takes one connection from accept to its shard: PROXY header, TLS, WebSocket, CONNECT and authentication. Each step has a
//! deadline and a size limit.

use crate::accept::authenticate::ClientCertificate;
use crate::accept::error::{HandshakeError, certificate_problem, classify_tls_error};
use crate::accept::failures::Failure;
use crate::accept::handover::Handover;
use crate::accept::prefixed::Prefixed;
use crate::accept::socket::{NewSocket, READ_BYTES};
use crate::accept::{Accepted, Acceptor, ActiveConfig};
use futures_util::future::poll_immediate;
use mast_config::{Authenticator, Config, Endpoint, Listener, TlsFiles, UsernameFrom};
use mast_core::codec::{Reason, Violation};
use mast_core::conn::handshake::{Admission, AuthAnswer, AuthQuestion, Handshake, Progress, shard_of};
use mast_core::rng::Rng;
use mast_core::tenant::memory::OVER_SHARE;
use mast_mailbox::{Arrival, FinalCheck, Permit};
use mast_net::auth::tenant_identity::TlsPeer;
use mast_net::auth::{CertificateNameError, CertificateNames};
use mast_net::listen::admission::Admitted;
use mast_net::listen::proxy::{self, Parsed};
use mast_net::listen::socket::Registered;
use mast_net::listen::tls::TlsListener;
use mast_net::listen::transport::{Flow, Transport};
use mast_net::listen::ws::{Handshake as WsHandshake, Upgrade};
use mast_net::listen::ws_codec::WsCodec;
use mast_obs::log::ClientText;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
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
    tls_peer: Option<Box<TlsPeer>>,
    /// The number of tenant IDs when the connection was accepted.
    known_tenants: u32,
    admitted: Admitted,
    listener: Arc<Listener>,
    in_force: Arc<ActiveConfig>,
}

impl Handshaker {
    /// The listener's settings in `config`, or those it was opened with if the change needs a restart.
    pub(super) fn listener(&self, config: &Config) -> Arc<Listener> {
        fn place(l: &Listener) -> (&str, &Endpoint, bool, bool) {
            (&l.name, &l.endpoint, l.tls.is_some(), l.ws.is_some())
        }
        let opened = place(&self.opened);
        match config.listeners.iter().find(|l| place(l) == opened) {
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
        in_force: Arc<ActiveConfig>,
    ) {
        let peer = accepted.peer.clone();
        let evicted = admitted.start_handshake();
        let result = tokio::select! {
            done = self.try_run(accepted, admitted, listener, in_force) => done,
            limit = evicted => Err(HandshakeError::Limit(limit)),
        };
        if let Err(error) = result {
            self.report_failure(&peer, &error);
        }
    }

    fn report_failure(&self, peer: &str, error: &HandshakeError) {
        let failure = match error {
            HandshakeError::Io(_) => Some(Failure::Error),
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
        in_force: Arc<ActiveConfig>,
    ) -> Result<(), HandshakeError> {
        let Accepted { socket, ip, peer } = accepted;
        let mut pending = PendingConnection {
            socket: NewSocket::Unregistered(socket),
            transport: Transport::default(),
            peer,
            ip,
            mqtt: Vec::new(),
            certificate: None,
            tls_peer: None,
            known_tenants: self.acceptor.authenticator.tenants().numbers(),
            admitted,
            listener,
            in_force,
        };
        let limits = &pending.in_force.config.limits;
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
        let clients = pending.in_force.config.settings().listener_clients.get(&pending.listener.name);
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
        self.hand_over(pending, admission)
    }

    /// Reads the PROXY header, and returns the bytes that followed it.
    async fn proxy(&self, pending: &mut PendingConnection) -> Result<Vec<u8>, HandshakeError> {
        let listener = Arc::clone(&pending.listener);
        let Some(policy) = &listener.proxy else { return Ok(Vec::new()) };
        if !pending.ip.is_some_and(|ip| policy.trusts(ip)) {
            return Err(HandshakeError::Refused("PROXY header from an address that is not trusted".into()));
        }
        let mut received = Vec::new();
        loop {
            match proxy::parse(&received, policy.max_body) {
                Ok(Parsed::Incomplete) => {}
                Ok(Parsed::Header { length, source }) => {
                    if let Some(source) = source {
                        let now = Duration::from_micros(self.acceptor.clock.mono().0);
                        pending.admitted.comes_from(source.ip(), now).map_err(HandshakeError::Limit)?;
                        pending.ip = Some(source.ip());
                        pending.peer = source.to_string();
                        if listener.proxy_identity {
                            pending.certificate = proxied_certificate(&received[..length])?;
                        }
                    }
                    received.drain(..length);
                    return Ok(received);
                }
                Err(error) => return Err(HandshakeError::Refused(format!("PROXY header: {error}"))),
            }
            if received.len() > policy.max_header() + READ_BYTES {
                return Err(HandshakeError::Refused("PROXY header too long".into()));
            }
            receive(&mut pending.socket, &mut received).await?;
        }
    }

    /// Runs the TLS handshake. `early` holds the bytes that followed a PROXY header.
    async fn secure(
        &self,
        pending: PendingConnection,
        tls: &TlsListener,
        early: Vec<u8>,
    ) -> Result<PendingConnection, HandshakeError> {
        let PendingConnection {
            socket,
            peer,
            ip,
            mqtt,
            admitted,
            listener,
            in_force,
            certificate: proxied,
            known_tenants,
            ..
        } = pending;
        let Registered::Tcp(stream) = socket.into_registered()? else {
            return Err(HandshakeError::Refused("TLS on a unix socket".into()));
        };
        let now = self.acceptor.clock.now().wall;
        let (progress, idle) = (Arc::new(Notify::new()), in_force.config.limits.handshake_timeout);
        let stalled = async { while tokio::time::timeout(idle, progress.notified()).await.is_ok() {} };
        let stream = Prefixed::new(early, stream, Arc::clone(&progress));
        let (auth, mut tls_peer) = (&self.acceptor.authenticator.state, TlsPeer::default());
        let accepts_certificates = auth.is_open_to_tenants(&listener, Authenticator::Certificate);
        let choose = |name: Option<&str>, files: &TlsFiles| {
            tls_peer.choose(auth.identities(), (&listener, files), accepts_certificates, name)
        };
        let stream = tokio::select! {
            stream = tls.accept_for_tenant(stream, now, choose) => stream,
            () = stalled => return Err(HandshakeError::TimedOut("the TLS handshake")),
        };
        if let Some(why) = stream.as_ref().err().and_then(certificate_problem) {
            let tenant = tls_peer.chosen_tenant().or(listener.tenant.as_deref());
            self.acceptor.authenticator.record_certificate(tenant, ip, why, self.acceptor.clock.now());
        }
        let (prefixed, session) = stream.map_err(classify_tls_error)?.into_inner();
        // On such a listener the TLS peer is the proxy, whose certificate must not identify its clients.
        let chain =
            session.peer_certificates().filter(|_| !listener.proxy_identity && !tls_peer.uses_tenant_ca());
        let certificate = match chain.and_then(|chain| chain.first()) {
            Some(certificate) => {
                let refused =
                    |e: CertificateNameError| HandshakeError::Refused(format!("client certificate: {e}"));
                let names = CertificateNames::read(certificate).map_err(refused)?;
                let user = names.user_name(tls.username_from()).map_err(refused)?;
                Some(Box::new(ClientCertificate { user, names }))
            }
            None => proxied,
        };
        // The authenticator chain depends on `client_ca`, which the API can add and remove while the listener is open.
        let listener = match &listener.tls {
            Some(opened) if opened.client_ca.is_some() != tls.verifies_clients() => {
                Arc::new(Listener { tls: Some(tls.files()), ..Listener::clone(&listener) })
            }
            Some(_) | None => listener,
        };
        let tracked = if tls_peer.uses_tenant_ca() {
            tls_peer.certify(auth.identities(), &session, now)
        } else {
            tls.track(&session, now)
        };
        if chain.is_some() && in_force.config.certificate_rules.iter().any(|rule| rule.issuer.is_some()) {
            let unknown = || HandshakeError::Refused("client certificate: its CA has left client_ca".into());
            tls_peer.set_issuers(tracked.as_ref().and_then(|tracked| tracked.issuers()).ok_or_else(unknown)?);
        }
        let tls_peer = tls_peer.boxed();
        let transport = Transport::new(Some(Box::new(session)), None).with_certificate(tracked);
        let socket = NewSocket::Registered(Registered::Tcp(prefixed.into_stream()));
        Ok(PendingConnection {
            socket,
            transport,
            peer,
            ip,
            mqtt,
            certificate,
            tls_peer,
            known_tenants,
            admitted,
            listener,
            in_force,
        })
    }

    /// Runs the WebSocket upgrade.
    async fn upgrade(
        &self,
        pending: &mut PendingConnection,
        early: &mut Vec<u8>,
    ) -> Result<(), HandshakeError> {
        let listener = Arc::clone(&pending.listener);
        let Some(settings) = &listener.ws else { return Ok(()) };
        let max_header = pending.in_force.config.limits.max_http_header as usize;
        let mut machine = WsHandshake::default();
        let mut received = Vec::new();
        decrypt(pending, early, &mut received)?;
        early.clear();
        loop {
            match machine.advance(&received, settings, max_header) {
                Upgrade::Incomplete => {}
                Upgrade::Accepted { length, response, subprotocol: _ } => {
                    let mut out = Vec::new();
                    pending.transport.seal(&response, &mut out)?;
                    send(&mut pending.socket, &out).await?;
                    let max_frame = u64::from(pending.in_force.handshake.settings.max_packet) + 64 * 1024;
                    let mut codec = WsCodec::new(max_frame);
                    let mut out = Vec::new();
                    let rest = codec.decode(&received[length..], &mut pending.mqtt, &mut out);
                    rest.map_err(|e| HandshakeError::Refused(e.to_string()))?;
                    pending.transport.set_ws(codec);
                    return Ok(());
                }
                Upgrade::Refused { response, reason } => {
                    let mut out = Vec::new();
                    pending.transport.seal(&response, &mut out)?;
                    send(&mut pending.socket, &out).await?;
                    return Err(HandshakeError::Refused(reason.into()));
                }
            }
            let mut raw = Vec::new();
            receive(&mut pending.socket, &mut raw).await?;
            decrypt(pending, &raw, &mut received)?;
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
        let mut machine = Handshake::new(Arc::clone(&pending.in_force.handshake), acceptor.clock.mono());
        let mut rng = Rng::new(mast_base::entropy::entropy()?);
        let mut mqtt = std::mem::take(&mut pending.mqtt);
        let (mut raw, mut exchange) = (early, None);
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
                        Progress::Ask(question) => {
                            let (AuthQuestion::Password { client_id, .. }
                            | AuthQuestion::Step { client_id, .. }) = &question;
                            let client_id = client_id.clone();
                            let now = acceptor.clock.now();
                            let certificate = (pending.certificate.as_deref(), pending.tls_peer.as_deref());
                            // Boxed, so that sockets that never send a CONNECT do not pay for this future.
                            let asked = Box::pin(acceptor.authenticator.answer_step(
                                (question, &mut exchange),
                                &pending.in_force.config,
                                &pending.listener,
                                certificate,
                                pending.ip,
                                now,
                            ));
                            let answer = asked.await;
                            progress = match self.exceeded_limit(&answer, pending, &client_id) {
                                Some((reason, limit)) => machine.refuse_because(reason, limit, &mut out),
                                None => machine.authenticated(answer, &mut out),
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

    /// Charges an accepted client to its tenant. Returns the reason code and Reason String if a limit refuses the client.
    fn exceeded_limit(
        &self,
        answer: &AuthAnswer,
        pending: &mut PendingConnection,
        client_id: &str,
    ) -> Option<(Reason, &'static str)> {
        let Acceptor { authenticator, clock, .. } = &*self.acceptor;
        match answer {
            // Its listener, certificate or login may be of a deleted tenant with the same name.
            AuthAnswer::Accept { identity, .. } if identity.tenant.0 >= pending.known_tenants => {
                Some((Reason::NOT_AUTHORIZED, "the tenant was created after this connection"))
            }
            AuthAnswer::Accept { identity, .. } => {
                if let Err(refusal) = pending.admitted.check_memory_of(identity.tenant) {
                    self.acceptor.log_refusal(&pending.peer, refusal);
                    authenticator.record_overload(identity, client_id, refusal.reason(), clock.now());
                    return Some((Reason::SERVER_BUSY, OVER_SHARE));
                }
                let tenants = authenticator.tenants();
                let is_only_tenant = tenants.ids().nth(1).is_none();
                pending.admitted.charge(tenants.name(identity.tenant)?, is_only_tenant).err()?;
                authenticator.record_overload(identity, client_id, CONNECTION_SHARE_USED, clock.now());
                Some((Reason::QUOTA_EXCEEDED, CONNECTION_SHARE_USED))
            }
            AuthAnswer::Refuse { reason: Reason::QUOTA_EXCEEDED } => {
                Some((Reason::QUOTA_EXCEEDED, LOGINS_QUEUED))
            }
            AuthAnswer::Refuse { .. } | AuthAnswer::Continue { .. } => None,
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

    fn hand_over(&self, pending: PendingConnection, admission: Box<Admission>) -> Result<(), HandshakeError> {
        let PendingConnection { socket, transport, peer, mut admitted, in_force, .. } = pending;
        let client = ClientText::new(&admission.client_id, in_force.config.limits.max_log_text);
        let peer = format!("{peer} ({client})");
        admitted.established();
        let shards = &self.shards;
        let tenant = admission.identity.tenant;
        let spread = self.acceptor.authenticator.is_spread(tenant);
        let shard = shard_of(tenant, &admission.client_id, shards.len() as u16, spread);
        let acceptor = Arc::clone(&self.acceptor);
        let arrival = Arrival {
            socket: socket.into_unregistered()?,
            transport,
            admission,
            unwritten: Vec::new(),
            peer: peer.into_boxed_str(),
            permit: Some(Permit(Box::new(admitted))),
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

/// The verified client certificate that a PROXY header reports. Version 1 headers have none.
fn proxied_certificate(header: &[u8]) -> Result<Option<Box<ClientCertificate>>, HandshakeError> {
    let Ok(Some(name)) = proxy::verified_common_name(header) else { return Ok(None) };
    let names = CertificateNames { sans: Vec::new(), subject: vec![("CN", Some(name))] };
    let user = names
        .user_name(UsernameFrom::Cn)
        .map_err(|e| HandshakeError::Refused(format!("client certificate: {e}")))?;
    Ok(Some(Box::new(ClientCertificate { user, names })))
}

/// Decrypts received bytes, if the connection uses TLS, for the WebSocket upgrade.
fn decrypt(
    pending: &mut PendingConnection,
    raw: &[u8],
    received: &mut Vec<u8>,
) -> Result<(), HandshakeError> {
    let mut out = Vec::new();
    match pending.transport.receive(raw, received, &mut out)? {
        Flow::Open => Ok(()),
        Flow::Closed => Err(HandshakeError::PeerClosed),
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
