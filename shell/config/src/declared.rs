//! Settings for declared groups and streams.

use super::error::ConfigErrors;
use super::given::{self, Settings};
use super::kind::Kind;
use super::layers::Layers;
use super::table::section;
use mast_base::model::declared::{GroupObject, StreamObject};
use mast_core::declared::OrderKey;
use mast_core::topic;
use std::collections::BTreeSet;
use std::time::Duration;

/// The most that one tenant can declare.
pub const MAX_GROUPS: usize = 100;
pub const MAX_STREAMS: usize = 32;
const MAX_NAME_BYTES: usize = 64;
const DAY_MS: u64 = 86_400_000;

section! {
    /// A shared subscription that collects messages without members. Its name is 1 to 64 of A-Z, a-z, 0-9, _ and -. See
    /// docs/groups.md.
    GroupKeys {
        /// The topic filter. Members subscribe to $share/NAME/FILTER. It cannot be changed.
        filter: String = "", Kind::Text;
        /// The messages that stay in order: topic, publisher, level:N (a topic level, from 1) or none.
        order: String = "none", Kind::Text;
        /// Send all messages to one member, in order. The others stand by.
        single_active: bool = "false", Kind::Bool;
        /// The most messages that wait for a member. Beyond it, the oldest are dropped.
        max_messages: u64 = "1000000", Kind::Int { min: 1, max: 1 << 40 };
        /// The same in bytes.
        max_size: u64 = "1GiB", Kind::Size { min: 1 << 10, max: 1 << 50 };
        /// In an ordered group, a member that acknowledges nothing for this long is disconnected if another can take over.
        ack_timeout: Duration = "30s", Kind::Time { min_ms: 1000, max_ms: DAY_MS };
    }
}

section! {
    /// Keeps a filter's messages, so that clients can read them later. It is named like a group. See docs/history.md.
    StreamKeys {
        /// The topic filter. It cannot be changed, or overlap another stream of the tenant.
        filter: String = "", Kind::Text;
        /// How long messages are kept.
        keep: Duration = "7d", Kind::Time { min_ms: 1000, max_ms: 3650 * DAY_MS };
        /// The size above which the oldest messages are deleted.
        max_size: u64 = "1GiB", Kind::Size { min: 1 << 10, max: 1 << 50 };
        /// Store QoS 0 messages too.
        keep_qos0: bool = "true", Kind::Bool;
    }
}

section! {
    /// A retained message for each client that says whether it is connected. See docs/devices.md.
    PresenceKeys {
        /// Keep $presence/<client> up to date.
        enabled: bool = "false", Kind::Bool;
    }
}

/// The groups and streams of the configuration, and its tenants with presence.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Declarations {
    pub groups: Vec<GroupObject>,
    pub streams: Vec<StreamObject>,
    pub presence: BTreeSet<String>,
}

fn invalid(layers: &mut Layers, section: &[&str], key: &str, problem: String) {
    super::invalid(layers, &[section, &[key]].concat(), problem);
}

/// Checks what groups and streams have in common. `path` ends with the kind and the name.
fn check(layers: &mut Layers, path: &[&str; 4], filter: &str) {
    let [.., kind, name] = *path;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_allowed) {
        invalid(layers, path, "name", format!("a {kind}'s name is 1 to 64 of A-Z, a-z, 0-9, _ and -"));
    }
    let problem = match topic::check_filter(filter, &topic::Limits::default()) {
        _ if filter.is_empty() => "a topic filter is required",
        Err(error) => error.why(),
        Ok(()) if ["$share/", "$since/", "$SYS"].iter().any(|prefix| filter.starts_with(prefix)) => {
            "the filter cannot start with $share, $since or $SYS"
        }
        Ok(()) => return,
    };
    invalid(layers, path, "filter", problem.to_owned());
}

fn group(layers: &mut Layers, tenant: &str, name: &str) -> Option<GroupObject> {
    let path = ["tenant", tenant, "group", name];
    let built = GroupKeys::build(&layers.section(&path, GroupKeys::KEYS));
    let keys = built.map_err(|key| invalid(layers, &path, key, "invalid value for this key".into())).ok()?;
    check(layers, &path, &keys.filter);
    if let Err(error) = keys.order.parse::<OrderKey>() {
        invalid(
            layers,
            &path,
            "order",
            format!("\"{}\" is not an order key: {error}", keys.order.escape_debug()),
        );
    }
    Some(GroupObject {
        tenant: tenant.to_owned(),
        name: name.to_owned(),
        filter: keys.filter,
        order: keys.order,
        single_active: keys.single_active,
        max_messages: keys.max_messages,
        max_bytes: keys.max_size,
        ack_timeout_ms: keys.ack_timeout.as_millis() as u64,
    })
}

/// The stream has no ID or creation time yet.
fn stream(layers: &mut Layers, tenant: &str, name: &str) -> Option<StreamObject> {
    let path = ["tenant", tenant, "stream", name];
    let built = StreamKeys::build(&layers.section(&path, StreamKeys::KEYS));
    let keys = built.map_err(|key| invalid(layers, &path, key, "invalid value for this key".into())).ok()?;
    check(layers, &path, &keys.filter);
    let stream = StreamObject {
        tenant: tenant.to_owned(),
        name: name.to_owned(),
        filter: keys.filter,
        keep_ms: keys.keep.as_millis() as u64,
        max_bytes: keys.max_size,
        keep_qos0: keys.keep_qos0,
        ..StreamObject::default()
    };
    Some(stream)
}

/// Builds the declarations of all tenants, and adds their errors to `layers`.
pub(super) fn all(layers: &mut Layers, tenants: &[String]) -> Declarations {
    let mut all = Declarations::default();
    for tenant in tenants {
        let presence =
            PresenceKeys::build(&layers.section(&["tenant", tenant, "presence"], PresenceKeys::KEYS));
        all.presence.extend(presence.is_ok_and(|keys| keys.enabled).then(|| tenant.clone()));
        for name in layers.children(&["tenant", tenant, "group"]) {
            all.groups.extend(group(layers, tenant, &name));
        }
        for name in layers.children(&["tenant", tenant, "stream"]) {
            let Some(new) = stream(layers, tenant, &name) else { continue };
            let mut own = all.streams.iter().filter(|other| other.tenant == *tenant);
            if let Some(other) = own.find(|other| topic::overlap(&other.filter, &new.filter)) {
                let problem = format!("it overlaps the stream {}", other.name);
                invalid(layers, &["tenant", tenant, "stream", &name], "filter", problem);
            }
            all.streams.push(new);
        }
    }
    all
}

fn given<T>(
    path: [&str; 4],
    settings: &Settings,
    build: fn(&mut Layers, &str, &str) -> Option<T>,
) -> Result<T, ConfigErrors> {
    let mut layers = given::layers_at(&path, settings);
    let built = build(&mut layers, path[1], path[3]);
    built.filter(|_| layers.errors.is_empty()).ok_or(ConfigErrors(layers.errors))
}

/// Parses and validates a group from the API.
pub fn given_group(tenant: &str, name: &str, settings: &Settings) -> Result<GroupObject, ConfigErrors> {
    given(["tenant", tenant, "group", name], settings, group)
}

/// Parses and validates a stream from the API.
pub fn given_stream(tenant: &str, name: &str, settings: &Settings) -> Result<StreamObject, ConfigErrors> {
    given(["tenant", tenant, "stream", name], settings, stream)
}
