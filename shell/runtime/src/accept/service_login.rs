//! Authenticates a CONNECT whose user name is that of a service. The listener's authenticator chain never sees it.

use super::authenticate::{Authenticator, reason, refuse};
use mast_base::clock::Clock;
use mast_config::Config;
use mast_core::conn::handshake::{AuthOutcome, CredentialCheck, Identity};
use mast_core::ids::TenantId;
use mast_net::auth::services::{LOGIN_PREFIX, STEP, ServiceLogin};
use mast_net::auth::{Attempt, BanCandidate, Denial, LoginDiagnostics};
use std::net::IpAddr;

/// The handshake needs an identity, but a service has no tenant. No shard would admit this one.
const NO_TENANT: TenantId = TenantId(u32::MAX);

impl Authenticator {
    /// `None` if the client does not claim to be a service. Otherwise the response, with the login if that is accepted.
    pub(super) fn service_login(
        &self,
        credential_check: &CredentialCheck,
        config: &Config,
        listener: &str,
        ip: Option<IpAddr>,
        clock: &Clock,
    ) -> Option<(AuthOutcome, Option<ServiceLogin>)> {
        let CredentialCheck::Password { client_id, username, password, .. } = credential_check else {
            return None;
        };
        let user = username.as_deref()?;
        let name = user.strip_prefix(LOGIN_PREFIX)?;
        let now = clock.now();
        let candidate = BanCandidate { tenant: None, client_id, user: Some(user), address: ip };
        let mut diagnostics = LoginDiagnostics::default();
        let outcome = if !config.accepts_services(listener) {
            diagnostics.record(STEP, "this listener does not have services = true in the configuration file");
            Err(Denial::NotAuthorized)
        } else if self.state.bans.refuses(&candidate, now.wall).is_some() {
            diagnostics.record("ban", "the client is banned");
            Err(Denial::Banned)
        } else {
            self.chains.service(
                self.state.services(),
                name,
                password.as_deref().unwrap_or_default(),
                ip,
                now,
                &mut diagnostics,
            )
        };
        match outcome {
            Ok(login) => {
                let mut identity = Identity::new(NO_TENANT, Some(user.into()));
                identity.claims.source = ip;
                Some((AuthOutcome::Accept { identity, data: None }, Some(login)))
            }
            Err(denial) => {
                self.record_refusal(None, Attempt::new(client_id, Some(user), ip, diagnostics.reasons), now);
                Some((refuse(reason(denial)), None))
            }
        }
    }
}
