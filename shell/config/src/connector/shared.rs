//! A connector that is defined once for many tenants. See docs/shared-connectors.md.

use super::{Connector, ConnectorType, Format, Problems, Scope};
use crate::mapping::Layout;
use crate::selector::Selector;
use crate::{Layers, http_request, invalid};
use mast_core::identity::SHARED_MARK;
use std::borrow::Cow;
use std::collections::BTreeMap;

pub(crate) const DOC: &str = "A shared connector, which serves every tenant that `tenants` or `plans` selects. It also has the keys \
    of `[tenant.<name>.connector.<name>]`, but cannot be a bridge or a local connector. See docs/shared-connectors.md.";
/// The field, column or tag in which mast names the tenant.
pub const TENANT_FIELD: &str = "tenant";
/// Stands for the tenant in a NATS subject and in an InfluxDB measurement.
const TENANT_PLACEHOLDER: &str = "%t";

/// A shared connector's checked settings.
#[derive(Clone, Debug, PartialEq)]
pub struct SharedConnector {
    pub selector: Selector,
    /// The settings of its connections. It has no tenant, and its name starts with [`SHARED_MARK`].
    pub connector: Connector,
}

/// The name that the shared connector `name` has in each tenant.
pub fn marked_name(name: &str) -> String {
    format!("{SHARED_MARK}{name}")
}

/// The reverse of [`marked_name`]. `None` for a tenant's own connector.
pub fn unmarked_name(name: &str) -> Option<&str> {
    name.strip_prefix(SHARED_MARK)
}

/// Builds the shared connectors of the configuration. Errors are added to `layers`.
pub(crate) fn all(layers: &mut Layers) -> BTreeMap<String, SharedConnector> {
    let names = layers.children(&["connector"]);
    let mut connectors = BTreeMap::new();
    for name in names {
        let Some(shared) = build(layers, &name) else { continue };
        if let Err(Interference { key, problem }) = shared.connector.check_isolation() {
            invalid(layers, &["connector", name.as_str(), key], problem.to_owned());
        }
        connectors.insert(name, shared);
    }
    connectors
}

/// Builds one. If it is invalid, adds the errors to `layers` and returns `None`.
pub(crate) fn build(layers: &mut Layers, name: &str) -> Option<SharedConnector> {
    let selector = layers.read(&["connector", name], Selector::KEYS, Selector::build)?;
    let connector = super::build(layers, Scope::Shared, name);
    if let Err(error) = selector.check() {
        invalid(layers, &["connector", name, error.key], error.problem);
        return None;
    }
    Some(SharedConnector { selector, connector: connector? })
}

/// Refuses a type that cannot be shared. Its other keys are then not worth checking.
pub(super) fn check_type(kind: ConnectorType) -> Result<(), &'static str> {
    match kind {
        ConnectorType::Mqtt => {
            Err("a bridge cannot be shared, because its session at the remote broker belongs to one tenant")
        }
        ConnectorType::Local => Err("a local connector cannot be shared; create it in each tenant"),
        ConnectorType::Http | ConnectorType::Kafka | ConnectorType::Nats | ConnectorType::Postgres => Ok(()),
    }
}

/// Refuses the settings with which a target could not tell the tenants apart.
pub(super) fn check(Connector { keys, routes, .. }: &Connector, problems: &mut Problems) {
    let has_inbound = routes.remote_filters().next().is_some();
    problems.check(!has_inbound, "topics", "a shared connector has no inbound routes");
    for (key, entries) in [("fields", &keys.fields), ("tags", &keys.tags), ("columns", &keys.columns)] {
        let mut names = entries.iter().map(|entry| entry.split('=').next().unwrap_or_default().trim());
        let is_free = names.all(|name| !name.eq_ignore_ascii_case(TENANT_FIELD));
        problems.check(is_free, key, "mast adds tenant to a shared connector's messages, so remove it here");
    }
    let mut headers = keys.headers.iter().filter_map(|text| http_request::header(text));
    let is_free = headers.all(|(name, _)| name.as_str() != "mast-tenant");
    problems.check(is_free, "headers", "mast sets Mast-Tenant itself, so remove it here");
    let has_unsigned_tenant =
        keys.format == Format::Raw && keys.fields.is_empty() && keys.hmac_secret.is_some();
    problems.check(
        !has_unsigned_tenant,
        "format",
        "the signature covers only the body, which lacks the tenant in this format; use format=json, or set fields",
    );
}

/// A setting with which one tenant could overwrite or block another's data in the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interference {
    pub key: &'static str,
    pub problem: &'static str,
}

/// The index of the first level that stands for the tenant.
fn tenant_level(topic: &str) -> Option<usize> {
    topic.split('/').position(|level| level == TENANT_PLACEHOLDER)
}

impl Connector {
    /// Checks that the tenants of a shared connector cannot disturb each other in the target. Parsing does not include
    /// this, because a stored connector that fails it must keep delivering.
    pub fn check_isolation(&self) -> Result<(), Interference> {
        match self.layout {
            Layout::Point { tags, .. } => self.check_field_types(tags),
            _ if self.kind == ConnectorType::Nats => self.check_subjects(),
            _ => Ok(()),
        }
    }

    /// A stream can limit the messages of each subject. If the tenant's level varied, a topic could imitate it.
    fn check_subjects(&self) -> Result<(), Interference> {
        let routes = self.routes.renamed_filters().map(|filter| ("topics", filter));
        let events = (self.events != 0).then_some(("event_topic", self.keys.event_topic.as_str()));
        let mut first_level = None;
        for (key, topic) in routes.chain(events) {
            let level = tenant_level(topic);
            if level.is_none() || *first_level.get_or_insert(level) != level {
                let problem = "tenants would share NATS subjects; put %t for the tenant at the same level of every \
                    remote prefix and of event_topic, as in sensors/# out 1 \"\" mqtt/%t/";
                return Err(Interference { key, problem });
            }
        }
        Ok(())
    }

    /// In a measurement, a field keeps the type of its first value.
    fn check_field_types(&self, tags: usize) -> Result<(), Interference> {
        let mut fields = self.mapping.fields().iter().skip(tags);
        let has_fixed_types = fields.all(|field| field.name == "time" || field.expression.has_fixed_type());
        if has_fixed_types || self.keys.measurement.contains(TENANT_PLACEHOLDER) {
            return Ok(());
        }
        let problem = "one tenant could set a field's type for all; put %t for the tenant into the measurement, as in \
            mqtt_%t, or set fields with conversions, as in value=double(payload.value)";
        Err(Interference { key: "measurement", problem })
    }

    /// Puts the tenant into the remote topic of a shared NATS connector. Any other topic stays as it is.
    pub fn topic_for(&self, tenant: &str, topic: String) -> String {
        if !self.is_shared || self.kind != ConnectorType::Nats || self.check_subjects().is_err() {
            return topic;
        }
        let Some(own) = tenant_level(&topic) else { return topic };
        let levels = topic.split('/').enumerate().map(|(at, level)| if at == own { tenant } else { level });
        Vec::from_iter(levels).join("/")
    }

    /// The InfluxDB measurement of a tenant's points.
    pub fn measurement_for(&self, tenant: &str) -> Cow<'_, str> {
        let measurement = self.keys.measurement.as_str();
        if self.is_shared {
            measurement.replace(TENANT_PLACEHOLDER, tenant).into()
        } else {
            measurement.into()
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::given;
    use serde_json::{Value, json};

    fn parse(more: Value) -> Result<super::SharedConnector, String> {
        let mut settings: given::Settings =
            serde_json::from_value(json!({ "tenants": ["*"], "url": "http://a/", "topics": ["t/#"] }))
                .expect("a map");
        settings.extend(serde_json::from_value::<given::Settings>(more).expect("a map"));
        given::shared_connector("db", &settings).map_err(|errors| errors.to_string())
    }

    #[test]
    fn every_mapping_names_the_tenant() {
        for settings in [
            json!({ "fields": ["v=payload.v"] }),
            json!({ "format": "influx" }),
            json!({ "format": "influx", "tags": ["zone=payload.zone"] }),
            json!({ "url": "postgres://a/b", "username": "u" }),
            json!({ "url": "postgres://a/b", "username": "u", "columns": ["v=payload.v"] }),
        ] {
            let shared = parse(settings.clone()).expect("valid settings");
            let mut fields = shared.connector.mapping.fields().iter();
            assert!(
                fields.any(|field| field.name == "tenant" && field.expression.is_variable("tenant")),
                "{settings}"
            );
        }
    }

    #[test]
    fn a_shared_target_must_keep_the_tenants_apart() {
        let nats = |topics: &[&str], events: &[&str]| json!({ "url": "nats://a", "topics": topics, "events": events });
        let influx = |fields: &[&str]| json!({ "format": "influx", "fields": fields });
        for (settings, refused_key) in [
            (nats(&["# out 1 a/ x/%t/", "# out 1 b/ y/%t/"], &[]), None),
            (nats(&["t/#"], &[]), Some("topics")),
            (nats(&["# out 1 a/ x/%t/", "# out 1 b/ %t/"], &[]), Some("topics")),
            (nats(&["# out 1 a/ x/%t/"], &["connect"]), Some("event_topic")),
            (json!({ "format": "influx", "measurement": "mqtt_%t" }), None),
            (json!({ "format": "influx" }), Some("measurement")),
            (influx(&["v=double(payload.v)", "time=payload.at", "client_id"]), None),
            (influx(&["v=has(payload.v) ? int(payload.v) : null"]), None),
            (influx(&["v=double(payload.v)", "w=payload.w"]), Some("measurement")),
        ] {
            let connector = parse(settings.clone()).expect("valid settings").connector;
            assert_eq!(connector.check_isolation().err().map(|found| found.key), refused_key, "{settings}");
        }
    }

    #[test]
    fn the_tenant_is_part_of_an_upsert_key_once() {
        for upsert in [json!(["topic"]), json!(["tenant", "topic"])] {
            let shared = parse(json!({ "url": "postgres://a/b", "username": "u", "upsert": upsert }));
            assert_eq!(shared.expect("valid settings").connector.keys.upsert, ["tenant", "topic"]);
        }
    }

    #[test]
    fn settings_that_would_mix_tenants_are_refused_with_the_reason() {
        for (settings, reason) in [
            (json!({ "url": "mqtt://a" }), "a bridge cannot be shared"),
            (json!({ "url": "local:" }), "a local connector cannot be shared"),
            (json!({ "url": "nats://a", "topics": ["t/# in"] }), "no inbound routes"),
            (json!({ "fields": [" Tenant = payload.tenant"] }), "mast adds tenant"),
            (json!({ "format": "influx", "tags": ["tenant"] }), "mast adds tenant"),
            (
                json!({ "url": "postgres://a/b", "username": "u", "columns": ["tenant='a'"] }),
                "mast adds tenant",
            ),
            (json!({ "headers": ["Mast-Tenant: a"] }), "sets Mast-Tenant itself"),
            (json!({ "format": "raw", "hmac_secret": "s" }), "the signature covers only the body"),
            (json!({ "tenants": [] }), "no tenant is selected"),
        ] {
            let error = parse(settings.clone()).err().unwrap_or_default();
            assert!(error.contains(reason), "{settings}: {error}");
        }
    }
}
