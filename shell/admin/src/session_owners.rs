//! Decides whether a session's owner still protects it against another user.

use crate::Admin;
use mast_base::model::records::UserObject;
use mast_config::UsernameFrom;
use mast_config::tenant_identity::Part;
use mast_core::shard::owner_checks::{OwnerCheck, OwnerStatus};
use mast_core::time::Wall;
use mast_net::auth::changing_names::{differ_only_in_time, is_token};

/// Begins the user name of a client that a console user or an API token has opened.
pub const CONSOLE_USER_PREFIX: &str = "console:";

/// Whether a tenant can have users that the broker cannot list, other than those of an HTTP authenticator.
fn has_tokens_or_certificates(admin: &Admin, tenant: &str) -> bool {
    let auth = &admin.control.auth;
    let config = admin.control.config();
    auth.tokens().is_some()
        || [Part::Jwt, Part::Ca].into_iter().any(|part| auth.identities().get(tenant, part).is_some())
        || !config.certificate_rules.is_empty()
        || config.listeners.iter().any(|listener| listener.proxy_identity)
        || admin
            .tls_listeners()
            .any(|(_, tls)| tls.verifies_clients() && tls.username_from() != UsernameFrom::None)
}

/// It runs on a shard's thread, and therefore only looks names up.
pub fn status(admin: &Admin, check: OwnerCheck<'_>) -> OwnerStatus {
    let Some(owner) = check.owner else { return OwnerStatus::Gone };
    let registry = admin.control.registry();
    let Some(tenant) = registry.name(check.tenant) else { return OwnerStatus::Protected };
    let auth = &admin.control.auth;
    let is_stored = admin.state().get::<UserObject>(&[tenant, owner]).is_some();
    if is_stored || auth.has_file_user(tenant, owner) || owner.starts_with(CONSOLE_USER_PREFIX) {
        return OwnerStatus::Protected;
    }
    if auth.http().is_some() || auth.identities().http(tenant).is_some() {
        return match check.newcomer {
            Some(newcomer) if differ_only_in_time(owner, newcomer, Wall(admin.now())) => OwnerStatus::Renamed,
            // Releases up to 0.1.3 stored a short token as the user, which no login can have now.
            Some(_) if is_token(owner) => OwnerStatus::Gone,
            Some(_) | None => OwnerStatus::Protected,
        };
    }
    if has_tokens_or_certificates(admin, tenant) { OwnerStatus::Protected } else { OwnerStatus::Gone }
}
