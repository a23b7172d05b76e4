//! How the cluster is, as a core's own server sees it: for `/readyz`, for metrics, and for edges that ask.

use super::catch_up::CatchUp;
use super::process::Server;
use super::{INFO, PATIENCE};
use crate::config::Cluster;
use crate::model::problem::Problem;
use crate::nats::api::{Api, ApiError};
use crate::nats::patience::Patience;
use crate::obs::Metrics;
use crate::obs::health::Component;
use async_nats::{Client, HeaderMap};
use aws_lc_rs::digest;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::Instant;

/// How often it is looked.
const BEAT: Duration = Duration::from_secs(1);

/// A core that was silent for longer is away. JetStream hears of each every second, and says `offline` of one that said goodbye
/// at once, but of one that was killed only after minutes.
const SILENCE: Duration = Duration::from_secs(10);

/// Cores, by what JetStream calls them, of which this one has heard nothing since it leads, and since when. JetStream has no age
/// for that and says 0: so it is with a leader that died, at its successor.
type Unheard = HashMap<String, Instant>;

/// JetStream changes its members one at a time.
const CHANGING: u64 = 10202;

/// A core that JetStream counts for the majority and that does not run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Away {
    /// Name of its server. Empty: it was never heard of since the others started.
    pub name: String,
    /// What JetStream calls it.
    pub peer: String,
}

impl Away {
    fn read(replica: &Value, unheard: &mut Unheard, now: Instant) -> Option<Away> {
        let text = |key: &str| replica[key].as_str().unwrap_or_default().to_owned();
        let name = Some(text("name")).filter(|name| !name.contains(' ')).unwrap_or_default();
        let peer = text("peer");
        let silence = match replica["active"].as_u64() {
            Some(0) => now.duration_since(*unheard.entry(peer.clone()).or_insert(now)),
            Some(nanoseconds) => {
                unheard.remove(&peer);
                Duration::from_nanos(nanoseconds)
            }
            None => Duration::ZERO,
        };
        (replica["offline"] == true || silence > SILENCE).then_some(Away { name, peer })
    }

    /// What people call it.
    fn called(&self) -> &str {
        if self.name.is_empty() { &self.peer } else { &self.name }
    }

    fn is(&self, core: &str) -> bool {
        [self.called(), &self.peer].contains(&core) || peer_of(core) == self.peer
    }
}

/// What JetStream calls a server of this name (nats-server, `getHash`).
fn peer_of(name: &str) -> String {
    const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let hash = digest::digest(&digest::SHA256, name.as_bytes());
    hash.as_ref().iter().take(8).map(|byte| char::from(DIGITS[usize::from(byte % 62)])).collect()
}

/// What was seen last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// Name of the core that leads JetStream; empty = none does.
    pub leader: String,
    /// Cores that JetStream knows of, running or not.
    pub cores: u64,
    /// Those of them that are away, as the core that leads JetStream sees it; others do not know.
    pub away: Vec<Away>,
    /// Streams that have a copy here, and their leaders; empty = none leads.
    pub streams: Vec<(String, String)>,
    /// Bytes kept here, and messages.
    pub bytes: u64,
    /// Messages kept here.
    pub messages: u64,
}

impl Seen {
    /// From a server's description of its JetStream. One without a cluster leads all that it has.
    fn read(answer: &Value, name: &str, unheard: &mut Unheard, now: Instant) -> Seen {
        let data = &answer["data"];
        let meta = data.get("meta_cluster").filter(|meta| meta.is_object());
        let leader = |cluster: &Value| cluster["leader"].as_str().unwrap_or_default().to_owned();
        let of_account = |account: &Value| account["stream_detail"].as_array().cloned().unwrap_or_default();
        let streams = data["account_details"].as_array().into_iter().flatten().flat_map(of_account);
        let stream = |stream: Value| {
            let leads = if meta.is_some() { leader(&stream["cluster"]) } else { name.to_owned() };
            (stream["name"].as_str().unwrap_or_default().to_owned(), leads)
        };
        let leader_of_all = match meta {
            Some(meta) => leader(meta),
            None if data["disabled"] == true => String::new(),
            None => name.to_owned(),
        };
        // Others may not have heard yet that one is back.
        let replicas = meta.filter(|_| leader_of_all == name).and_then(|meta| meta["replicas"].as_array());
        if replicas.is_none() {
            unheard.clear();
        }
        Seen {
            leader: leader_of_all,
            cores: meta.and_then(|meta| meta["cluster_size"].as_u64()).unwrap_or(1),
            away: replicas.into_iter().flatten().filter_map(|core| Away::read(core, unheard, now)).collect(),
            streams: streams.map(stream).collect(),
            bytes: data["storage"].as_u64().unwrap_or(0),
            messages: data["messages"].as_u64().unwrap_or(0),
        }
    }

    fn without_leader(&self) -> Vec<&str> {
        self.streams.iter().filter(|(_, leader)| leader.is_empty()).map(|(name, _)| name.as_str()).collect()
    }
}

/// Asks a core's server, and remembers the answer.
pub struct Watch {
    /// Connection of the system account, for which there is no JetStream.
    pub system: Api,
    /// Name of the server.
    pub name: String,
    cluster: Cluster,
    /// What it keeps is here.
    dir: PathBuf,
    seen: Mutex<Seen>,
    unheard: Mutex<Unheard>,
}

impl Watch {
    /// Over `system`, a connection of the system account to the server that keeps its files in `dir`.
    #[must_use]
    pub fn new(system: Client, name: String, cluster: Cluster, dir: PathBuf) -> Watch {
        Watch {
            system: Api::new(system, None, "", Patience::fixed(PATIENCE)),
            name,
            cluster,
            dir,
            seen: Mutex::default(),
            unheard: Mutex::default(),
        }
    }

    /// What was seen last.
    pub fn seen(&self) -> Seen {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Looks.
    ///
    /// # Errors
    /// The server does not answer.
    pub async fn look(&self) -> Result<Seen, String> {
        let id = self.system.client.server_info().server_id;
        let what = Bytes::from_static(br#"{"accounts":true,"streams":true}"#);
        let answer = self.system.publish(format!("$SYS.REQ.SERVER.{id}.JSZ"), HeaderMap::new(), what).await;
        let answer = answer.map_err(|e| format!("nats-server: {e}"))?;
        let mut unheard = self.unheard.lock().unwrap_or_else(PoisonError::into_inner);
        let seen = Seen::read(&answer, &self.name, &mut unheard, Instant::now());
        seen.clone_into(&mut self.seen.lock().unwrap_or_else(PoisonError::into_inner));
        Ok(seen)
    }

    /// Why the cluster takes nothing at present; `None` if it does.
    async fn trouble(&self, server: &Server) -> Option<String> {
        let seen = match self.look().await {
            Ok(seen) => seen,
            Err(error) => return Some(error),
        };
        // The server goes on for a while with the files that it has open.
        if !self.dir.is_dir() {
            let dir = self.dir.display();
            return Some(format!(
                "{dir} is missing: stop this core, restore its disk or attach an empty one, and start \
                 it again"
            ));
        }
        let streams = seen.without_leader();
        if !seen.leader.is_empty() && streams.is_empty() {
            return None;
        }
        let what = if seen.leader.is_empty() {
            "JetStream has no leader".to_owned()
        } else {
            format!("stream {} has no leader", streams.join(", "))
        };
        let routes = self.cluster.routes();
        let reached = join_all(routes.iter().map(|core| {
            let connect = tokio::time::timeout(BEAT, TcpStream::connect(core));
            async move { matches!(connect.await, Ok(Ok(_))) }
        }));
        let reached = reached.await;
        let missing =
            routes.iter().zip(reached).filter(|(_, reached)| !reached).map(|(core, _)| core.as_str());
        let missing: Vec<&str> = missing.collect();
        let waits = match (server.hint(), missing.is_empty()) {
            (Some(hint), _) => hint,
            (None, false) => format!("it waits for {}", missing.join(", ")),
            (None, true) => "the cores are electing one".to_owned(),
        };
        Some(format!("{what}; a majority of the {} cores must be running: {waits}", seen.cores))
    }

    /// A core counts for the majority that `cluster.cores` does not have: it came once under another name.
    pub fn surplus(&self) -> Option<String> {
        let (seen, listed) = (self.seen(), self.cluster.cores.len().max(1) as u64);
        if seen.cores <= listed || seen.away.is_empty() {
            return None;
        }
        let names = seen.away.iter().map(Away::called).collect::<Vec<_>>().join(", ");
        Some(format!(
            "{} cores count toward the quorum, but cluster.cores has {listed}: {names} does not run; \
             if it is permanently gone or has a new node.name, remove it with `mast cluster remove`",
            seen.cores
        ))
    }

    /// Takes a core that is gone for good out of those that count for the majority. JetStream then copies what it had to
    /// another one.
    pub async fn remove(&self, core: &str) -> Result<(), Problem> {
        let seen = self.look().await.map_err(|error| Problem::new(503, "no_answer", error, "try again"))?;
        if seen.leader != self.name {
            return Err(Problem::new(
                404,
                "not_leading",
                "this core is not the leader",
                "send the request to the leader",
            ));
        }
        let Some(away) = seen.away.iter().find(|away| away.is(core)) else {
            let away = seen.away.iter().map(Away::called).collect::<Vec<_>>().join(", ");
            let way_out = if away.is_empty() {
                "all voting cores are running; stop a core before removing it".to_owned()
            } else {
                format!("offline cores: {away}")
            };
            return Err(Problem::new(
                409,
                "not_away",
                format!("{core} is not an offline voting core"),
                way_out,
            ));
        };
        let which = json!({ "peer": away.name, "peer_id": away.peer });
        let removed = self.system.ask("SERVER.REMOVE", &which).await;
        removed.map_err(|error| match error {
            ApiError::Refused { code: CHANGING, .. } => {
                let what = "another core is being added or removed";
                Problem::new(409, "changing", what, "try again in a few seconds")
            }
            error => Problem::new(503, "not_removed", error.to_string(), "try again"),
        })?;
        tracing::warn!(core, "core removed; it no longer counts toward the quorum");
        Ok(())
    }

    /// Looks for ever, and tells `health`.
    pub async fn run(self: Arc<Self>, server: Arc<Server>, health: Component) {
        let mut last = Some(String::new());
        let mut surplus = None;
        let mut catch_up = CatchUp::default();
        loop {
            let trouble = self.trouble(&server).await;
            match &trouble {
                None => {
                    server.forget_hint();
                    match catch_up.check(&self.system).await {
                        Ok(()) => health.ready(),
                        Err(why) => health.not_ready(&why),
                    }
                }
                Some(why) => health.not_ready(why),
            }
            if trouble != last {
                match &trouble {
                    None => {
                        let seen = self.seen();
                        tracing::info!(
                            leader = seen.leader,
                            cores = seen.cores,
                            "the cluster accepts messages"
                        );
                    }
                    Some(why) => tracing::warn!("the cluster is not accepting messages: {why}"),
                }
                last = trouble;
            }
            let now = self.surplus();
            if let Some(what) = now.as_ref().filter(|_| surplus != now) {
                tracing::warn!("{what}");
            }
            surplus = now;
            tokio::time::sleep(BEAT).await;
        }
    }

    /// Copies that streams should have.
    pub(super) fn replicas(&self) -> u8 {
        // JetStream counts only those cores that it has met, the configuration those that are to come.
        let cores = self.seen().cores.max(self.cluster.cores.len() as u64);
        match (self.cluster.replicas, cores) {
            (0, cores) if cores >= 3 => 3,
            (0, _) => 1,
            (configured, _) => configured,
        }
    }

    /// Tells edges about the cluster, for ever.
    ///
    /// # Errors
    /// The connection was closed for good.
    pub async fn answer_edges(self: Arc<Self>, client: Client) -> Result<(), String> {
        let asked = client.queue_subscribe(INFO, "cores".to_owned()).await;
        let mut asked = asked.map_err(|e| e.to_string())?;
        while let Some(question) = asked.next().await {
            let Some(reply) = question.reply else { continue };
            let seen = self.seen();
            let answer = json!({
                "name": self.cluster.name,
                "ready": !seen.leader.is_empty(),
                "replicas": self.replicas(),
                "max_bytes": self.cluster.max_bytes,
                "max_payload": client.server_info().max_payload,
            });
            client.publish(reply, Bytes::from(answer.to_string())).await.map_err(|e| e.to_string())?;
        }
        Ok(())
    }

    /// Registers the cluster's metrics.
    pub fn register(self: &Arc<Self>, metrics: &Metrics, deaths: impl Fn() -> u64 + Send + Sync + 'static) {
        let watch = Arc::clone(self);
        metrics.register(move |out| {
            let seen = watch.seen();
            let led = u64::from(!seen.leader.is_empty());
            out.gauge("mast_cluster_leader", "1 while JetStream has a leader.", &[], led);
            out.gauge(
                "mast_cluster_cores",
                "Cores that JetStream knows of, running or not.",
                &[],
                seen.cores,
            );
            out.gauge(
                "mast_cluster_replicas",
                "Replicas that each stream should have.",
                &[],
                u64::from(watch.replicas()),
            );
            let help = "Voting cores that are offline, as seen by the JetStream leader.";
            out.gauge("mast_cluster_cores_away", help, &[], seen.away.len() as u64);
            let help = "Streams with a replica on this core that have no leader.";
            out.gauge("mast_cluster_streams_without_leader", help, &[], seen.without_leader().len() as u64);
            let help = "Streams whose leader is this core.";
            let own = seen.streams.iter().filter(|(_, leader)| *leader == watch.name).count();
            out.gauge("mast_cluster_streams_led", help, &[], own as u64);
            out.gauge(
                "mast_cluster_bytes",
                "Bytes that JetStream stores on this core's disk.",
                &[],
                seen.bytes,
            );
            let help = "Bytes that the cluster may store on this core's disk.";
            out.gauge("mast_cluster_max_bytes", help, &[], watch.cluster.max_bytes);
            out.gauge(
                "mast_cluster_messages",
                "Messages that JetStream stores on this core.",
                &[],
                seen.messages,
            );
            out.counter("mast_nats_server_deaths_total", "Unexpected exits of nats-server.", &[], deaths());
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_counts_for_jetstream_and_for_each_stream() {
        let answer = json!({ "data": {
            "storage": 7, "messages": 2, "meta_cluster": { "leader": "a", "cluster_size": 3,
                "replicas": [ { "name": "b", "peer": "x0", "active": 900_000_000 },
                    { "name": "old", "peer": "x1", "offline": true }, { "name": "dead", "peer": "x2", "active": 12_000_000_000u64 },
                    { "name": "led", "peer": "x3", "active": 0 } ] },
            "account_details": [ { "stream_detail": [
                { "name": "S", "cluster": { "leader": "b" } }, { "name": "T", "cluster": {} } ] } ],
        } });
        let (mut unheard, now) = (Unheard::new(), Instant::now());
        let mut read = |answer: &Value, name: &str, after: u64| {
            Seen::read(answer, name, &mut unheard, now + Duration::from_secs(after))
        };
        let seen = read(&answer, "a", 0);
        assert_eq!((seen.leader.as_str(), seen.cores, seen.bytes), ("a", 3, 7));
        assert_eq!(seen.without_leader(), ["T"]);
        assert_eq!(peer_of("core3"), "1Ewam4Ft", "as nats-server 2.15.1 calls it");
        let away = |name: &str, peer: &str| Away { name: name.to_owned(), peer: peer.to_owned() };
        let [old, dead, led] = [away("old", "x1"), away("dead", "x2"), away("led", "x3")];
        assert_eq!(seen.away, [old.clone(), dead.clone()], "nothing was heard of `led` yet");
        assert_eq!(read(&answer, "a", 11).away, [old.clone(), dead.clone(), led]);
        assert!(read(&answer, "c", 12).away.is_empty(), "only the leader knows");
        assert_eq!(read(&answer, "a", 13).away, [old, dead], "it leads again, and waits again");
        let alone = json!({ "data": { "account_details": [ { "stream_detail": [ { "name": "S" } ] } ] } });
        let alone = read(&alone, "c", 14);
        assert!(alone.leader == "c" && alone.without_leader().is_empty());
        assert_eq!(read(&json!({ "data": { "disabled": true } }), "c", 15).leader, "");
    }
}
