//! The connector types and the table of their keys. See docs/adding-a-connector.md.

pub(super) mod http;
pub(super) mod kafka;
pub(super) mod local;
pub(super) mod mqtt;
mod nats;
mod postgres;

use super::{Address, Connector, Format, OauthAuth, Problems, Protocol, Sasl};
use crate::{kind::Kind, table::section};
use std::{path::PathBuf, time::Duration};

const HOUR: u64 = 3_600_000;
pub(super) const INVALID_URL: &str = "expected a URL with the scheme mqtt, mqtts, ws, wss, http, https, kafka, kafkas, nats, natss, postgres or local";

/// The kind of system that a connector talks to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectorType {
    Mqtt,
    Http,
    Kafka,
    Nats,
    Postgres,
    Local,
}

impl ConnectorType {
    /// In the order in which their problems are reported.
    pub(super) const ALL: &'static [Self] =
        &[Self::Mqtt, Self::Http, Self::Kafka, Self::Postgres, Self::Nats, Self::Local];

    pub const fn definition(self) -> &'static Definition {
        match self {
            ConnectorType::Mqtt => &mqtt::DEFINITION,
            ConnectorType::Http => &http::DEFINITION,
            ConnectorType::Kafka => &kafka::DEFINITION,
            ConnectorType::Nats => &nats::DEFINITION,
            ConnectorType::Postgres => &postgres::DEFINITION,
            ConnectorType::Local => &local::DEFINITION,
        }
    }

    pub const fn name(self) -> &'static str {
        self.definition().name
    }

    /// A key that no type lists applies to all.
    pub fn has_key(self, key: &str) -> bool {
        let lists_key = |kind: &Self| kind.definition().keys.split_whitespace().any(|own| own == key);
        lists_key(&self) || !Self::ALL.iter().any(lists_key)
    }
}

/// Describes a type to the code that all types share.
pub struct Definition {
    name: &'static str,
    /// Its URL schemes and their default ports. A scheme that adds `s` to another uses TLS.
    pub(super) schemes: &'static [(&'static str, u16)],
    /// Its keys besides those of all types, separated by whitespace.
    keys: &'static str,
    pub(super) address: fn(url: &str, default_port: u16, tls: bool) -> Result<Address, &'static str>,
    /// Checks its keys. It runs for connectors of every type, before their expressions are compiled.
    pub(super) check: fn(&Connector, &mut Problems),
    /// Returns advice if a target would take the messages of `own` for repetitions of those of `other`.
    pub id_collision: fn(own: &Connector, other: &Connector) -> Option<String>,
    pub(super) has_inbound_routes: bool,
    /// It holds an MQTT session at the target, and forwards retained messages.
    pub is_bridge: bool,
    /// Failing topics can wait on a second connection.
    pub has_side_queue: bool,
    /// Encoded records share one body and have no headers, and `format=auto` means JSON.
    pub joins_records: bool,
    /// How many copies of a record are in memory while it is sent.
    pub record_copies: usize,
}

const DEFAULTS: Definition = Definition {
    name: "",
    schemes: &[],
    keys: "",
    address: Address::without_path,
    check: |_, _| {},
    id_collision: |_, _| None,
    has_inbound_routes: false,
    is_bridge: false,
    has_side_queue: true,
    joins_records: false,
    record_copies: 1,
};

impl Connector {
    /// The servers that it contacts, to which `connectors.allow` applies.
    pub fn destinations(&self) -> impl Iterator<Item = &Address> {
        let servers: &[Address] = if self.kind == ConnectorType::Local { &[] } else { &self.addresses };
        servers.iter().chain(&self.token_endpoint)
    }
}

section! {
    /// A connector of a tenant: an MQTT bridge, a webhook, a local connector, or a link to Kafka, NATS or PostgreSQL. Its name is 1 to 64 of A-Z,
    /// a-z, 0-9, _ and -. See docs/connectors.md.
    ConnectorKeys {
        /// The target's addresses, tried in order. The scheme selects the type: `mqtt`, `mqtts`, `ws`, `wss`, `http`,
        /// `https`, `kafka`, `kafkas`, `nats`, `natss` or `postgres`. Schemes with an added `s` use TLS, as does `postgres://HOST/DATABASE?sslmode=verify-full`. `local:` publishes into the same tenant.
        url: Vec<String> = "", Kind::List;
        /// Routes, each "PATTERN [DIRECTION [QOS [LOCAL_PREFIX [REMOTE_PREFIX]]]]". The direction is `out` (default),
        /// `in` or `both`, and the default QoS is 1.
        topics: Vec<String> = "", Kind::List;
        /// An expression that selects the outbound messages, such as "payload.value > 0". See docs/expressions.md.
        r#where: Option<String> = "", Kind::Text;
        /// PostgreSQL, InfluxDB, ClickHouse, local: an expression for a list or a map, such as "payload.readings". Each `item` of it becomes a row, a point or a copy.
        each: Option<String> = "", Kind::Text;
        /// Fields, each "NAME=EXPRESSION". They replace the message with a JSON object, or are the fields of an InfluxDB point.
        fields: Vec<String> = "", Kind::List;
        /// Store the QoS 0 messages of the outbound routes, and deliver them like those of QoS 1. If it is set explicitly, they are also queued for offline clients.
        keep_qos0: bool = "true", Kind::Bool;
        /// A disabled connector keeps its backlog and does not contact the target.
        enabled: bool = "true", Kind::Bool;
        /// HTTP, Kafka, NATS: client events to send: `connect`, `disconnect`, `subscribe`.
        events: Vec<String> = "", Kind::List;
        /// HTTP, Kafka, NATS: the bare payload or a JSON envelope. `auto` is `json` for HTTP and `raw` otherwise. HTTP also has `jsoneachrow` for ClickHouse, `influx` for line protocol, and one format for each chat.
        format: Format = "auto", Kind::Choice(Format::WORDS);
        /// All but MQTT: the most messages that are sent at once. HTTP, Kafka, PostgreSQL: unless `batch` or `window` is set, both grow up to eightfold for a slow target.
        batch: usize = "500", Kind::Int { min: 1, max: 8192 };
        /// The most messages that await the target's acknowledgement. Its default can grow with `batch`.
        window: u16 = "1000", Kind::Int { min: 1, max: 8192 };
        /// The most messages per second that are sent to the target. 0: unlimited.
        rate: u32 = "0", Kind::Int { min: 0, max: 10_000_000 };
        /// Outbound messages with a larger topic, properties and payload are rejected without being sent. For Kafka, it also
        /// limits the encoded record.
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
        /// MQTT: forward the RETAIN flag to the remote broker. Local: whether copies are retained; unless it is set, they keep the flag of their original.
        retain: bool = "true", Kind::Bool;
        /// MQTT: remote topic for the retained state. A will sets it to `0`.
        remote_state_topic: Option<String> = "", Kind::Text;
        /// HTTP: headers of every request, such as "x-api-key: secret". The API never returns their values.
        headers: Vec<String> = "", Kind::List;
        /// HTTP: the key of the HMAC-SHA-256 in the `Mast-Signature` header.
        hmac_secret: Option<String> = "", Kind::Secret;
        /// HTTP, PostgreSQL: the most concurrent requests. Each topic has one at a time. A shared connector of any type: those of all its tenants on one edge, apart from overdue ones.
        concurrency: usize = "4", Kind::Int { min: 1, max: 64 };
        /// HTTP, Kafka: the token endpoint for OAuth 2.0 client credentials.
        oauth_token_url: Option<String> = "", Kind::Text;
        /// HTTP, Kafka: the OAuth client ID.
        oauth_client_id: Option<String> = "", Kind::Text;
        /// HTTP, Kafka: the OAuth client secret.
        oauth_client_secret: Option<String> = "", Kind::Secret;
        /// HTTP, Kafka: the scopes to request, separated by spaces.
        oauth_scope: Option<String> = "", Kind::Text;
        /// HTTP, Kafka: the audience to request.
        oauth_audience: Option<String> = "", Kind::Text;
        /// Kafka: the SASL extensions of an OAuth login, each "NAME=VALUE".
        oauth_extensions: Vec<String> = "", Kind::List;
        /// HTTP, Kafka: whether the client ID and secret are sent with basic authentication or in the body.
        oauth_auth: OauthAuth = "basic", Kind::Choice(OauthAuth::WORDS);
        /// InfluxDB: the measurement.
        measurement: String = "mqtt", Kind::Text;
        /// InfluxDB: the tags, each "NAME=EXPRESSION". Empty: the topic.
        tags: Vec<String> = "", Kind::List;
        /// PostgreSQL: the table, optionally with its schema. It must exist.
        table: String = "mqtt_messages", Kind::Text;
        /// PostgreSQL: the columns of a unique key. The table then keeps the newest row for each of its values. Empty: a row per message.
        upsert: Vec<String> = "", Kind::List;
        /// PostgreSQL: the columns, each "NAME=EXPRESSION". `id` and `time` are added. Empty: those of the default table.
        columns: Vec<String> = "", Kind::List;
        /// Kafka: the topic, which must exist.
        kafka_topic: Option<String> = "", Kind::Text;
        /// Kafka: the level of the topic, from 1, that is the record's key. 0: the whole topic.
        key_level: usize = "0", Kind::Int { min: 0, max: 128 };
        /// Kafka: the SASL mechanism for `username` and `password`.
        sasl: Sasl = "plain", Kind::Choice(Sasl::WORDS);
        /// Kafka: how record batches are compressed.
        compression: kafka::Compression = "none", Kind::Choice(kafka::Compression::WORDS);
        /// Kafka: send an empty payload as a null value, which deletes its key from a compacted topic.
        tombstones: bool = "false", Kind::Bool;
        /// NATS: the contents of a credentials file.
        credentials: Option<String> = "", Kind::Secret;
        /// NATS: publish to JetStream and wait for its acknowledgements. Inbound routes then need `stream`.
        jetstream: bool = "false", Kind::Bool;
        /// NATS: appended to `Nats-Msg-Id`, after the names of the tenant and the connector.
        id_suffix: Option<String> = "", Kind::Text;
        /// NATS: the stream that inbound routes read through a durable consumer.
        stream: Option<String> = "", Kind::Text;
        /// NATS: the subject prefix of client events, with `/` between its tokens.
        event_topic: String = "client-events", Kind::Text;
        /// Local: the topic filters to which copies are confined.
        to: Vec<String> = "", Kind::List;
        /// Local: an expression for a copy's topic. Empty: the topic with the route's prefixes applied.
        topic: Option<String> = "", Kind::Text;
        /// Local: an expression for a copy's payload, in place of `fields`. Results other than text and bytes become JSON.
        payload: Option<String> = "", Kind::Text;
        /// Local: how long a message waits in the backlog before it is copied.
        delay: Duration = "0s", Kind::Time { min_ms: 0, max_ms: 6 * 24 * HOUR };
        /// Local: after the delay, copy a message only if it is still the latest of its topic.
        latest: bool = "false", Kind::Bool;
    }
}
