//! The settings of a Kafka connector.

use super::{Connector, ConnectorType, DEFAULTS, Definition, Format, Problems};
use crate::{connector::is_name, table::choice};

pub(super) const DEFINITION: Definition = Definition {
    name: "kafka",
    schemes: &[("kafka", 9092), ("kafkas", 9093)],
    keys: "fields events format batch kafka_topic key_level sasl compression tombstones
        oauth_token_url oauth_client_id oauth_client_secret oauth_scope oauth_audience oauth_auth oauth_extensions",
    check,
    // The client copies a record three times.
    record_copies: 4,
    ..DEFAULTS
};

choice! {
    /// The SASL mechanism of a Kafka login.
    Sasl { Plain = "plain", ScramSha256 = "scram-sha-256", ScramSha512 = "scram-sha-512" }
}

choice! {
    /// The codec of Kafka record batches.
    Compression { None = "none", Gzip = "gzip", Snappy = "snappy" }
}

/// RFC 7628, section 3.1.
fn is_extension(text: &str) -> bool {
    text.split_once('=').is_some_and(|(name, value)| {
        let is_name =
            !name.is_empty() && name != "auth" && name.bytes().all(|byte| byte.is_ascii_alphabetic());
        is_name && !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ')
    })
}

fn check(connector: &Connector, problems: &mut Problems) {
    if connector.kind == ConnectorType::Kafka {
        let is_valid = connector.keys.kafka_topic.as_deref().is_some_and(|name| is_name(name, b"._-"));
        problems.check(is_valid, "kafka_topic", "is required, and consists of A-Z, a-z, 0-9, ., _ and -");
        let keeps_payload = connector.keys.format != Format::Json && connector.keys.fields.is_empty();
        problems.check(
            keeps_payload || !connector.keys.tombstones,
            "tombstones",
            "cannot be combined with fields or format=json",
        );
        let extensions = &connector.keys.oauth_extensions;
        problems.check(
            extensions.iter().all(|text| is_extension(text)),
            "oauth_extensions",
            "must each be NAME=VALUE, with a name of letters other than auth, and a value of ASCII text",
        );
        problems.check(
            extensions.is_empty() || connector.keys.oauth_token_url.is_some(),
            "oauth_extensions",
            "needs oauth_token_url",
        );
    }
}
