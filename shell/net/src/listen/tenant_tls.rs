//! A tenant's own server certificate and client CA, which replace a listener's for one handshake.

use super::revocation::{Authorities, Connections, CrlSet, TrackedCertificate};
use super::tls::unix_time;
use aws_lc_rs::digest::{SHA256, digest};
use mast_base::user_file::pki::Pem;
use mast_base::validity::Validity;
use mast_config::tenant_identity::InvalidSetting;
use mast_core::time::Wall;
use rustls::crypto::aws_lc_rs::{Ticketer, default_provider};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    NoServerSessionStorage, ParsedCertificate, ResolvesServerCertUsingSni, WebPkiClientVerifier,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{RootCertStore, ServerConfig, ServerConnection};
use std::sync::Arc;
use x509_parser::prelude::{X509Certificate, X509Version, parse_x509_certificate};
use x509_parser::public_key::PublicKey;

/// The most CA certificates, and the most CRLs. Loading checks each against each.
const MAX_AUTHORITIES: usize = 16;
/// A larger key would make each handshake several times as expensive for the node.
const MAX_RSA_BITS: usize = 4096;

fn certificates(key: &'static str, text: &str) -> Result<Vec<CertificateDer<'static>>, InvalidSetting> {
    Pem::decode(text.as_bytes()).and_then(Pem::certificates).map_err(|error| InvalidSetting::new(key, error))
}

fn parse<'a>(
    key: &'static str,
    ders: &'a [CertificateDer<'_>],
) -> Result<Vec<X509Certificate<'a>>, InvalidSetting> {
    let one = |(index, der): (usize, &'a CertificateDer<'_>)| {
        let malformed = |_| InvalidSetting::new(key, format!("certificate {} is malformed", index + 1));
        parse_x509_certificate(der).map(|(_, certificate)| certificate).map_err(malformed)
    };
    ders.iter().enumerate().map(one).collect()
}

fn check_count(key: &'static str, count: usize, what: &str) -> Result<(), InvalidSetting> {
    if count > MAX_AUTHORITIES {
        return Err(InvalidSetting::new(
            key,
            format!("{count} {what} exceed the limit of {MAX_AUTHORITIES}"),
        ));
    }
    Ok(())
}

fn expiry(certificate: &X509Certificate<'_>) -> Wall {
    Wall(u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0).saturating_mul(1000))
}

/// The certificate chain and key of a host name.
pub struct HostCertificate {
    resolver: Arc<SingleCertAndKey>,
    validity: Validity,
}

impl HostCertificate {
    pub fn load(name: &str, cert: &str, key: &str) -> Result<HostCertificate, InvalidSetting> {
        let chain = certificates("cert", cert)?;
        let parsed = parse("cert", &chain)?;
        let leaf = &parsed[0];
        let validity = Validity::of(leaf);
        if let Ok(PublicKey::RSA(rsa)) = leaf.public_key().parsed()
            && rsa.key_size() > MAX_RSA_BITS
        {
            let problem =
                format!("an RSA key of {} bits exceeds the limit of {MAX_RSA_BITS}", rsa.key_size());
            return Err(InvalidSetting::new("cert", problem));
        }
        let server_name = ServerName::try_from(name).map_err(|error| InvalidSetting::new("name", error))?;
        ParsedCertificate::try_from(&chain[0])
            .and_then(|leaf| rustls::client::verify_server_name(&leaf, &server_name))
            .map_err(|error| InvalidSetting::new("cert", format!("it cannot serve {name}: {error}")))?;
        let key = Pem::decode(key.as_bytes()).and_then(Pem::private_key);
        let key = key.map_err(|error| InvalidSetting::new("key", error))?;
        let certified =
            CertifiedKey::from_der(chain, key, &default_provider()).map_err(|error| match error {
                rustls::Error::InconsistentKeys(_) => {
                    InvalidSetting::new("key", "it does not match the certificate")
                }
                other => InvalidSetting::new("key", other),
            })?;
        Ok(HostCertificate { resolver: Arc::new(certified.into()), validity })
    }

    pub fn expires(&self) -> Wall {
        Wall(self.validity.expires().saturating_mul(1000))
    }

    pub const fn validity(&self) -> Validity {
        self.validity
    }
}

/// A tenant's CAs and their CRLs.
pub struct ClientCa {
    /// Has the verifier, and its own ticket keys, so that a session cannot be resumed under other CAs or CRLs.
    config: ServerConfig,
    verifier: Arc<dyn ClientCertVerifier>,
    authorities: Arc<Authorities>,
    crls: Option<Arc<CrlSet>>,
    expires: Wall,
}

impl ClientCa {
    pub fn load(ca: &str, crl: Option<&str>, now: Wall) -> Result<ClientCa, InvalidSetting> {
        let invalid = |error: &dyn std::fmt::Display| InvalidSetting::new("ca", error);
        let (ders, provider) = (certificates("ca", ca)?, Arc::new(default_provider()));
        check_count("ca", ders.len(), "certificates")?;
        let (mut roots, mut expires) = (RootCertStore::empty(), Wall(0));
        for (der, certificate) in ders.iter().zip(parse("ca", &ders)?) {
            // Version 1 has no way to mark a CA.
            if !certificate.is_ca() && certificate.version() != X509Version::V1 {
                return Err(invalid(&format!("{} is not a CA certificate", certificate.subject())));
            }
            roots.add(der.clone()).map_err(|error| invalid(&error))?;
            expires = expires.max(expiry(&certificate));
        }
        let algorithms = provider.signature_verification_algorithms;
        let authorities = Arc::new(Authorities::new(roots.roots.clone(), &ders, algorithms));
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
            .allow_unauthenticated()
            .build()
            .map_err(|error| invalid(&error))?;
        let read_crls = |text: &str| {
            let lists = Pem::decode(text.as_bytes()).and_then(Pem::revocation_lists);
            let lists = lists.map_err(|error| InvalidSetting::new("crl", error))?;
            check_count("crl", lists.len(), "CRLs")?;
            let crls =
                CrlSet::new(&lists, &ders, algorithms, i64::try_from(now.0 / 1000).unwrap_or(i64::MAX))
                    .map_err(|error| {
                        InvalidSetting::new("crl", error.to_string().replace("client_ca", "ca"))
                    })?;
            // Unlike a listener, a tenant must list its intermediate CAs, so that a wrong CRL is noticed at once.
            match crls.first_not_signed_by(authorities.keys()) {
                Some(issuer) => Err(InvalidSetting::new(
                    "crl",
                    format!("no certificate in ca has signed the CRL of {issuer}"),
                )),
                None => Ok(Arc::new(crls)),
            }
        };
        let crls = crl.map(read_crls).transpose()?;
        let verifier = super::presented::verifier(verifier, Arc::clone(&authorities), crls.clone());
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| invalid(&error))?
            .with_client_cert_verifier(Arc::clone(&verifier))
            // Replaced for each handshake.
            .with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
        config.ticketer = Ticketer::new().map_err(|error| invalid(&error))?;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(ClientCa { config, verifier, authorities, crls, expires })
    }

    /// The SHA-256 digests of the CAs' public keys.
    pub fn key_digests(&self) -> impl Iterator<Item = Vec<u8>> {
        self.authorities.keys().map(|key| digest(&SHA256, key).as_ref().to_vec())
    }

    /// When the last CA certificate expires.
    pub fn expires(&self) -> Wall {
        self.expires
    }

    /// When the first CRL is due for replacement.
    pub fn crl_expires(&self) -> Option<Wall> {
        self.crls.as_ref()?.expiries().iter().map(|crl| Wall(crl.expires.saturating_mul(1000))).min()
    }

    pub(super) fn verifier(&self) -> &dyn ClientCertVerifier {
        &*self.verifier
    }
}

/// The open connections that presented a certificate of one tenant's CAs.
#[derive(Clone, Default)]
pub(crate) struct CertifiedConnections(Arc<Connections>);

impl CertifiedConnections {
    /// Tracks the certificate of a session that `ca` accepted at `now`. `current` returns the tenant's CA, which may
    /// have changed during the handshake.
    pub fn track(
        &self,
        ca: &ClientCa,
        session: &ServerConnection,
        now: Wall,
        current: impl FnOnce() -> Option<Arc<ClientCa>>,
    ) -> Option<TrackedCertificate> {
        let tracked =
            self.0.track(session.peer_certificates()?.to_vec(), Arc::clone(&ca.authorities), unix_time(now));
        if let Some(ca) = current() {
            tracked.check(&ca.authorities, ca.crls.as_deref());
        }
        Some(tracked)
    }

    /// Closes the connections that `ca` revokes or no longer trusts. Call it where it may block.
    pub fn close_revoked(&self, ca: &ClientCa) {
        self.0.check(&ca.authorities, ca.crls.as_deref());
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// What one handshake uses in place of the listener's certificate and client CA.
#[derive(Default)]
pub struct TenantTls {
    pub certificate: Option<Arc<HostCertificate>>,
    pub ca: Option<Arc<ClientCa>>,
}

impl TenantTls {
    pub(super) fn config(&self, listener: &Arc<ServerConfig>) -> Arc<ServerConfig> {
        let mut config = Arc::clone(listener);
        if let Some(ca) = &self.ca {
            let mut own = ca.config.clone();
            own.cert_resolver = Arc::clone(&listener.cert_resolver);
            own.alpn_protocols.clone_from(&listener.alpn_protocols);
            own.max_fragment_size = listener.max_fragment_size;
            config = Arc::new(own);
        }
        if let Some(certificate) = &self.certificate {
            Arc::make_mut(&mut config).cert_resolver = certificate.resolver.clone();
        }
        config
    }
}
