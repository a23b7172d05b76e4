//! Chooses the tenant whose certificate and CA serve a TLS handshake, and keeps what the handshake proved for the login.

use super::{TenantCa, TenantIdentities};
use crate::auth::certificate::CertificateNames;
use crate::auth::chain::{Denial, User};
use crate::listen::revocation::TrackedCertificate;
use crate::listen::tenant_tls::{CertifiedConnections, TenantTls};
use mast_config::certificate_rule::Fingerprint;
use mast_config::tenant_identity::host_name;
use mast_config::{Listener, TlsFiles};
use mast_core::time::Wall;
use rustls::ServerConnection;
use std::sync::Arc;

/// The tenant's CA that a handshake uses in place of the listener's.
struct ChosenCa {
    tenant: String,
    ca: Arc<TenantCa>,
    connections: CertifiedConnections,
    /// The names in the client's verified certificate. The operator's rules and authenticators never see them.
    names: Option<CertificateNames>,
}

/// What a TLS handshake established about a client's tenant.
#[derive(Default)]
pub struct TlsPeer {
    host_tenant: Option<String>,
    /// That tenant's host name.
    host: Option<Box<str>>,
    ca: Option<ChosenCa>,
    issuers: Vec<Fingerprint>,
}

impl TlsPeer {
    /// Chooses by the client's server name (SNI) and the listener's tenant. `files` are the listener's active settings.
    pub fn choose(
        &mut self,
        identities: &TenantIdentities,
        (listener, files): (&Listener, &TlsFiles),
        accepts_certificates: bool,
        server_name: Option<&str>,
    ) -> TenantTls {
        let directory = identities.read();
        // On such a listener the TLS peer is the proxy.
        if directory.tenants.is_empty() || listener.proxy_identity {
            return TenantTls::default();
        }
        self.host_tenant = server_name.and_then(|name| directory.hosts.get(&host_name(name))).cloned();
        self.host = server_name.filter(|_| self.host_tenant.is_some()).map(|name| host_name(name).into());
        let name = self.host_tenant.as_ref().or(listener.tenant.as_ref());
        let name = name.filter(|name| listener.tenant.as_ref().is_none_or(|fixed| fixed == *name));
        let Some((name, tenant)) = name.and_then(|name| directory.tenants.get_key_value(name)) else {
            return TenantTls::default();
        };
        let host = tenant.host.as_ref().filter(|_| self.host_tenant.is_some());
        // The operator's CA yields only if it is optional, and only under the tenant's host name.
        let may_replace = files.client_ca.is_none() || (!files.require_client_cert && host.is_some());
        self.ca = tenant.ca.clone().filter(|_| accepts_certificates && may_replace).map(|ca| ChosenCa {
            tenant: name.clone(),
            ca,
            connections: tenant.connections.clone(),
            names: None,
        });
        TenantTls {
            certificate: host.and_then(|host| host.certificate.clone()),
            ca: self.ca.as_ref().map(|chosen| Arc::clone(&chosen.ca.tls)),
        }
    }

    /// The tenant that the client's server name or the chosen CA belongs to.
    pub fn chosen_tenant(&self) -> Option<&str> {
        self.ca.as_ref().map(|ca| &*ca.tenant).or(self.host_tenant.as_deref())
    }

    /// Whether a client certificate was verified against a tenant's CA instead of the listener's.
    pub fn uses_tenant_ca(&self) -> bool {
        self.ca.is_some()
    }

    /// Notes the certificate that a tenant's CA verified, and tracks it for revocation.
    pub fn certify(
        &mut self,
        identities: &TenantIdentities,
        session: &ServerConnection,
        now: Wall,
    ) -> Option<TrackedCertificate> {
        let ChosenCa { tenant, ca, connections, names } = self.ca.as_mut()?;
        *names = CertificateNames::read(session.peer_certificates()?.first()?).ok();
        let current = || Some(Arc::clone(&identities.read().tenants.get(tenant)?.ca.as_ref()?.tls));
        connections.track(&ca.tls, session, now, current)
    }

    /// Notes which of the listener's CAs issued the client's certificate.
    pub fn set_issuers(&mut self, issuers: Vec<Fingerprint>) {
        self.issuers = issuers;
    }

    pub fn issuers(&self) -> &[Fingerprint] {
        &self.issuers
    }

    /// The tenant whose host name the client asked for. The client chose it, so it restricts a login but proves nothing.
    pub fn host_tenant(&self) -> Option<&str> {
        self.host_tenant.as_deref()
    }

    /// The host name of [`TlsPeer::host_tenant`].
    pub fn host(&self) -> Option<&str> {
        self.host.as_deref()
    }

    /// The names that the tenant's CA certified.
    pub fn names(&self) -> Option<&CertificateNames> {
        self.ca.as_ref()?.names.as_ref()
    }

    /// The common name that the tenant's CA certified.
    pub fn common_name(&self) -> Option<&str> {
        self.names()?.cn().ok()
    }

    /// The user that the tenant's CA certified. `None` without a certificate or a mapping for it.
    pub fn user(&self) -> Option<Result<User, Denial>> {
        let ChosenCa { tenant, ca, names, .. } = self.ca.as_ref()?;
        let user = ca.user(names.as_ref()?).transpose()?;
        Some(user.map(|user| User { tenant: Some(tenant.clone()), ..user }))
    }

    /// `None` if the handshake established nothing, which is the common case.
    pub fn boxed(self) -> Option<Box<TlsPeer>> {
        (self.host_tenant.is_some() || self.ca.is_some() || !self.issuers.is_empty()).then(|| Box::new(self))
    }
}
