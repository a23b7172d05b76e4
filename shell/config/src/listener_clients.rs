//! Settings that a listener applies to each of its clients.

use super::kind::Kind;
use super::layers::Layers;
use super::table::section;

section! {
    /// Applies to every client of the listener, from its next connection on.
    ListenerClients {
        /// A prefix, such as "site-4/", that is added to the clients' topics and removed from those that they receive. Rules see the full topic.
        mount_point: Option<String> = "", Kind::Text;
        /// Attributes for rules, each "name=value". They replace a credential's attributes of the same name.
        attributes: Vec<String> = "", Kind::List;
    }
}

impl ListenerClients {
    /// No mount point and no attributes.
    pub const NONE: ListenerClients = ListenerClients { mount_point: None, attributes: Vec::new() };
}

/// Adds the errors in the section of the listener `name` to `layers`.
pub(super) fn check(layers: &mut Layers, name: &str, keys: &ListenerClients) {
    let is_prefix = |prefix: &String| {
        prefix.len() <= 1024 && !prefix.contains(['+', '#']) && !prefix.contains(char::is_control)
    };
    if !keys.mount_point.as_ref().is_none_or(is_prefix) {
        let problem = "must be at most 1024 bytes without wildcards or control characters";
        super::invalid(layers, &["listener", name, "clients", "mount_point"], problem.into());
    }
    let is_attribute =
        |text: &String| !text.contains(char::is_control) && text.find('=').is_some_and(|at| at > 0);
    if !keys.attributes.iter().all(is_attribute) {
        super::invalid(
            layers,
            &["listener", name, "clients", "attributes"],
            "each must have the form \"name=value\"".into(),
        );
    }
}
