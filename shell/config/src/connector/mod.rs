//! The settings and checks that connectors of all types share.

mod address;
pub mod shared;
mod types;

use crate::destinations::Destination;
use crate::kind::{Kind, Value};
use crate::mapping::{self, Layout};
use crate::table::{SectionValues, choice, section};
use crate::{Layers, invalid};
use mast_core::connector::{ClientEvent, Direction, EVENT_TOPIC, Route, Routes};
use mast_core::message::QoS;
use mast_core::topic;
use mast_expression::Mapping;

pub use crate::secret::is_secret;
pub use address::Address;
pub use mast_base::masking::HIDDEN;
pub use shared::SharedConnector;
pub use types::kafka::Compression;
pub use types::{ConnectorKeys, ConnectorType, http::OauthAuth, kafka::Sasl, mqtt::Protocol};

choice! {
    /// The body of a webhook request, Kafka record or NATS message.
    Format { Auto = "auto", Raw = "raw", Json = "json", JsonEachRow = "jsoneachrow", Influx = "influx", Slack = "slack", Discord = "discord", Teams = "teams", GoogleChat = "google_chat", Ntfy = "ntfy" }
}

impl Format {
    /// Whether each message becomes a line of text for people.
    pub const fn is_chat(self) -> bool {
        matches!(self, Format::Slack | Format::Discord | Format::Teams | Format::GoogleChat | Format::Ntfy)
    }
}

/// The values of `tls_allow`.
pub const TLS_EXCEPTIONS: [&str; 3] = ["pinned", "common_name", "v1"];

section! {
    /// Limits on the connectors that a tenant's own tokens and accounts create. See docs/connectors.md.
    Connectors {
        /// Destinations that they may reach: networks or host names, each with an optional port, such as
        /// "10.1.0.0/16:9092" or "*.example.com:443". A host name allows only public addresses. Empty: none.
        allow: Vec<String> = "", Kind::List;
        /// The most connectors that a tenant can create.
        max_per_tenant: usize = "20", Kind::Int { min: 0, max: 10_000 };
    }
}

/// A connector's checked settings.
#[derive(Clone, Debug, PartialEq)]
pub struct Connector {
    pub tenant: String,
    pub name: String,
    /// It comes from a [`SharedConnector`], so its messages must name their tenant.
    pub is_shared: bool,
    pub kind: ConnectorType,
    /// Never empty.
    pub addresses: Vec<Address>,
    /// From `oauth_token_url`.
    pub token_endpoint: Option<Address>,
    pub routes: Routes,
    /// The client events to send, as a bit set of [`ClientEvent`].
    pub events: u8,
    pub mapping: Mapping,
    pub layout: Layout,
    pub keys: ConnectorKeys,
    /// The keys that were set, as text, with secrets hidden.
    pub shown: Vec<(&'static str, Value)>,
}

/// Whose connector is built.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope<'a> {
    Tenant(&'a str),
    Shared,
}

impl<'a> Scope<'a> {
    /// The table of the connector with this name.
    pub fn path(self, name: &'a str) -> Vec<&'a str> {
        match self {
            Scope::Tenant(tenant) => vec!["tenant", tenant, "connector", name],
            Scope::Shared => vec!["connector", name],
        }
    }
}

pub fn is_valid_name(name: &str) -> bool {
    (1..=64).contains(&name.len()) && is_name(name, b"_-")
}

/// Whether a name consists of letters, digits and `punctuation`, and is short enough for Kafka and NATS.
fn is_name(name: &str, punctuation: &[u8]) -> bool {
    name.len() <= 249 && name.bytes().all(|b| b.is_ascii_alphanumeric() || punctuation.contains(&b))
}

/// Builds the connectors of all tenants. Errors are added to `layers`.
pub(super) fn all(layers: &mut Layers, tenants: &[String], limits: &Connectors) -> Vec<Connector> {
    for text in limits.allow.iter().filter(|text| Destination::parse(text).is_none()) {
        let problem = format!("\"{text}\" is not a network or host name with an optional port");
        invalid(layers, &["connectors", "allow"], problem);
    }
    let mut connectors: Vec<Connector> = Vec::new();
    for tenant in tenants {
        for name in layers.children(&["tenant", tenant, "connector"]) {
            connectors.extend(build(layers, Scope::Tenant(tenant), &name));
        }
    }
    for connector in &connectors {
        if let Err(problem) = connector.check_cycles(&connectors) {
            invalid(
                layers,
                &["tenant", connector.tenant.as_str(), "connector", connector.name.as_str(), "to"],
                problem,
            );
        }
    }
    connectors
}

/// Builds one connector. If it is invalid, adds the errors to `layers` and returns `None`.
pub(super) fn build(layers: &mut Layers, scope: Scope<'_>, name: &str) -> Option<Connector> {
    let path = scope.path(name);
    let values = layers.section(&path, ConnectorKeys::KEYS);
    let is_set = |key: &str| layers.is_set(&[&path[..], &[key]].concat());
    let set = Vec::from_iter(ConnectorKeys::KEYS.iter().map(|key| key.name).filter(|key| is_set(key)));
    let mut problems = Problems::default();
    problems.check(is_valid_name(name), "url", "a connector's name is 1 to 64 of A-Z, a-z, 0-9, _ and -");
    let connector = parse(scope, name, &values, &set, &mut problems);
    if problems.0.is_empty() {
        return connector;
    }
    for (key, problem) in problems.0 {
        invalid(layers, &[&path[..], &[key]].concat(), problem);
    }
    None
}

/// `set` names the keys that were set. The result is valid only if no problem was added.
fn parse(
    scope: Scope<'_>,
    name: &str,
    values: &SectionValues,
    set: &[&'static str],
    problems: &mut Problems,
) -> Option<Connector> {
    let keys =
        ConnectorKeys::build(values).map_err(|key| problems.add(key, "invalid value for this key")).ok()?;
    let (kind, addresses) = addresses(&keys, problems)?;
    let is_shared = scope == Scope::Shared;
    if is_shared {
        shared::check_type(kind).map_err(|problem| problems.add("url", problem)).ok()?;
    }
    // The pool of a shared connector has a size for every type.
    let applies = |key: &str| kind.has_key(key) || is_shared && key == "concurrency";
    for key in set.iter().filter(|key| !applies(key)) {
        problems.add(key, format!("does not apply to a connector of the type {}", kind.name()));
    }
    let shown =
        set.iter().filter(|key| !is_secret(key)).filter_map(|key| Some((*key, values.get(key)?.clone())));
    let hidden = set.iter().filter(|key| is_secret(key)).map(|key| (*key, Value::Text(HIDDEN.into())));
    let (tenant, name) = match scope {
        Scope::Tenant(tenant) => (tenant.to_owned(), name.to_owned()),
        Scope::Shared => (String::new(), shared::marked_name(name)),
    };
    let mut connector = Connector {
        tenant,
        name,
        is_shared,
        kind,
        addresses,
        routes: routes(&keys, kind, problems),
        events: events(&keys, problems),
        token_endpoint: types::http::token_endpoint(&keys, set, problems),
        mapping: Mapping::default(),
        layout: Layout::Message,
        keys,
        shown: shown.chain(hidden).collect(),
    };
    check_access(&connector.keys, connector.destinations().any(|address| address.tls), problems);
    check_delivery(&connector.keys, problems);
    for any_type in ConnectorType::ALL {
        (any_type.definition().check)(&connector, problems);
    }
    types::http::check_format(&connector, set, problems);
    if is_shared {
        shared::check(&connector, problems);
        let upsert = &mut connector.keys.upsert;
        if !upsert.is_empty() && upsert.iter().all(|name| name != shared::TENANT_FIELD) {
            upsert.insert(0, shared::TENANT_FIELD.to_owned());
        }
    }
    (connector.layout, connector.mapping) = mapping::build(&connector, problems);
    Some(connector)
}

#[derive(Default)]
pub(super) struct Problems(Vec<(&'static str, String)>);

impl Problems {
    pub fn add(&mut self, key: &'static str, problem: impl Into<String>) {
        self.0.push((key, problem.into()));
    }

    pub fn check(&mut self, holds: bool, key: &'static str, problem: &str) {
        if !holds {
            self.add(key, problem);
        }
    }
}

fn addresses(keys: &ConnectorKeys, problems: &mut Problems) -> Option<(ConnectorType, Vec<Address>)> {
    let parsed: Result<Vec<_>, _> = keys.url.iter().map(|url| Address::parse(url)).collect();
    let parsed = parsed.map_err(|problem| problems.add("url", problem)).ok()?;
    problems.check(!parsed.is_empty(), "url", "is required");
    let (kind, first) = parsed.first()?;
    problems.check(parsed.iter().all(|(other, _)| other == kind), "url", "all URLs must be of the same type");
    let mixed = *kind == ConnectorType::Kafka && parsed.iter().any(|(_, address)| address.tls != first.tls);
    problems.check(!mixed, "url", "either all Kafka URLs use TLS or none does");
    Some((*kind, parsed.into_iter().map(|(_, address)| address).collect()))
}

fn routes(keys: &ConnectorKeys, kind: ConnectorType, problems: &mut Problems) -> Routes {
    let has_source = !keys.topics.is_empty() || !keys.events.is_empty();
    problems.check(has_source, "topics", "at least one route or event is required");
    problems.check(keys.topics.len() <= 1000, "topics", "a connector has at most 1000 routes");
    let mut routes = Vec::new();
    for text in &keys.topics {
        let mut refuse = |reason: &str| problems.add("topics", format!("\"{text}\": {reason}"));
        match Route::parse(text, QoS::AtLeastOnce) {
            Err(error) => problems.add("topics", format!("\"{}\": {error}", text.escape_debug())),
            Ok(route) if route.direction() != Direction::Out && !kind.definition().has_inbound_routes => {
                refuse("only MQTT and NATS connectors have inbound routes");
            }
            Ok(route) if route.is_shared() && !kind.definition().is_bridge => {
                refuse("only MQTT connectors can join a shared subscription");
            }
            Ok(route) => routes.push(route),
        }
    }
    let routes: Routes = routes.into_iter().collect();
    let matches_events = routes.to_remote(EVENT_TOPIC).is_some();
    problems.check(!matches_events, "topics", "select client events with the key events");
    routes
}

fn events(keys: &ConnectorKeys, problems: &mut Problems) -> u8 {
    let mut bits = 0;
    for name in &keys.events {
        match ClientEvent::ALL.into_iter().find(|event| event.name().eq_ignore_ascii_case(name)) {
            Some(event) => bits |= event.bit(),
            None => problems.add(
                "events",
                format!("unknown event \"{name}\": expected connect, disconnect or subscribe"),
            ),
        }
    }
    bits
}

fn check_access(keys: &ConnectorKeys, tls: bool, problems: &mut Problems) {
    let pairs = [
        ("ca", keys.ca.is_some(), keys.ca_file.is_some()),
        ("cert", keys.cert.is_some(), keys.cert_file.is_some()),
        ("key", keys.key.is_some(), keys.key_file.is_some()),
    ];
    for (key, text, file) in pairs {
        problems.check(!(text && file), key, "set either this key or its file, not both");
    }
    let [ca, cert, key] = pairs.map(|(_, text, file)| text || file);
    let missing = if cert { "key" } else { "cert" };
    problems.check(cert == key, missing, "a client certificate needs both cert and key");
    let is_known = |word: &String| TLS_EXCEPTIONS.contains(&word.as_str());
    problems.check(keys.tls_allow.iter().all(is_known), "tls_allow", "expected pinned, common_name or v1");
    let unused_certificates = if keys.url.iter().any(|url| url.starts_with("postgres")) {
        "certificates are set, but only sslmode=require, verify-ca and verify-full use them"
    } else {
        "certificates are set, but no URL uses TLS"
    };
    problems.check(tls || !(ca || cert), "url", unused_certificates);
    let lacks_username = keys.password.is_some() && keys.username.is_none();
    problems.check(!lacks_username, "username", "is required with a password");
    for (key, text) in [
        ("username", &keys.username),
        ("password", &keys.password),
        ("token", &keys.token),
        ("client_id", &keys.client_id),
    ] {
        let valid = text.as_ref().is_none_or(|text| text.len() <= 65_535 && !text.contains(char::is_control));
        problems.check(valid, key, "must be at most 65535 bytes without control characters");
    }
}

fn check_delivery(keys: &ConnectorKeys, problems: &mut Problems) {
    let is_topic = |name: &str| topic::check_name(name, &topic::Limits::default()).is_ok();
    for (key, name) in [
        ("dead_letter_topic", keys.dead_letter_topic.as_deref()),
        ("state_topic", keys.state_topic.as_deref()),
        ("remote_state_topic", keys.remote_state_topic.as_deref()),
        ("event_topic", Some(&*keys.event_topic)),
    ] {
        problems.check(name.is_none_or(is_topic), key, "is not a valid topic name");
    }
    for (key, name) in [("dead_letter_topic", &keys.dead_letter_topic), ("state_topic", &keys.state_topic)] {
        let name = name.as_deref().unwrap_or_default();
        let is_reserved = name.starts_with("$SYS") && !name.starts_with("$SYS/broker/connection/");
        problems.check(!is_reserved, key, "under $SYS, only $SYS/broker/connection/ is available");
    }
    problems.check(keys.retry_min <= keys.retry_max, "retry_max", "must not be less than retry_min");
}
