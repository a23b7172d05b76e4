//! Creates the buckets and partitions, or checks that they have the settings that mast relies on.

use super::{hold, placeholder};
use crate::api::{Api, ApiError, Backoff};
use crate::cluster_record::{OLDEST, SINGLE_STREAM};
use crate::log::LogSettings;
use crate::log::format::names::Streams;
use crate::log::format::records::{Epoch, Generation, Layout, parse};
use crate::log::streams::batch::{Put, is_conflict, is_transient};
use crate::log::streams::scan::last_of;
use crate::log::streams::{placement, rollups};
use crate::{NatsError, NatsOptions, cluster_id, cluster_record};
use serde_json::{Value, json};
use tokio::time::Instant;

/// JetStream error: the stream does not exist.
pub(in crate::log) const NOT_FOUND: u64 = 10059;
/// JetStream error: the account requires each stream to have a size limit.
const MAX_BYTES_REQUIRED: u64 = 10113;
/// JetStream error: a stream of this name exists with other settings.
const NAME_IN_USE: u64 = 10058;
/// JetStream error: an unclustered server was asked for several replicas.
const NOT_CLUSTERED: u64 = 10074;

/// A stream's description, or `None` if it does not exist.
pub(crate) async fn info(api: &Api) -> Result<Option<Value>, ApiError> {
    match api.stream_request("STREAM.INFO", &Value::Null).await {
        Err(ApiError::Refused { code: NOT_FOUND, .. }) => Ok(None),
        result => result.map(Some),
    }
}

/// Creates a stream from `wanted` and `initial`, or applies `wanted` to it. Its replica count is never lowered. `quota` becomes its
/// `max_bytes` if the NATS account requires one. Returns its configuration.
pub(in crate::log) async fn ensure(
    api: &Api,
    wanted: &Value,
    initial: Value,
    quota: u64,
) -> Result<Value, ApiError> {
    let found = info(api).await?.map(|mut info| info["config"].take());
    let mut config = found.clone().unwrap_or(initial);
    placement::check_not_paused(&config)?;
    for (name, value) in wanted.as_object().into_iter().flatten() {
        // JetStream omits a setting that is off.
        let keep = name == "num_replicas" && config[name].as_u64() > value.as_u64()
            || *value == false && config[name].is_null();
        if !keep {
            config[name] = value.clone();
        }
    }
    config["name"] = json!(api.stream());
    config["max_bytes"] = if config["max_bytes"].is_u64() { json!(quota) } else { json!(-1) };
    let verb = match found {
        Some(found) if found == config => return Ok(config),
        Some(_) => "STREAM.UPDATE",
        None => "STREAM.CREATE",
    };
    if let Err(error) = api.stream_request(verb, &config).await {
        let ApiError::Refused { code: MAX_BYTES_REQUIRED, .. } = error else { return Err(error) };
        config["max_bytes"] = json!(quota);
        api.stream_request(verb, &config).await?;
    }
    mast_base::debug!(stream = api.stream(), verb, "store: stream configured");
    Ok(config)
}

/// The stream settings that mast relies on, for a KV bucket or a partition.
fn settings(subjects: &str, replicas: &Value, bucket: bool) -> Value {
    json!({
        "subjects": [subjects], "num_replicas": replicas, "storage": "file", "retention": "limits", "discard": "new",
        "max_age": 0, "max_msgs": -1, "duplicate_window": 1_000_000_000,
        "allow_atomic": true, "allow_direct": true, "allow_msg_ttl": bucket, "allow_rollup_hdrs": bucket, "deny_purge": false,
    })
}

/// Creates the partitions of a generation, with as many replicas as the state bucket.
pub(in crate::log) async fn create_partitions(
    streams: &Streams,
    generation: Generation,
) -> Result<(), ApiError> {
    let state =
        info(&streams.state).await?.ok_or_else(|| ApiError::retry("the state bucket does not exist yet"))?;
    let quota = cluster_record::max_bytes(&state["config"]).unwrap_or(0) / 4 / u64::from(generation.count);
    // One at a time, because JetStream places a stream according to those that exist.
    for partition in generation.partitions() {
        let api = streams.partition(partition);
        let epoch = streams.names.epoch(partition);
        ensure(
            &api,
            &settings(&streams.names.in_partition(partition, ">"), &state["config"]["num_replicas"], false),
            json!({ rollups::LIMIT_SETTING: -1 }),
            quota,
        )
        .await?;
        match Put::json(epoch, &Epoch::default()).after(0).store(&api).await {
            Err(error) if !is_conflict(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn bucket_settings(bucket: &Api, replicas: &Value) -> Value {
    settings(&format!("$KV.{}.>", &bucket.stream()["KV_".len()..]), replicas, true)
}

/// Creates the state bucket with a [`hold`], unless the bucket exists. Opening the store creates the rest.
pub(super) async fn create_held_bucket(
    streams: &Streams,
    options: &NatsOptions,
    level: u64,
    hold: &str,
) -> Result<(), ApiError> {
    let replicas = json!(options.replicas);
    let mut config = bucket_settings(&streams.state, &replicas);
    config["name"] = json!(streams.state.stream());
    config[rollups::LIMIT_SETTING] = json!(rollups::subject_limit(&replicas, options.external.is_some()));
    config["metadata"] = cluster_record::metadata(&Value::Null, options, level).map_err(ApiError::local)?;
    config["metadata"][hold::METADATA_KEY] = json!(hold);
    match streams.state.stream_request("STREAM.CREATE", &config).await {
        Ok(_) | Err(ApiError::Refused { code: NAME_IN_USE, .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Creates the buckets. Revisions start after `migrated`, because partition 0 continues the stream of format 1.
pub(super) async fn create_buckets(
    streams: &Streams,
    options: &NatsOptions,
    level: u64,
    migrated: u64,
) -> Result<(), ApiError> {
    let found = info(&streams.state).await?;
    let previous = match found {
        Some(_) => found,
        None => {
            let old_stream = info(&streams.state.for_stream(options.stream())).await?;
            if migrated > 0 { old_stream } else { None }
        }
    };
    let metadata = cluster_record::metadata(&previous.as_ref().unwrap_or_default()["config"], options, level)
        .map_err(ApiError::local)?;
    let replicas = json!(
        previous.and_then(|info| info["config"]["num_replicas"].as_u64()).max(Some(options.replicas.into()))
    );
    let [mut state, retained, queues] =
        [&streams.state, &streams.retained, &streams.queues].map(|api| bucket_settings(api, &replicas));
    state["metadata"] = metadata;
    // If the account requires stream limits, the buckets get 15%, 15% and 44% of the cluster's, and the partitions 25%.
    let percent = cluster_record::max_bytes(&state).unwrap_or(0) / 100;
    // The limit of an existing bucket changes only with a conversion.
    let limit = rollups::subject_limit(&replicas, options.external.is_some());
    let initial = json!({ rollups::LIMIT_SETTING: limit });
    let initial_state = json!({ rollups::LIMIT_SETTING: limit, "first_seq": migrated + 1 });
    tokio::try_join!(
        ensure(&streams.state, &state, initial_state, 15 * percent),
        ensure(&streams.retained, &retained, initial.clone(), 15 * percent),
        ensure(&streams.queues, &queues, initial, 44 * percent),
    )?;
    cluster_id::assign(&streams.state).await
}

/// The stored list of partition generations; `None` until the cluster's setup or migration is complete.
pub(in crate::log) async fn layout(streams: &Streams) -> Result<Option<Layout>, ApiError> {
    if info(&streams.state).await?.is_none() {
        return Ok(None);
    }
    layout_record(streams).await
}

async fn layout_record(streams: &Streams) -> Result<Option<Layout>, ApiError> {
    Ok(last_of(&streams.state, &streams.names.control("layout")).await?.as_ref().and_then(parse))
}

/// Creates the streams of a new store. Returns their layout, and the write that marks the store as complete.
pub(super) async fn create(
    streams: &Streams,
    options: &NatsOptions,
    settings: &LogSettings,
    migrated: u64,
) -> Result<(Layout, Put), ApiError> {
    create_buckets(streams, options, settings.supported_level(), migrated).await?;
    let layout = Layout {
        generations: vec![Generation { first: 1, count: settings.partitions.max(1), levels: None }],
    };
    create_partitions(streams, layout.newest()).await?;
    let complete = Put::json(streams.names.control("layout"), &layout).after(0);
    Ok((layout, complete))
}

enum Prepared {
    Ready,
    /// The data must be migrated first, and nothing was changed.
    Outdated,
}

async fn prepare_once(
    streams: &Streams,
    options: &NatsOptions,
    settings: &LogSettings,
) -> Result<Prepared, ApiError> {
    let single_stream = streams.state.for_stream(options.stream());
    let layout = match info(&streams.state).await? {
        Some(state) if cluster_record::level(&state["config"]) < OLDEST => return Ok(Prepared::Outdated),
        Some(_) => layout_record(streams).await?,
        None => None,
    };
    if let Some(layout) = layout {
        create_buckets(streams, options, settings.supported_level(), 0).await?;
        create_partitions(streams, layout.newest()).await?;
    } else {
        let found = info(&single_stream).await?;
        if found.is_some_and(|info| cluster_record::level(&info["config"]) == SINGLE_STREAM) {
            return Ok(Prepared::Outdated);
        }
        let (layout, complete) = create(streams, options, settings, 0).await?;
        complete.store(&streams.state).await?;
        placement::spread_leaders(streams, layout.newest()).await;
    }
    placeholder::ensure(&single_stream, options).await?;
    Ok(Prepared::Ready)
}

/// Creates or repairs a cluster's streams. Returns the name of the state bucket's stream.
pub(crate) async fn prepare(
    api: &Api,
    options: &NatsOptions,
    settings: &LogSettings,
) -> Result<String, NatsError> {
    let streams = Streams::new(api, options);
    match retry_at_start(&streams, options, || prepare_once(&streams, options, settings)).await? {
        Prepared::Ready => Ok(streams.state.stream().to_owned()),
        Prepared::Outdated => Err(NatsError::Outdated),
    }
}

/// Repeats `step` until it succeeds, fails permanently, or has kept failing for the start timeout.
pub(super) async fn retry_at_start<T, F: Future<Output = Result<T, ApiError>>>(
    streams: &Streams,
    options: &NatsOptions,
    step: impl Fn() -> F,
) -> Result<T, NatsError> {
    let mut backoff = Backoff::default();
    let mut failing_since = None;
    loop {
        let started = Instant::now();
        let error = match step().await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        // Waiting for old edges, or copying, is not a failure.
        if started.elapsed() > options.start_timeout() / 2 && error != ApiError::Silence {
            failing_since = None;
        }
        // Servers may be starting (10005: no suitable peers for a stream), or another edge may be creating the same
        // streams.
        let temporary = is_transient(&error)
            || is_conflict(&error)
            || matches!(error, ApiError::Refused { code: 10005 | NAME_IN_USE | NOT_FOUND, .. });
        if !temporary || failing_since.get_or_insert_with(Instant::now).elapsed() > options.start_timeout() {
            return Err(match error {
                ApiError::Refused { code: NOT_CLUSTERED, .. } => NatsError::Stream {
                    name: streams.state.stream().to_owned(),
                    reason: format!(
                        "cluster.replicas asks for {} replicas, but there is only one core node or NATS server: \
                         set cluster.replicas to 1 on every node, or add more servers first",
                        options.replicas
                    ),
                },
                ApiError::Refused { .. } if !is_transient(&error) => {
                    NatsError::Stream { name: streams.state.stream().to_owned(), reason: error.to_string() }
                }
                _ => NatsError::NoJetStream(error.to_string()),
            });
        }
        backoff.wait().await;
    }
}
