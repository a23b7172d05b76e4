//! The steps of a handshake before MQTT begins: the PROXY header, TLS and the WebSocket upgrade.

use super::{Handshaker, PendingConnection, receive, send};
use crate::accept::authenticate::ClientCertificate;
use crate::accept::error::{HandshakeError, certificate_problem, classify_tls_error};
use crate::accept::prefixed::Prefixed;
use crate::accept::socket::{NewSocket, READ_BYTES};
use mast_config::{Authenticator, Listener, TlsFiles, UsernameFrom};
use mast_net::auth::tenant_identity::TlsPeer;
use mast_net::auth::{CertificateNameError, CertificateNames};
use mast_net::listen::proxy::{self, Parsed};
use mast_net::listen::socket::Registered;
use mast_net::listen::tls::TlsListener;
use mast_net::listen::transport::{Flow, Transport};
use mast_net::listen::ws::{Handshake as WsHandshake, Upgrade};
use mast_net::listen::ws_codec::WsCodec;
use mast_net::listen::{forwarded, presented};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

impl Handshaker {
    /// Reads the PROXY header, and returns the bytes that followed it.
    pub(super) async fn proxy(&self, pending: &mut PendingConnection) -> Result<Vec<u8>, HandshakeError> {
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
                        pending.login.port = source.port();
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
    pub(super) async fn secure(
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
            active,
            certificate: proxied,
            known_tenants,
            login,
            ..
        } = pending;
        let Registered::Tcp(stream) = socket.into_registered()? else {
            return Err(HandshakeError::Refused("TLS on a unix socket".into()));
        };
        let now = self.acceptor.clock.now().wall;
        let (progress, idle) = (Arc::new(Notify::new()), active.config.limits.handshake_timeout);
        let stalled = async { while tokio::time::timeout(idle, progress.notified()).await.is_ok() {} };
        let stream = Prefixed::new(early, stream, Arc::clone(&progress));
        let (auth, mut tls_peer) = (&self.acceptor.authenticator.state, TlsPeer::default());
        let accepts_certificates = auth.is_open_to_tenants(&listener, Authenticator::Certificate);
        let choose = |name: Option<&str>, files: &TlsFiles| {
            tls_peer.choose(auth.identities(), (&listener, files), accepts_certificates, name)
        };
        let (stream, refused) = tokio::select! {
            outcome = presented::with_refused(Box::pin(tls.accept_for_tenant(stream, now, choose))) => outcome,
            () = stalled => return Err(HandshakeError::TimedOut("the TLS handshake")),
        };
        let subject = refused.as_ref().map(|certificate| &*certificate.subject);
        if let Some(why) = stream.as_ref().err().and_then(certificate_problem) {
            let tenant = tls_peer.chosen_tenant().or(listener.tenant.as_deref());
            self.acceptor.authenticator.record_certificate(
                tenant,
                subject,
                ip,
                why,
                self.acceptor.clock.now(),
            );
        }
        let (prefixed, session) = stream.map_err(|error| classify_tls_error(error, subject))?.into_inner();
        let presented = match session.peer_certificates() {
            Some([own, ..]) if !listener.proxy_identity => presented::describe(own),
            Some(_) | None => None,
        };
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
        if chain.is_some() && active.config.certificate_rules.iter().any(|rule| rule.issuer.is_some()) {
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
            presented,
            tls_peer,
            login,
            service: None,
            known_tenants,
            admitted,
            listener,
            active,
        })
    }

    /// Replaces the address of a trusted HTTP proxy with that of its client.
    fn follow_http_proxy(
        &self,
        pending: &mut PendingConnection,
        request: &[u8],
    ) -> Result<(), HandshakeError> {
        let is_trusted = |ip| pending.active.config.auth.trusts_proxy(ip);
        let Some(proxy) = pending.ip.filter(|ip| is_trusted(*ip)) else { return Ok(()) };
        let client = forwarded::client_address(request, &is_trusted)
            .map_err(|cause| HandshakeError::Refused(cause.into()))?;
        pending.login.is_from_http_proxy = true;
        if let Some(client) = client {
            pending.ip = Some(client);
            pending.login.port = 0;
            pending.peer = SocketAddr::new(client, 0).to_string();
        }
        let now = Duration::from_micros(self.acceptor.clock.mono().0);
        pending.admitted.comes_from(client.unwrap_or(proxy), now).map_err(HandshakeError::Limit)
    }

    /// Runs the WebSocket upgrade.
    pub(super) async fn upgrade(
        &self,
        pending: &mut PendingConnection,
        early: &mut Vec<u8>,
    ) -> Result<(), HandshakeError> {
        let listener = Arc::clone(&pending.listener);
        let Some(settings) = &listener.ws else { return Ok(()) };
        let max_header = pending.active.config.limits.max_http_header as usize;
        let mut machine = WsHandshake::default();
        let mut received = Vec::new();
        decrypt(pending, early, &mut received)?;
        early.clear();
        loop {
            match machine.advance(&received, settings, max_header) {
                Upgrade::Incomplete => {}
                Upgrade::Accepted { length, response, subprotocol: _, is_foreign_page } => {
                    pending.login.is_from_foreign_page = is_foreign_page;
                    self.follow_http_proxy(pending, &received[..length])?;
                    let mut out = Vec::new();
                    pending.transport.seal(&response, &mut out)?;
                    send(&mut pending.socket, &out).await?;
                    let max_frame = u64::from(pending.active.handshake.settings.max_packet) + 64 * 1024;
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
