//! The settings that all edges share, stored in the stream's metadata: the format level and the size limit.
//!
//! mast enforces the limit itself. With `max_bytes` on the stream, the leader's work per message grows with the number
//! of messages in flight.

use super::options::{NatsOptions, Resize};
use serde_json::{Value, json};

const FORMAT_KEY: &str = "mast.format";
const MAX_BYTES_KEY: &str = "mast.max_bytes";
/// The format level of a single stream.
pub const SINGLE_STREAM: u64 = 1;
pub const OLDEST: u64 = mast_config::cluster::OLDEST_FORMAT_LEVEL;
/// The level of a new cluster. A feature that needs a new level gets a constant here, and asks [`crate::log::Log::supports`].
pub(crate) const NEWEST: u64 = 7;

/// The stream was written by a newer version.
#[derive(Debug, thiserror::Error)]
#[error(
    "it has format level {0}, but this version supports up to {1}; upgrade mast on this node, or raise cluster.max_format_level"
)]
pub(crate) struct NewerFormat(u64, u64);

fn number(config: &Value, key: &str) -> Option<u64> {
    config["metadata"][key].as_str()?.parse().ok()
}

pub fn level(config: &Value) -> u64 {
    number(config, FORMAT_KEY).unwrap_or(SINGLE_STREAM)
}

/// The level of a stream, unless it is above `highest`.
pub(crate) fn supported(config: &Value, highest: u64) -> Result<u64, NewerFormat> {
    Some(level(config)).filter(|level| *level <= highest).ok_or_else(|| NewerFormat(level(config), highest))
}

pub(crate) fn set_level(metadata: &mut Value, level: u64) {
    metadata[FORMAT_KEY] = json!(level.to_string());
}

pub fn set_max_bytes(metadata: &mut Value, limit: u64) {
    metadata[MAX_BYTES_KEY] = json!(limit.to_string());
}

/// The size limit in a stream configuration. Streams without a record have it in `max_bytes`.
pub fn max_bytes(config: &Value) -> Option<u64> {
    number(config, MAX_BYTES_KEY).or_else(|| config["max_bytes"].as_u64())
}

/// The metadata that a stream with `config` should have once this edge has joined. Joining never raises the level of
/// a partitioned store.
pub(crate) fn metadata(config: &Value, options: &NatsOptions, format: u64) -> Result<Value, NewerFormat> {
    let level = Some(supported(config, format)?).filter(|level| *level > SINGLE_STREAM).unwrap_or(format);
    let limit = match (max_bytes(config), options.resize) {
        (None, _) | (_, Resize::Set) => options.max_bytes,
        (Some(limit), Resize::Keep) => limit,
        (Some(limit), Resize::Raise) => {
            if limit > options.max_bytes {
                mast_base::warn!(
                    limit,
                    configured = options.max_bytes,
                    "cluster.max_bytes ignored: an edge cannot lower the cluster's limit"
                );
            }
            limit.max(options.max_bytes)
        }
    };
    let mut metadata = config["metadata"].clone();
    set_level(&mut metadata, level);
    set_max_bytes(&mut metadata, limit);
    Ok(metadata)
}
