//! A login that receives and publishes in many tenants. See docs/services.md.

use crate::connector::is_valid_name;
use crate::given::{self, Settings};
use crate::kind::Kind;
use crate::selector::Selector;
use crate::table::section;
use crate::{ConfigErrors, Layers, Listener, invalid};
use mast_core::connector::relay::Grants;
use mast_core::declared::OrderKey;
use mast_core::topic;
use std::collections::BTreeMap;
use std::time::Duration;

/// Each filter of `topics` is a group in every tenant.
const MAX_TOPICS: usize = 16;
const MAX_GRANTS: usize = 64;
const MIN_SECRET_BYTES: usize = 37;

section! {
    /// A service, which logs in as `_global:NAME` and serves every tenant that `tenants` or `plans` selects. See docs/services.md.
    ServiceKeys {
        /// Filters whose messages are queued for the service in each tenant. They must not overlap.
        topics: Vec<String> = "", Kind::List;
        /// Filters within which it may make other subscriptions. Those are not durable.
        subscribe: Vec<String> = "", Kind::List;
        /// Filters for the topics to which it may publish.
        publish: Vec<String> = "", Kind::List;
        /// The messages of a tenant that stay in order: topic, publisher, level:N (a topic level, from 1) or none.
        order: String = "topic", Kind::Text;
        /// The most messages that wait for each tenant and filter. Beyond it, the oldest are dropped.
        max_messages: u64 = "1000000", Kind::Int { min: 1, max: 1 << 40 };
        /// The same in bytes.
        max_size: u64 = "1GiB", Kind::Size { min: 1 << 10, max: 1 << 50 };
        /// A replica that has messages and acknowledges none for this long is disconnected.
        ack_timeout: Duration = "30s", Kind::Time { min_ms: 1000, max_ms: 86_400_000 };
        /// Its password: `mast_` and at least 32 random characters.
        secret: Option<String> = "", Kind::Secret;
        /// The SHA-256 digest of the secret in hexadecimal digits, instead of the secret.
        digest: Option<String> = "", Kind::Text;
    }
}

/// A service's checked settings.
#[derive(Clone, Debug, PartialEq)]
pub struct Service {
    pub selector: Selector,
    pub keys: ServiceKeys,
}

fn list_problem(filters: &[String], max: usize) -> Option<String> {
    if filters.len() > max {
        return Some(format!("has more than {max} filters"));
    }
    filters.iter().find_map(|filter| Grants::check(filter).err().map(|why| format!("{filter:.80?}: {why}")))
}

/// The first key with a problem, and that problem.
fn check(name: &str, Service { selector, keys }: &Service) -> Result<(), (&'static str, String)> {
    if !is_valid_name(name) {
        return Err(("name", "a service's name is 1 to 64 of A-Z, a-z, 0-9, _ and -".to_owned()));
    }
    selector.check().map_err(|error| (error.key, error.problem))?;
    for (key, filters, max) in [
        ("topics", &keys.topics, MAX_TOPICS),
        ("subscribe", &keys.subscribe, MAX_GRANTS),
        ("publish", &keys.publish, MAX_GRANTS),
    ] {
        if let Some(problem) = list_problem(filters, max) {
            return Err((key, problem));
        }
    }
    for (index, filter) in keys.topics.iter().enumerate() {
        if let Some(other) = keys.topics[..index].iter().find(|other| topic::overlap(other, filter)) {
            return Err((
                "topics",
                format!("{filter} overlaps {other}, so some messages would arrive twice"),
            ));
        }
    }
    if let Err(error) = keys.order.parse::<OrderKey>() {
        return Err(("order", format!("{:.80?} is not an order key: {error}", keys.order)));
    }
    let is_secret = |text: &str| {
        text.starts_with("mast_")
            && text.len() >= MIN_SECRET_BYTES
            && text.bytes().all(|byte| byte.is_ascii_graphic())
    };
    let is_digest = |text: &str| text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    match (keys.secret.as_deref(), keys.digest.as_deref()) {
        (Some(_), Some(_)) => Err(("digest", "set either secret or digest".to_owned())),
        (Some(secret), None) if !is_secret(secret) => {
            Err(("secret", "a secret is mast_ and at least 32 random characters".to_owned()))
        }
        (None, Some(digest)) if !is_digest(digest) => {
            Err(("digest", "a digest has 64 hexadecimal digits".to_owned()))
        }
        _ => Ok(()),
    }
}

fn build(layers: &mut Layers, name: &str) -> Option<Service> {
    let path = ["service", name];
    let selector = layers.read(&path, Selector::KEYS, Selector::build)?;
    let keys = layers.read(&path, ServiceKeys::KEYS, ServiceKeys::build)?;
    let service = Service { selector, keys };
    if let Err((key, problem)) = check(name, &service) {
        invalid(layers, &["service", name, key], problem);
        return None;
    }
    Some(service)
}

/// Builds the services of the configuration. Errors are added to `layers`.
pub(crate) fn all(layers: &mut Layers) -> BTreeMap<String, Service> {
    let mut services = BTreeMap::new();
    for name in layers.children(&["service"]) {
        let Some(service) = build(layers, &name) else { continue };
        if service.keys.secret.is_none() && service.keys.digest.is_none() {
            invalid(layers, &["service", &name, "secret"], "secret or digest is required".to_owned());
        }
        services.insert(name, service);
    }
    services
}

/// Parses and validates a service from the API. It need not have a secret.
pub fn parse(name: &str, settings: &Settings) -> Result<Service, ConfigErrors> {
    let mut layers = given::layers_at(&["service", name], settings);
    match build(&mut layers, name) {
        Some(service) if layers.errors.is_empty() => Ok(service),
        Some(_) | None => Err(ConfigErrors(layers.errors)),
    }
}

/// Refuses `services` on a listener that confines its clients.
pub(crate) fn check_listeners(layers: &mut Layers, listeners: &[Listener]) {
    for listener in listeners.iter().filter(|listener| listener.accepts_services) {
        if listener.tenant.is_some() || listener.clients.mount_point.is_some() {
            let problem =
                "a service reaches many tenants, so its listener cannot have a tenant or a mount point";
            invalid(layers, &["listener", &listener.name, "services"], problem.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    fn parsed(name: &str, mut settings: Value) -> Result<super::Service, String> {
        settings["plans"] = settings.get("plans").cloned().unwrap_or(json!(["pro"]));
        super::parse(name, &serde_json::from_value(settings).expect("a map"))
            .map_err(|errors| errors.to_string())
    }

    #[test]
    fn bad_settings_are_refused_with_the_reason() {
        let service =
            parsed("backend", json!({ "topics": ["tele/#", "$presence/#"] })).expect("valid settings");
        assert_eq!(service.keys.order, "topic");
        assert!(parsed("a/b", json!({})).is_err());
        for (settings, reason) in [
            (json!({ "plans": [] }), "no tenant is selected"),
            (json!({ "topics": ["a/#", "+/b"] }), "overlaps"),
            (json!({ "subscribe": ["$share/g/#"] }), "cannot start with"),
            (json!({ "publish": ["a#"] }), "service.backend.publish"),
            (json!({ "order": "time" }), "not an order key"),
            (json!({ "secret": "short" }), "32 random characters"),
            (json!({ "topic": "a" }), "did you mean"),
        ] {
            let error = parsed("backend", settings.clone()).err().unwrap_or_default();
            assert!(error.contains(reason), "{settings}: {error}");
        }
    }
}
