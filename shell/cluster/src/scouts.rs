//! Moves an edge to another core node when nothing can be stored through its home.
//!
//! The edge first tries every core node through a *scout*, a temporary leaf node. It moves only if another node works and its own
//! does not, so elections, a lost quorum and a slow link leave it where it is.

use crate::{INFO_SUBJECT, REQUEST_TIMEOUT};
use futures_util::future::join_all;
use mast_base::entropy::entropy;
use mast_config::Config;
use mast_nats::api::Api;
use mast_nats::leaf::{Leaf, LeafSettings};
use mast_nats::timeout::AdaptiveTimeout;
use mast_nats::{Connection, Transport as _};
use mast_obs::health::Health;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A new cluster takes this long to elect its leaders.
const START_DELAY: Duration = Duration::from_secs(10);
/// How long the scouts run, and the pause after a search.
const SEARCH_TIME: Duration = Duration::from_secs(60);
const SEARCH_PAUSE: Duration = Duration::from_secs(5);
/// A leader that has not heard a majority for this long cannot commit, though it may not have stepped down yet.
const MAX_SILENCE_NANOS: u64 = 2_500_000_000;

/// JetStream, as one leaf node sees it.
struct Probe {
    api: Api,
}

impl Probe {
    fn new(leaf: &Arc<Leaf>, config: &Config) -> Probe {
        let connection = Connection::Transport(Arc::clone(leaf) as _);
        Probe {
            api: Api::new(
                connection,
                Some(&config.cluster.name),
                "",
                AdaptiveTimeout::fixed(REQUEST_TIMEOUT),
            ),
        }
    }

    async fn has_quorum(&self, stream: &str) -> bool {
        let Ok(info) = self.api.request(&format!("STREAM.INFO.{stream}"), &Value::Null).await else {
            return false;
        };
        let followers = info["cluster"]["replicas"].as_array().map_or(&[][..], Vec::as_slice);
        let active = followers.iter().filter(|follower| {
            follower["active"].as_u64().is_some_and(|nanos| (1..MAX_SILENCE_NANOS).contains(&nanos))
        });
        info["cluster"]["leader"].is_string() && 2 * (active.count() + 1) > followers.len() + 1
    }

    /// Whether the leaders of JetStream and of all streams respond, and have their followers.
    async fn can_commit(&self) -> bool {
        let Ok(list) = self.api.request("STREAM.NAMES", &Value::Null).await else { return false };
        let names = list["streams"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let checks = Vec::from_iter(names.map(|name| self.has_quorum(name)));
        !join_all(checks).await.contains(&false)
    }

    /// The leaf node's home, if commits succeed through it.
    async fn working_core(&self) -> Option<String> {
        if self.can_commit().await { self.api.client.home() } else { None }
    }
}

/// The core nodes that work while the edge's own does not, twice in a row. Empty once the edge can commit.
async fn better_cores(own: &Probe, scouts: &[Probe]) -> Vec<String> {
    let mut previous = Vec::new();
    loop {
        let next = Instant::now() + CHECK_INTERVAL;
        let checks = Vec::from_iter(scouts.iter().map(Probe::working_core));
        let (working, can_commit) = tokio::join!(join_all(checks), own.can_commit());
        if can_commit {
            return Vec::new();
        }
        let home = own.api.client.home();
        let is_at_fault = home.is_some() && !working.contains(&home);
        let better = if is_at_fault { working.into_iter().flatten().collect() } else { Vec::new() };
        previous.retain(|core| better.contains(core));
        if !previous.is_empty() {
            return previous;
        }
        previous = better;
        tokio::time::sleep_until(next).await;
    }
}

async fn find_better_core(leaf: &Leaf, own: &Probe, config: &Config) -> std::io::Result<Option<String>> {
    let mut scouts = Vec::new();
    for address in config.cluster.leaf_addresses() {
        scouts.push(Leaf::start(LeafSettings { addresses: vec![address], ..leaf.settings().clone() })?);
    }
    let probes = Vec::from_iter(scouts.iter().map(|scout| Probe::new(&scout.leaf, config)));
    let better = timeout(SEARCH_TIME, better_cores(own, &probes)).await.unwrap_or_default();
    let random = entropy()? as usize;
    Ok(better.get(random % better.len().max(1)).cloned())
}

/// Looks for a better core node whenever the edge is not ready.
pub(crate) async fn watch(leaf: Arc<Leaf>, config: Config, health: Health) {
    if config.cluster.join.len() < 2 {
        return;
    }
    let started = Instant::now();
    while !health.is_ready() && started.elapsed() < START_DELAY {
        sleep(CHECK_INTERVAL).await;
    }
    let own = Probe::new(&leaf, &config);
    loop {
        sleep(2 * CHECK_INTERVAL).await;
        if health.is_ready() {
            continue;
        }
        // Scouts would only burden a link that is down or clogged.
        let info = own.api.publish(INFO_SUBJECT.to_owned(), Default::default(), Default::default());
        let (Ok(_), false) = tokio::join!(info, own.can_commit()) else { continue };
        match find_better_core(&leaf, &own, &config).await {
            Ok(Some(to)) => {
                let from = leaf.home().unwrap_or_default();
                mast_base::warn!(
                    from,
                    to,
                    "nothing can be stored through this edge's core node; moving to another"
                );
                leaf.set_next_home(Some(to));
            }
            Ok(None) => {}
            Err(error) => mast_base::warn!(%error, "failed to try the other core nodes"),
        }
        sleep(SEARCH_PAUSE).await;
        leaf.set_next_home(None);
    }
}
