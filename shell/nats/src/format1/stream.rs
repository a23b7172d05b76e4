//! Creates the stream of format 1, repairs the settings that the store relies on, and monitors its free space.

use super::usage;
use crate::api::{Api, ApiError, Backoff};
use crate::cluster_record;
use crate::error::NatsError;
use crate::options::NatsOptions;
use crate::shared::Shared;
use crate::subjects::Subjects;
use async_nats::jetstream::stream::{Config, DiscardPolicy, RetentionPolicy};
use mast_base::sync::lock;
use mast_base::timestamp::rfc3339;
use serde_json::{Map, Value, json};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const NOT_FOUND: u64 = 10059;
/// Another edge created the stream with other settings.
const CREATED_MEANWHILE: u64 = 10058;
/// The NATS account accepts only streams with `max_bytes`.
const MAX_BYTES_REQUIRED: u64 = 10113;
/// The percentage of the stream that is kept free in addition to the reserve for keys, by purging the oldest messages
/// early.
const FREE_MARGIN_PERCENT: u64 = 10;
/// The interval at which free space is measured.
const MEASURE_INTERVAL: Duration = Duration::from_secs(2);

/// The settings that the store relies on. They are merged as JSON, so that an update keeps all others.
fn settings(options: &NatsOptions, subjects: &Subjects) -> Map<String, Value> {
    let config = Config {
        subjects: subjects.all(),
        retention: RetentionPolicy::Limits,
        discard: DiscardPolicy::New,
        max_age: Duration::ZERO,
        max_messages: -1,
        max_messages_per_subject: -1,
        max_bytes: -1,
        num_replicas: options.replicas.into(),
        duplicate_window: Duration::from_secs(1),
        allow_atomic_publish: true,
        allow_direct: true,
        allow_message_ttl: true,
        allow_rollup: true,
        ..Config::default()
    };
    let mut settings = json!(config).as_object().cloned().unwrap_or_default();
    settings.retain(|name, _| !matches!(&**name, "name" | "storage" | "max_consumers" | "consumer_limits"));
    // Serialization omits a flag that is off.
    settings.insert("deny_purge".to_owned(), json!(false));
    settings
}

/// Creates the stream, or applies the settings that the store relies on.
///
/// # Errors
/// JetStream does not respond within the start timeout, or rejects the settings.
pub async fn prepare(api: &Api, options: &NatsOptions, subjects: &Subjects) -> Result<(), NatsError> {
    let mut backoff = Backoff::default();
    let started = tokio::time::Instant::now();
    loop {
        let error = match prepare_once(api, options, subjects).await {
            Ok(()) => return Ok(()),
            // Its servers have just started, or are electing a leader.
            Err(error @ (ApiError::Silence | ApiError::Nobody | ApiError::Busy(_))) => {
                NatsError::NoJetStream(error.to_string())
            }
            // The servers are not ready (10005: no suitable peers; 10008 and 10009: temporary cluster errors), or
            // another edge has just created the stream.
            Err(error @ ApiError::Refused { code: 10005 | 10008 | 10009 | CREATED_MEANWHILE, .. }) => {
                NatsError::Stream { name: api.stream().to_owned(), reason: error.to_string() }
            }
            Err(error) => {
                return Err(NatsError::Stream { name: api.stream().to_owned(), reason: error.to_string() });
            }
        };
        if started.elapsed() > options.start_timeout() {
            return Err(error);
        }
        backoff.wait().await;
    }
}

async fn prepare_once(api: &Api, options: &NatsOptions, subjects: &Subjects) -> Result<(), ApiError> {
    let mut wanted = settings(options, subjects);
    let metadata = |config: &Value| {
        cluster_record::metadata(config, options, cluster_record::SINGLE_STREAM)
            .map_err(|e| ApiError::Refused { code: 0, text: e.to_string() })
    };
    let info = match api.stream_request("STREAM.INFO", &Value::Null).await {
        Ok(info) => info,
        Err(ApiError::Refused { code: NOT_FOUND, .. }) => {
            let mut config = wanted;
            config.insert("name".to_owned(), json!(api.stream()));
            config.insert("storage".to_owned(), json!("file"));
            config.insert("metadata".to_owned(), metadata(&Value::Null)?);
            configure(api, "STREAM.CREATE", Value::Object(config)).await?;
            mast_base::info!(stream = api.stream(), replicas = options.replicas, "store: stream created");
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    let Some(found) = info["config"].as_object() else {
        return Err(ApiError::Refused { code: 0, text: "the stream info has no configuration".to_owned() });
    };
    wanted.insert("metadata".to_owned(), metadata(&info["config"])?);
    // An edge with a lower setting must not reduce the whole cluster's replica count.
    let copies = found.get("num_replicas").and_then(Value::as_u64).unwrap_or(1);
    if copies > u64::from(options.replicas) {
        let here = options.replicas;
        mast_base::warn!(
            stream = api.stream(),
            copies,
            here,
            "store: keeping the stream's replica count; cluster.replicas is lower on this node"
        );
        wanted.insert("num_replicas".to_owned(), json!(copies));
    }
    // The response omits a setting that is off.
    let is_set = |name: &String, value: &Value| {
        let off = [json!(false), json!(0)].contains(value);
        found.get(name).map_or(off, |found| found == value)
    };
    let wrong: Vec<&String> = wanted.iter().filter(|(n, v)| !is_set(n, v)).map(|(n, _)| n).collect();
    if wrong.is_empty() {
        return Ok(());
    }
    mast_base::warn!(stream = api.stream(), settings = ?wrong, "store: repairing the stream settings");
    let mut config = found.clone();
    config.extend(wanted.clone());
    configure(api, "STREAM.UPDATE", Value::Object(config)).await
}

async fn configure(api: &Api, verb: &str, mut config: Value) -> Result<(), ApiError> {
    match api.stream_request(verb, &config).await {
        Err(ApiError::Refused { code: MAX_BYTES_REQUIRED, .. }) => {
            config["max_bytes"] = json!(cluster_record::max_bytes(&config));
            api.stream_request(verb, &config).await.map(drop)
        }
        response => response.map(drop),
    }
}

/// Updates the free space. Returns the bytes that should be freed.
pub(super) async fn measure(shared: &Shared) -> u64 {
    let requested = shared.measuring();
    let info = shared.feed.stream_request("STREAM.INFO", &Value::Null).await;
    shared.set_fault("stream", info.as_ref().err().map(ApiError::to_string));
    let Ok(info) = info else { return 0 };
    let used = info["state"]["bytes"].as_u64().unwrap_or(0);
    let capacity = cluster_record::max_bytes(&info["config"]).unwrap_or(shared.options.max_bytes);
    lock(&shared.usage).set_capacity(capacity);
    let free = capacity.saturating_sub(used);
    let reserve = capacity / 100 * u64::from(shared.options.reserve);
    shared.measured(requested, free, reserve);
    (reserve + capacity / 100 * FREE_MARGIN_PERCENT).saturating_sub(free)
}

/// Periodically measures free space, enforces the size limits and tracks the log's age. Never returns.
pub async fn watch(shared: Arc<Shared>) {
    let mut round = 0u32;
    loop {
        let missing = measure(&shared).await;
        if round.is_multiple_of(30) {
            update_first_seq(&shared).await;
            usage::save(&shared).await;
        }
        usage::enforce(&shared, missing).await;
        lock(&shared.scans).tidy();
        round = round.wrapping_add(1);
        // Measure more often while the stream is nearly full.
        tokio::time::sleep(if missing > 0 { MEASURE_INTERVAL / 8 } else { MEASURE_INTERVAL }).await;
    }
}

/// Finds the first sequence that is younger than `max_age`: older messages are gone.
async fn update_first_seq(shared: &Shared) {
    let age = u64::try_from(shared.options.max_age.as_millis()).unwrap_or(u64::MAX);
    let since = (shared.options.clock)().0.saturating_sub(age);
    let since = rfc3339(since);
    let all = format!("{}.>", shared.options.root);
    let request = json!({ "start_time": since, "next_by_subj": all, "batch": 1 });
    match shared.feed.direct(&request).await {
        Ok(page) => {
            if let Some(message) = page.messages.first() {
                shared.first.fetch_max(message.seq, Ordering::Relaxed);
            }
        }
        Err(error) => mast_base::debug!(%error, "store: failed to expire old log messages; will retry"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_formatted_as_rfc_3339() {
        assert_eq!(rfc3339(0), "1970-01-01T00:00:00Z");
        assert_eq!(rfc3339(951_782_400_000), "2000-02-29T00:00:00Z");
        assert_eq!(rfc3339(1_798_761_599_999), "2026-12-31T23:59:59Z");
    }
}
