//! The empty sealed stream that has the name of format level 1's single stream. It keeps edges of that level from starting.

use super::setup::{self, NOT_FOUND};
use crate::NatsOptions;
use crate::api::{Api, ApiError};
use crate::cluster_record::{self, SINGLE_STREAM};
use serde_json::{Value, json};

/// The level in the stream's metadata, which all releases since level 2 expect there.
const LEVEL: u64 = 2;
/// The kinds of subjects that level 1 used.
const KINDS: [&str; 8] = ["log", "spill", "ret", "pub", "key", "fence", "lane", "usage"];

// JetStream's general errors, which include those of a stream's files.
const CREATE_FAILED: u64 = 10049;
const DELETE_FAILED: u64 = 10050;
const UPDATE_FAILED: u64 = 10069;

pub(super) async fn seal(api: &Api, mut config: Value) -> Result<(), ApiError> {
    if config["sealed"] == true {
        return Ok(());
    }
    // Sealing implies the other settings, and another edge may have sealed it meanwhile.
    for setting in ["sealed", "deny_delete", "deny_purge"] {
        config[setting] = json!(true);
    }
    config["allow_rollup_hdrs"] = json!(false);
    api.stream_request("STREAM.UPDATE", &config).await.map(drop)
}

/// Creates the placeholder, in place of a stream that has been migrated. The buckets must be complete.
pub(super) async fn ensure(api: &Api, options: &NatsOptions) -> Result<(), ApiError> {
    match replace(api, options).await {
        // JetStream has no conditional deletion, so another edge may delete the stream during any of these requests.
        Err(error @ ApiError::Refused { code: CREATE_FAILED | DELETE_FAILED | UPDATE_FAILED, .. }) => {
            mast_base::warn!(%error, "store: failed to replace the stream of format 1; retrying");
            Err(ApiError::retry(&format!("stream {}: {error}", api.stream())))
        }
        result => result,
    }
}

async fn replace(api: &Api, options: &NatsOptions) -> Result<(), ApiError> {
    if let Some(mut info) = setup::info(api).await? {
        if cluster_record::level(&info["config"]) > SINGLE_STREAM {
            return seal(api, info["config"].take()).await;
        }
        if info["config"]["sealed"] != true {
            mast_base::error!(
                stream = api.stream(),
                "store: an edge of the previous version has created a separate store; stop that edge and delete the stream"
            );
            return Ok(());
        }
        match api.stream_request("STREAM.DELETE", &Value::Null).await {
            Ok(_) | Err(ApiError::Refused { code: NOT_FOUND, .. }) => {}
            Err(error) => return Err(error),
        }
    }
    let subjects = KINDS.map(|kind| format!("{}.{kind}.0.>", options.root));
    let initial = json!({ "subjects": subjects, "num_replicas": options.replicas, "metadata": { "mast.format": LEVEL.to_string() } });
    seal(api, setup::ensure(api, &json!({}), initial, 1024).await?).await
}
