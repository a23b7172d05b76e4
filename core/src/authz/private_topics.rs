//! The topics on which the broker reports to connectors. They show paths, addresses and user names, so they are closed even
//! in a tenant without rules, and only a rule that names them opens them.

use super::principal::{Principal, Request, Verdict};
use crate::identity::{ALARM_TOPIC, CONNECTOR_USER, Claims, EVENT_TOPIC};
use crate::topic::matches;

const TOPICS: [&str; 2] = [ALARM_TOPIC, EVENT_TOPIC];

#[inline]
pub(crate) fn is_private(topic: &str) -> bool {
    TOPICS.contains(&topic)
}

/// Refuses a topic or filter that matches a private topic which the client may not read. The rules must allow it too.
#[must_use]
pub fn denial(
    user: Option<&str>,
    claims: &Claims,
    permissions: Option<&Principal>,
    filter: &str,
) -> Option<Verdict> {
    let topic = TOPICS.into_iter().find(|topic| matches(filter, topic))?;
    let is_granted = claims.superuser
        || user == Some(CONNECTOR_USER)
        || permissions.is_some_and(|permissions| permissions.allows_by_name(topic));
    (!is_granted).then_some(Verdict::RESERVED)
}

impl Principal {
    /// Whether the first rule that has a filter for the topic allows receiving it.
    fn allows_by_name(&self, topic: &str) -> bool {
        let request = Request::receive(topic);
        let rules = self.overlapping(topic);
        rules
            .iter()
            .find(|rule| rule.filter.is_some() && rule.matches(&request))
            .is_some_and(|rule| rule.allow)
    }
}
