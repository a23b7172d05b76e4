//! Keeps edges from serving an empty store while a single node's data is on its way into the cluster.
//!
//! Until the store exists, the core nodes say whether they have data to move. The moving node then creates the store with a
//! [`Hold`], and removes that once the data is complete.

use crate::gather::gather;
use crate::{Link, REQUEST_TIMEOUT, connect};
use async_nats::Client;
use futures_util::StreamExt;
use mast_base::task;
use mast_config::Config;
use mast_nats::NatsOptions;
use mast_nats::api::Api;
use mast_nats::log::upkeep::hold::{Found, Hold, Holds};
use mast_nats::timeout::AdaptiveTimeout;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use tokio::task::JoinHandle;

/// The file that marks a data directory whose store is to move. It holds the move's ID.
pub const MARK_FILE: &str = "moving";
const SUBJECT: &str = "mast.core.moving";

/// A core node's response on [`SUBJECT`].
#[derive(Serialize, Deserialize)]
struct Report {
    name: String,
    is_moving: bool,
    /// The number of core nodes that it lists.
    cores: usize,
}

/// Tells edges whether this core node has data to move.
pub(crate) async fn answer(client: Client, config: &Config) -> Result<JoinHandle<()>, String> {
    let mut requests = client.subscribe(SUBJECT).await.map_err(|error| error.to_string())?;
    let mark = config.data_dir.join(MARK_FILE);
    let mut report = Report {
        name: config.node_name.clone(),
        is_moving: mark.exists(),
        cores: config.cluster.cores.len(),
    };
    Ok(task::spawn(async move {
        while let Some(request) = requests.next().await {
            let Some(reply) = request.reply else { continue };
            report.is_moving = report.is_moving && mark.exists();
            let response = serde_json::json!(report).to_string();
            // The edge asks again.
            client.publish(reply, response.into()).await.unwrap_or_default();
        }
    }))
}

/// The responses so far, by name.
struct Census {
    reports: BTreeMap<String, Report>,
    replicas: usize,
}

impl Census {
    fn mover(&self) -> Option<&str> {
        self.reports.values().find(|report| report.is_moving).map(|report| report.name.as_str())
    }

    /// Why the store must not be created yet.
    fn objection(&self) -> Option<String> {
        if let Some(node) = self.mover() {
            return Some(format!("{node} is about to move its data into the cluster"));
        }
        // One listed name can stand for several nodes.
        let expected = self.reports.values().map(|report| report.cores).fold(self.replicas, usize::max);
        let running = self.reports.len();
        (running < expected).then(|| {
            format!("a new cluster needs all its core nodes once, because any may bring data: {running} of {expected} are running")
        })
    }
}

/// A starting node's view of a move.
pub struct Gate {
    pub holds: Holds,
    client: Client,
    replicas: u8,
}

impl Gate {
    /// # Errors
    /// The link's server does not respond.
    pub async fn connect(link: &Link, options: NatsOptions) -> Result<Gate, String> {
        let client = connect(&link.servers, link.login.as_ref()).await?;
        let api =
            Api::new(client.clone(), link.domain.as_deref(), "", AdaptiveTimeout::fixed(REQUEST_TIMEOUT));
        Ok(Gate { holds: Holds::new(&api, options), client, replicas: link.replicas })
    }

    /// Checks that an edge may open the store. With `asks_cores`, it may create one only if no core node brings data.
    ///
    /// # Errors
    /// What the edge has to wait for.
    pub async fn check(&self, asks_cores: bool) -> Result<(), String> {
        match self.holds.find().await {
            Ok(Found::Missing) if asks_cores => self.ask_cores().await.objection().map_or(Ok(()), Err),
            Ok(Found::Missing | Found::Open) => Ok(()),
            Ok(Found::Held(Hold { node, .. })) => Err(format!(
                "{node} is moving its data into the cluster. If it has stopped, start it again; if it is lost, run \
                 `mast restore --force` with a whole backup"
            )),
            Err(error) => Err(format!("the state bucket is not responding ({error})")),
        }
    }

    async fn ask_cores(&self) -> Census {
        let mut census = Census { reports: BTreeMap::new(), replicas: self.replicas.into() };
        let is_enough = |report: Report| {
            census.reports.insert(report.name.clone(), report);
            census.mover().is_some() || census.objection().is_none()
        };
        gather(&self.client, SUBJECT.to_owned(), REQUEST_TIMEOUT, is_enough).await;
        census
    }
}
