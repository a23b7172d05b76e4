//! Access to a store that cannot be opened yet, for the migration of earlier releases' data.

use super::{placeholder, setup};
use crate::api::{Api, ApiError};
use crate::cluster_record::{self, OLDEST};
use crate::link::Link;
use crate::log::LogSettings;
use crate::log::format::names::Streams;
use crate::log::format::records::{Report, parse};
use crate::log::streams::batch::Put;
use crate::log::streams::scan::latest;
use crate::log::trim::readers;
use crate::wire::Stored;
use crate::{NatsError, NatsOptions, open};
use serde_json::Value;
use std::time::Duration;

/// An edge's entry among the log's readers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    pub edge: String,
    /// It changes with each renewal.
    pub revision: u64,
}

impl Registration {
    /// An edge that has not renewed for this long has stopped reading the log.
    pub const EXPIRY: Duration = readers::EXPIRY;

    /// `None` unless this key of the state bucket is that of an edge which has not stopped, and does not support [`OLDEST`].
    pub(crate) fn of_older_edge(stored: &Stored) -> Option<Registration> {
        let edge = stored.subject.splitn(3, '.').nth(2)?.strip_prefix("cluster._sys.reader.")?;
        let report = parse::<Report>(stored)?;
        let is_older = !report.stopped && report.level < OLDEST;
        is_older.then(|| Registration { edge: edge.to_owned(), revision: stored.seq })
    }
}

/// A connection to a cluster's streams, which may be missing or incomplete.
pub struct Unopened {
    pub(super) streams: Streams,
    pub(super) options: NatsOptions,
    pub(super) settings: LogSettings,
}

impl Unopened {
    /// # Errors
    /// No server can be reached.
    pub async fn connect(options: &NatsOptions, settings: &LogSettings) -> Result<Unopened, NatsError> {
        let (api, _) = open::connect_both(options).await?;
        let link = Link::start(&api, options).await;
        let streams = Streams::new(&api.over(link), options);
        Ok(Unopened { streams, options: options.clone(), settings: settings.clone() })
    }

    #[must_use]
    pub const fn options(&self) -> &NatsOptions {
        &self.options
    }

    #[must_use]
    pub const fn settings(&self) -> &LogSettings {
        &self.settings
    }

    /// Repeats `step` after conflicts with other edges, and for a while if the servers are starting.
    pub async fn retry<F: Future<Output = Result<(), ApiError>>>(
        &self,
        step: impl Fn() -> F,
    ) -> Result<(), NatsError> {
        setup::retry_at_start(&self.streams, &self.options, step).await
    }

    /// Whether the buckets hold all of the cluster's data.
    pub async fn is_complete(&self) -> Result<bool, ApiError> {
        Ok(setup::layout(&self.streams).await?.is_some())
    }

    /// Abandons `step` once the store is complete, because another edge then deletes the stream that it reads.
    pub async fn unless_complete<T>(
        &self,
        step: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let complete = async {
            loop {
                tokio::time::sleep(Duration::from_secs(1)).await;
                if self.is_complete().await == Ok(true) {
                    return Err(ApiError::retry("another edge has completed the migration"));
                }
            }
        };
        tokio::select! { result = step => result, result = complete => result }
    }

    /// The revision at which the state bucket began; `None` if it does not exist.
    pub async fn first_revision(&self) -> Result<Option<u64>, ApiError> {
        let info = setup::info(&self.streams.state).await?;
        Ok(info.map(|info| info["config"]["first_seq"].as_u64().unwrap_or(1)))
    }

    /// Raises the buckets to `level`, and returns their previous one. `None` if they do not exist, or are not below it.
    pub async fn raise_level(&self, level: u64) -> Result<Option<u64>, ApiError> {
        let Some(mut info) = setup::info(&self.streams.state).await? else { return Ok(None) };
        let mut config = info["config"].take();
        let previous = cluster_record::level(&config);
        if previous >= level {
            return Ok(None);
        }
        cluster_record::set_level(&mut config["metadata"], level);
        self.streams.state.stream_request("STREAM.UPDATE", &config).await?;
        Ok(Some(previous))
    }

    /// The registrations of the edges that have not stopped, and do not support [`OLDEST`].
    pub async fn older_edges(&self) -> Result<Vec<Registration>, ApiError> {
        // Edges register only with a complete store.
        if !self.is_complete().await? {
            return Ok(Vec::new());
        }
        let Streams { state, names, .. } = &self.streams;
        let revision =
            setup::info(state).await?.and_then(|info| info["state"]["last_seq"].as_u64()).unwrap_or(0);
        let reports = latest(state, &[names.reader("*")], &names.control("layout"), revision).await?;
        Ok(reports.values().filter_map(Registration::of_older_edge).collect())
    }

    /// Deletes a registration. Fails with a conflict if it has been renewed.
    pub async fn remove(&self, registration: &Registration) -> Result<(), ApiError> {
        let deletion = Put::delete(self.streams.names.reader(&registration.edge));
        deletion.after(registration.revision).store(&self.streams.state).await.map(drop)
    }

    /// The stream of level 1, or its placeholder.
    #[must_use]
    pub fn single_stream(&self) -> Api {
        self.streams.state.for_stream(self.options.stream())
    }

    /// JetStream's description of that stream; `None` if it does not exist.
    pub async fn single_stream_info(&self) -> Result<Option<Value>, ApiError> {
        setup::info(&self.single_stream()).await
    }

    /// Makes that stream, which has `config`, read-only for good.
    pub async fn seal_single_stream(&self, config: Value) -> Result<(), ApiError> {
        placeholder::seal(&self.single_stream(), config).await
    }
}
