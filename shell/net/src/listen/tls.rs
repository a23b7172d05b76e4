//! TLS for listeners: loads certificates from files, and reloads them without dropping connections.

use super::revocation::{Authorities, Connections, CrlExpiry, CrlSet, TrackedCertificate};
use super::tenant_tls::TenantTls;
use super::{client_hello, rotation::Rotation, x509_v1};
use mast_base::task;
use mast_base::ticks::until_tick;
use mast_base::user_file::pki::Pem;
use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use mast_core::time::Wall;
use rustls::{
    HandshakeKind, RootCertStore, ServerConfig, ServerConnection,
    crypto::aws_lc_rs,
    pki_types::UnixTime,
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio_rustls::{StartHandshake, server::TlsStream};

use mast_base::validity::Validity;
use mast_config::{TlsFiles, UsernameFrom};

/// rustls counts the record header in its fragment size.
const RECORD_HEADER: usize = 5;
/// How often the files of an open listener are checked for changes.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Why TLS cannot be set up. The message names the file.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("{}: {problem}", path.display())]
    File { path: PathBuf, problem: String },
    #[error("certificate {} and key {}: {problem}", cert.display(), key.display())]
    Pair { cert: PathBuf, key: PathBuf, problem: String },
    #[error("TLS: {0}")]
    Setup(String),
}

/// The verification of client certificates.
struct ClientAuth {
    verifier: Arc<dyn ClientCertVerifier>,
    authorities: Arc<Authorities>,
    crls: Option<Arc<CrlSet>>,
}

/// The TLS configuration built from one set of files.
struct Loaded {
    /// For clients that offer `mqtt` (or, over WebSocket, `http/1.1`) as application protocol.
    with_alpn: Arc<ServerConfig>,
    /// For clients that offer none, or none that is known.
    plain: Arc<ServerConfig>,
    /// `None` if clients are not asked for a certificate.
    clients: Option<ClientAuth>,
    files: TlsFiles,
    rotation: Mutex<Rotation>,
    validity: Option<Validity>,
    /// Why the last attempt to replace these files failed.
    failure: ArcSwapOption<String>,
}

impl Loaded {
    /// Verifies the client certificate of a resumed session. rustls reuses the certificates of the first handshake
    /// unchecked, so they would otherwise never expire.
    fn verify_again(
        &self,
        session: &ServerConnection,
        tenant: &TenantTls,
        now: Wall,
    ) -> Result<(), rustls::Error> {
        let Some((own, others)) = session.peer_certificates().and_then(<[_]>::split_first) else {
            return Ok(());
        };
        let verifier = tenant.ca.as_ref().map(|ca| ca.verifier());
        match verifier.or(self.clients.as_ref().map(|clients| &*clients.verifier)) {
            Some(verifier) if session.handshake_kind() == Some(HandshakeKind::Resumed) => {
                verifier.verify_client_cert(own, others, unix_time(now)).map(|_| ())
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// Files that were loaded and checked, not yet in use.
pub struct PreparedTls(Loaded);

/// The TLS side of one listener. Handshakes use what was loaded last; connections stay open unless a CRL
/// revokes their certificate or its CA is removed.
pub struct TlsListener {
    loaded: ArcSwap<Loaded>,
    protocol: &'static [u8],
    max_chain: usize,
    connections: Arc<Connections>,
    /// Wakes [`TlsListener::watch`].
    reloaded: Notify,
}

impl TlsListener {
    /// When the certificate expires, in seconds since 1970.
    pub fn expires(&self, now: Wall) -> Option<u64> {
        self.validity(now).map(Validity::expires)
    }

    pub fn validity(&self, now: Wall) -> Option<Validity> {
        self.reload_if_rotated(now);
        self.loaded.load().validity
    }

    /// Loads the files. `websocket` selects the ALPN protocol, and `max_chain` limits a client's certificate chain, in
    /// bytes.
    pub fn load(files: &TlsFiles, websocket: bool, max_chain: usize) -> Result<Self, TlsError> {
        let protocol: &[u8] = if websocket { b"http/1.1" } else { b"mqtt" };
        let loaded = ArcSwap::from_pointee(load(files, protocol)?);
        Ok(Self { loaded, protocol, max_chain, connections: Arc::default(), reloaded: Notify::new() })
    }

    /// Loads files without using them yet, so that a reload of several listeners is all or nothing.
    pub fn prepare(&self, files: &TlsFiles) -> Result<PreparedTls, TlsError> {
        load(files, self.protocol).map(PreparedTls)
    }

    /// Activates prepared files. This invalidates earlier session tickets, so that a revoked certificate cannot return by
    /// resumption.
    pub fn apply(&self, prepared: PreparedTls) {
        self.loaded.store(Arc::new(prepared.0));
        self.reloaded.notify_one();
    }

    /// Loads and activates the files. After an error the previous ones stay in use.
    pub fn reload(&self, files: &TlsFiles) -> Result<(), TlsError> {
        self.apply(self.prepare(files)?);
        Ok(())
    }

    fn reload_if_rotated(&self, now: Wall) {
        self.reload_if(|rotation, files| rotation.changed(files, now));
    }

    fn reload_if(&self, changed: impl FnOnce(&mut Rotation, &TlsFiles) -> bool) {
        let loaded = self.loaded.load_full();
        if !changed(&mut loaded.rotation.lock().unwrap_or_else(PoisonError::into_inner), &loaded.files) {
            return;
        }
        match load(&loaded.files, self.protocol) {
            Ok(rotated) => {
                self.loaded.compare_and_swap(&loaded, Arc::new(rotated));
                self.reloaded.notify_one();
                mast_base::info!(cert = %loaded.files.cert.display(), "loaded changed TLS files");
            }
            Err(error) => {
                mast_base::warn!(%error, "failed to load changed TLS files; keeping the previous ones");
                loaded.failure.store(Some(Arc::new(error.to_string())));
            }
        }
    }

    /// Records that newer settings could not be loaded. The next successful load clears it.
    pub fn report_failure(&self, error: String) {
        self.loaded.load().failure.store(Some(Arc::new(error)));
    }

    /// Why newer files or settings than those in use could not be loaded.
    pub fn failure_message(&self, listener: &str) -> Option<String> {
        let error = self.loaded.load().failure.load_full()?;
        Some(format!("listener {listener} still uses its previous TLS files: {error}"))
    }

    /// Whether clients are asked for a certificate.
    pub fn verifies_clients(&self) -> bool {
        self.loaded.load().clients.is_some()
    }

    /// The SubjectPublicKeyInfo of each client CA.
    pub fn client_ca_keys(&self) -> Vec<Vec<u8>> {
        self.loaded
            .load()
            .clients
            .iter()
            .flat_map(|clients| clients.authorities.keys())
            .map(<[u8]>::to_vec)
            .collect()
    }

    /// The settings in use.
    pub fn files(&self) -> TlsFiles {
        self.loaded.load().files.clone()
    }

    pub fn crl_expiries(&self) -> Vec<CrlExpiry> {
        self.crls().map(|crls| crls.expiries().to_vec()).unwrap_or_default()
    }

    fn crls(&self) -> Option<Arc<CrlSet>> {
        self.loaded.load().clients.as_ref()?.crls.clone()
    }

    /// Tracks the client certificate of a session that was accepted at `now`, if it has one.
    pub fn track(&self, session: &ServerConnection, now: Wall) -> Option<TrackedCertificate> {
        let chain = session.peer_certificates()?.to_vec();
        let authorities = Arc::clone(&self.loaded.load().clients.as_ref()?.authorities);
        let tracked = self.connections.track(chain, authorities, unix_time(now));
        // Files that were loaded during the handshake have not seen this connection.
        if let Some(clients) = &self.loaded.load().clients {
            tracked.check(&clients.authorities, clients.crls.as_deref());
        }
        Some(tracked)
    }

    /// Reloads changed files even if no client connects, and checks open connections after every load. Ends once the
    /// listener is closed and its last connection with a client certificate has ended.
    pub async fn watch(self: Arc<Self>) {
        while Arc::strong_count(&self) > 1 || !self.connections.is_empty() {
            let reloaded =
                tokio::time::timeout(until_tick(WATCH_INTERVAL), self.reloaded.notified()).await.is_ok();
            let listener = Arc::clone(&self);
            let step = task::spawn_blocking(move || {
                if !reloaded {
                    listener.reload_if(Rotation::changed_now);
                } else if let Some(clients) = &listener.loaded.load_full().clients {
                    listener.connections.check(&clients.authorities, clients.crls.as_deref());
                }
            });
            if step.await.is_err_and(|error| error.is_cancelled()) {
                return;
            }
        }
    }

    /// The certificate field that holds the user name.
    pub fn username_from(&self) -> UsernameFrom {
        self.loaded.load().files.username_from
    }

    /// Runs the handshake; the caller sets the deadline. A client certificate that is not valid at `now` is refused, even
    /// if the client resumes a session.
    pub async fn accept<S>(&self, socket: S, now: Wall) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.accept_for_tenant(socket, now, |_, _| TenantTls::default()).await
    }

    /// Like [`TlsListener::accept`]. `choose` gets the client's server name (SNI) and the active settings.
    pub async fn accept_for_tenant<S>(
        &self,
        mut socket: S,
        now: Wall,
        choose: impl FnOnce(Option<&str>, &TlsFiles) -> TenantTls,
    ) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let (hello, client_limit) = client_hello::read(&mut socket).await?;
        let start = StartHandshake::from_parts(hello, socket);
        self.reload_if_rotated(now);
        let loaded = self.loaded.load_full();
        let (offers_any, offers_ours) = match start.client_hello().alpn() {
            None => (false, false),
            Some(mut offered) => (true, offered.any(|p| p == self.protocol)),
        };
        if loaded.files.alpn_required && offers_any && !offers_ours {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the client's ALPN protocols do not include this listener's protocol",
            ));
        }
        let config = if offers_ours { &loaded.with_alpn } else { &loaded.plain };
        let tenant = choose(start.client_hello().server_name(), &loaded.files);
        let mut config = tenant.config(config);
        if let Some(limit) = client_limit.filter(|limit| *limit < loaded.files.max_record_size) {
            Arc::make_mut(&mut config).max_fragment_size = Some(limit as usize + RECORD_HEADER);
        }
        let stream = start.into_stream(config).await?;
        loaded.verify_again(stream.get_ref().1, &tenant, now).map_err(io::Error::other)?;
        let chain: usize =
            stream.get_ref().1.peer_certificates().unwrap_or_default().iter().map(|c| c.len()).sum();
        if chain > self.max_chain {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the client's certificate chain is too long",
            ));
        }
        Ok(stream)
    }
}

fn load(files: &TlsFiles, protocol: &[u8]) -> Result<Loaded, TlsError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let rotation = Mutex::new(Rotation::new(files));
    let (certs, key) = match &files.given {
        None => (Pem::read(&files.cert), Pem::read(&files.key)),
        Some(pair) => (Pem::decode(pair.cert.as_bytes()), Pem::decode(pair.key.as_bytes())),
    };
    let certs = certs.and_then(Pem::certificates).map_err(|e| file(&files.cert, &e))?;
    let key = key.and_then(Pem::private_key).map_err(|e| file(&files.key, &e))?;
    let validity =
        certs.first().and_then(|leaf| Some(Validity::of(&x509_parser::parse_x509_certificate(leaf).ok()?.1)));
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|e| TlsError::Setup(e.to_string()))?;
    let clients = client_auth(files, &provider)?;
    let builder = match &clients {
        Some(clients) => builder.with_client_cert_verifier(Arc::clone(&clients.verifier)),
        None => builder.with_no_client_auth(),
    };
    let certified = x509_v1::certified_key(certs, key, &provider).map_err(|e| TlsError::Pair {
        cert: files.cert.clone(),
        key: files.key.clone(),
        problem: explain(&e),
    })?;
    let mut plain = builder.with_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(certified)));
    plain.max_fragment_size = Some(files.max_record_size as usize + RECORD_HEADER);
    // Use tickets instead of a session cache: their keys rotate automatically, and they need no memory. Early data stays
    // off, because it can be replayed.
    plain.ticketer = aws_lc_rs::Ticketer::new().map_err(|e| TlsError::Setup(e.to_string()))?;
    plain.max_early_data_size = 0;
    let mut with_alpn = plain.clone();
    with_alpn.alpn_protocols = vec![protocol.to_vec()];
    Ok(Loaded {
        with_alpn: Arc::new(with_alpn),
        plain: Arc::new(plain),
        clients,
        files: files.clone(),
        rotation,
        validity,
        failure: ArcSwapOption::empty(),
    })
}

/// Describes a TLS error, with a hint for the common causes.
pub fn explain(error: &rustls::Error) -> String {
    let text = error.to_string();
    // rustls exposes no variant for this webpki error, so match its text.
    if text.contains("UnsupportedCertVersion") {
        return "X.509 version 1 certificate: set tls.allow_v1_client_certs, or issue it again with \
                extensions (`openssl x509 -req -extfile`)"
            .to_owned();
    }
    if matches!(error, rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownRevocationStatus)) {
        return format!("{text}: the crl file has no valid CRL for this certificate from its issuer");
    }
    if matches!(error, rustls::Error::PeerIncompatible(_)) {
        return format!(
            "{text}: mast requires TLS 1.2 or 1.3 with ECDHE and AES-GCM or ChaCha20; for clients that \
             offer only CBC cipher suites, terminate TLS in a proxy (docs/listeners.md)"
        );
    }
    text
}

fn client_auth(
    files: &TlsFiles,
    provider: &Arc<rustls::crypto::CryptoProvider>,
) -> Result<Option<ClientAuth>, TlsError> {
    let Some(ca) = &files.client_ca else { return Ok(None) };
    let algorithms = provider.signature_verification_algorithms;
    let mut roots = RootCertStore::empty();
    let certificates = Pem::read(ca).and_then(Pem::certificates).map_err(|e| file(ca, &e))?;
    for cert in certificates.iter().cloned() {
        roots.add(cert).map_err(|e| file(ca, &e))?;
    }
    let authorities = Arc::new(Authorities::new(roots.roots.clone(), &certificates, algorithms));
    let read_crls = |path: &PathBuf| {
        let lists = Pem::read(path).and_then(Pem::revocation_lists).map_err(|e| file(path, &e))?;
        let now = i64::try_from(UnixTime::now().as_secs()).unwrap_or(i64::MAX);
        CrlSet::new(&lists, &certificates, algorithms, now).map(Arc::new).map_err(|e| file(path, &e))
    };
    let crls = files.crl.as_ref().map(read_crls).transpose()?;
    let mut builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider));
    if !files.require_client_cert {
        builder = builder.allow_unauthenticated();
    }
    let mut verifier = builder.build().map_err(|e| file(ca, &e))?;
    if files.allow_v1_client_certs {
        verifier = Arc::new(x509_v1::V1Verifier::new(verifier, certificates, provider));
    }
    let verifier = super::presented::verifier(verifier, Arc::clone(&authorities), crls.clone());
    Ok(Some(ClientAuth { verifier, authorities, crls }))
}

pub(super) fn unix_time(time: Wall) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(time.0))
}

fn file(path: &Path, error: &impl fmt::Display) -> TlsError {
    let problem = error.to_string();
    TlsError::File { path: path.to_owned(), problem }
}
