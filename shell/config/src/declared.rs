//! Settings for declared groups and streams.

use super::error::ConfigErrors;
use super::given::{self, Settings};
use super::kind::{Kind, show_size, show_time};
use super::layers::Layers;
use super::table::{Key, section};
use mast_base::model::declared::{GroupObject, StreamObject};
use mast_base::model::problem::Problem;
use mast_base::model::records::Object;
use mast_core::declared::OrderKey;
use mast_core::topic;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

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
            if let Err(problem) = own.try_for_each(|other| new.check_overlap(other)) {
                invalid(layers, &["tenant", tenant, "stream", &name], "filter", problem.message);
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

/// The settings of a group or stream, and the checks that need no running broker. The configuration file, the API,
/// `mast apply` and plans share them.
pub trait DeclarationSpec: Object {
    const KEYS: &'static [Key];
    const MAX_PER_TENANT: usize;
    /// Whether two of a tenant can match the same topic.
    const MAY_OVERLAP: bool;

    /// Parses and validates the keys of its section in the configuration file.
    fn parse(tenant: &str, name: &str, settings: &Settings) -> Result<Self, ConfigErrors>;
    /// All keys, in the form that [`DeclarationSpec::parse`] reads.
    fn settings(&self) -> Settings;
    /// Its name within its tenant.
    fn own_name(&self) -> &str;
    fn filter(&self) -> &str;

    /// Checks it against all of its kind that its tenant or plan has, which may include its former version.
    fn check_among(&self, all: &[&Self]) -> Result<(), Problem> {
        if let Some(former) = all.iter().find(|other| other.own_name() == self.own_name()) {
            return self.check_update(former);
        }
        if all.len() >= Self::MAX_PER_TENANT {
            return Err(Problem::invalid(Self::describe_limit(), "delete one first"));
        }
        all.iter().try_for_each(|other| self.check_overlap(other))
    }

    /// The stored messages match the former filter, so it cannot change.
    fn check_update(&self, former: &Self) -> Result<(), Problem> {
        if former.filter() == self.filter() {
            return Ok(());
        }
        let (kind, name) = (Self::KIND, self.own_name());
        let message = format!("the filter of the {kind} {name} cannot be changed; use another name");
        let hint = format!("deleting a tenant's {kind} frees its name, but drops its messages");
        Err(Problem::invalid(message, hint).at("filter"))
    }

    fn check_overlap(&self, other: &Self) -> Result<(), Problem> {
        if Self::MAY_OVERLAP || !topic::overlap(self.filter(), other.filter()) {
            return Ok(());
        }
        let message =
            format!("the filter overlaps {} of the {} {}", other.filter(), Self::KIND, other.own_name());
        Err(Problem::invalid(message, "choose a filter that shares no topic with it").at("filter"))
    }

    fn describe_limit() -> String {
        format!("a tenant can have {} {}s", Self::MAX_PER_TENANT, Self::KIND)
    }
}

fn settings_of(value: serde_json::Value) -> Settings {
    serde_json::from_value(value).unwrap_or_default()
}

impl DeclarationSpec for GroupObject {
    const KEYS: &'static [Key] = GroupKeys::KEYS;
    const MAX_PER_TENANT: usize = 100;
    const MAY_OVERLAP: bool = true;

    fn parse(tenant: &str, name: &str, settings: &Settings) -> Result<Self, ConfigErrors> {
        given(["tenant", tenant, "group", name], settings, group)
    }

    fn settings(&self) -> Settings {
        settings_of(json!({
            "filter": self.filter,
            "order": self.order,
            "single_active": self.single_active,
            "max_messages": self.max_messages,
            "max_size": show_size(self.max_bytes),
            "ack_timeout": show_time(Duration::from_millis(self.ack_timeout_ms)),
        }))
    }

    fn own_name(&self) -> &str {
        &self.name
    }

    fn filter(&self) -> &str {
        &self.filter
    }
}

impl DeclarationSpec for StreamObject {
    const KEYS: &'static [Key] = StreamKeys::KEYS;
    const MAX_PER_TENANT: usize = 32;
    const MAY_OVERLAP: bool = false;

    fn parse(tenant: &str, name: &str, settings: &Settings) -> Result<Self, ConfigErrors> {
        given(["tenant", tenant, "stream", name], settings, stream)
    }

    fn settings(&self) -> Settings {
        settings_of(json!({
            "filter": self.filter,
            "keep": show_time(Duration::from_millis(self.keep_ms)),
            "max_size": show_size(self.max_bytes),
            "keep_qos0": self.keep_qos0,
        }))
    }

    fn own_name(&self) -> &str {
        &self.name
    }

    fn filter(&self) -> &str {
        &self.filter
    }
}
