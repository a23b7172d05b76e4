//! Lists a filter that a limit has refused among its tenant's denials, because a SUBACK's code does not name the limit.

use crate::authz::{Access, Verdict};
use crate::codec::Reason;
use crate::context::Context;
use crate::delivery::permissions::{self, Requester};
use crate::ids::SessionId;
use crate::settings::Settings;
use crate::topic::{self, TopicError};

/// `detail` is the SUBACK's Reason String so far.
#[cold]
pub(super) fn note(cx: &mut Context, session: SessionId, filter: &str, code: Reason, detail: &str) {
    let cause = match code {
        Reason::QUOTA_EXCEEDED if !detail.is_empty() => detail,
        Reason::QUOTA_EXCEEDED => {
            "the tenant's limit subscriptions_per_client, subscriptions, shared_groups or group_members, or the node's \
             limits.max_subscriptions_per_session or limits.max_filters_per_subscribe"
        }
        Reason::TOPIC_FILTER_INVALID => cause_of_invalid(&cx.clients.settings, filter),
        Reason::WILDCARD_SUBSCRIPTIONS_NOT_SUPPORTED => {
            "the tenant's limit wildcards, or mqtt.wildcard_available"
        }
        Reason::SHARED_SUBSCRIPTIONS_NOT_SUPPORTED => {
            "the tenant's limit shared_subscriptions, or mqtt.shared_available"
        }
        _ => return,
    };
    let requester = Requester::Session(session);
    permissions::note_attempt(cx, requester, Access::Subscribe, filter, Verdict::RESERVED, Some(cause));
}

fn cause_of_invalid(settings: &Settings, raw: &str) -> &'static str {
    let checked = topic::split_share(raw).and_then(|shared| {
        topic::check_filter(shared.map_or(raw, |shared| shared.filter), &settings.topic_limits)
    });
    match checked {
        Ok(_) => "the tenant's limit topic_bytes or topic_levels",
        Err(TopicError::TooLong) => "it is longer than mqtt.max_topic_bytes",
        Err(TopicError::TooDeep) => "it has more levels than mqtt.max_topic_levels",
        Err(TopicError::TooManyWildcards) => "it has more wildcards than limits.max_plus_per_filter",
        Err(error) => error.why(),
    }
}
