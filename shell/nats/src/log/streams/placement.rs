//! Spreads the streams' replicas and leaders over the core nodes.

use crate::api::{Api, ApiError};
use crate::log::Log;
use crate::log::format::names::Streams;
use crate::log::format::records::Generation;
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_REQUESTS: usize = 16;
const PAUSED_PREFIX: &str = "$MAST.paused.";

/// The server tag that places a stream on one specific core node.
pub fn tag(core: &str) -> String {
    format!("core:{core}")
}

/// Replaces the subjects in a stream's configuration with one that nobody publishes to.
pub fn pause(config: &mut Value) {
    let subject = format!("{PAUSED_PREFIX}{}", config["name"].as_str().unwrap_or_default());
    config["subjects"] = json!([subject]);
}

/// Whether a growing core node has paused the stream with this configuration.
pub fn is_paused(config: &Value) -> bool {
    config["subjects"][0].as_str().is_some_and(|subject| subject.starts_with(PAUSED_PREFIX))
}

/// Fails for a paused stream. An edge that updated it would resume it too early, or pause it again afterwards.
pub(in crate::log) fn check_not_paused(config: &Value) -> Result<(), ApiError> {
    if is_paused(config) {
        return Err(ApiError::retry("the first core has not finished handing its data to the new cores"));
    }
    Ok(())
}

/// The cores that hold a stream, its leader first. `None` unless all of them are current.
async fn cores_of(api: &Api) -> Option<Vec<String>> {
    settled_cores(&api.stream_request("STREAM.INFO", &Value::Null).await.ok()?)
}

/// The replicas in a stream's description, which lacks the leader's.
fn followers(info: &Value) -> &[Value] {
    info["cluster"]["replicas"].as_array().map_or(&[][..], Vec::as_slice)
}

/// A busy replica is rarely reported as current. It also counts if it was active within 2 s and lags by fewer than 1000
/// operations.
fn is_following(replica: &Value) -> bool {
    replica["offline"] != true
        && (replica["current"] == true
            || replica["active"].as_u64().is_some_and(|nanos| (1..2_000_000_000).contains(&nanos))
                && replica["lag"].as_u64() < Some(1000))
}

/// Whether a core node leads the described stream, or keeps up with its leader.
pub(crate) fn has_current_replica(info: &Value, core: &str) -> bool {
    info["cluster"]["leader"] == core
        || followers(info).iter().any(|replica| replica["name"] == core && is_following(replica))
}

fn settled_cores(info: &Value) -> Option<Vec<String>> {
    let replicas = followers(info);
    let settled = info["cluster"]["desired"].is_null()
        && info["config"]["num_replicas"] == replicas.len() + 1
        && replicas.iter().all(is_following);
    if !settled {
        return None;
    }
    let names =
        std::iter::once(&info["cluster"]["leader"]).chain(replicas.iter().map(|replica| &replica["name"]));
    names.map(|name| name.as_str().map(str::to_owned)).collect()
}

/// Polls until the stream's replicas are current and their core nodes satisfy `holds`.
async fn until(api: &Api, holds: impl Fn(&[String]) -> bool) -> Vec<String> {
    loop {
        match cores_of(api).await {
            Some(cores) if holds(&cores) => return cores,
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}

/// The next leader change: a stream and a follower that leads at least two streams fewer than the stream's leader. Each
/// element of `streams` lists a stream's core nodes, leader first.
fn next_election(streams: &[Vec<String>]) -> Option<(usize, &String)> {
    let led = |core: &String| streams.iter().filter(|cores| cores[0] == *core).count();
    let candidates =
        streams.iter().enumerate().flat_map(|(at, cores)| cores.iter().map(move |core| (at, core)));
    candidates
        .filter(|(at, core)| led(&streams[*at][0]) >= led(core) + 2)
        .max_by_key(|(at, core)| led(&streams[*at][0]) - led(core))
}

/// The next replica move as (stream, from, to), if one core node holds at least two more replicas than another.
fn next_move<'a>(streams: &'a [Vec<String>], cores: &'a [String]) -> Option<(usize, &'a String, &'a String)> {
    let held = |core: &&String| streams.iter().filter(|holders| holders.contains(core)).count();
    let from = cores.iter().max_by_key(held)?;
    let to = cores.iter().min_by_key(held)?;
    let at = streams.iter().position(|holders| holders.contains(from) && !holders.contains(to))?;
    (held(&from) >= held(&to) + 2).then_some((at, from, to))
}

/// Evens out the leaders of the partitions, if all their replicas are current.
pub(in crate::log) async fn spread_leaders(streams: &Streams, generation: Generation) {
    let apis: Vec<Api> = generation.partitions().map(|partition| streams.partition(partition)).collect();
    for _ in 1..apis.len() {
        let reads: Vec<_> = apis.iter().map(|api| until(api, |_| true)).collect();
        let Ok(placed) = timeout(ELECTION_TIMEOUT, join_all(reads)).await else { return };
        let Some((at, core)) = next_election(&placed) else { return };
        let requested = apis[at]
            .stream_request("STREAM.LEADER.STEPDOWN", &json!({ "placement": { "preferred": core } }))
            .await;
        if requested.is_err()
            || timeout(ELECTION_TIMEOUT, until(&apis[at], |cores| cores[0] == *core)).await.is_err()
        {
            return mast_base::warn!(
                stream = apis[at].stream(),
                core,
                "store: failed to move a leader; will retry later"
            );
        }
    }
}

/// Why a stream's replicas are not complete and current.
fn describe_unsettled(info: &Value) -> String {
    let replicas = followers(info);
    let behind = replicas.iter().filter(|replica| replica["current"] != true);
    let behind = Vec::from_iter(behind.filter_map(|replica| replica["name"].as_str()));
    if !info["cluster"]["leader"].is_string() {
        "it has no leader".to_owned()
    } else if behind.is_empty() {
        format!("it has {} of {}", replicas.len() + 1, info["config"]["num_replicas"])
    } else {
        format!("they are catching up on {}", behind.join(", "))
    }
}

impl Log {
    /// The buckets and all partitions, open or closed, with their descriptions. The state bucket is first, and the open
    /// partitions are last.
    async fn describe_all(&self) -> Result<Vec<(Api, Value)>, ApiError> {
        let partitions = self.catalog.layout.borrow().partitions();
        let apis = self.writes.all(partitions);
        let mut described = Vec::new();
        for apis in apis.chunks(CONCURRENT_REQUESTS) {
            let requests =
                Vec::from_iter(apis.iter().map(|api| api.stream_request("STREAM.INFO", &Value::Null)));
            for (api, info) in apis.iter().zip(join_all(requests).await) {
                described.push((api.clone(), info?));
            }
        }
        Ok(described)
    }

    /// Lowers the replica count of one stream that has more than `replicas`, and describes that. `None` if there is none. The
    /// state bucket goes first, because an edge that starts raises the other streams to its count.
    pub async fn lower_replicas(&self, replicas: u8) -> Result<Option<String>, ApiError> {
        for (api, mut info) in self.describe_all().await? {
            let mut config = info["config"].take();
            let current = config["num_replicas"].as_u64().unwrap_or(0);
            if current > u64::from(replicas) {
                check_not_paused(&config)?;
                config["num_replicas"] = json!(replicas);
                api.stream_request("STREAM.UPDATE", &config).await?;
                return Ok(Some(format!("lowering {} from {current} to {replicas} replicas", api.stream())));
            }
        }
        Ok(None)
    }

    /// Takes one step towards an even spread over `cores`, and describes it. `None` once the spread is even.
    pub async fn rebalance(&self, cores: &[String]) -> Result<Option<String>, ApiError> {
        let generation = self.commits.writers.generation();
        let apis = self.writes.all(generation.partitions());
        let mut placed = Vec::new();
        // Closed partitions are not moved, but they too must be complete before another core node may stop.
        for (api, info) in self.describe_all().await? {
            let Some(holders) = settled_cores(&info) else {
                let reason = describe_unsettled(&info);
                return Ok(Some(format!("waiting for the replicas of {}: {reason}", api.stream())));
            };
            if apis.iter().any(|open| open.stream() == api.stream()) {
                placed.push(holders);
            }
        }
        if placed.len() != apis.len() {
            return Ok(Some("waiting for the new partitions".to_owned()));
        }
        // Buckets and partitions carry different loads, so each kind is spread by itself.
        let buckets = apis.len() - usize::from(generation.count);
        for kind in [0..buckets, buckets..apis.len()] {
            if let Some((at, from, to)) = next_move(&placed[kind.clone()], cores) {
                let api = &apis[kind.start + at];
                api.stream_request("ACCOUNT.STREAM.MOVE.MAST", &json!({ "server": from, "tags": [tag(to)] }))
                    .await?;
                // The stream's description shows the move only after a moment.
                drop(timeout(ELECTION_TIMEOUT, until(api, |holders| holders.contains(to))).await);
                return Ok(Some(format!("moving a replica of {} from {from} to {to}", api.stream())));
            }
        }
        spread_leaders(&self.writes, generation).await;
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lagging_replica_is_not_current() {
        let replicas = json!([{ "name": "b", "current": true }, { "name": "c", "active": 5, "lag": 5000 }]);
        let info = json!({ "cluster": { "leader": "a", "replicas": replicas } });
        assert_eq!(
            ["a", "b", "c", "d"].map(|core| has_current_replica(&info, core)),
            [true, true, false, false]
        );
    }

    #[test]
    fn eight_partitions_spread_from_three_cores_to_five() {
        let cores = ["a", "b", "c", "d", "e"].map(String::from);
        let mut streams = vec![cores[..3].to_vec(); 8];
        while let Some((at, from, to)) = next_move(&streams.clone(), &cores) {
            streams[at].retain(|core| core != from);
            streams[at].push(to.clone());
        }
        while let Some((at, leader)) = next_election(&streams.clone()) {
            streams[at].sort_by_key(|core| core != leader);
        }
        for core in &cores {
            assert!((4..=5).contains(&streams.iter().filter(|holders| holders.contains(core)).count()));
            assert!(
                (1..=2).contains(&streams.iter().filter(|holders| holders[0] == *core).count()),
                "{streams:?}"
            );
        }
    }
}
