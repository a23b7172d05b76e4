//! Settings for connectors: MQTT bridges, webhooks, Kafka, NATS and PostgreSQL.

use std::{path::PathBuf, time::Duration};

use mast_core::connector::{ClientEvent, Direction, EVENT_TOPIC, Route, Routes};
use mast_core::message::QoS;
use mast_core::topic;

use mast_expression::Mapping;

pub use super::connector_address::Address;
use super::{
    destinations::Destination,
    invalid,
    kind::Kind,
    layers::Layers,
    mapping::{self, Layout},
    table::{choice, section},
};
pub use crate::secret::is_secret;
pub use mast_base::masking::HIDDEN;

const HOUR: u64 = 3_600_000;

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

choice! {
    /// The MQTT version of a bridge.
    Protocol { V5 = "5", V311 = "3.1.1", V31 = "3.1" }
}

choice! {
    /// The SASL mechanism of a Kafka login.
    Sasl { Plain = "plain", ScramSha256 = "scram-sha-256", ScramSha512 = "scram-sha-512" }
}

choice! {
    /// Where an OAuth client sends its credentials.
    OauthAuth { Basic = "basic", Body = "body" }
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

section! {
    /// A connector of a tenant: an MQTT bridge, a webhook, or a link to Kafka, NATS or PostgreSQL. Its name is 1 to 64 of A-Z,
    /// a-z, 0-9, _ and -. See docs/connectors.md.
    ConnectorKeys {
        /// The target's addresses, tried in order. The scheme selects the type: `mqtt`, `mqtts`, `ws`, `wss`, `http`,
        /// `https`, `kafka`, `kafkas`, `nats`, `natss` or `postgres`. Schemes with an added `s` use TLS, as does `postgres://HOST/DATABASE?sslmode=verify-full`.
        url: Vec<String> = "", Kind::List;
        /// Routes, each "PATTERN [DIRECTION [QOS [LOCAL_PREFIX [REMOTE_PREFIX]]]]". The direction is `out` (default),
        /// `in` or `both`, and the default QoS is 1.
        topics: Vec<String> = "", Kind::List;
        /// An expression that selects the outbound messages, such as "payload.value > 0". See docs/expressions.md.
        r#where: Option<String> = "", Kind::Text;
        /// PostgreSQL, InfluxDB, ClickHouse: an expression for a list or a map, such as "payload.readings". Each `item` of it becomes a row or a point.
        each: Option<String> = "", Kind::Text;
        /// Fields, each "NAME=EXPRESSION". They replace the message with a JSON object, or are the fields of an InfluxDB point.
        fields: Vec<String> = "", Kind::List;
        /// Store the QoS 0 messages of the outbound routes, and deliver them like those of QoS 1.
        keep_qos0: bool = "false", Kind::Bool;
        /// A disabled connector keeps its backlog and does not contact the target.
        enabled: bool = "true", Kind::Bool;
        /// HTTP, Kafka, NATS: client events to send: `connect`, `disconnect`, `subscribe`.
        events: Vec<String> = "", Kind::List;
        /// HTTP, Kafka, NATS: the bare payload or a JSON envelope. `auto` is `json` for HTTP and `raw` otherwise. HTTP also has `jsoneachrow` for ClickHouse, `influx` for line protocol, and one format for each chat.
        format: Format = "auto", Kind::Choice(Format::WORDS);
        /// All but MQTT: the most messages that are sent at once.
        batch: usize = "500", Kind::Int { min: 1, max: 8192 };
        /// The most messages that await the target's acknowledgement.
        window: u16 = "1000", Kind::Int { min: 1, max: 8192 };
        /// The most messages per second that are sent to the target. 0: unlimited.
        rate: u32 = "0", Kind::Int { min: 0, max: 10_000_000 };
        /// Outbound messages with a larger topic, properties and payload are rejected without being sent.
        max_message_size: u32 = "256MiB", Kind::Size { min: 128, max: 268_435_460 };
        /// Keep the messages that the target rejects, so that they can be listed and sent again.
        keep_dead_letters: bool = "true", Kind::Bool;
        /// Local topic to which such messages are also published.
        dead_letter_topic: Option<String> = "", Kind::Text;
        /// Local topic for the retained state: `1` while connected, otherwise `0`.
        state_topic: Option<String> = "", Kind::Text;
        /// Timeout for connecting and for a response.
        timeout: Duration = "15s", Kind::Time { min_ms: 100, max_ms: HOUR };
        /// The first pause after a failure. It doubles up to `retry_max`.
        retry_min: Duration = "500ms", Kind::Time { min_ms: 10, max_ms: HOUR };
        /// The longest pause after a failure.
        retry_max: Duration = "30s", Kind::Time { min_ms: 10, max_ms: 24 * HOUR };
        /// MQTT, HTTP, PostgreSQL: stay with any address that works, instead of returning to the first.
        round_robin: bool = "false", Kind::Bool;
        /// Send TLS connections through the proxy in HTTPS_PROXY, unless NO_PROXY lists the host.
        use_proxy: bool = "true", Kind::Bool;
        /// User name. HTTP uses basic authentication and Kafka uses SASL.
        username: Option<String> = "", Kind::Text;
        /// Password.
        password: Option<String> = "", Kind::Secret;
        /// HTTP: a bearer token. NATS: a token.
        token: Option<String> = "", Kind::Secret;
        /// CA certificates in PEM for verifying the target. Empty: `ca_file`, or else the system's CAs.
        ca: Option<String> = "", Kind::Text;
        /// Client certificate chain in PEM.
        cert: Option<String> = "", Kind::Text;
        /// Its private key in PEM.
        key: Option<String> = "", Kind::Secret;
        /// File in place of `ca`. Files are read on every connection attempt, and cannot be set through the API.
        ca_file: Option<PathBuf> = "", Kind::Text;
        /// File in place of `cert`.
        cert_file: Option<PathBuf> = "", Kind::Text;
        /// File in place of `key`.
        key_file: Option<PathBuf> = "", Kind::Text;
        /// Require the target's certificate to name its host. The chain is always verified.
        verify_host: bool = "true", Kind::Bool;
        /// Further certificates to accept from the target. `pinned`: one that is itself in `ca`. `common_name`: one that names its host only in the CN. `v1`: one of X.509 version 1 that `ca` has signed.
        tls_allow: Vec<String> = "", Kind::List;
        /// MQTT: the TLS application protocol to offer.
        alpn: Option<String> = "", Kind::Text;
        /// MQTT: the protocol version.
        protocol: Protocol = "5", Kind::Choice(Protocol::WORDS);
        /// MQTT: the client ID at the remote broker. Empty: NODE.NAME for the default tenant of a single node, NODE.TENANT.NAME for its other tenants, and CLUSTER.TENANT.NAME in a cluster.
        client_id: Option<String> = "", Kind::Text;
        /// MQTT: discard the remote session on every connection, and with it inbound messages published in between.
        clean_start: bool = "false", Kind::Bool;
        /// MQTT 5: the remote session's expiry interval.
        session_expiry: Duration = "7d", Kind::Time { min_ms: 0, max_ms: 4_294_967_295_000 };
        /// MQTT: the keep alive interval.
        keep_alive: Duration = "30s", Kind::Time { min_ms: 1000, max_ms: 65_535_000 };
        /// MQTT 3.x: set Mosquitto's bridge flag, which prevents echoes. It is dropped if the remote broker refuses it.
        bridge_flag: bool = "true", Kind::Bool;
        /// MQTT: forward the RETAIN flag to the remote broker.
        retain: bool = "true", Kind::Bool;
        /// MQTT: remote topic for the retained state. A will sets it to `0`.
        remote_state_topic: Option<String> = "", Kind::Text;
        /// HTTP: headers of every request, such as "x-api-key: secret". The API never returns their values.
        headers: Vec<String> = "", Kind::List;
        /// HTTP: the key of the HMAC-SHA-256 in the `Mast-Signature` header.
        hmac_secret: Option<String> = "", Kind::Secret;
        /// HTTP, PostgreSQL: the most concurrent requests. Each topic has one at a time.
        concurrency: usize = "4", Kind::Int { min: 1, max: 64 };
        /// HTTP: the token endpoint for OAuth 2.0 client credentials.
        oauth_token_url: Option<String> = "", Kind::Text;
        /// HTTP: the OAuth client ID.
        oauth_client_id: Option<String> = "", Kind::Text;
        /// HTTP: the OAuth client secret.
        oauth_client_secret: Option<String> = "", Kind::Secret;
        /// HTTP: the scopes to request, separated by spaces.
        oauth_scope: Option<String> = "", Kind::Text;
        /// HTTP: the audience to request.
        oauth_audience: Option<String> = "", Kind::Text;
        /// HTTP: whether the client ID and secret are sent with basic authentication or in the body.
        oauth_auth: OauthAuth = "basic", Kind::Choice(OauthAuth::WORDS);
        /// InfluxDB: the measurement.
        measurement: String = "mqtt", Kind::Text;
        /// InfluxDB: the tags, each "NAME=EXPRESSION". Empty: the topic.
        tags: Vec<String> = "", Kind::List;
        /// PostgreSQL: the table, optionally with its schema. It must exist.
        table: String = "mqtt_messages", Kind::Text;
        /// PostgreSQL: the columns, each "NAME=EXPRESSION". `id` and `time` are added. Empty: those of the default table.
        columns: Vec<String> = "", Kind::List;
        /// Kafka: the topic, which must exist.
        kafka_topic: Option<String> = "", Kind::Text;
        /// Kafka: the level of the topic, from 1, that is the record's key. 0: the whole topic.
        key_level: usize = "0", Kind::Int { min: 0, max: 128 };
        /// Kafka: the SASL mechanism for `username` and `password`.
        sasl: Sasl = "plain", Kind::Choice(Sasl::WORDS);
        /// NATS: the contents of a credentials file.
        credentials: Option<String> = "", Kind::Secret;
        /// NATS: publish to JetStream and wait for its acknowledgements. Inbound routes then need `stream`.
        jetstream: bool = "false", Kind::Bool;
        /// NATS: appended to `Nats-Msg-Id`, so that one stream keeps the copies of a message from several connectors.
        id_suffix: Option<String> = "", Kind::Text;
        /// NATS: the stream that inbound routes read through a durable consumer.
        stream: Option<String> = "", Kind::Text;
        /// NATS: the subject prefix of client events, with `/` between its tokens.
        event_topic: String = "client-events", Kind::Text;
    }
}

/// The kind of system that a connector talks to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectorType {
    Mqtt,
    Http,
    Kafka,
    Nats,
    Postgres,
}

impl ConnectorType {
    pub const fn name(self) -> &'static str {
        match self {
            ConnectorType::Mqtt => "mqtt",
            ConnectorType::Http => "http",
            ConnectorType::Kafka => "kafka",
            ConnectorType::Nats => "nats",
            ConnectorType::Postgres => "postgres",
        }
    }

    fn has_key(self, key: &str) -> bool {
        use ConnectorType::{Http, Kafka, Mqtt, Nats, Postgres};
        match key {
            "events" | "format" => matches!(self, Http | Kafka | Nats),
            "batch" => self != Mqtt,
            "fields" => self != Postgres,
            "table" | "columns" => self == Postgres,
            "concurrency" | "each" => matches!(self, Http | Postgres),
            "token" => matches!(self, Http | Nats),
            "alpn" | "protocol" | "client_id" | "clean_start" | "session_expiry" | "keep_alive"
            | "bridge_flag" | "retain" | "remote_state_topic" => self == Mqtt,
            "headers" | "hmac_secret" | "measurement" | "tags" => self == Http,
            _ if key.starts_with("oauth_") => self == Http,
            "round_robin" => matches!(self, Mqtt | Http | Postgres),
            "kafka_topic" | "key_level" | "sasl" => self == Kafka,
            "credentials" | "jetstream" | "id_suffix" | "stream" | "event_topic" => self == Nats,
            _ => true,
        }
    }
}

/// A connector's checked settings.
#[derive(Clone, Debug, PartialEq)]
pub struct Connector {
    pub tenant: String,
    pub name: String,
    pub kind: ConnectorType,
    /// Never empty.
    pub addresses: Vec<Address>,
    /// From `oauth_token_url`.
    pub token_endpoint: Option<Address>,
    pub routes: Routes,
    /// The client events to send, as a bit set of [`ClientEvent`].
    pub events: u8,
    #[doc(hidden)]
    pub mapping: Mapping,
    #[doc(hidden)]
    pub layout: Layout,
    pub keys: ConnectorKeys,
    /// The keys that were set, as text, with secrets hidden.
    pub shown: Vec<(&'static str, super::kind::Value)>,
}

pub fn is_valid_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_' || b == b'-')
}

/// Builds the connectors of all tenants. Errors are added to `layers`.
pub(super) fn all(layers: &mut Layers, tenants: &[String], limits: &Connectors) -> Vec<Connector> {
    for text in limits.allow.iter().filter(|text| Destination::parse(text).is_none()) {
        invalid(
            layers,
            &["connectors", "allow"],
            format!("\"{text}\" is not a network or host name with an optional port"),
        );
    }
    let mut connectors = Vec::new();
    for tenant in tenants {
        for name in layers.children(&["tenant", tenant, "connector"]) {
            connectors.extend(build(layers, tenant, &name));
        }
    }
    connectors
}

/// Builds one connector. If it is invalid, adds the errors to `layers` and returns `None`.
pub(super) fn build(layers: &mut Layers, tenant: &str, name: &str) -> Option<Connector> {
    let path = ["tenant", tenant, "connector", name];
    let values = layers.section(&path, ConnectorKeys::KEYS);
    let is_set = |key: &str| layers.is_set(&[&path[..], &[key]].concat());
    let set: Vec<&'static str> =
        ConnectorKeys::KEYS.iter().map(|key| key.name).filter(|key| is_set(key)).collect();
    let mut problems = Problems::default();
    problems.check(is_valid_name(name), "url", "a connector's name is 1 to 64 of A-Z, a-z, 0-9, _ and -");
    let built = ConnectorKeys::build(&values)
        .map_err(|key| problems.add(key, "invalid value for this key"))
        .ok()
        .and_then(|keys| {
            let (kind, addresses) = addresses(&keys, &mut problems)?;
            for key in set.iter().filter(|key| !kind.has_key(key)) {
                problems.add(key, format!("does not apply to a connector of the type {}", kind.name()));
            }
            let (routes, events) = (routes(&keys, kind, &mut problems), events(&keys, &mut problems));
            let token_endpoint = token_endpoint(&keys, &set, &mut problems);
            check_access(
                &keys,
                addresses.iter().chain(&token_endpoint).any(|address| address.tls),
                &mut problems,
            );
            check_type(&keys, kind, &routes, &mut problems);
            check_format(&keys, (kind, &addresses), &set, &mut problems);
            let (layout, mapping) = mapping::build(&keys, kind, &mut problems);
            let shown = set
                .iter()
                .filter(|key| !is_secret(key))
                .filter_map(|key| Some((*key, values.get(key)?.clone())));
            let hidden = set
                .iter()
                .filter(|key| is_secret(key))
                .map(|key| (*key, super::kind::Value::Text(HIDDEN.into())));
            let shown = shown.chain(hidden).collect();
            Some(Connector {
                tenant: tenant.into(),
                name: name.into(),
                kind,
                addresses,
                token_endpoint,
                routes,
                events,
                mapping,
                layout,
                keys,
                shown,
            })
        });
    let valid = problems.0.is_empty();
    for (key, problem) in problems.0 {
        invalid(layers, &[&path[..], &[key]].concat(), problem);
    }
    built.filter(|_| valid)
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

fn token_endpoint(keys: &ConnectorKeys, set: &[&str], problems: &mut Problems) -> Option<Address> {
    let Some(url) = &keys.oauth_token_url else {
        let has_others = set.iter().any(|key| key.starts_with("oauth_") && *key != "oauth_token_url");
        problems.check(!has_others, "oauth_token_url", "is required with the other OAuth keys");
        return None;
    };
    problems.check(keys.oauth_client_id.is_some(), "oauth_client_id", "is required with oauth_token_url");
    problems.check(
        keys.oauth_client_secret.is_some(),
        "oauth_client_secret",
        "is required with oauth_token_url",
    );
    let is_only_login = keys.token.is_none() && keys.username.is_none();
    problems.check(is_only_login, "oauth_token_url", "cannot be combined with token or username");
    let endpoint = Address::parse(url).ok().filter(|(kind, _)| *kind == ConnectorType::Http);
    problems.check(
        endpoint.is_some(),
        "oauth_token_url",
        "expected an http or https URL without credentials",
    );
    endpoint.map(|(_, address)| address)
}

fn routes(keys: &ConnectorKeys, kind: ConnectorType, problems: &mut Problems) -> Routes {
    problems.check(
        !keys.topics.is_empty() || !keys.events.is_empty(),
        "topics",
        "at least one route or event is required",
    );
    problems.check(keys.topics.len() <= 1000, "topics", "a connector has at most 1000 routes");
    let mut routes = Vec::new();
    for text in &keys.topics {
        match Route::parse(text, QoS::AtLeastOnce) {
            Err(error) => problems.add("topics", format!("\"{}\": {error}", text.escape_debug())),
            Ok(route)
                if route.direction() != Direction::Out
                    && !matches!(kind, ConnectorType::Mqtt | ConnectorType::Nats) =>
            {
                problems
                    .add("topics", format!("\"{text}\": only MQTT and NATS connectors have inbound routes"));
            }
            Ok(route) if route.is_shared() && kind != ConnectorType::Mqtt => {
                problems.add(
                    "topics",
                    format!("\"{text}\": only MQTT connectors can join a shared subscription"),
                );
            }
            Ok(route) => routes.push(route),
        }
    }
    let routes: Routes = routes.into_iter().collect();
    problems.check(
        routes.to_remote(EVENT_TOPIC).is_none(),
        "topics",
        "select client events with the key events",
    );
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
    problems.check(
        cert == key,
        if cert { "key" } else { "cert" },
        "a client certificate needs both cert and key",
    );
    let is_known = |word: &String| TLS_EXCEPTIONS.contains(&word.as_str());
    problems.check(keys.tls_allow.iter().all(is_known), "tls_allow", "expected pinned, common_name or v1");
    problems.check(tls || !(ca || cert), "url", "certificates are set, but no URL uses TLS");
    problems.check(
        keys.username.is_some() || keys.password.is_none(),
        "username",
        "is required with a password",
    );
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

fn check_type(keys: &ConnectorKeys, kind: ConnectorType, routes: &Routes, problems: &mut Problems) {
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
        let reserved =
            |name: &String| name.starts_with("$SYS") && !name.starts_with("$SYS/broker/connection/");
        problems.check(
            !name.as_ref().is_some_and(reserved),
            key,
            "under $SYS, only $SYS/broker/connection/ is available",
        );
    }
    problems.check(keys.retry_min <= keys.retry_max, "retry_max", "must not be less than retry_min");
    let is_header = |text: &String| {
        text.split_once(':').is_some_and(|(name, value)| {
            name.trim().parse::<hyper::header::HeaderName>().is_ok()
                && value.trim().parse::<hyper::header::HeaderValue>().is_ok()
        })
    };
    problems.check(keys.headers.iter().all(is_header), "headers", "each must have the form \"name: value\"");
    let is_name = |name: &str, extra: &[u8]| {
        name.len() <= 249 && name.bytes().all(|b| b.is_ascii_alphanumeric() || extra.contains(&b))
    };
    if kind == ConnectorType::Kafka {
        let valid = keys.kafka_topic.as_deref().is_some_and(|name| is_name(name, b"._-"));
        problems.check(valid, "kafka_topic", "is required, and consists of A-Z, a-z, 0-9, ., _ and -");
    }
    if kind == ConnectorType::Postgres {
        problems.check(keys.username.is_some(), "username", "is required");
        let is_table =
            keys.table.split('.').count() <= 2 && keys.table.split('.').all(mapping::is_valid_name);
        problems.check(
            is_table,
            "table",
            "must be NAME or SCHEMA.NAME, each with 1 to 63 bytes without backslashes",
        );
    }
    problems.check(
        keys.stream.as_deref().is_none_or(|name| is_name(name, b"_-")),
        "stream",
        "consists of A-Z, a-z, 0-9, _ and -",
    );
    problems.check(
        keys.id_suffix.as_deref().is_none_or(is_valid_name),
        "id_suffix",
        "is 1 to 64 of A-Z, a-z, 0-9, _ and -",
    );
    let reads_stream = keys.jetstream && routes.remote_filters().next().is_some();
    problems.check(
        reads_stream == keys.stream.is_some(),
        "stream",
        "is required for inbound routes with jetstream, and only then",
    );
}

fn check_format(
    keys: &ConnectorKeys,
    (kind, addresses): (ConnectorType, &[Address]),
    set: &[&'static str],
    problems: &mut Problems,
) {
    let is_for_webhooks =
        matches!(keys.format, Format::JsonEachRow | Format::Influx) || keys.format.is_chat();
    problems.check(
        !keys.format.is_chat() || keys.events.is_empty(),
        "events",
        "a chat cannot receive client events",
    );
    problems.check(
        !is_for_webhooks || kind == ConnectorType::Http,
        "format",
        "only a webhook has this format",
    );
    if keys.format != Format::Influx {
        for key in
            set.iter().filter(|key| kind == ConnectorType::Http && ["measurement", "tags"].contains(key))
        {
            problems.add(key, "needs format=influx");
        }
        return;
    }
    problems.check(keys.events.is_empty(), "events", "line protocol cannot hold client events");
    let mut precisions = addresses
        .iter()
        .flat_map(|address| address.path.split(['?', '&']))
        .filter_map(|part| part.strip_prefix("precision="));
    let is_nanoseconds = precisions.all(|precision| ["n", "ns", "nanosecond"].contains(&precision));
    problems.check(is_nanoseconds, "url", "times are in nanoseconds, so remove the parameter precision");
}
