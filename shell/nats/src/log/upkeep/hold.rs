//! The hold that keeps edges from starting while a single node's data moves into the cluster.
//!
//! It is in the state bucket's metadata, so that a new store has it from its first moment, and it outlasts the moving node.

use super::setup;
use crate::NatsOptions;
use crate::api::{Api, ApiError};
use crate::log::LogSettings;
use crate::log::format::names::Streams;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub(crate) const KEY: &str = "mast.moving";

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

/// The state of a cluster's store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    Missing,
    Held(Hold),
    Open,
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

    async fn config(&self) -> Result<Option<Value>, ApiError> {
        Ok(setup::info(&self.streams.state).await?.map(|mut info| info["config"].take()))
    }

    /// # Errors
    /// JetStream did not respond.
    pub async fn find(&self) -> Result<Found, ApiError> {
        let Some(config) = self.config().await? else {
            let format_1 = setup::info(&self.streams.state.for_stream(self.options.stream())).await?;
            return Ok(if format_1.is_some() { Found::Open } else { Found::Missing });
        };
        match config["metadata"][KEY].as_str() {
            Some(text) => serde_json::from_str(text).map(Found::Held).map_err(ApiError::local),
            None => Ok(Found::Open),
        }
    }

    /// Stores the hold, and creates the buckets if they are missing.
    ///
    /// # Errors
    /// JetStream did not respond, or has too few servers for the replicas.
    pub async fn set(&self, hold: &Hold, settings: &LogSettings) -> Result<(), ApiError> {
        let text = json!(hold).to_string();
        setup::create_buckets(&self.streams, &self.options, settings.supported_level(), 0, Some(&text)).await
    }

    /// Removes the hold, if it is that of the move `id`.
    ///
    /// # Errors
    /// JetStream did not respond.
    pub async fn release(&self, id: &str) -> Result<(), ApiError> {
        let Some(mut config) = self.config().await? else { return Ok(()) };
        let text = config["metadata"].as_object_mut().and_then(|metadata| metadata.remove(KEY));
        let hold = text.and_then(|text| serde_json::from_str::<Hold>(text.as_str()?).ok());
        if hold.is_some_and(|hold| hold.id == id) {
            self.streams.state.stream_request("STREAM.UPDATE", &config).await?;
        }
        Ok(())
    }
}
