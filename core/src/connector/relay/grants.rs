//! What a service may receive and publish in each of its tenants. An empty list grants nothing.

use crate::history::SINCE_PREFIX;
use crate::topic::{self, emqx};
use alloc::string::String;
use alloc::vec::Vec;

/// A filter of `topics` is part of a group's name.
const LIMITS: topic::Limits = topic::Limits { max_bytes: 256, max_levels: 64, max_plus: 16 };

/// Topic filters within a tenant, each of which has passed [`Grants::check`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grants {
    /// Each is a declared group in every tenant.
    pub topics: Vec<String>,
    /// They cover the filters of ordinary subscriptions.
    pub subscribe: Vec<String>,
    /// They match the topics of its publishes.
    pub publish: Vec<String>,
}

impl Grants {
    /// Checks one filter of any list.
    ///
    /// # Errors
    /// It is malformed, or has a prefix with which it would mean more than the topics that it matches.
    pub fn check(filter: &str) -> Result<(), &'static str> {
        topic::check_filter(filter, &LIMITS).map_err(|error| error.why())?;
        let first_level = filter.split('/').next().unwrap_or_default();
        let mut prefixes = ["$share/", SINCE_PREFIX, emqx::QUEUE, emqx::DELAYED, emqx::EXCLUSIVE].into_iter();
        if first_level.starts_with("$SYS")
            || prefixes.any(|prefix| prefix.trim_end_matches('/') == first_level)
        {
            return Err("it cannot start with $SYS, $share, $since, $queue, $delayed or $exclusive");
        }
        Ok(())
    }

    /// Whether a subscription with this filter joins a group.
    #[must_use]
    pub fn is_durable(&self, filter: &str) -> bool {
        self.topics.iter().any(|own| own == filter)
    }

    /// Whether the service may subscribe to this valid filter.
    #[must_use]
    pub fn may_subscribe(&self, filter: &str) -> bool {
        self.is_durable(filter) || self.subscribe.iter().any(|grant| topic::covers(grant, filter))
    }

    /// Whether a permitted subscription can match this topic.
    #[must_use]
    pub fn may_receive(&self, name: &str) -> bool {
        self.topics.iter().chain(&self.subscribe).any(|grant| topic::matches(grant, name))
    }

    /// Whether the service may publish to this topic.
    #[must_use]
    pub fn may_publish(&self, name: &str) -> bool {
        !name.is_empty() && self.publish.iter().any(|grant| topic::matches(grant, name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn a_wildcard_grant_covers_no_filter_with_a_special_meaning() {
        let grants = Grants { subscribe: vec!["#".into()], ..Grants::default() };
        assert!(grants.may_subscribe("a/+"));
        for filter in ["$share/g/a", "$since/1h/a", "$queue/a", "$exclusive/a", "$SYS/#", "$SYS-connector/#"]
        {
            assert!(!grants.may_subscribe(filter), "{filter}");
            assert!(Grants::check(filter).is_err(), "{filter}");
        }
        assert_eq!(Grants::check("$presence/#"), Ok(()));
    }

    #[test]
    fn a_durable_filter_grants_no_other_filter_and_no_publish() {
        let grants = Grants { topics: vec!["tele/#".into()], ..Grants::default() };
        assert!(grants.may_subscribe("tele/#"));
        assert!(!grants.may_subscribe("tele/7") && !grants.may_subscribe("#"));
        assert!(!grants.may_publish("tele/7"));
    }
}
