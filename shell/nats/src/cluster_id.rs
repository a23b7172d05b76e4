//! The ID that tells a cluster's data from that of another cluster, stored in the state bucket's metadata.
//!
//! Metadata cannot be written conditionally. The ID is therefore derived from the bucket's creation time, so that edges which
//! assign it at once agree. Each replica has the metadata on disk, where a core node reads it before it joins.

use crate::api::{Api, ApiError};
use crate::log::upkeep::setup;
use aws_lc_rs::digest;
use serde_json::{Value, json};

const ID_KEY: &str = "mast.id";
const RESTORED_KEY: &str = "mast.restored";
const NAMING_KEY: &str = "mast.connector_naming";
const ID_BYTES: usize = 8;

/// The ID in the state bucket's configuration. `None` until an edge of this version has joined.
pub fn of(config: &Value) -> Option<&str> {
    config["metadata"][ID_KEY].as_str()
}

async fn set(state: &Api, mut config: Value, key: &str, value: String) -> Result<(), ApiError> {
    config["metadata"][key] = json!(value);
    state.stream_request("STREAM.UPDATE", &config).await.map(drop)
}

/// The ID for a state bucket with this description, if it has none.
fn derive(info: &Value) -> String {
    let hash = digest::digest(&digest::SHA256, info["created"].to_string().as_bytes());
    hash.as_ref()[..ID_BYTES].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Gives the cluster an ID, unless it has one.
pub(crate) async fn assign(state: &Api) -> Result<(), ApiError> {
    let mut info = state.stream_request("STREAM.INFO", &Value::Null).await?;
    if of(&info["config"]).is_some() {
        return Ok(());
    }
    let id = derive(&info);
    set(state, info["config"].take(), ID_KEY, id).await
}

/// Notes that a whole backup was restored, which lets the edges of a lost cluster at the same addresses join this one.
pub(crate) async fn mark_restored(state: &Api) -> Result<(), ApiError> {
    let config = state.stream_request("STREAM.INFO", &Value::Null).await?["config"].take();
    set(state, config, RESTORED_KEY, true.to_string()).await
}

/// How the single node from which the data came named its connectors at their targets.
pub(crate) fn connector_naming(config: &Value) -> Option<&str> {
    config["metadata"][NAMING_KEY].as_str().filter(|naming| !naming.is_empty())
}

pub(crate) async fn set_connector_naming(state: &Api, naming: Option<&str>) -> Result<(), ApiError> {
    let config = state.stream_request("STREAM.INFO", &Value::Null).await?["config"].take();
    if connector_naming(&config) == naming {
        return Ok(());
    }
    set(state, config, NAMING_KEY, naming.unwrap_or_default().to_owned()).await
}

/// The cluster to which an edge has belonged.
#[derive(Clone, Debug)]
pub struct Expected {
    pub id: String,
    /// The edge looks for it only where it has last found it.
    pub is_at_former_addresses: bool,
}

/// Why an edge that has belonged to a cluster may not open a store.
#[derive(Debug, thiserror::Error)]
pub enum Mismatch {
    #[error("JetStream has none of its data")]
    NoData,
    #[error("JetStream has the data of cluster {0}")]
    OtherCluster(String),
    #[error("JetStream has the data of cluster {0}, which was restored from a backup and may be a copy")]
    Copy(String),
}

/// Compares the store with that of the cluster `expected`. It creates nothing.
///
/// A trial restore has the same data as a rebuilt cluster. Only the latter takes the lost cluster's addresses.
///
/// # Errors
/// JetStream did not respond.
pub async fn compare(state: &Api, expected: &Expected) -> Result<Option<Mismatch>, ApiError> {
    let Some(info) = setup::info(state).await? else { return Ok(Some(Mismatch::NoData)) };
    let config = &info["config"];
    // A rollback, or an update by an older edge, can remove the ID.
    let found = of(config).map_or_else(|| derive(&info), str::to_owned);
    Ok(if found == expected.id {
        None
    } else if config["metadata"][RESTORED_KEY] != "true" {
        Some(Mismatch::OtherCluster(found))
    } else if expected.is_at_former_addresses {
        None
    } else {
        Some(Mismatch::Copy(found))
    })
}
