//! Answers the authentication requests of the MQTT handshake. The authenticator chain determines the user. The tenant comes
//! from the verified credential, the listener or the configuration, and never from an unverified claim of the client.

use super::scram::{Renewals, ScramStep};
use super::tenant_login::Origin;
use arc_swap::ArcSwap;
use mast_base::sync::lock;
use mast_base::task;
use mast_config::bans::{Ban, Banned};
use mast_config::{Authenticator as Link, Config, Listener};
use mast_core::codec::Reason;
use mast_core::conn::handshake::{Admission, AuthOutcome, Claims, CredentialCheck, Identity};
use mast_core::conn::service::{Decision, ServiceRequest};
use mast_core::identity::{CONNECTOR_PREFIX, RESERVED_USER_REASON, is_reserved_user};
use mast_core::ids::TenantId;
use mast_core::tenant::registry::Registry;
use mast_core::time::{Now, Wall};
use mast_net::auth::certificate::{self, CertificateNames};
use mast_net::auth::enrollment;
use mast_net::auth::login_basis::{Evidence, LoginBasis, Proof};
use mast_net::auth::refused::RefusalReason;
use mast_net::auth::scram::{self, Exchange};
use mast_net::auth::tenant_identity::TlsPeer;
use mast_net::auth::{
    Attempt, AuthState, BanCandidate, ChainRunner, ConnectionDetails, Credentials, Denial, Identity as Name,
    LoginDiagnostics, Owner, User,
};
use mast_obs::log::{ClientText, RateLimited};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The method of enhanced authentication (MQTT 5, 4.12) whose data is a JSON web token.
const JWT: &str = "JWT";

const UNCHECKED_USER: &str = "not allowed with a user name, because there have been users";
const FOREIGN_PAGE: &str =
    "not allowed for a web page of another site, unless the listener's origins name it";

/// The names in a verified client certificate.
#[derive(Clone, Debug, Default)]
pub struct ClientCertificate {
    /// The user name from the field that the listener's `username_from` selects; `None` if it selects none.
    pub user: Option<String>,
    /// All names, for the certificate rules.
    pub names: CertificateNames,
}

/// What a connection keeps from the steps of its authentication.
pub(crate) struct LoginState {
    /// The SCRAM exchange in progress.
    exchange: Option<Box<Exchange>>,
    /// What the accepted login rests on, and its client ID.
    pub accepted: Option<(Arc<Evidence>, Box<str>)>,
    /// The peer is in `auth.trusted_proxies`.
    pub is_from_http_proxy: bool,
    /// A web page has opened the WebSocket, and its origin is neither local nor in the listener's `origins`.
    pub is_from_foreign_page: bool,
    /// The client's source port, or 0 if it is unknown.
    pub port: u16,
}

impl LoginState {
    pub const fn new(port: u16) -> LoginState {
        LoginState {
            exchange: None,
            accepted: None,
            is_from_http_proxy: false,
            is_from_foreign_page: false,
            port,
        }
    }
}

/// Authenticates clients and assigns their tenant.
pub struct Authenticator {
    pub state: Arc<AuthState>,
    /// The tenants that accept clients. A new tenant is added only after the store and the shards know it.
    pub(super) registry: ArcSwap<Registry>,
    /// The new tenants whose clients are refused, because their plans are not in place yet.
    held: Mutex<BTreeSet<String>>,
    pub(super) default_tenant: Option<String>,
    pub(super) chains: ChainRunner,
    pub(super) renewals: Renewals,
}

impl Authenticator {
    /// `state` holds the credentials, `registry` the node's tenants, and `log_limit` rate limits log lines about clients.
    #[must_use]
    pub fn new(
        state: Arc<AuthState>,
        registry: Registry,
        config: &Config,
        log_limit: Arc<RateLimited<&'static str>>,
    ) -> Authenticator {
        let default_tenant = config.default_tenant.clone();
        let chains = ChainRunner::new(&config.limits, log_limit);
        chains.set_tenants(registry.clone());
        let registry = ArcSwap::from_pointee(registry);
        Authenticator {
            state,
            registry,
            held: Mutex::default(),
            default_tenant,
            chains,
            renewals: Renewals::default(),
        }
    }

    /// Whether a tenant's clients are spread over all shards.
    pub fn is_spread(&self, tenant: TenantId) -> bool {
        self.registry.load().is_spread(tenant)
    }

    pub fn is_password_user(&self, identity: &Identity) -> bool {
        let Some(user) = &identity.principal else { return false };
        self.registry
            .load()
            .name(identity.tenant)
            .is_some_and(|tenant| self.state.has_password_user(tenant, user))
    }

    /// The tenants that accept clients.
    pub(super) fn tenants(&self) -> arc_swap::Guard<Arc<Registry>> {
        self.registry.load()
    }

    /// Replaces the tenants that accept clients.
    pub fn set_tenants(&self, registry: Registry) {
        self.chains.set_tenants(registry.clone());
        self.registry.store(Arc::new(registry));
    }

    /// Refuses a tenant's clients with 0x88 until [`Authenticator::admit_tenant`].
    pub fn hold_tenant(&self, name: &str) {
        lock(&self.held).insert(name.to_owned());
    }

    pub fn admit_tenant(&self, name: &str) {
        lock(&self.held).remove(name);
    }

    pub fn is_held(&self, name: &str) -> bool {
        lock(&self.held).contains(name)
    }

    pub fn held_tenants(&self) -> Vec<String> {
        lock(&self.held).iter().cloned().collect()
    }

    /// Runs one step of a client's authentication. `state` is the same for all steps of a connection. `ip` is `None` for
    /// Unix sockets.
    pub(crate) async fn respond_to_step(
        &self,
        (credential_check, state): (CredentialCheck, &mut LoginState),
        config: &Config,
        listener: &Listener,
        (certificate, tls): (Option<&ClientCertificate>, Option<&TlsPeer>),
        ip: Option<IpAddr>,
        now: Now,
    ) -> AuthOutcome {
        let LoginState { exchange, accepted, is_from_http_proxy, is_from_foreign_page, port } = state;
        let origin = Origin { listener, tls, is_from_http_proxy: *is_from_http_proxy };
        let (mut diagnostics, chain) = (LoginDiagnostics::default(), self.state.chain(listener));
        let (client_id, user, mut response) = match credential_check {
            CredentialCheck::Password { client_id, .. } | CredentialCheck::Step { client_id, .. }
                if client_id.starts_with(CONNECTOR_PREFIX) =>
            {
                diagnostics.record("client_id", "it is reserved for connectors");
                (client_id, None, refuse(Reason::CLIENT_IDENTIFIER_NOT_VALID))
            }
            CredentialCheck::Step { client_id, method, data } if &*method == scram::METHOD => {
                let login: Option<Box<str>> =
                    exchange.as_ref().map(|exchange| exchange.login.as_str().into());
                let logins = self.state.logins_at(&listener.name).filter(|_| chain.contains(&Link::Password));
                let step =
                    ScramStep { logins, tenant: listener.tenant.as_deref(), client_id: &client_id, data, ip };
                let response = self.scram_step(step, exchange, now, &mut diagnostics);
                (client_id, login, response)
            }
            CredentialCheck::Password { client_id, username, password, version, clean_start } => {
                let claims_user = username.is_some() && chain.contains(&Link::Password);
                let login_needed = self.why_login_is_needed(listener, claims_user, *is_from_foreign_page);
                let given = Credentials {
                    user: username.as_deref(),
                    password: password.as_deref(),
                    certificate: None,
                    source: ip,
                    chain: &chain,
                    tenant: listener.tenant.as_deref(),
                    allow_anonymous: listener.allow_anonymous && login_needed.is_none(),
                    circumstances: ConnectionDetails {
                        client_id: &client_id,
                        port: *port,
                        version,
                        clean_start,
                        listener: &listener.name,
                        certificate_cn: certificate.and_then(|c| c.names.cn().ok()),
                    },
                };
                let certified = || certificate_user(config, &chain, certificate, tls);
                let response = self.login(given, origin, certified, now, &mut diagnostics).await;
                if let Some(why) = login_needed
                    && let Some(last) = diagnostics.reasons.last_mut().filter(|last| last.by == "anonymous")
                {
                    last.why = why;
                }
                (client_id, username, response)
            }
            CredentialCheck::Step { client_id, method, data } => {
                let token = data.as_deref();
                let response =
                    self.token_step(listener, &client_id, (&method, token), ip, now, &mut diagnostics).await;
                (client_id, None, response)
            }
        };
        if let AuthOutcome::Accept { identity, .. } = &mut response {
            let own_list = listener.acl_file.is_some().then_some(&*listener.name);
            let clients = config.listener(&listener.name).map(|listener| &listener.clients);
            let mount_point = clients.and_then(|clients| clients.mount_point.as_deref());
            identity.claims =
                std::mem::take(&mut identity.claims).with_listener(own_list).with_mount_point(mount_point);
            let attributes = clients.into_iter().flat_map(|clients| &clients.attributes);
            for (name, value) in attributes.filter_map(|text| text.split_once('=')) {
                Arc::make_mut(identity.claims.attributes.get_or_insert_default())
                    .insert(name.into(), value.into());
            }
        }
        let response = self.confine(response, origin, &mut diagnostics);
        let response = self.ban_if_flapping(config, &client_id, response, now, &mut diagnostics);
        if matches!(response, AuthOutcome::Refuse { .. }) {
            self.record_for_tenant(
                origin,
                Attempt::new(&client_id, user.as_deref(), ip, diagnostics.reasons),
                diagnostics.owner,
                now,
            );
        } else {
            *accepted = diagnostics.evidence.map(|evidence| (evidence, client_id));
        }
        response
    }

    /// Why a client cannot be anonymous, even if the listener's settings allow it.
    fn why_login_is_needed(
        &self,
        listener: &Listener,
        claims_user: bool,
        is_from_foreign_page: bool,
    ) -> Option<&'static str> {
        if !listener.allow_anonymous {
            return None;
        }
        let anonymous = self.state.anonymous();
        let is_unchecked = claims_user && anonymous.has_had_users(listener.tenant.as_deref());
        anonymous
            .refusal(&listener.name)
            .or(is_unchecked.then_some(UNCHECKED_USER))
            .or(is_from_foreign_page.then_some(FOREIGN_PAGE))
    }

    /// Determines the tenant of a refused login and records it for that tenant's admins. Recording runs in a separate task,
    /// because its duration depends on the tenant, which the response time must not reveal.
    fn record_for_tenant(&self, origin: Origin<'_>, attempt: Attempt, owner: Option<Owner>, now: Now) {
        let tenant = match (owner, &origin.listener.tenant) {
            (Some(Owner::Tenant(name)), _) => Some(name),
            (Some(Owner::Default) | None, Some(name)) => Some(name.clone()),
            (Some(Owner::Default), None) => self.default_tenant.clone(),
            // The user is unknown, but the host name or the start of the user name may be its tenant's.
            (None, None) => origin
                .host_tenant()
                .or_else(|| Some(attempt.user.as_deref()?.split_once(':')?.0))
                .map(str::to_owned),
        };
        self.record_refusal(tenant, attempt, now);
    }

    /// Lists a client whose certificate was refused during the TLS handshake, which has logged it. Its ID is unknown, and the
    /// user that it claims to be is the certificate's subject.
    pub(super) fn record_certificate(
        &self,
        tenant: Option<&str>,
        subject: Option<&str>,
        ip: Option<IpAddr>,
        why: &'static str,
        now: Now,
    ) {
        let attempt =
            Attempt::new("", subject, ip, vec![RefusalReason { by: Link::Certificate.as_str(), why }]);
        self.state.refused.add(tenant, attempt, now.wall);
    }

    /// Records an authenticated client that the node's `limit` refused.
    pub(super) fn record_overload(
        &self,
        identity: &Identity,
        client_id: &str,
        limit: &'static str,
        now: Now,
    ) {
        let reasons = vec![RefusalReason { by: "limit", why: limit }];
        let attempt = Attempt::new(client_id, identity.principal.as_deref(), identity.claims.source, reasons);
        self.record_refusal(self.registry.load().name(identity.tenant).map(str::to_owned), attempt, now);
    }

    /// Logs a refused login, and lists it for its tenant if that exists.
    pub fn record_refusal(&self, tenant: Option<String>, attempt: Attempt, now: Now) {
        let (id, tenant) = tenant.and_then(|name| Some((self.registry.load().id(&name)?, name))).unzip();
        let cause = attempt.reasons.last().map_or("no authenticator accepted it", |reason| reason.why);
        let (state, held_back) = (Arc::clone(&self.state), self.chains.may_log(cause, now));
        task::spawn(async move {
            if let Some(held_back) = held_back {
                let client = ClientText::new(&attempt.client_id, usize::MAX);
                let user = ClientText::new(attempt.user.as_deref().unwrap_or_default(), usize::MAX);
                let address = attempt.address.map(tracing::field::display);
                mast_base::warn!(tenant, %client, %user, address, cause = attempt.cause(), held_back, "login refused");
            }
            if let Some(id) = id.filter(|_| !attempt.client_id.is_empty()) {
                state.activity().add_refusal(id, &attempt.client_id, now.wall, attempt.as_happening());
            }
            state.refused.add(tenant.as_deref(), attempt, now.wall);
        });
    }

    /// Identifies a client with the listener's authenticator chain, unless it is banned.
    async fn login(
        &self,
        given: Credentials<'_>,
        origin: Origin<'_>,
        certified: impl FnOnce() -> Result<Option<(User, Proof)>, Denial>,
        now: Now,
        diagnostics: &mut LoginDiagnostics,
    ) -> AuthOutcome {
        let (client_id, ip) = (given.circumstances.client_id, given.source);
        // Check bans first, so that a banned client costs no password hash. The claimed user name counts only if every
        // authenticator in the chain would verify that same name.
        let own_name = |link: &Link| match link {
            Link::Certificate | Link::Jwt => false,
            Link::Http | Link::Password => true,
        };
        let claimed = given.user.filter(|_| given.chain.iter().all(own_name));
        if self.is_banned(given.tenant, client_id, claimed, ip, now) {
            return banned(diagnostics);
        }
        if let Some(name) = given.user.and_then(|user| user.strip_prefix(enrollment::LOGIN_PREFIX)) {
            return Box::pin(self.enroll(name, given, origin, now, diagnostics)).await;
        }
        let (certified, proof) = match certified() {
            Ok(certified) => certified.unzip(),
            Err(denial) => {
                diagnostics.record(
                    Link::Certificate.as_str(),
                    "the certificate lacks a name that its rule requires",
                );
                return refuse(reason(denial));
            }
        };
        let given = Credentials { certificate: certified.as_ref(), ..given };
        match self.decide(given, origin, now, diagnostics).await {
            Ok(Name::Anonymous) => self.identify(given.tenant, None, client_id, ip, now, diagnostics),
            Ok(Name::User(user)) => {
                // Every other authenticator records its own evidence.
                let user = match proof {
                    Some(proof) if diagnostics.evidence.is_none() => diagnostics.accept(proof, user),
                    Some(_) | None => user,
                };
                self.identify(given.tenant, Some(user), client_id, ip, now, diagnostics)
            }
            Err(denial) => refuse(reason(denial)),
        }
    }

    /// The supported methods of enhanced authentication. Whether a listener accepts tokens can change while it is open, so
    /// that is checked for each client.
    pub fn methods() -> Arc<[Box<str>]> {
        Arc::from([Box::from(JWT), Box::from(scram::METHOD)])
    }

    /// Handles the method `JWT` in CONNECT, whose authentication data is the token.
    async fn token_step(
        &self,
        listener: &Listener,
        client_id: &str,
        (method, token): (&str, Option<&[u8]>),
        ip: Option<IpAddr>,
        now: Now,
        diagnostics: &mut LoginDiagnostics,
    ) -> AuthOutcome {
        let by_tenant = self.issuing_tenant(listener, token.unwrap_or_default()).is_some();
        if method != JWT || !(by_tenant || self.state.chain(listener).contains(&Link::Jwt)) {
            let has_issuer =
                listener.tenant.as_ref().is_some_and(|name| self.state.identities().has_issuer(name));
            if method == JWT && has_issuer && self.state.is_open_to_tenants(listener, Link::Jwt) {
                diagnostics.record("tenant jwt", super::tenant_login::UNKNOWN_ISSUER);
                return refuse(Reason::NOT_AUTHORIZED);
            }
            diagnostics.record("method", "not supported by this listener");
            return refuse(Reason::BAD_AUTHENTICATION_METHOD);
        }
        if self.is_banned(listener.tenant.as_deref(), client_id, None, ip, now) {
            return banned(diagnostics);
        }
        match self.verify_token(by_tenant, token.unwrap_or_default(), ip, now, diagnostics).await {
            Some(Ok(user)) => {
                self.identify(listener.tenant.as_deref(), Some(user), client_id, ip, now, diagnostics)
            }
            Some(Err(Denial::BadUserNameOrPassword)) | None => refuse(Reason::NOT_AUTHORIZED),
            Some(Err(denial)) => refuse(reason(denial)),
        }
    }

    /// Re-authenticates a connected client. The shard checks that its identity has not changed. A token without a
    /// tenant claim stays in the connection's `tenant`.
    pub async fn reauthenticate(
        &self,
        tenant: Option<TenantId>,
        basis: Option<Arc<LoginBasis>>,
        credential_check: CredentialCheck,
        now: Now,
    ) -> AuthOutcome {
        let mut diagnostics = LoginDiagnostics::default();
        let response = self.renew(tenant, credential_check, now, &mut diagnostics).await;
        if let (AuthOutcome::Accept { .. }, Some(basis), Some(evidence)) =
            (&response, basis, diagnostics.evidence)
        {
            self.state.open_logins().renew(&basis, evidence);
        }
        response
    }

    async fn renew(
        &self,
        tenant: Option<TenantId>,
        credential_check: CredentialCheck,
        now: Now,
        diagnostics: &mut LoginDiagnostics,
    ) -> AuthOutcome {
        let registry = self.registry.load_full();
        let tenant = tenant.and_then(|id| registry.name(id));
        let CredentialCheck::Step { client_id, method, data } = credential_check else {
            return refuse(Reason::BAD_AUTHENTICATION_METHOD);
        };
        if &*method == scram::METHOD {
            return self.renew_scram(tenant, client_id, data, now, diagnostics);
        }
        if &*method != JWT {
            return refuse(Reason::BAD_AUTHENTICATION_METHOD);
        }
        // An invalid token closes the connection, so no rate limit is needed here.
        match self.verify_token(true, data.as_deref().unwrap_or_default(), None, now, diagnostics).await {
            Some(Ok(user)) => self.identify(tenant, Some(user), &client_id, None, now, diagnostics),
            // A DISCONNECT cannot carry 0x88.
            Some(Err(Denial::Unavailable)) => refuse(Reason::SERVER_BUSY),
            Some(Err(_)) | None => refuse(Reason::NOT_AUTHORIZED),
        }
    }

    /// Asks the tenant's authorization service.
    pub async fn authorize(&self, tenant: Option<TenantId>, request: ServiceRequest, now: Now) -> Decision {
        let registry = self.registry.load_full();
        let Some(tenant) = tenant.and_then(|id| registry.name(id)) else { return Decision::Failed };
        let Some(service) = self.state.identities().authorization(tenant) else { return Decision::Failed };
        let decision = service.decide(tenant, &request).await;
        // A new ban disconnects only connected clients, and a CONNECT may have waited for this decision.
        let user = request.user.as_deref();
        let is_banned = self.is_banned(Some(tenant), &request.client_id, user, request.claims.source, now);
        if is_banned { Decision::Banned } else { decision }
    }

    /// Whether an authenticated client may still connect, that is, it has not been banned since its login.
    pub fn may_stay(&self, admission: &Admission, now: Now) -> bool {
        if self.state.bans.is_empty() {
            return true;
        }
        let Identity { tenant, principal, claims, .. } = &admission.identity;
        let registry = self.registry.load();
        !self.is_banned(
            registry.name(*tenant),
            &admission.client_id,
            principal.as_deref(),
            claims.source,
            now,
        )
    }

    /// Whether a client that waits for its CONNACK has been banned since its login.
    pub fn is_banned_applicant(
        &self,
        applicant: &mast_core::conn::applicant::Applicant<'_>,
        now: Now,
    ) -> bool {
        let registry = self.registry.load();
        self.is_banned(
            registry.name(applicant.tenant),
            applicant.client_id,
            applicant.user,
            applicant.source,
            now,
        )
    }

    fn is_banned(
        &self,
        tenant: Option<&str>,
        client_id: &str,
        user: Option<&str>,
        address: Option<IpAddr>,
        now: Now,
    ) -> bool {
        let suspect = BanCandidate { tenant, client_id, user, address };
        let Some(ban) = self.state.bans.refuses(&suspect, now.wall) else { return false };
        let kind = ban.kind().as_str();
        mast_base::debug!(kind, reason = ban.reason, "a banned client was refused");
        true
    }

    /// Counts a successful login, and bans the client if it connects too often.
    fn ban_if_flapping(
        &self,
        config: &Config,
        client_id: &str,
        response: AuthOutcome,
        now: Now,
        diagnostics: &mut LoginDiagnostics,
    ) -> AuthOutcome {
        let AuthOutcome::Accept { identity, .. } = &response else { return response };
        let registry = self.registry.load();
        let Some(tenant) = registry.name(identity.tenant).filter(|_| !client_id.is_empty()) else {
            return response;
        };
        let at = Duration::from_micros(now.mono.0);
        if !self.state.flapping.connected(&config.flapping, tenant, client_id, at) {
            return response;
        }
        let length = u64::try_from(config.flapping.ban.as_millis()).unwrap_or(u64::MAX);
        let ban = Ban {
            id: String::new(),
            tenant: Some(tenant.to_owned()),
            who: Banned::Client(client_id.to_owned()),
            until: Some(Wall(now.wall.0.saturating_add(length))),
            reason: format!(
                "more than {} connections within {:?}",
                config.flapping.max_connects, config.flapping.window
            ),
        };
        let client = ClientText::new(client_id, config.limits.max_log_text);
        mast_base::warn!(tenant, %client, length = ?config.flapping.ban, "client banned for connecting too often");
        self.state.bans.flapping(ban, now.wall);
        // Called for its side effect: it counts the refusal in the ban metrics.
        self.is_banned(Some(tenant), client_id, None, None, now);
        diagnostics.owner = Some(Owner::Tenant(tenant.to_owned()));
        banned(diagnostics)
    }

    /// Assigns the tenant of an authenticated or anonymous client, and checks its bans, user name and client ID. `listener_tenant` is
    /// set if the listener belongs to one tenant.
    pub(super) fn identify(
        &self,
        listener_tenant: Option<&str>,
        user: Option<User>,
        client_id: &str,
        ip: Option<IpAddr>,
        now: Now,
        diagnostics: &mut LoginDiagnostics,
    ) -> AuthOutcome {
        let proven = user.as_ref().and_then(|u| u.tenant.as_deref());
        let name = match (proven, listener_tenant) {
            // A tenant's listener refuses the users of other tenants, even with valid credentials.
            (Some(proven), Some(listener_tenant)) if proven != listener_tenant => {
                // Report the refusal to the credential's tenant, not to the listener's.
                diagnostics.owner = Some(Owner::Tenant(proven.to_owned()));
                diagnostics.record("listener", "the credential belongs to another tenant");
                return refuse(Reason::NOT_AUTHORIZED);
            }
            (Some(name), _) | (None, Some(name)) => Some(name),
            (None, None) => self.default_tenant.as_deref(),
        };
        let Some(tenant) = name.and_then(|name| self.registry.load().id(name)) else {
            diagnostics
                .record("tenant", if name.is_some() { "no such tenant" } else { "no tenant was specified" });
            return refuse(Reason::NOT_AUTHORIZED);
        };
        diagnostics.owner = name.map(|name| Owner::Tenant(name.to_owned()));
        if self.is_banned(name, client_id, user.as_ref().map(|u| u.name.as_str()), ip, now) {
            return banned(diagnostics);
        }
        // A tenant is held before it is registered, so this check must follow the lookup.
        if name.is_some_and(|name| self.is_held(name)) {
            diagnostics
                .record("tenant", "it is starting: its plan or a shared connector is not in place yet");
            return refuse(reason(Denial::Unavailable));
        }
        let pattern = user.as_ref().and_then(|user| user.client_id.as_ref());
        if pattern.is_some_and(|pattern| !mast_core::authz::glob_matches(pattern, client_id)) {
            diagnostics.record(
                "client_id",
                "it does not match the pattern of the user, the claim of the token or clientid_override",
            );
            return refuse(reason(Denial::ClientId));
        }
        let user_name = user.as_ref().map(|user| user.name.as_str());
        if name.is_some_and(|name| self.state.bound_ids.belongs_to_another(name, user_name, client_id)) {
            diagnostics.record("client_id", "it is bound to another user");
            return refuse(Reason::NOT_AUTHORIZED);
        }
        let mut identity = Identity::new(tenant, None);
        identity.claims.source = ip;
        let Some(user) = user else { return AuthOutcome::Accept { identity, data: None } };
        if is_reserved_user(&user.name) || self.state.services().is_impersonated_by(&user.name) {
            diagnostics.record("user", RESERVED_USER_REASON);
            return refuse(Reason::NOT_AUTHORIZED);
        }
        identity.principal = Some(user.name.into_boxed_str());
        identity.expires = user.expires;
        identity.claims = Claims { source: ip, ..user.claims };
        AuthOutcome::Accept { identity, data: None }
    }
}

/// The user for a client certificate: from the certificate rules, or else from the listener's `username_from`.
fn certificate_user(
    config: &Config,
    chain: &[Link],
    certificate: Option<&ClientCertificate>,
    tls: Option<&TlsPeer>,
) -> Result<Option<(User, Proof)>, Denial> {
    let Some(certificate) = certificate.filter(|_| chain.contains(&Link::Certificate)) else {
        return Ok(None);
    };
    let issuers = tls.map_or(&[][..], TlsPeer::issuers);
    let by_rule = certificate::map_issued(&config.certificate_rules, &certificate.names, issuers)?;
    let by_name = || certificate.user.clone().map(|name| User { name, ..User::default() });
    let proof = || Proof::Certificate { names: certificate.names.clone(), issuers: issuers.to_vec() };
    Ok(by_rule.or_else(by_name).map(|user| (user, proof())))
}

/// The reason code of a denial.
pub(super) const fn reason(denial: Denial) -> Reason {
    match denial {
        Denial::BadUserNameOrPassword => Reason::BAD_USER_NAME_OR_PASSWORD,
        Denial::NotAuthorized => Reason::NOT_AUTHORIZED,
        Denial::ClientId => Reason::CLIENT_IDENTIFIER_NOT_VALID,
        Denial::Busy => Reason::QUOTA_EXCEEDED,
        Denial::Unavailable => Reason::SERVER_UNAVAILABLE,
        Denial::Banned => Reason::BANNED,
        Denial::TooManyAttempts => Reason::CONNECTION_RATE_EXCEEDED,
    }
}

fn banned(diagnostics: &mut LoginDiagnostics) -> AuthOutcome {
    diagnostics.record("ban", "the client is banned");
    refuse(reason(Denial::Banned))
}

/// A refusal with this reason.
pub(super) const fn refuse(reason: Reason) -> AuthOutcome {
    AuthOutcome::Refuse { reason }
}
