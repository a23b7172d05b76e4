//! TLS for listeners: configuration from files, reload without a drop.

use super::{client_hello, rotation::Rotation, x509_v1};
use crate::user_file::pki::{Pem, PkiError};
use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use arc_swap::ArcSwap;
use mast_core::time::Wall;
use rustls::{
    HandshakeKind, RootCertStore, ServerConfig, ServerConnection,
    crypto::aws_lc_rs,
    pki_types::UnixTime,
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{StartHandshake, server::TlsStream};

use crate::config::{TlsFiles, UsernameFrom};

/// The most plaintext that TLS allows in a record.
pub(crate) const MAX_RECORD_SIZE: u32 = 16_384;
/// rustls counts the record header in its fragment size.
const RECORD_HEADER: usize = 5;

/// Why TLS cannot be set up. Names the file.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("{}: {problem}", path.display())]
    File { path: PathBuf, problem: String },
    #[error("certificate {} and key {}: {problem}", cert.display(), key.display())]
    Pair { cert: PathBuf, key: PathBuf, problem: String },
    #[error("TLS: {0}")]
    Setup(String),
}

/// A certificate chain and its private key as text (PEM).
#[derive(Clone, PartialEq, Eq)]
pub struct PemPair {
    pub cert: String,
    pub key: String,
}

impl fmt::Debug for PemPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PemPair")
    }
}

/// What was made from one set of files.
struct Loaded {
    /// For clients that offer `mqtt` (or, over WebSocket, `http/1.1`) as application protocol.
    with_alpn: Arc<ServerConfig>,
    /// For clients that offer none, or none that is known.
    plain: Arc<ServerConfig>,
    /// Of client certificates; `None`: none is asked for.
    verifier: Option<Arc<dyn ClientCertVerifier>>,
    files: TlsFiles,
    rotation: Mutex<Rotation>,
    /// When the certificate expires, in seconds since 1970.
    expires: Option<u64>,
}

impl Loaded {
    /// A session that is resumed brings the client's certificates from the first handshake, and nothing has looked at them
    /// since: without this they would be good for ever.
    fn verify_again(&self, session: &ServerConnection, now: Wall) -> Result<(), rustls::Error> {
        let Some((own, others)) = session.peer_certificates().and_then(<[_]>::split_first) else {
            return Ok(());
        };
        match &self.verifier {
            Some(verifier) if session.handshake_kind() == Some(HandshakeKind::Resumed) => {
                let now = UnixTime::since_unix_epoch(Duration::from_millis(now.0));
                verifier.verify_client_cert(own, others, now).map(|_| ())
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// Files that were loaded and checked, not yet in use.
pub struct PreparedTls(Loaded);

/// The TLS side of one listener. Handshakes use what was loaded last; connections keep what they began with.
pub struct TlsListener {
    loaded: ArcSwap<Loaded>,
    protocol: &'static [u8],
    max_chain: usize,
}

impl TlsListener {
    /// When the certificate expires, in seconds since 1970.
    pub(crate) fn expires(&self, now: Wall) -> Option<u64> {
        self.reload_if_rotated(now);
        self.loaded.load().expires
    }

    /// Loads the files. `websocket` chooses the application protocol; a client's chain may have `max_chain` bytes.
    pub fn load(files: &TlsFiles, websocket: bool, max_chain: usize) -> Result<Self, TlsError> {
        let protocol: &[u8] = if websocket { b"http/1.1" } else { b"mqtt" };
        Ok(Self { loaded: ArcSwap::from_pointee(load(files, protocol)?), protocol, max_chain })
    }

    /// Loads files without using them yet, so that a reload of several listeners is all or nothing.
    pub fn prepare(&self, files: &TlsFiles) -> Result<PreparedTls, TlsError> {
        load(files, self.protocol).map(PreparedTls)
    }

    /// Uses what was prepared. Session tickets of before end with this, so that a revoked certificate cannot come
    /// back by resumption.
    pub fn apply(&self, prepared: PreparedTls) {
        self.loaded.store(Arc::new(prepared.0));
    }

    /// Loads again: on an error everything stays as it was.
    pub fn reload(&self, files: &TlsFiles) -> Result<(), TlsError> {
        self.apply(self.prepare(files)?);
        Ok(())
    }

    fn reload_if_rotated(&self, now: Wall) {
        let loaded = self.loaded.load_full();
        if !loaded.rotation.lock().unwrap_or_else(PoisonError::into_inner).changed(&loaded.files, now) {
            return;
        }
        match load(&loaded.files, self.protocol) {
            Ok(rotated) => {
                self.loaded.compare_and_swap(&loaded, Arc::new(rotated));
                tracing::info!(cert = %loaded.files.cert.display(), "loaded changed TLS files");
            }
            Err(error) => {
                tracing::warn!(%error, "failed to load changed TLS files; keeping the previous ones")
            }
        }
    }

    /// Where the user name comes from.
    pub fn username_from(&self) -> UsernameFrom {
        self.loaded.load().files.username_from
    }

    /// Does the handshake. The caller sets the deadline. A client certificate that is not good `now` is refused, also
    /// where the client resumes a session.
    pub async fn accept<S>(&self, mut socket: S, now: Wall) -> io::Result<TlsStream<S>>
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
        let mut config = Arc::clone(config);
        if let Some(limit) = client_limit.filter(|limit| *limit < loaded.files.max_record_size) {
            Arc::make_mut(&mut config).max_fragment_size = Some(limit as usize + RECORD_HEADER);
        }
        let stream = start.into_stream(config).await?;
        loaded.verify_again(stream.get_ref().1, now).map_err(io::Error::other)?;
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
    let expires = certs.first().and_then(|leaf| {
        x509_parser::parse_x509_certificate(leaf).ok()?.1.validity().not_after.timestamp().try_into().ok()
    });
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|e| TlsError::Setup(e.to_string()))?;
    let verifier = client_verifier(files, &provider)?;
    let builder = match &verifier {
        Some(verifier) => builder.with_client_cert_verifier(Arc::clone(verifier)),
        None => builder.with_no_client_auth(),
    };
    let certified = x509_v1::certified_key(certs, key, &provider).map_err(|e| TlsError::Pair {
        cert: files.cert.clone(),
        key: files.key.clone(),
        problem: explain(&e),
    })?;
    let mut plain = builder.with_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(certified)));
    plain.max_fragment_size = Some(files.max_record_size as usize + RECORD_HEADER);
    // Tickets instead of a cache: their keys rotate by themselves, and they cost no memory. Early data stays off,
    // because it can be replayed.
    plain.ticketer = aws_lc_rs::Ticketer::new().map_err(|e| TlsError::Setup(e.to_string()))?;
    plain.max_early_data_size = 0;
    let mut with_alpn = plain.clone();
    with_alpn.alpn_protocols = vec![protocol.to_vec()];
    Ok(Loaded {
        with_alpn: Arc::new(with_alpn),
        plain: Arc::new(plain),
        verifier,
        files: files.clone(),
        rotation,
        expires,
    })
}

/// What is wrong, in words that lead somewhere.
pub fn explain(error: &rustls::Error) -> String {
    let text = error.to_string();
    // The library below has no word for it that it would hand out.
    if text.contains("UnsupportedCertVersion") {
        return "X.509 version 1 certificate: set tls.allow_v1_client_certs, or issue it again with \
                extensions (`openssl x509 -req -extfile`)"
            .to_owned();
    }
    if matches!(error, rustls::Error::PeerIncompatible(_)) {
        return format!(
            "{text}: mast requires TLS 1.2 or 1.3 with ECDHE and AES-GCM or ChaCha20; for clients that \
             offer only CBC cipher suites, terminate TLS in a proxy (docs/listeners.md)"
        );
    }
    text
}

fn client_verifier(
    files: &TlsFiles,
    provider: &Arc<rustls::crypto::CryptoProvider>,
) -> Result<Option<Arc<dyn ClientCertVerifier>>, TlsError> {
    let Some(ca) = &files.client_ca else { return Ok(None) };
    let bad = |path: &Path, problem: String| TlsError::File { path: path.to_owned(), problem };
    let mut roots = RootCertStore::empty();
    let authorities = Pem::read(ca).and_then(Pem::certificates).map_err(|e| file(ca, &e))?;
    for cert in authorities.iter().cloned() {
        roots.add(cert).map_err(|e| bad(ca, e.to_string()))?;
    }
    let mut builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider));
    let mut lists = Vec::new();
    if let Some(crl) = &files.crl {
        lists = Pem::read(crl).and_then(Pem::revocation_lists).map_err(|e| file(crl, &e))?;
        // Few deployments publish a list for each intermediate authority: the client's own certificate counts.
        builder = builder.with_crls(lists.clone()).only_check_end_entity_revocation();
    }
    if !files.require_client_cert {
        builder = builder.allow_unauthenticated();
    }
    let standard = builder.build().map_err(|e| bad(files.crl.as_ref().unwrap_or(ca), e.to_string()))?;
    if files.allow_v1_client_certs {
        return Ok(Some(Arc::new(x509_v1::V1Verifier::new(standard, authorities, lists, provider))));
    }
    Ok(Some(standard))
}

fn file(path: &Path, error: &PkiError) -> TlsError {
    let problem = error.to_string();
    TlsError::File { path: path.to_owned(), problem }
}
