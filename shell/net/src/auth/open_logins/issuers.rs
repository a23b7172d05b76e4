//! The token issuers of open connections. Their keys can change without a reload, so the watcher compares their versions.

use super::index::Changes;
use crate::auth::AuthState;
use crate::auth::jwt::{JwtVerifier, Token};
use crate::auth::login_basis::{TokenProof, Withdrawal};
use crate::auth::tenant_identity::{Issuer, Prepared};
use mast_base::task;
use mast_config::tenant_identity::Part;
use mast_core::time::Wall;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) enum TokenIssuer {
    Node(Arc<JwtVerifier>),
    Tenant(Arc<Issuer>),
}

impl TokenIssuer {
    /// The issuer of `tenant`, or the node's.
    pub(super) fn find(auth: &AuthState, tenant: Option<&str>) -> Result<TokenIssuer, Withdrawal> {
        const GONE: Withdrawal = "the token's issuer was removed";
        let Some(tenant) = tenant else { return auth.tokens().map(TokenIssuer::Node).ok_or(GONE) };
        let Some(Prepared::Jwt(issuer)) = auth.identities().get(tenant, Part::Jwt) else { return Err(GONE) };
        Ok(TokenIssuer::Tenant(issuer))
    }

    pub(super) fn version(&self) -> u64 {
        match self {
            TokenIssuer::Node(verifier) => verifier.version(),
            TokenIssuer::Tenant(issuer) => issuer.version(),
        }
    }

    /// `None` if the token may need a key that has not been fetched yet.
    pub(super) fn verify(&self, token: &[u8], now: Wall) -> Option<Token> {
        match self {
            TokenIssuer::Node(verifier) => verifier.verify_if_keys_known(token, now),
            TokenIssuer::Tenant(issuer) => issuer.verify_if_keys_known(token, now),
        }
    }
}

fn version_of(auth: &AuthState, tenant: Option<&str>) -> Option<u64> {
    TokenIssuer::find(auth, tenant).ok().as_ref().map(TokenIssuer::version)
}

/// The versions that the open connections were checked against, by the issuer's tenant.
#[derive(Default)]
pub(super) struct IssuerVersions(BTreeMap<Option<Box<str>>, Option<u64>>);

impl IssuerVersions {
    /// Whether the token was verified with the keys and settings that its issuer has now.
    pub(super) fn is_current(&mut self, auth: &AuthState, proof: &TokenProof) -> bool {
        let current =
            self.0.entry(proof.tenant.clone()).or_insert_with(|| version_of(auth, proof.tenant.as_deref()));
        *current == Some(proof.version)
    }

    /// Adds the logins whose issuer has another version now, and forgets its former one.
    pub(super) fn take_changed(&mut self, auth: &AuthState, changes: &mut Changes) {
        self.0.retain(|tenant, version| {
            if version_of(auth, tenant.as_deref()) == *version {
                return true;
            }
            match tenant.as_deref() {
                Some(tenant) => changes.add_tenant(tenant),
                None => changes.affects_all = true,
            }
            false
        });
    }

    /// Otherwise only a login would fetch a tenant's keys. The node's are always kept fresh.
    pub(super) fn fetch_due_keys(&self, auth: &AuthState) {
        for tenant in self.0.keys() {
            if let Ok(TokenIssuer::Tenant(issuer)) = TokenIssuer::find(auth, tenant.as_deref())
                && issuer.is_refresh_due()
            {
                task::spawn(async move { issuer.keep_fresh().await });
            }
        }
    }
}
