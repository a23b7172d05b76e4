//! Settings for the messages of all tenants.

use super::kind::Kind;
use super::layers::Layers;
use super::table::section;
use mast_core::topic;

section! {
    /// The messages of all tenants.
    Messages {
        /// Topic filters whose QoS 0 messages are stored, as `offline.keep_qos0` does for all topics.
        keep_qos0_topics: Vec<String> = "", Kind::List;
        /// Superusers and services that ask for a message's origin also get its publisher's user name. Other subscribers never do.
        show_usernames: bool = "true", Kind::Bool;
    }
}

/// Adds the section's errors to `layers`.
pub(super) fn check(layers: &mut Layers, messages: &Messages) {
    for filter in &messages.keep_qos0_topics {
        if filter.starts_with("$share/") || topic::check_filter(filter, &topic::Limits::default()).is_err() {
            let problem = format!("\"{}\" is not a valid topic filter", filter.escape_debug());
            super::invalid(layers, &["messages", "keep_qos0_topics"], problem);
        }
    }
}
