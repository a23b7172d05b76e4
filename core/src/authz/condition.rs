//! Evaluates the conditions that decide whether a rule applies to a client.

use super::ordered::Conditions;
use super::policy::Who;
use super::template::Template;
use crate::identity::{CONNECTOR_USER, TENANT_CONNECTOR_USER};

/// Whether the client is a tenant's own connector. An explanation has no claims for that, and gives the name instead.
fn is_tenant_connector(who: &Who<'_>) -> bool {
    who.user == Some(TENANT_CONNECTOR_USER)
        || (who.user == Some(CONNECTOR_USER) && who.claims.is_tenant_connector())
}

/// Whether a pattern of user names or client IDs counts for a client. A device that has named itself could have taken any name,
/// so only a pattern that does not select among names can allow it something.
fn counts_for(pattern: &Template, who: &Who<'_>, denies: bool) -> bool {
    denies
        || !who.claims.is_self_named()
        || pattern.plain() == Some("*")
        || pattern.has_user()
        || pattern.has_client_id()
}

impl Conditions {
    /// Whether all conditions hold. `denies` is set for a deny rule, in which a placeholder without a usable value
    /// matches anything.
    pub(super) fn hold(&self, who: &Who<'_>, denies: bool) -> bool {
        self.hold_for_identity(who, denies)
            && self.client_id_matches(who, denies)
            && (self.sources.is_empty()
                || who.claims.source.is_some_and(|ip| self.sources.iter().any(|n| n.contains(ip))))
    }

    /// Like [`Conditions::hold`], without the conditions on the client ID and the address.
    pub(super) fn hold_for_identity(&self, who: &Who<'_>, denies: bool) -> bool {
        let any = |patterns: &[Template], text: &str| {
            patterns.is_empty() || patterns.iter().any(|p| p.matches_glob(who, denies, text))
        };
        let claims = who.claims;
        any(&self.tenants, who.tenant)
            && self.user_matches(who, denies)
            && (self.groups.is_empty()
                || claims.groups.iter().flat_map(|g| g.iter()).any(|group| any(&self.groups, group)))
            && self
                .attributes
                .iter()
                .all(|(name, want)| claims.attribute(name).is_some_and(|v| want.equals(who, denies, v)))
    }

    /// A tenant chooses the names of its connectors, so their client IDs count only in allow rules that are meant for them.
    fn client_id_matches(&self, who: &Who<'_>, denies: bool) -> bool {
        let is_hidden = !denies
            && is_tenant_connector(who)
            && !self.users.iter().any(|pattern| pattern.plain() == Some(TENANT_CONNECTOR_USER));
        let client_id = if is_hidden { "" } else { who.client_id };
        let matches_id = |pattern: &Template| {
            pattern.matches_glob(who, denies, client_id) && counts_for(pattern, who, denies)
        };
        self.client_ids.is_empty() || self.client_ids.iter().any(matches_id)
    }

    /// The empty pattern, and no other, matches clients without a user name.
    fn user_matches(&self, who: &Who<'_>, denies: bool) -> bool {
        let matches_user = |pattern: &Template| match (who.user, pattern.plain()) {
            (None, Some("")) => true,
            (None, _) | (Some(_), Some("")) => false,
            (Some(_), _) if is_tenant_connector(who) => {
                pattern.matches_glob(who, denies, TENANT_CONNECTOR_USER)
                    || (denies && pattern.matches_glob(who, denies, CONNECTOR_USER))
            }
            (Some(user), _) => pattern.matches_glob(who, denies, user) && counts_for(pattern, who, denies),
        };
        self.users.is_empty() || self.users.iter().any(matches_user)
    }
}
