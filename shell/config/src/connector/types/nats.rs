//! The settings of a NATS connector.

use super::{Connector, DEFAULTS, Definition, Problems};
use crate::connector::{is_name, is_valid_name};

pub(super) const DEFINITION: Definition = Definition {
    name: "nats",
    schemes: &[("nats", 4222), ("natss", 4222)],
    keys: "fields events format batch token credentials jetstream id_suffix stream event_topic",
    check,
    has_inbound_routes: true,
    has_side_queue: false,
    ..DEFAULTS
};

fn check(Connector { keys, routes, .. }: &Connector, problems: &mut Problems) {
    let is_stream = keys.stream.as_deref().is_none_or(|name| is_name(name, b"_-"));
    problems.check(is_stream, "stream", "consists of A-Z, a-z, 0-9, _ and -");
    let is_suffix = keys.id_suffix.as_deref().is_none_or(is_valid_name);
    problems.check(is_suffix, "id_suffix", "is 1 to 64 of A-Z, a-z, 0-9, _ and -");
    let reads_stream = keys.jetstream && routes.remote_filters().next().is_some();
    if reads_stream != keys.stream.is_some() {
        problems.add("stream", "is required for inbound routes with jetstream, and only then");
    }
}
