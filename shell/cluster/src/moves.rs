//! Chooses the single node whose data moves into a new cluster, and keeps edges from serving an empty store meanwhile.
//!
//! Until the store exists, the core nodes say whether they have data to move. The one with the highest [`Precedence`] then creates
//! the store with a [`Hold`], and removes that once the data is complete.

use crate::gather::gather;
use crate::{Link, REQUEST_TIMEOUT};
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
use std::io;
use std::path::Path;
use tokio::task::JoinHandle;

/// The file that holds a data directory's [`Mark`].
pub const MARK_FILE: &str = "moving";
const SUBJECT: &str = "mast.core.moving";

/// Which of several stores the operator has meant. The greatest moves, and an earlier field counts first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Precedence {
    pub has_data: bool,
    /// The operator has run `mast cluster init` on this node.
    pub is_init: bool,
    /// The size of its backup.
    pub bytes: u64,
}

/// Says that a data directory's store is to move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub id: String,
    /// The node measures its store before it starts its server.
    pub precedence: Precedence,
}

impl Mark {
    /// `None` if the directory is not marked.
    ///
    /// # Errors
    /// The file is unreadable or damaged.
    pub fn read(data_dir: &Path) -> io::Result<Option<Mark>> {
        let path = data_dir.join(MARK_FILE);
        if !path.exists() {
            return Ok(None);
        }
        let text = mast_base::user_file::Limit::SMALL.read_text(&path)?;
        // Release 0.1.5 wrote only the ID.
        let mark = serde_json::from_str(&text)
            .unwrap_or_else(|_| Mark { id: text.trim().to_owned(), precedence: Precedence::default() });
        if mark.id.is_empty() || !mark.id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            let path = path.display();
            return Err(io::Error::other(format!(
                "{path} is damaged; delete it, and repeat `mast cluster join`"
            )));
        }
        Ok(Some(mark))
    }
}

/// A core node's response on [`SUBJECT`].
#[derive(Serialize, Deserialize)]
struct Report {
    name: String,
    is_moving: bool,
    #[serde(default)]
    precedence: Precedence,
    /// The number of core nodes that it lists.
    cores: usize,
}

/// Tells other nodes whether this core node has data to move.
pub(crate) async fn answer(client: Client, config: &Config) -> Result<JoinHandle<()>, String> {
    let mut requests = client.subscribe(SUBJECT).await.map_err(|error| error.to_string())?;
    let found = Mark::read(&config.data_dir).map_err(|error| error.to_string())?;
    let mark = config.data_dir.join(MARK_FILE);
    let mut report = Report {
        name: config.node_name.clone(),
        is_moving: found.is_some(),
        precedence: found.map(|mark| mark.precedence).unwrap_or_default(),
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

/// The responses of the core nodes, by name.
pub struct Census {
    reports: BTreeMap<String, Report>,
    replicas: usize,
}

impl Census {
    /// The core node whose store is the first to move.
    fn mover(&self) -> Option<&Report> {
        // Of equals, this is the last by name.
        self.reports.values().filter(|report| report.is_moving).max_by_key(|report| report.precedence)
    }

    /// The core node whose store moves instead of that of the node `name`.
    pub fn rival(&self, name: &str, precedence: Precedence) -> Option<&str> {
        let mover = self.mover()?;
        let is_ahead = mover.precedence.cmp(&precedence).then(mover.name.as_str().cmp(name)).is_gt();
        is_ahead.then_some(&mover.name)
    }

    /// Checks that all core nodes have responded.
    ///
    /// # Errors
    /// What a node has to wait for.
    pub fn check_complete(&self) -> Result<(), String> {
        // One listed name can stand for several nodes.
        let expected = self.reports.values().map(|report| report.cores).fold(self.replicas, usize::max);
        let running = self.reports.len();
        if running < expected {
            return Err(format!(
                "a new cluster needs all its core nodes once, because any may bring data: {running} of {expected} are running"
            ));
        }
        Ok(())
    }

    /// Checks that an edge may create an empty store.
    fn check_no_mover(&self) -> Result<(), String> {
        match self.mover() {
            Some(mover) => Err(format!("{} is about to move its data into the cluster", mover.name)),
            None => self.check_complete(),
        }
    }
}

/// Says what a node waits for while the store has this hold.
pub fn describe_hold(hold: &Hold) -> String {
    format!(
        "{} is moving its data into the cluster. If it has stopped, start it again; if it is lost, run \
         `mast restore --force` with a whole backup",
        hold.node
    )
}

/// A starting node's view of a move.
pub struct Gate {
    pub holds: Holds,
    client: mast_nats::Connection,
    replicas: u8,
}

impl Gate {
    /// # Errors
    /// The link's server does not respond.
    pub async fn connect(link: &Link, options: NatsOptions) -> Result<Gate, String> {
        let client = link.connect().await?;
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
            Ok(Found::Missing) if asks_cores => self.ask_cores().await.check_no_mover(),
            Ok(Found::Missing | Found::Open(_)) => Ok(()),
            Ok(Found::Held(hold, _)) => Err(describe_hold(&hold)),
            Err(error) => Err(format!("the state bucket is not responding ({error})")),
        }
    }

    /// Asks the core nodes whether they bring data.
    pub async fn ask_cores(&self) -> Census {
        let mut census = Census { reports: BTreeMap::new(), replicas: self.replicas.into() };
        let is_enough = |report: Report| {
            census.reports.insert(report.name.clone(), report);
            census.check_complete().is_ok()
        };
        gather(&self.client, SUBJECT.to_owned(), REQUEST_TIMEOUT, is_enough).await;
        census
    }
}
