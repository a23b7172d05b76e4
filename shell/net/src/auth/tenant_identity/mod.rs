//! The identity that tenants bring themselves: a client CA, a token issuer, a database, an HTTP authenticator and a host
//! name. Each authenticates clients into its own tenant only. Every lookup and change is by key, whatever the number of
//! tenants.

mod issuer;
mod login;
mod outbound;
mod tls_peer;

pub(crate) use issuer::Issuer;
pub use outbound::{Egress, Endpoint, RequestError, Resolver};
pub(super) use outbound::{MAX_CONNECTION_AGE, tls_config};
pub use tls_peer::TlsPeer;

use super::certificate::{self, CertificateNames};
use super::chain::{Denial, User};
use super::database::Database;
use super::http::authorization::AuthorizationService;
use super::http::tenant::TenantHttp;
use crate::listen::tenant_tls::{CertifiedConnections, ClientCa, HostCertificate};
use mast_base::shares::{Pool, Shares};
use mast_base::validity::Validity;
use mast_config::UsernameFrom;
use mast_config::authorization::AuthorizationSettings;
use mast_config::certificate_rule::CertificateRule;
use mast_config::given::Settings;
use mast_config::postgres_auth::PostgresAuth;
use mast_config::tenant_identity::{
    CaSettings, HostSettings, HttpSettings, InvalidSetting, JwtSettings, Part,
};
use mast_core::time::Wall;
use std::collections::HashMap;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Concurrent requests to all tenants' authentication servers and key sets. Each holds one socket.
const MAX_REQUESTS: u64 = 256;

/// A tenant's client CA with its name mapping.
pub struct TenantCa {
    pub tls: Arc<ClientCa>,
    rules: Vec<CertificateRule>,
    username_from: UsernameFrom,
}

impl TenantCa {
    /// Whether some of its users can choose their client ID.
    pub fn has_unbound_users(&self) -> bool {
        self.username_from != UsernameFrom::None || self.rules.iter().any(super::client_binding::is_unbound)
    }

    /// The user of a verified certificate, still without a tenant. `None` if nothing maps it.
    pub(super) fn user(&self, names: &CertificateNames) -> Result<Option<User>, Denial> {
        certificate::map_or_name(&self.rules, names, &[], self.username_from)
    }
}

/// A tenant's host name.
pub struct Host {
    pub name: String,
    /// `None`: the listener's certificate is served.
    pub certificate: Option<Arc<HostCertificate>>,
}

/// One validated part of a tenant's identity settings.
#[derive(Clone)]
pub enum Prepared {
    Authorization(Arc<AuthorizationService>),
    Ca(Arc<TenantCa>),
    Host(Arc<Host>),
    Http(Arc<TenantHttp>),
    Jwt(Arc<Issuer>),
    Postgres(Arc<Database>),
}

impl Prepared {
    /// Parses certificates and keys, so call it where it may block.
    pub fn new(
        part: Part,
        settings: &Settings,
        egress: Egress,
        now: Wall,
    ) -> Result<Prepared, InvalidSetting> {
        Ok(match part {
            Part::Authorization => Prepared::Authorization(Arc::new(AuthorizationService::new(
                &AuthorizationSettings::parse(settings)?,
                egress,
            )?)),
            Part::Ca => {
                let CaSettings { ca, crl, rules, username_from } = CaSettings::parse(settings)?;
                let tls = Arc::new(ClientCa::load(ca, crl, now)?);
                Prepared::Ca(Arc::new(TenantCa { tls, rules, username_from }))
            }
            Part::Host => {
                let HostSettings { name, pair } = HostSettings::parse(settings)?;
                let certificate =
                    pair.map(|(cert, key)| HostCertificate::load(&name, cert, key)).transpose()?;
                Prepared::Host(Arc::new(Host { name, certificate: certificate.map(Arc::new) }))
            }
            Part::Http => Prepared::Http(Arc::new(TenantHttp::new(&HttpSettings::parse(settings)?, egress)?)),
            Part::Jwt => Prepared::Jwt(Arc::new(Issuer::new(JwtSettings::parse(settings)?, egress)?)),
            Part::Postgres => {
                Prepared::Postgres(Arc::new(Database::of_tenant(PostgresAuth::of_tenant(settings)?, egress)?))
            }
        })
    }

    /// When its certificate expires.
    pub fn expires(&self) -> Option<Wall> {
        match self {
            Prepared::Ca(ca) => Some(ca.tls.expires()),
            Prepared::Host(host) => host.certificate.as_ref().map(|certificate| certificate.expires()),
            Prepared::Authorization(_) | Prepared::Http(_) | Prepared::Jwt(_) | Prepared::Postgres(_) => None,
        }
    }
}

#[derive(Default)]
struct Tenant {
    authorization: Option<Arc<AuthorizationService>>,
    ca: Option<Arc<TenantCa>>,
    host: Option<Arc<Host>>,
    http: Option<Arc<TenantHttp>>,
    issuer: Option<Arc<Issuer>>,
    database: Option<Arc<Database>>,
    /// Outlives a CA, because a later CRL must still reach the connections that it accepted.
    connections: CertifiedConnections,
}

#[derive(Default)]
struct Directory {
    tenants: HashMap<String, Tenant>,
    /// The tenant of each approved host name.
    hosts: HashMap<String, String>,
    /// The tenant of each issuer.
    issuers: HashMap<String, String>,
}

/// Moves a tenant's entry in `index`. Another tenant may already have taken over the old key.
fn reindex(index: &mut HashMap<String, String>, tenant: &str, old: Option<&str>, new: Option<&str>) {
    if let Some(old) = old.filter(|old| index.get(*old).is_some_and(|owner| owner == tenant)) {
        index.remove(old);
    }
    index.extend(new.map(|new| (new.to_owned(), tenant.to_owned())));
}

/// The active identity settings of all tenants.
pub struct TenantIdentities {
    directory: RwLock<Directory>,
    requests: Arc<Pool>,
}

impl TenantIdentities {
    pub(super) fn new(shares: &Arc<Shares>) -> TenantIdentities {
        TenantIdentities {
            directory: RwLock::default(),
            requests: shares.pool("identity_requests", MAX_REQUESTS),
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, Directory> {
        self.directory.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Directory> {
        self.directory.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// The way out for a tenant's requests. `resolver` decides which addresses they may reach.
    pub fn egress(&self, tenant: &str, resolver: Resolver) -> Egress {
        Egress::new(tenant, Arc::clone(&self.requests), resolver)
    }

    /// Activates one part, or removes it with `None`. A CA closes the connections that it revokes or no longer trusts, so
    /// call it where it may block.
    pub fn set(&self, name: &str, part: Part, prepared: Option<Prepared>) {
        let mut directory = self.write();
        let Directory { tenants, hosts, issuers } = &mut *directory;
        let tenant = tenants.entry(name.to_owned()).or_default();
        let (old_host, old_issuer) = (tenant.host.clone(), tenant.issuer.clone());
        match (prepared, part) {
            (Some(Prepared::Authorization(service)), _) => tenant.authorization = Some(service),
            (Some(Prepared::Ca(ca)), _) => tenant.ca = Some(ca),
            (Some(Prepared::Host(host)), _) => tenant.host = Some(host),
            (Some(Prepared::Http(http)), _) => tenant.http = Some(http),
            (Some(Prepared::Jwt(issuer)), _) => {
                old_issuer.iter().for_each(|old| issuer.adopt(old));
                tenant.issuer = Some(issuer);
            }
            (Some(Prepared::Postgres(database)), _) => tenant.database = Some(database),
            (None, Part::Authorization) => tenant.authorization = None,
            (None, Part::Ca) => tenant.ca = None,
            (None, Part::Host) => tenant.host = None,
            (None, Part::Http) => tenant.http = None,
            (None, Part::Jwt) => tenant.issuer = None,
            (None, Part::Postgres) => tenant.database = None,
        }
        let Tenant { authorization, ca, host, http, issuer, database, connections } = &*tenant;
        reindex(
            hosts,
            name,
            old_host.as_ref().map(|host| &*host.name),
            host.as_ref().map(|host| &*host.name),
        );
        reindex(issuers, name, old_issuer.as_deref().map(Issuer::name), issuer.as_deref().map(Issuer::name));
        let revoking = ca.clone().filter(|_| part == Part::Ca).map(|ca| (ca, connections.clone()));
        if authorization.is_none()
            && ca.is_none()
            && host.is_none()
            && http.is_none()
            && issuer.is_none()
            && database.is_none()
            && connections.is_empty()
        {
            tenants.remove(name);
        }
        drop(directory);
        if let Some((ca, connections)) = revoking {
            connections.close_revoked(&ca.tls);
        }
    }

    /// The tenants that have an authorization service.
    pub fn with_authorization(&self) -> Vec<String> {
        let name = |(name, tenant): (&String, &Tenant)| tenant.authorization.as_ref().map(|_| name.clone());
        self.read().tenants.iter().filter_map(name).collect()
    }

    /// The tenants whose latest authorization request on this node failed, each with the cause.
    pub fn authorization_failures(&self) -> Vec<(String, String)> {
        let failure = |(name, tenant): (&String, &Tenant)| {
            Some((name.clone(), tenant.authorization.as_ref()?.failure()?))
        };
        self.read().tenants.iter().filter_map(failure).collect()
    }

    /// The tenants whose latest lookup in their login database on this node failed, each with the cause.
    pub fn database_failures(&self) -> Vec<(String, Arc<String>)> {
        let failure =
            |(name, tenant): (&String, &Tenant)| Some((name.clone(), tenant.database.as_ref()?.failure()?));
        self.read().tenants.iter().filter_map(failure).collect()
    }

    /// The tenants that serve their host name with a certificate of their own, each with its validity.
    pub fn host_certificates(&self) -> Vec<(String, Validity)> {
        let validity = |(name, tenant): (&String, &Tenant)| {
            let certificate = tenant.host.as_ref()?.certificate.as_ref()?;
            Some((name.clone(), certificate.validity()))
        };
        self.read().tenants.iter().filter_map(validity).collect()
    }

    /// An active part.
    pub fn get(&self, tenant: &str, part: Part) -> Option<Prepared> {
        let directory = self.read();
        let tenant = directory.tenants.get(tenant)?;
        match part {
            Part::Authorization => tenant.authorization.clone().map(Prepared::Authorization),
            Part::Ca => tenant.ca.clone().map(Prepared::Ca),
            Part::Host => tenant.host.clone().map(Prepared::Host),
            Part::Http => tenant.http.clone().map(Prepared::Http),
            Part::Jwt => tenant.issuer.clone().map(Prepared::Jwt),
            Part::Postgres => tenant.database.clone().map(Prepared::Postgres),
        }
    }

    /// The issuer that a token names, and its tenant. The token is not verified.
    fn issuer_of(&self, token: &[u8]) -> Option<(String, Arc<Issuer>)> {
        if self.read().issuers.is_empty() {
            return None;
        }
        let name = issuer::claimed(token)?;
        let directory = self.read();
        let tenant = directory.issuers.get(&name)?;
        Some((tenant.clone(), directory.tenants.get(tenant)?.issuer.clone()?))
    }

    /// The tenant whose issuer a token names.
    pub fn issuing_tenant(&self, token: &[u8]) -> Option<String> {
        self.issuer_of(token).map(|(tenant, _)| tenant)
    }

    /// The tenant that has this approved host name.
    pub(super) fn host_tenant(&self, host: &str) -> Option<String> {
        self.read().hosts.get(host).cloned()
    }

    pub fn has_issuer(&self, tenant: &str) -> bool {
        self.read().tenants.get(tenant).is_some_and(|tenant| tenant.issuer.is_some())
    }

    /// Whether `password` has the form of a token, and any tenant accepts tokens.
    pub fn may_be_meant_for_an_issuer(&self, password: &[u8]) -> bool {
        !self.read().issuers.is_empty() && super::jwt::header(password).is_some()
    }

    pub fn authorization(&self, tenant: &str) -> Option<Arc<AuthorizationService>> {
        self.read().tenants.get(tenant)?.authorization.clone()
    }

    pub fn http(&self, tenant: &str) -> Option<Arc<TenantHttp>> {
        self.read().tenants.get(tenant)?.http.clone()
    }

    pub fn database(&self, tenant: &str) -> Option<Arc<Database>> {
        self.read().tenants.get(tenant)?.database.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_that_moves_belongs_to_its_new_tenant_in_either_order_of_the_changes() {
        let host = || Some(Prepared::Host(Arc::new(Host { name: "a.test".into(), certificate: None })));
        for changes in [[("old", None), ("new", host())], [("new", host()), ("old", None)]] {
            let identities = TenantIdentities::new(&Arc::default());
            identities.set("old", Part::Host, host());
            changes.into_iter().for_each(|(tenant, host)| identities.set(tenant, Part::Host, host));
            let directory = identities.read();
            assert_eq!((directory.hosts["a.test"].as_str(), directory.tenants.len()), ("new", 1));
        }
    }
}
