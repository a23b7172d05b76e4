//! The hold that lets one single node at a time move its data into the cluster, and keeps edges from starting meanwhile.
//!
//! It is a key of the state bucket, which changes only by compare-and-set and outlasts the moving node. No key can exist from a
//! bucket's first moment, so a bucket that is created for a move has the hold in its metadata until that key is first written.

use super::setup;
use crate::NatsOptions;
use crate::api::{Api, ApiError};
use crate::log::LogSettings;
use crate::log::format::names::Streams;
use crate::log::streams::batch::{Put, is_conflict, send};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub(super) const METADATA_KEY: &str = "mast.moving";
const CONTROL_KEY: &str = "move";

/// An unfinished move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// Tells this move from any other.
    pub id: String,
    /// The name of the moving node.
    pub node: String,
    /// The store was found unused under this hold, so whatever it has now comes from the move.
    pub is_copying: bool,
}

/// The version of the hold that was read, on which a change is conditional.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revision(u64);

/// The state of a cluster's store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    Missing,
    Held(Hold, Revision),
    Open(Revision),
}

async fn find(streams: &Streams) -> Result<Found, ApiError> {
    let Some(info) = setup::info(&streams.state).await? else { return Ok(Found::Missing) };
    let request = json!({ "last_by_subj": streams.names.control(CONTROL_KEY) });
    let stored = streams.state.get_from_leader(&request).await?;
    let revision = Revision(stored.as_ref().map_or(0, |stored| stored.seq));
    let text = match &stored {
        Some(stored) => &stored.body[..],
        None => info["config"]["metadata"][METADATA_KEY].as_str().unwrap_or_default().as_bytes(),
    };
    if text.is_empty() {
        return Ok(Found::Open(revision));
    }
    Ok(Found::Held(serde_json::from_slice(text).map_err(ApiError::local)?, revision))
}

/// Returns `None` if the key has changed since `seen`.
async fn replace(streams: &Streams, seen: Revision, text: String) -> Result<Option<Revision>, ApiError> {
    let put = Put::new(streams.names.control(CONTROL_KEY), text).after(seen.0);
    match send(&streams.state, &[put]).await {
        Ok(sequence) => Ok(Some(Revision(sequence))),
        Err(error) if is_conflict(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Removes the hold, if there is one that `is_meant`. It makes one attempt, and can be repeated.
pub(in crate::log) async fn release(
    streams: &Streams,
    is_meant: impl Fn(&Hold) -> bool,
) -> Result<(), ApiError> {
    if let Found::Held(hold, revision) = find(streams).await? {
        if !is_meant(&hold) {
            return Ok(());
        }
        if replace(streams, revision, String::new()).await?.is_none() {
            return Err(ApiError::retry("the hold has just changed"));
        }
    }
    let Some(mut info) = setup::info(&streams.state).await? else { return Ok(()) };
    let mut config = info["config"].take();
    let Value::Object(metadata) = &mut config["metadata"] else { return Ok(()) };
    if metadata.remove(METADATA_KEY).is_some() {
        streams.state.stream_request("STREAM.UPDATE", &config).await?;
    }
    Ok(())
}

/// Reads and changes the hold of one cluster. Each call makes one attempt, and can be repeated.
pub struct Holds {
    streams: Streams,
    options: NatsOptions,
}

impl Holds {
    #[must_use]
    pub fn new(api: &Api, options: NatsOptions) -> Holds {
        Holds { streams: Streams::new(api, &options), options }
    }

    /// # Errors
    /// JetStream did not respond.
    pub async fn find(&self) -> Result<Found, ApiError> {
        let found = find(&self.streams).await?;
        let format_1 = self.streams.state.for_stream(self.options.stream());
        if found == Found::Missing && setup::info(&format_1).await?.is_some() {
            return Ok(Found::Open(Revision(0)));
        }
        Ok(found)
    }

    /// Creates the state bucket with the hold. A bucket that exists stays as it is.
    ///
    /// # Errors
    /// JetStream did not respond, or has too few servers for the replicas.
    pub async fn create(&self, hold: &Hold, settings: &LogSettings) -> Result<(), ApiError> {
        let text = json!(hold).to_string();
        setup::create_held_bucket(&self.streams, &self.options, settings.supported_level(), &text).await
    }

    /// Stores the hold. Returns `None` if it has changed since `seen`, which an attempt whose response was lost also causes.
    ///
    /// # Errors
    /// JetStream did not respond.
    pub async fn take(&self, hold: &Hold, seen: Revision) -> Result<Option<Revision>, ApiError> {
        replace(&self.streams, seen, json!(hold).to_string()).await
    }

    /// Removes the hold, if it is that of the move `id`.
    ///
    /// # Errors
    /// JetStream did not respond.
    pub async fn release(&self, id: &str) -> Result<(), ApiError> {
        release(&self.streams, |hold| hold.id == id).await
    }
}
