//! Checks credentials with a tenant's issuer or HTTP authenticator, under the login rate limits. Whatever tenant a token
//! or a response names, the user belongs to the authenticator's.

use super::RequestError;
use crate::auth::chain::{ChainRunner, ConnectionDetails, Credentials, Denial, User};
use crate::auth::http::tenant::TenantHttp;
use crate::auth::http::wire::{AuthRequest, Verdict};
use crate::auth::jwt::{self, Token};
use crate::auth::login_basis::{HttpProof, Proof, TokenProof};
use crate::auth::{AuthState, LoginDiagnostics, Owner};
use mast_core::time::Now;
use std::net::IpAddr;

const JWT: &str = "tenant jwt";
const HTTP: &str = "tenant http";

impl AuthState {
    /// Whether the node's or a tenant's issuer would check this password as a token.
    pub fn handles_token(&self, password: &[u8]) -> bool {
        self.identities().issuing_tenant(password).is_some()
            || (self.tokens().is_some() && jwt::header(password).is_some())
    }

    /// Whether a token that names `issuer` is the node's to check. Otherwise a tenant could capture other tenants' clients
    /// by registering the `iss` and the public keys of the node's tokens.
    async fn is_node_token(&self, issuer: &str, token: &[u8], now: Now) -> bool {
        let Some(node) = self.tokens() else { return false };
        if let Some(own) = node.issuer() {
            return own == issuer;
        }
        let verdict = node.verify_fetching(token, now.wall).await;
        node.lacks_keys_for(&verdict) || node.owner(token).is_some()
    }
}

impl ChainRunner {
    /// Verifies a token of a tenant's issuer. Returns `None` for anything else.
    pub async fn tenant_token(
        &self,
        auth: &AuthState,
        token: &[u8],
        source: Option<IpAddr>,
        now: Now,
        diagnostics: &mut LoginDiagnostics,
    ) -> Option<Result<User, Denial>> {
        let (tenant, issuer) = auth.identities().issuer_of(token)?;
        if auth.is_node_token(issuer.name(), token, now).await {
            return None;
        }
        diagnostics.owner = Some(Owner::Tenant(tenant.clone()));
        let version = issuer.version();
        let verdict = issuer.verify(token, now.wall).await;
        let why = match verdict.map(|verdict| auth.unless_console_token(token, verdict)) {
            Ok(Token::Accepted(user)) => {
                let proof = Proof::Token(TokenProof::new(Some(&tenant), token, version));
                return Some(Ok(diagnostics.accept(proof, User { tenant: Some(tenant), ..user })));
            }
            Ok(Token::Refused(why)) => jwt::with_remedy(why),
            Ok(Token::UnknownKey | Token::NotMine) => "no matching signing key",
            Err(cause) => {
                diagnostics.record(JWT, cause);
                return Some(Err(Denial::Unavailable));
            }
        };
        diagnostics.record(JWT, why);
        let mut permit = self.rates.scoped_permit(source.map(|ip| (Some(&*tenant), ip)), None, now);
        let within_limit = permit.take();
        permit.fail();
        Some(Err(if within_limit { Denial::BadUserNameOrPassword } else { Denial::TooManyAttempts }))
    }

    /// Asks the tenant's server. Returns `None` if it does not know the client.
    pub async fn tenant_http(
        &self,
        (tenant, server): (&str, &TenantHttp),
        credentials: Credentials<'_>,
        now: Now,
        diagnostics: &mut LoginDiagnostics,
    ) -> Option<Result<User, Denial>> {
        let Credentials { user, password, source, circumstances, .. } = credentials;
        let ConnectionDetails { client_id, port, version, clean_start, listener, certificate_cn } =
            circumstances;
        let client = AuthRequest {
            client_id,
            user,
            password,
            address: source,
            port,
            version,
            clean_start,
            listener,
            certificate_cn,
        };
        let scope = Some(tenant);
        let mut permit =
            self.rates.scoped_permit(source.map(|ip| (scope, ip)), user.map(|name| (scope, name)), now);
        let verdict = server.request(&client, now.wall, || permit.take()).await;
        diagnostics.owner = Some(Owner::Tenant(tenant.to_owned()));
        let (why, denial) = match verdict {
            Ok(Some(Verdict::Allow(user))) => {
                permit.give_back();
                let user = User { tenant: Some(tenant.to_owned()), ..*user };
                return Some(Ok(diagnostics.accept(Proof::TenantHttp(HttpProof::of(&client)), user)));
            }
            Ok(Some(Verdict::Deny)) => ("denied by the tenant's server", Some(Denial::BadUserNameOrPassword)),
            Ok(Some(Verdict::Ignore)) => ("the tenant's server does not know this client", None),
            Ok(None) => {
                ("too many attempts from this address or for this user", Some(Denial::TooManyAttempts))
            }
            Err(error @ RequestError::Busy) => (error.cause(), Some(Denial::Busy)),
            Err(error) => {
                if let Some(held_back) = self.may_log("a tenant's authentication server", now) {
                    mast_base::warn!(tenant, %error, held_back, "a tenant's authentication server cannot be used");
                }
                (error.cause(), Some(Denial::Unavailable))
            }
        };
        // The node's authenticators may still accept a client that was passed on, and they count their own failures.
        if denial.is_some() {
            permit.fail()
        } else {
            permit.give_back()
        }
        diagnostics.record(HTTP, why);
        denial.map(Err)
    }
}
