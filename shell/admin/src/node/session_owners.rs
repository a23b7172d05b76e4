//! Decides whether a session's owner still protects it against another user.

use crate::Admin;
use mast_base::model::records::UserObject;
use mast_config::UsernameFrom;
use mast_config::tenant_identity::Part;
use mast_core::conn::owner::{OwnerCheck, OwnerStatus};
use mast_core::identity::CONSOLE_USER_PREFIX;
use mast_core::time::Wall;
use mast_net::auth::changing_names::is_renewal;

/// Whether a tenant can have users that the broker cannot list. A disabled authenticator still has its users.
pub(super) fn has_unlisted_users(admin: &Admin, tenant: &str) -> bool {
    let auth = &admin.control.auth;
    let config = admin.control.config();
    let has_stored_authenticator = !admin.state().authenticators.is_empty();
    has_stored_authenticator
        || auth.http().is_some()
        || auth.tokens().is_some()
        || auth.database().is_some()
        || [Part::Jwt, Part::Ca, Part::Http, Part::Postgres]
            .into_iter()
            .any(|part| auth.identities().get(tenant, part).is_some())
        || !config.certificate_rules.is_empty()
        || config.listeners.iter().any(|listener| listener.proxy_identity)
        || admin
            .tls_listeners()
            .any(|(_, tls)| tls.verifies_clients() && tls.username_from() != UsernameFrom::None)
}

/// It runs on a shard's thread, and therefore only looks names up.
pub fn status(admin: &Admin, check: &OwnerCheck) -> OwnerStatus {
    let Some(owner) = check.owner.as_deref() else { return OwnerStatus::Gone };
    let registry = admin.control.registry();
    let Some(tenant) = registry.name(check.tenant) else { return OwnerStatus::Protected };
    let auth = &admin.control.auth;
    let is_bound_to = |user: &str| auth.bound_ids.is_bound(tenant, user, &check.client_id);
    let is_displaced =
        check.newcomer.as_deref().is_some_and(|newcomer| is_bound_to(newcomer) && !is_bound_to(owner));
    let existing = if is_displaced { OwnerStatus::Displaced } else { OwnerStatus::Protected };
    let is_stored = admin.state().get::<UserObject>(&[tenant, owner]).is_some();
    if is_stored || auth.has_password_user(tenant, owner) || owner.starts_with(CONSOLE_USER_PREFIX) {
        return existing;
    }
    if check.is_listed || !has_unlisted_users(admin, tenant) {
        return OwnerStatus::Gone;
    }
    let has_service = auth.http().is_some() || auth.identities().http(tenant).is_some();
    match check.newcomer.as_deref() {
        Some(newcomer) if has_service && is_renewal(owner, newcomer, Wall(admin.now())) => {
            OwnerStatus::Renamed
        }
        Some(_) | None => existing,
    }
}
