//! Decides which logins a tenant's own authenticators see, and confines a host name's connections to its tenant.

use super::authenticate::{Authenticator, refuse};
use mast_config::{Authenticator as Link, Listener};
use mast_core::codec::Reason;
use mast_core::conn::handshake::AuthOutcome;
use mast_core::time::Now;
use mast_net::auth::http::tenant::TenantHttp;
use mast_net::auth::login_basis::Proof;
use mast_net::auth::tenant_identity::TlsPeer;
use mast_net::auth::{ConnectionDetails, Credentials, Denial, Identity, LoginDiagnostics, User};
use std::net::IpAddr;
use std::sync::Arc;

pub(super) const UNKNOWN_ISSUER: &str =
    "it is not a token, or its iss claim differs from the tenant's setting issuer";

/// Where a login arrived.
#[derive(Clone, Copy)]
pub(super) struct Origin<'a> {
    pub listener: &'a Listener,
    pub tls: Option<&'a TlsPeer>,
    pub is_from_http_proxy: bool,
}

impl<'a> Origin<'a> {
    pub fn host_tenant(self) -> Option<&'a str> {
        self.tls?.host_tenant()
    }
}

/// The tenant that a login addresses, its HTTP authenticator, and the user name without the `tenant:` prefix.
type HttpTarget<'a> = (&'a str, Arc<TenantHttp>, Option<&'a str>);

impl Authenticator {
    /// Tries the tenants' own authenticators and then the listener's chain. A certificate that the operator's rules map
    /// leaves the login to the chain.
    pub(super) async fn decide(
        &self,
        mut given: Credentials<'_>,
        origin: Origin<'_>,
        now: Now,
        diagnostics: &mut LoginDiagnostics,
    ) -> Result<Identity, Denial> {
        if origin.host_tenant().zip(given.tenant).is_some_and(|(host, fixed)| host != fixed) {
            diagnostics.record("host", "the host name belongs to another tenant than the listener");
            return Err(Denial::NotAuthorized);
        }
        if given.certificate.is_none() {
            if let Some(verdict) = origin.tls.and_then(TlsPeer::user) {
                let why = "the certificate lacks a name that its mapping requires";
                let user = verdict.inspect_err(|_| diagnostics.record("tenant ca", why))?;
                let names = origin.tls.and_then(TlsPeer::names).cloned().unwrap_or_default();
                return Ok(Identity::User(diagnostics.accept(Proof::TenantCertificate(names), user)));
            }
            if let Some(token) = given.password
                && let Some(owner) = self.issuing_tenant(origin.listener, token)
            {
                // Anyone can register an issuer's name and public keys. That must not divert clients that address another
                // tenant, or whose tokens the node's HTTP authenticator may check.
                let addressed = self.addressed(given, origin);
                if !addressed.map_or(!given.chain.contains(&Link::Http), |tenant| tenant == owner) {
                    diagnostics
                        .record("tenant jwt", "the login does not address the tenant of the token's issuer");
                } else if let Some(verdict) =
                    Box::pin(self.chains.tenant_token(&self.state, token, given.source, now, diagnostics))
                        .await
                {
                    return verdict.map(Identity::User);
                }
                given.allow_anonymous = false;
            } else if self.expects_token(given, origin) {
                diagnostics.record("tenant jwt", UNKNOWN_ISSUER);
                given.allow_anonymous = false;
            }
            if let Some(tenant) = self.database_tenant(given, origin) {
                if let Some((_, user)) = self.own_login(given, origin) {
                    let own = Credentials { user, ..given };
                    if let Some(verdict) =
                        Box::pin(self.chains.tenant_database(&self.state, tenant, own, now, diagnostics))
                            .await
                    {
                        return verdict.map(Identity::User);
                    }
                }
                given.allow_anonymous = false;
            }
            if let Some((tenant, server, user)) = self.http_target(given, origin) {
                let certificate_cn = origin.tls.and_then(TlsPeer::common_name);
                let circumstances = ConnectionDetails { certificate_cn, ..given.circumstances };
                let own = Credentials { user, circumstances, ..given };
                if let Some(verdict) =
                    Box::pin(self.chains.tenant_http((tenant, &server), own, now, diagnostics)).await
                {
                    return verdict.map(Identity::User);
                }
                given.allow_anonymous = false;
            } else if self.expects_http_login(given, origin) {
                given.allow_anonymous = false;
            }
        }
        let qualified = self.qualified_user(given, origin);
        let given = Credentials { user: qualified.as_deref().or(given.user), ..given };
        self.chains.decide(&self.state, given, now, diagnostics).await
    }

    /// Whether the login's password should have been a token of a tenant's issuer. Such a client is not anonymous.
    fn expects_token(&self, given: Credentials<'_>, origin: Origin<'_>) -> bool {
        let Some(password) = given.password else { return false };
        let identities = self.state.identities();
        let is_expected = match self.addressed(given, origin) {
            Some(tenant) => identities.has_issuer(tenant),
            None => {
                identities.may_be_meant_for_an_issuer(password)
                    || self.default_tenant.as_ref().is_some_and(|tenant| identities.has_issuer(tenant))
            }
        };
        is_expected && self.state.is_open_to_tenants(origin.listener, Link::Jwt)
    }

    /// Whether the login has credentials for a tenant with an HTTP authenticator, even if that may not see them.
    fn expects_http_login(&self, given: Credentials<'_>, origin: Origin<'_>) -> bool {
        (given.user.is_some() || given.password.is_some())
            && self
                .addressed(given, origin)
                .is_some_and(|tenant| self.state.identities().http(tenant).is_some())
            && self.state.is_open_to_tenants(origin.listener, Link::Http)
    }

    /// The tenant that a login addresses by its listener, its host name or the form `tenant:user`.
    fn addressed<'a>(&self, given: Credentials<'a>, origin: Origin<'a>) -> Option<&'a str> {
        given.tenant.or(origin.host_tenant()).or_else(|| Some(self.prefixed(given)?.0))
    }

    /// The tenant whose issuer a token names, if the listener accepts tenants' tokens.
    pub(super) fn issuing_tenant(&self, listener: &Listener, token: &[u8]) -> Option<String> {
        self.state
            .identities()
            .issuing_tenant(token)
            .filter(|_| self.state.is_open_to_tenants(listener, Link::Jwt))
    }

    /// Verifies a token with the node's keys, or with `by_tenant`, those of the tenant whose issuer it names.
    pub(super) async fn verify_token(
        &self,
        by_tenant: bool,
        token: &[u8],
        ip: Option<IpAddr>,
        now: Now,
        diagnostics: &mut LoginDiagnostics,
    ) -> Option<Result<User, Denial>> {
        if by_tenant
            && let Some(verdict) =
                Box::pin(self.chains.tenant_token(&self.state, token, ip, now, diagnostics)).await
        {
            return Some(verdict);
        }
        self.chains.token(&self.state, token, ip, now, diagnostics).await
    }

    /// The tenant that a login with a user name addresses, if that has a database of users.
    fn database_tenant<'a>(&self, given: Credentials<'a>, origin: Origin<'a>) -> Option<&'a str> {
        let tenant = self.addressed(given, origin)?;
        self.state.identities().database(tenant)?;
        (given.user.is_some() && self.state.is_open_to_tenants(origin.listener, Link::Password))
            .then_some(tenant)
    }

    fn http_target<'a>(&self, given: Credentials<'a>, origin: Origin<'a>) -> Option<HttpTarget<'a>> {
        let server = self.state.identities().http(self.addressed(given, origin)?)?;
        let (tenant, user) = self.own_login(given, origin)?;
        self.state.is_open_to_tenants(origin.listener, Link::Http).then_some((tenant, server, user))
    }

    /// A tenant's server sees a login only if the client addressed that tenant, by listener, host name or `tenant:user`,
    /// and nothing suggests that the credentials are for another authenticator. Returns the tenant and the bare user name.
    fn own_login<'a>(
        &self,
        given: Credentials<'a>,
        origin: Origin<'a>,
    ) -> Option<(&'a str, Option<&'a str>)> {
        let addressed = given.tenant.or(origin.host_tenant());
        let prefixed = self.prefixed(given);
        let tenant = addressed.or(prefixed.map(|(prefix, _)| prefix))?;
        let is_stored = |name: &str| {
            self.state.logins_at(&origin.listener.name).is_some_and(|logins| {
                let (scope, bare) = logins.resolve(None, name);
                let found = logins.find(scope, bare);
                // Once a tenant is addressed, another tenant's user of the same name is a different user.
                let is_meant =
                    addressed.is_none() || found.owner.as_deref().is_none_or(|owner| owner == tenant);
                (found.known && is_meant) || logins.find(Some(tenant), name).known
            })
        };
        let has_credentials = given.user.is_some()
            || given.password.is_some()
            || origin.tls.and_then(TlsPeer::common_name).is_some();
        let is_for_another = prefixed.is_some_and(|(prefix, _)| prefix != tenant)
            || given.user.is_some_and(is_stored)
            || given.password.is_some_and(|password| self.state.handles_token(password));
        (has_credentials && !is_for_another).then(|| (tenant, prefixed.map(|(_, name)| name).or(given.user)))
    }

    /// Under a tenant's host name, its stored users need no `tenant:` prefix. Returns the name with that prefix.
    fn qualified_user(&self, given: Credentials<'_>, origin: Origin<'_>) -> Option<String> {
        let tenant = origin.host_tenant().filter(|_| given.tenant.is_none())?;
        // The node's HTTP authenticator must get the name as it was sent.
        let first = given.chain.iter().find(|link| matches!(link, Link::Password | Link::Http))?;
        let name = format!("{tenant}:{}", given.user?);
        let is_stored = self.state.logins_at(&origin.listener.name)?.resolve(None, &name).0 == Some(tenant);
        (is_stored && *first == Link::Password).then_some(name)
    }

    /// Refuses a client that was accepted into another tenant than that of its host name.
    pub(super) fn confine(
        &self,
        response: AuthOutcome,
        origin: Origin<'_>,
        diagnostics: &mut LoginDiagnostics,
    ) -> AuthOutcome {
        match (&response, origin.host_tenant()) {
            (AuthOutcome::Accept { identity, .. }, Some(tenant))
                if self.registry.load().id(tenant) != Some(identity.tenant) =>
            {
                diagnostics.record("host", "the host name belongs to another tenant");
                refuse(Reason::NOT_AUTHORIZED)
            }
            _ => response,
        }
    }

    /// The parts of a user name of the form `tenant:user`.
    fn prefixed<'a>(&self, given: Credentials<'a>) -> Option<(&'a str, &'a str)> {
        given.user?.split_once(':').filter(|(tenant, _)| self.registry.load().id(tenant).is_some())
    }
}
