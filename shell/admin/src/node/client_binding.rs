//! Checks the active rules for `%c` against stored users and the other logins. See [`mast_net::auth::client_binding`].

use super::session_owners::has_unlisted_users;
use crate::Admin;
use crate::state::State;
use mast_base::model::client_type::ClientType;
use mast_base::model::records::UserObject;
use mast_config::tenant_identity::Part;
use mast_core::authz::Who;
use mast_core::authz::client_binding::{binds, grants_by_name};
use mast_core::identity::{Attributes, Claims, Enrolled};
use mast_core::tenant::Tenancy;
use mast_net::auth::AuthState;
use mast_net::auth::client_binding::{ClientIdRules, MAX_WARNINGS, Unbound};
use mast_net::auth::tenant_identity::Prepared;
use std::sync::Arc;

/// `None` if the user's client ID is bound, or allow rules do not matter to it.
fn if_unbound(user: &UserObject) -> Option<Unbound<'_>> {
    let is_bound = user.client_id.as_ref().is_some_and(|pattern| binds(pattern));
    if is_bound || user.superuser || !user.enabled {
        return None;
    }
    let attributes = user.attributes.clone().into_iter().chain(user.client_type.map(ClientType::attribute));
    let attributes: Attributes = attributes.map(|(name, value)| (name.into(), value.into())).collect();
    let groups: Arc<[Box<str>]> = user.groups.iter().map(|group| Box::from(group.as_str())).collect();
    let claims = Claims { attributes: Some(Arc::new(attributes)), groups: Some(groups), ..Claims::default() };
    Some(Unbound::StoredUser { name: &user.name, claims })
}

/// Describes the first login of a tenant that can choose its client ID under one of `rules`.
pub(crate) fn exposure(
    rules: &ClientIdRules<'_>,
    auth: &AuthState,
    state: &State,
    tenant: &str,
) -> Option<String> {
    let own = [Part::Jwt, Part::Ca].map(|part| match auth.identities().get(tenant, part)? {
        Prepared::Jwt(issuer) => (!issuer.binds_client_id()).then_some(Unbound::Tokens),
        Prepared::Ca(ca) => ca.has_unbound_users().then_some(Unbound::Certificates),
        Prepared::Authorization(_) | Prepared::Host(_) | Prepared::Http(_) | Prepared::Postgres(_) => None,
    });
    let configured = auth.configured_logins();
    let tokens = auth.tokens();
    let others = rules.exposure(configured.of_tenant(tenant, tokens.as_deref()));
    others.or_else(|| rules.exposure(own.into_iter().flatten())).or_else(|| {
        rules.exposure(state.of_tenant::<UserObject>(tenant).filter_map(|stored| if_unbound(&stored.value)))
    })
}

fn warning_about_tenant(admin: &Admin, tenancy: &Tenancy, tenant: &str) -> Option<String> {
    let rules = ClientIdRules::of(&admin.control.config(), &tenancy.registry, &tenancy.rules, tenant)?;
    let found = exposure(&rules, &admin.control.auth, &admin.state(), tenant)?;
    Some(rules.warning_of(&found))
}

/// Whether a tenant's new users are bound to their names by default, because a rule allows topics by client ID.
pub fn binds_new_users(admin: &Admin, tenant: &str) -> bool {
    let tenancy = admin.control.active_tenancy();
    ClientIdRules::of(&admin.control.config(), &tenancy.registry, &tenancy.rules, tenant).is_some()
}

/// Whether a device that chooses this name could get the topics of a user that the broker cannot list. A rule that selects a group
/// or an attribute does not count, because the operator decides who has those.
pub(crate) fn may_take_topics(admin: &Admin, tenant: &str, name: &str) -> bool {
    if !has_unlisted_users(admin, tenant) {
        return false;
    }
    let tenancy = admin.control.active_tenancy();
    let Some(id) = tenancy.registry.id(tenant) else { return false };
    let config = admin.control.config();
    let with_acl = config.listeners.iter().filter(|listener| {
        listener.acl_file.is_some() && listener.tenant.as_deref().is_none_or(|own| own == tenant)
    });
    let mut listeners = with_acl.map(|listener| Some(listener.name.as_str())).chain([None]);
    listeners.any(|listener| {
        let claims = Claims::default().with_enrolled(Some(Enrolled::SelfNamed)).with_listener(listener);
        let who = Who { tenant, user: Some(name), client_id: name, claims: &claims };
        grants_by_name(&tenancy.rules.of_client(id, &claims), &who)
    })
}

/// The warnings about one tenant, or about all. It may visit all their users.
pub fn warnings(admin: &Admin, tenant: Option<&str>) -> Vec<String> {
    let tenancy = admin.control.active_tenancy();
    let tenants = tenant.map_or_else(|| admin.control.tenant_names(), |name| vec![name.to_owned()]);
    tenants.iter().filter_map(|name| warning_about_tenant(admin, &tenancy, name)).take(MAX_WARNINGS).collect()
}

/// The warning about the first of these users of a tenant that can choose its client ID under a rule with `%c`.
pub fn warning_about_users(admin: &Admin, tenant: &str, users: &[UserObject]) -> Option<String> {
    let tenancy = admin.control.active_tenancy();
    let rules = ClientIdRules::of(&admin.control.config(), &tenancy.registry, &tenancy.rules, tenant)?;
    rules.warning(users.iter().filter_map(if_unbound))
}

/// The warnings for a start or a reload, except for those that reading the configuration has already given.
pub fn further_warnings(admin: &Admin) -> Vec<String> {
    let configured = admin.control.auth.configured_logins();
    let mut all = warnings(admin, None);
    all.retain(|warning| !configured.warnings.contains(warning));
    all
}
