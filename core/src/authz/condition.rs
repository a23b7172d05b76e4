//! Evaluates the conditions that decide whether a rule applies to a client.

use super::ordered::Conditions;
use super::policy::Who;
use super::template::Template;

impl Conditions {
    /// Whether all conditions hold. `denies` is set for a deny rule, in which a placeholder without a usable value
    /// matches anything.
    pub(super) fn hold(&self, who: &Who<'_>, denies: bool) -> bool {
        self.hold_for_identity(who, denies)
            && (self.client_ids.is_empty()
                || self.client_ids.iter().any(|p| p.matches_glob(who, denies, who.client_id)))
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

    /// The empty pattern, and no other, matches clients without a user name.
    fn user_matches(&self, who: &Who<'_>, denies: bool) -> bool {
        let matches_user = |pattern: &Template| match (who.user, pattern.plain()) {
            (None, Some("")) => true,
            (None, _) | (Some(_), Some("")) => false,
            (Some(user), _) => pattern.matches_glob(who, denies, user),
        };
        self.users.is_empty() || self.users.iter().any(matches_user)
    }
}
