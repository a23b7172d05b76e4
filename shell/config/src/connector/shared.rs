//! A connector that is defined once for many tenants. See docs/shared-connectors.md.

use super::{Connector, ConnectorType, Format, Problems, Scope};
use crate::selector::Selector;
use crate::{Layers, http_request, invalid};
use mast_core::identity::SHARED_MARK;
use std::collections::BTreeMap;

pub(crate) const DOC: &str = "A shared connector, which serves every tenant that `tenants` or `plans` selects. It also has the keys \
    of `[tenant.<name>.connector.<name>]`, but cannot be a bridge or a local connector. See docs/shared-connectors.md.";
/// The field, column or tag in which mast names the tenant.
pub const TENANT_FIELD: &str = "tenant";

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
    names.into_iter().filter_map(|name| build(layers, &name).map(|shared| (name, shared))).collect()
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
