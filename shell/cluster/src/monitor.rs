//! Monitors JetStream through a core's own server. The result feeds `/readyz`, the metrics and the responses to joining
//! edges.

mod core_names;

pub use self::core_names::peer_id_of;

use self::core_names::CoreNames;
use super::catch_up::CatchUp;
use super::members::Part;
use super::process::Server;
use super::status::{NodeHealth, NodeState, NodeStatus, NodeView, Report, health_of};
use super::{INFO_SUBJECT, REQUEST_TIMEOUT};
use async_nats::{Client, HeaderMap};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use mast_base::model::problem::Problem;
use mast_config::Cluster;
use mast_nats::api::{Api, ApiError};
use mast_nats::timeout::AdaptiveTimeout;
use mast_obs::health::Component;
use mast_obs::{Health, Metrics};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::Instant;

const STANDBY: &str = "this core node stores nothing until its disk and replicas are verified";
const SURPLUS: &str = "cores count toward the quorum";
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A core that has been silent for longer is considered offline. JetStream exchanges heartbeats every second, and marks
/// a core `offline` at once after a graceful stop, but only after minutes if it was killed.
const OFFLINE_AFTER: Duration = Duration::from_secs(10);

/// The cores that this one has not heard from since it became the leader, by peer id, with the time when that was first
/// noticed. JetStream reports an idle time of 0 for these, for example for the previous leader after it died.
type SilentSince = HashMap<String, Instant>;

/// JetStream's error code when another membership change is in progress.
const MEMBERSHIP_CHANGE_IN_PROGRESS: u64 = 10202;

/// A core that counts toward JetStream's quorum but is not running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OfflineCore {
    /// Its server name. Empty if it has not been seen since the other cores started.
    pub name: String,
    /// Its JetStream peer id.
    pub peer: String,
}

impl OfflineCore {
    fn read(replica: &Value, silent_since: &mut SilentSince, now: Instant) -> Option<OfflineCore> {
        let text = |key: &str| replica[key].as_str().unwrap_or_default().to_owned();
        let name = Some(text("name")).filter(|name| !name.contains(' ')).unwrap_or_default();
        let peer = text("peer");
        let silence = match replica["active"].as_u64() {
            Some(0) => now.duration_since(*silent_since.entry(peer.clone()).or_insert(now)),
            Some(nanoseconds) => {
                silent_since.remove(&peer);
                Duration::from_nanos(nanoseconds)
            }
            None => Duration::ZERO,
        };
        (replica["offline"] == true || silence > OFFLINE_AFTER).then_some(OfflineCore { name, peer })
    }

    /// The name to show to operators.
    fn display_name(&self) -> &str {
        if self.name.is_empty() { &self.peer } else { &self.name }
    }

    fn has_name(&self, core: &str) -> bool {
        [self.display_name(), &self.peer].contains(&core) || peer_id_of(core) == self.peer
    }
}

/// Whether a problem in a core node's status is the warning of [`Monitor::surplus`].
pub fn is_about_surplus(problem: &str) -> bool {
    problem.contains(SURPLUS)
}

/// The state of JetStream as one core sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JetStreamStatus {
    /// The name of the core that leads JetStream; empty if there is no leader.
    pub leader: String,
    /// Cores that JetStream knows of, running or not.
    pub cores: u64,
    /// The cores that are offline. Only the JetStream leader knows this; on other cores the list is empty.
    pub away: Vec<OfflineCore>,
    /// The streams with a replica on this core, each with its leader's name, which is empty if it has none.
    pub streams: Vec<(String, String)>,
    /// Bytes stored on this core.
    pub bytes: u64,
    /// Messages stored on this core.
    pub messages: u64,
}

impl JetStreamStatus {
    /// Parses a server's JSZ response. An unclustered server counts as the leader of everything that it stores.
    fn read(response: &Value, name: &str, silent_since: &mut SilentSince, now: Instant) -> JetStreamStatus {
        let data = &response["data"];
        let meta = data.get("meta_cluster").filter(|meta| meta.is_object());
        let leader = |cluster: &Value| cluster["leader"].as_str().unwrap_or_default().to_owned();
        let of_account = |account: &Value| account["stream_detail"].as_array().cloned().unwrap_or_default();
        let streams = data["account_details"].as_array().into_iter().flatten().flat_map(of_account);
        let stream = |stream: Value| {
            let leads = if meta.is_some() { leader(&stream["cluster"]) } else { name.to_owned() };
            (stream["name"].as_str().unwrap_or_default().to_owned(), leads)
        };
        let meta_leader = match meta {
            Some(meta) => leader(meta),
            None if data["disabled"] == true => String::new(),
            None => name.to_owned(),
        };
        // Trust only the leader's list: other cores may not know yet that a core is back.
        let replicas = meta.filter(|_| meta_leader == name).and_then(|meta| meta["replicas"].as_array());
        if replicas.is_none() {
            silent_since.clear();
        }
        JetStreamStatus {
            leader: meta_leader,
            cores: meta.and_then(|meta| meta["cluster_size"].as_u64()).unwrap_or(1),
            away: replicas
                .into_iter()
                .flatten()
                .filter_map(|core| OfflineCore::read(core, silent_since, now))
                .collect(),
            streams: streams.map(stream).collect(),
            bytes: data["storage"].as_u64().unwrap_or(0),
            messages: data["messages"].as_u64().unwrap_or(0),
        }
    }

    fn without_leader(&self) -> Vec<&str> {
        self.streams.iter().filter(|(_, leader)| leader.is_empty()).map(|(name, _)| name.as_str()).collect()
    }
}

/// Requests a monitoring endpoint of the server to which `system` is connected.
pub(crate) async fn query(system: &Api, endpoint: &str, options: &'static str) -> Result<Value, String> {
    let id = system.client.server_info().server_id;
    let response =
        system.publish(format!("$SYS.REQ.SERVER.{id}.{endpoint}"), HeaderMap::new(), options.into()).await;
    response.map_err(|error| format!("nats-server: {error}"))
}

/// Polls a core's server and keeps its latest status.
pub struct Monitor {
    /// A connection of the system account, which has no JetStream access.
    pub system: Api,
    /// Name of the server.
    pub name: String,
    cluster: Cluster,
    /// The server's data directory.
    dir: PathBuf,
    status: Mutex<JetStreamStatus>,
    silent_since: Mutex<SilentSince>,
    catch_up: CatchUp,
    core_names: CoreNames,
    /// The server has routes to enough core nodes for a quorum.
    has_majority: AtomicBool,
}

impl Monitor {
    /// `system` is a system account connection to the server, and `dir` is that server's data directory.
    #[must_use]
    pub fn new(system: Client, name: String, cluster: Cluster, dir: PathBuf) -> Monitor {
        Monitor {
            system: Api::new(system, None, "", AdaptiveTimeout::fixed(REQUEST_TIMEOUT)),
            name,
            cluster,
            core_names: CoreNames::load(&dir),
            dir,
            status: Mutex::default(),
            silent_since: Mutex::default(),
            catch_up: CatchUp::default(),
            has_majority: AtomicBool::new(true),
        }
    }

    /// The status from the last poll.
    pub fn seen(&self) -> JetStreamStatus {
        self.status.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Polls the server and stores its status.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn look(&self) -> Result<JetStreamStatus, String> {
        let response = self.query("JSZ", r#"{"accounts":true,"streams":true}"#).await?;
        let mut silent_since = self.silent_since.lock().unwrap_or_else(PoisonError::into_inner);
        let mut status = JetStreamStatus::read(&response, &self.name, &mut silent_since, Instant::now());
        for core in status.away.iter_mut().filter(|core| core.name.is_empty()) {
            core.name = self.core_names.of_peer(&core.peer).unwrap_or_default();
        }
        status.clone_into(&mut self.status.lock().unwrap_or_else(PoisonError::into_inner));
        Ok(status)
    }

    pub(crate) async fn query(&self, endpoint: &str, options: &'static str) -> Result<Value, String> {
        query(&self.system, endpoint, options).await
    }

    pub(crate) const fn has_peers(&self) -> bool {
        !self.cluster.cores.is_empty()
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        self.catch_up.is_done(&self.system)
    }

    /// The number of core nodes that count towards the quorum. A server without JetStream does not know it.
    fn voters(&self) -> u64 {
        match self.seen().cores {
            0 | 1 => self.cluster.cores.len().max(1) as u64,
            cores => cores,
        }
    }

    async fn count_routes(&self) {
        let Ok(response) = self.query("ROUTEZ", "").await else { return };
        let routes = response["data"]["routes"].as_array().into_iter().flatten();
        self.core_names.learn(routes.clone().filter_map(|route| route["remote_name"].as_str()));
        let peers = BTreeSet::from_iter(routes.map(|route| route["remote_id"].as_str()));
        self.has_majority.store(2 * (peers.len() as u64 + 1) > self.voters(), Ordering::Relaxed);
    }

    /// Polls the server, and returns why the cluster cannot accept messages, or `None` if it can.
    async fn check_for_outage(&self, server: &Server) -> Option<String> {
        let status = match self.look().await {
            Ok(status) => status,
            Err(error) => return Some(error),
        };
        // If the directory is gone, the server keeps running for a while on its open files.
        if !self.dir.is_dir() {
            let dir = self.dir.display();
            return Some(format!(
                "{dir} is missing: stop this core, restore its disk or attach an empty one, and start \
                 it again"
            ));
        }
        if self.has_peers() {
            self.count_routes().await;
        }
        if (server.is_on_standby() || server.has_write_failure()) && self.has_majority.load(Ordering::Relaxed)
        {
            return Some(STANDBY.to_owned());
        }
        let streams = status.without_leader();
        if !status.leader.is_empty() && streams.is_empty() {
            return None;
        }
        let what = if status.leader.is_empty() {
            "JetStream has no leader".to_owned()
        } else {
            format!("stream {} has no leader", streams.join(", "))
        };
        let routes = self.cluster.routes();
        let reached = join_all(routes.iter().map(|core| {
            let connect = tokio::time::timeout(POLL_INTERVAL, TcpStream::connect(core));
            async move { matches!(connect.await, Ok(Ok(_))) }
        }));
        let reached = reached.await;
        let missing =
            routes.iter().zip(reached).filter(|(_, reached)| !reached).map(|(core, _)| core.as_str());
        let missing: Vec<&str> = missing.collect();
        let reason = match (server.hint(), missing.is_empty()) {
            (Some(hint), _) => hint,
            (None, false) => format!("it waits for {}", missing.join(", ")),
            (None, true) => "the cores are electing one".to_owned(),
        };
        Some(format!("{what}; a majority of the {} cores must be running: {reason}", self.voters()))
    }

    /// A warning if the quorum has more cores than `cluster.cores` lists and some are offline. This happens, for
    /// example, when a core was once started under another name.
    pub fn surplus(&self) -> Option<String> {
        let (status, listed) = (self.seen(), self.cluster.cores.len().max(1) as u64);
        if status.cores <= listed || status.away.is_empty() {
            return None;
        }
        let names = status.away.iter().map(OfflineCore::display_name).collect::<Vec<_>>().join(", ");
        Some(format!(
            "{} {SURPLUS}, but cluster.cores has {listed}: {names} does not run; \
             if it is permanently gone or has a new node.name, remove it with `mast cluster remove`",
            status.cores
        ))
    }

    /// This core node's response to a status request. `name` is its `node.name`.
    pub(crate) fn report(&self, name: &str, process: &Health, machine: NodeHealth) -> Report {
        let health = health_of(Part::Core, process);
        let state = if health.is_ready() { NodeState::Ready } else { NodeState::NotReady };
        let mut problems = health.problems();
        problems.extend(self.surplus());
        let seen = self.seen();
        let view = NodeView {
            disk_used: Some(seen.bytes),
            disk_limit: Some(self.cluster.max_bytes),
            problems,
            ..NodeView::new(name, Part::Core, state)
        };
        Report {
            known_cores: self.core_names.all(),
            offline_cores: seen.away.iter().map(|core| core.display_name().to_owned()).collect(),
            ..Report::new(NodeStatus { view, health: machine }, self.cluster.replicas)
        }
    }

    /// Permanently removes an offline core from the quorum. JetStream then copies its replicas to another core.
    pub async fn remove(&self, core: &str) -> Result<(), Problem> {
        let status = self.look().await.map_err(|error| Problem::new(503, "no_answer", error, "try again"))?;
        if status.leader != self.name {
            return Err(Problem::new(
                404,
                "not_leading",
                "this core is not the leader",
                "send the request to the leader",
            ));
        }
        let Some(away) = status.away.iter().find(|away| away.has_name(core)) else {
            let away = status.away.iter().map(OfflineCore::display_name).collect::<Vec<_>>().join(", ");
            let hint = if away.is_empty() {
                "all voting cores are running; stop a core before removing it".to_owned()
            } else {
                format!("offline cores: {away}")
            };
            return Err(Problem::new(409, "not_away", format!("{core} is not an offline voting core"), hint));
        };
        let which = json!({ "peer": away.name, "peer_id": away.peer });
        let removed = self.system.request("SERVER.REMOVE", &which).await;
        removed.map_err(|error| match error {
            ApiError::Refused { code: MEMBERSHIP_CHANGE_IN_PROGRESS, .. } => {
                let what = "another core is being added or removed";
                Problem::new(409, "changing", what, "try again in a few seconds")
            }
            error => Problem::new(503, "not_removed", error.to_string(), "try again"),
        })?;
        mast_base::warn!(core, "core removed; it no longer counts toward the quorum");
        Ok(())
    }

    /// Polls the server and updates `health`. Never returns.
    pub async fn run(self: Arc<Self>, server: Arc<Server>, health: Component) {
        let mut last = Some(String::new());
        let mut surplus = None;

        loop {
            let outage = self.check_for_outage(&server).await;
            match &outage {
                None => {
                    server.forget_hint();
                    match self.catch_up.check(&self.system).await {
                        Ok(()) => health.ready(),
                        Err(why) => health.not_ready(&why),
                    }
                }
                Some(why) => health.not_ready(why),
            }
            if outage != last {
                match &outage {
                    None => {
                        let status = self.seen();
                        mast_base::info!(
                            leader = status.leader,
                            cores = status.cores,
                            "the cluster accepts messages"
                        );
                    }
                    Some(why) if why == STANDBY => mast_base::info!("{why}"),
                    Some(why) => mast_base::warn!("the cluster is not accepting messages: {why}"),
                }
                last = outage;
            }
            let now = self.surplus();
            if let Some(what) = now.as_ref().filter(|_| surplus != now) {
                mast_base::warn!("{what}");
            }
            surplus = now;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The number of replicas that streams should have.
    pub(super) fn replicas(&self) -> u8 {
        // JetStream counts only the cores that have joined so far, so also count those in the configuration.
        let cores = self.seen().cores.max(self.cluster.cores.len() as u64);
        match (self.cluster.replicas, cores) {
            (0, cores) if cores >= 3 => 3,
            (0, _) => 1,
            (configured, _) => configured,
        }
    }

    /// Responds to the info requests of joining edges.
    ///
    /// # Errors
    /// The connection was closed permanently.
    pub async fn answer_edges(self: Arc<Self>, client: Client) -> Result<(), String> {
        let requests = client.queue_subscribe(INFO_SUBJECT, "cores".to_owned()).await;
        let mut requests = requests.map_err(|e| e.to_string())?;
        while let Some(request) = requests.next().await {
            let Some(reply) = request.reply else { continue };
            let status = self.seen();
            let response = json!({
                "name": self.cluster.name,
                "ready": !status.leader.is_empty(),
                "has_majority": self.has_majority.load(Ordering::Relaxed),
                "replicas": self.replicas(),
                "max_bytes": self.cluster.max_bytes,
                "max_payload": client.server_info().max_payload,
            });
            client.publish(reply, Bytes::from(response.to_string())).await.map_err(|e| e.to_string())?;
        }
        Ok(())
    }

    /// Registers the cluster's metrics.
    pub fn register(self: &Arc<Self>, metrics: &Metrics, deaths: impl Fn() -> u64 + Send + Sync + 'static) {
        let monitor = Arc::clone(self);
        metrics.register(move |out| {
            let status = monitor.seen();
            let led = u64::from(!status.leader.is_empty());
            out.gauge("mast_cluster_leader", "1 while JetStream has a leader.", &[], led);
            out.gauge(
                "mast_cluster_cores",
                "Cores that JetStream knows of, running or not.",
                &[],
                status.cores,
            );
            out.gauge(
                "mast_cluster_replicas",
                "Replicas that each stream should have.",
                &[],
                u64::from(monitor.replicas()),
            );
            let help = "Voting cores that are offline, as seen by the JetStream leader.";
            out.gauge("mast_cluster_cores_away", help, &[], status.away.len() as u64);
            let help = "Streams with a replica on this core that have no leader.";
            out.gauge("mast_cluster_streams_without_leader", help, &[], status.without_leader().len() as u64);
            let help = "Streams whose leader is this core.";
            let own = status.streams.iter().filter(|(_, leader)| *leader == monitor.name).count();
            out.gauge("mast_cluster_streams_led", help, &[], own as u64);
            out.gauge(
                "mast_cluster_bytes",
                "Bytes that JetStream stores on this core's disk.",
                &[],
                status.bytes,
            );
            let help = "Bytes that the cluster may store on this core's disk.";
            out.gauge("mast_cluster_max_bytes", help, &[], monitor.cluster.max_bytes);
            out.gauge(
                "mast_cluster_messages",
                "Messages that JetStream stores on this core.",
                &[],
                status.messages,
            );
            out.counter("mast_nats_server_deaths_total", "Unexpected exits of nats-server.", &[], deaths());
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jsz_response_yields_the_leaders_and_the_offline_cores() {
        let response = json!({ "data": {
            "storage": 7, "messages": 2, "meta_cluster": { "leader": "a", "cluster_size": 3,
                "replicas": [ { "name": "b", "peer": "x0", "active": 900_000_000 },
                    { "name": "old", "peer": "x1", "offline": true }, { "name": "dead", "peer": "x2", "active": 12_000_000_000u64 },
                    { "name": "led", "peer": "x3", "active": 0 } ] },
            "account_details": [ { "stream_detail": [
                { "name": "S", "cluster": { "leader": "b" } }, { "name": "T", "cluster": {} } ] } ],
        } });
        let (mut silent_since, now) = (SilentSince::new(), Instant::now());
        let mut read = |response: &Value, name: &str, after: u64| {
            JetStreamStatus::read(response, name, &mut silent_since, now + Duration::from_secs(after))
        };
        let status = read(&response, "a", 0);
        assert_eq!((status.leader.as_str(), status.cores, status.bytes), ("a", 3, 7));
        assert_eq!(status.without_leader(), ["T"]);
        assert_eq!(peer_id_of("core3"), "1Ewam4Ft", "the peer id in nats-server 2.15.1");
        let away = |name: &str, peer: &str| OfflineCore { name: name.to_owned(), peer: peer.to_owned() };
        let [old, dead, led] = [away("old", "x1"), away("dead", "x2"), away("led", "x3")];
        assert_eq!(status.away, [old.clone(), dead.clone()], "`led` has not been silent for long enough yet");
        assert_eq!(read(&response, "a", 11).away, [old.clone(), dead.clone(), led]);
        assert!(read(&response, "c", 12).away.is_empty(), "only the leader knows");
        assert_eq!(
            read(&response, "a", 13).away,
            [old, dead],
            "regaining leadership restarts the silence timer"
        );
        let alone = json!({ "data": { "account_details": [ { "stream_detail": [ { "name": "S" } ] } ] } });
        let alone = read(&alone, "c", 14);
        assert!(alone.leader == "c" && alone.without_leader().is_empty());
        assert_eq!(read(&json!({ "data": { "disabled": true } }), "c", 15).leader, "");
    }
}
