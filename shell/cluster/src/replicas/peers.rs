//! The requests in which core nodes compare their replicas. They use core NATS only, so they work without a quorum.

use super::comparison::{Contents, Differences};
use super::files::{Applied, Replica, STREAMS, cluster_id, group_of};
use super::priority::Priority;
use super::verdict::{Duty, Intact, META, Verdict};
use crate::gather::gather;
use crate::members::token_of;
use crate::monitor::Monitor;
use futures_util::StreamExt;
use futures_util::future::join_all;
use mast_base::sync::lock;
use mast_nats::api::Api;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const REPORT_SUBJECT: &str = "mast.core.replicas.report";
/// How many missing messages are looked up on the leader.
const SAMPLES: usize = 16;

fn compare_subject(node: &str) -> String {
    format!("mast.core.replicas.compare.{node}")
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct StreamReport {
    leader: String,
    replicas: u64,
    sequences: RangeInclusive<u64>,
    messages: u64,
}

/// The replicas that a node's server is running.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Report {
    node: String,
    has_caught_up: bool,
    streams: BTreeMap<String, StreamReport>,
    /// See [`Verdict::intact`]. Older releases do not send it.
    intact: Option<BTreeMap<String, u64>>,
    #[serde(default)]
    is_held: bool,
    #[serde(default)]
    awaits_leader: bool,
    /// The ID of the cluster whose data the node has. Older releases and nodes without data do not send it.
    cluster: Option<String>,
}

impl Report {
    pub fn node(&self) -> &str {
        &self.node
    }

    fn is_foreign_to(&self, own: Option<&str>) -> bool {
        self.cluster.as_deref().zip(own).is_some_and(|(theirs, own)| theirs != own)
    }

    /// A server on standby has no Raft group.
    fn runs_jetstream(&self) -> bool {
        self.streams.values().any(|stream| stream.replicas > 0)
    }

    /// The replicas of a server that has caught up, with their streams' numbers of replicas.
    fn current(&self) -> BTreeMap<String, u64> {
        if !self.has_caught_up {
            return BTreeMap::new();
        }
        let running = self.streams.iter().filter(|(_, stream)| stream.replicas > 0);
        running.map(|(name, stream)| (name.clone(), stream.replicas)).collect()
    }

    pub fn is_serving(&self) -> bool {
        self.has_caught_up && self.streams.values().all(|stream| !stream.leader.is_empty())
    }

    /// Whether a node other than `absent` leads the stream.
    pub fn is_led_without(&self, stream: &str, absent: &str) -> bool {
        self.streams.get(stream).is_some_and(|stream| !stream.leader.is_empty() && stream.leader != absent)
    }

    pub fn applied(&self, others: &[Report]) -> BTreeMap<String, Applied> {
        let mut applied = BTreeMap::new();
        for (name, own) in &self.streams {
            let last = *own.sequences.end();
            let mut others = others.iter().filter_map(|other| other.streams.get(name));
            // An empty replica reports 0.
            let firsts = others.clone().map(|other| *other.sequences.start()).filter(|first| *first > 0);
            let first = firsts.fold(*own.sequences.start(), u64::min);
            let has_fewer =
                others.any(|other| *other.sequences.end() == last && other.messages > own.messages);
            applied.insert(name.clone(), Applied { first, last, has_fewer });
        }
        applied
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "this core node has the data of cluster {own}, but {node} has that of cluster {other}, so it stays out. Correct \
     cluster.cores, or give it the right data directory. To join that cluster empty, stop it and run `mast cluster forget`"
)]
pub(super) struct OtherCluster {
    own: String,
    node: String,
    other: String,
}

/// The reports without those of other clusters. A node of another cluster is harmless only while it stays on standby, which it
/// does unless it is among its own peers.
pub(super) fn of_cluster(own: Option<&str>, reports: Vec<Report>) -> Result<Vec<Report>, OtherCluster> {
    let (foreign, peers): (Vec<_>, Vec<_>) =
        reports.into_iter().partition(|report| report.is_foreign_to(own));
    let has_own_peer = peers.iter().any(|peer| peer.cluster.is_some());
    match foreign.into_iter().find(|report| report.runs_jetstream() || !has_own_peer) {
        None => Ok(peers),
        Some(report) => Err(OtherCluster {
            own: own.unwrap_or_default().to_owned(),
            node: report.node,
            other: report.cluster.unwrap_or_default(),
        }),
    }
}

#[derive(Serialize, Deserialize)]
struct Comparison {
    node: String,
    contents: Contents,
    #[serde(default)]
    priority: Priority,
}

pub(super) struct Peers {
    account: Api,
    monitor: Arc<Monitor>,
    /// The number of other core nodes in the configuration.
    listed: usize,
    home: PathBuf,
}

impl Peers {
    pub const fn new(account: Api, monitor: Arc<Monitor>, listed: usize, home: PathBuf) -> Peers {
        Peers { account, monitor, listed, home }
    }

    pub async fn own_report(&self) -> Report {
        let data = self
            .monitor
            .query("JSZ", r#"{"accounts":true,"streams":true,"config":true}"#)
            .await
            .unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let number = |value: &Value| value.as_u64().unwrap_or(0);
        let report = |cluster: &Value, replicas: &Value, state: &Value| StreamReport {
            leader: text(&cluster["leader"]),
            replicas: number(replicas),
            sequences: number(&state["first_seq"])..=number(&state["last_seq"]),
            messages: number(&state["messages"]),
        };
        let meta = &data["data"]["meta_cluster"];
        let mut streams =
            BTreeMap::from([(META.to_owned(), report(meta, &meta["cluster_size"], &Value::Null))]);
        let accounts = data["data"]["account_details"].as_array().into_iter().flatten();
        for stream in accounts.filter_map(|account| account["stream_detail"].as_array()).flatten() {
            streams.insert(
                text(&stream["name"]),
                report(&stream["cluster"], &stream["config"]["num_replicas"], &stream["state"]),
            );
        }
        Report {
            node: self.monitor.name.clone(),
            has_caught_up: self.monitor.has_caught_up(),
            streams,
            intact: None,
            is_held: false,
            awaits_leader: false,
            cluster: cluster_id(&self.home),
        }
    }

    pub const fn are_all(&self, reports: &[Report]) -> bool {
        reports.len() >= self.listed
    }

    /// The reports of this cluster's other nodes that respond within `window`.
    pub async fn reports(&self, window: Duration) -> Vec<Report> {
        let mut reports = self.all_reports(window).await;
        let own = cluster_id(&self.home);
        reports.retain(|report| !report.is_foreign_to(own.as_deref()));
        reports
    }

    /// Like [`Peers::reports`], with those of nodes that have the data of another cluster.
    pub async fn all_reports(&self, window: Duration) -> Vec<Report> {
        let mut reports = Vec::new();
        gather(&self.account.client, REPORT_SUBJECT.to_owned(), window, |report: Report| {
            if report.node != self.monitor.name {
                reports.push(report);
            }
            self.are_all(&reports)
        })
        .await;
        reports
    }

    /// The intact replicas of the other nodes.
    pub fn intact(&self, reports: &[Report]) -> Vec<Intact> {
        let mut all = Vec::new();
        for report in reports {
            for (stream, replicas) in report.intact.clone().unwrap_or_else(|| report.current()) {
                let duty = if report.awaits_leader {
                    Duty::AwaitingLeader
                } else if report.is_held {
                    Duty::Held
                } else if report.has_caught_up && report.is_led_without(&stream, &self.monitor.name) {
                    Duty::Serving
                } else {
                    Duty::Voting
                };
                all.push(Intact { stream, replicas, duty });
            }
        }
        all
    }

    async fn request(
        &self,
        node: &str,
        contents: &Contents,
        timeout: Duration,
        priority: Priority,
    ) -> Result<Option<Differences>, String> {
        let comparison =
            json!(Comparison { node: self.monitor.name.clone(), contents: contents.clone(), priority });
        let body = comparison.to_string().into();
        let response =
            self.account.client.request(compare_subject(node), Default::default(), body, timeout).await;
        serde_json::from_slice(&response.map_err(|error| format!("{node}: {error}"))?.payload)
            .map_err(|error| format!("{node}: {error}"))
    }

    /// Reports to each replica what the other nodes find wrong with it. Fails if one of them does not respond.
    pub async fn compare(
        &self,
        replicas: &mut [Replica],
        reports: &[Report],
        timeout: Duration,
        priority: Priority,
    ) -> Result<(), String> {
        for replica in replicas {
            let mut results = Vec::new();
            for part in replica.contents().map(Contents::parts).unwrap_or_default() {
                let requests = Vec::from_iter(
                    reports.iter().map(|report| self.request(&report.node, &part, timeout, priority)),
                );
                let findings: Result<Vec<_>, _> =
                    join_all(requests).await.into_iter().filter_map(Result::transpose).collect();
                let findings = findings?;
                if !findings.is_empty() {
                    results.push(part.judge(&findings));
                }
            }
            // Silence does not settle an earlier dispute.
            if !results.is_empty() {
                replica.compared(results.into_iter().flatten().max_by_key(|damage| damage.fault));
            }
        }
        Ok(())
    }

    async fn differences(&self, request: &[u8]) -> Option<Differences> {
        let Comparison { node, contents, priority } = serde_json::from_slice(request).ok()?;
        let api = self.account.for_stream(token_of(contents.stream()));
        let directory = self.home.join(STREAMS).join(api.stream());
        let home = self.home.clone();
        let compare = move || contents.compare(&directory, group_of(&home, contents.stream()).as_deref());
        let mut found = priority.run(compare).await.ok()??;
        found.missing =
            found.missing.iter().rev().step_by(found.missing.len() / SAMPLES + 1).copied().collect();
        // Files do not show every deletion, but the leader knows them.
        if !found.missing.is_empty() && self.own_report().await.is_led_without(api.stream(), &node) {
            while !found.is_confirmed
                && let Some(seq) = found.missing.first().copied()
            {
                match api.get_from_leader(&json!({ "seq": seq })).await {
                    Ok(Some(_)) => found.is_confirmed = true,
                    Ok(None) => found.missing.retain(|other| *other != seq),
                    Err(_) => break,
                }
            }
        }
        Some(found)
    }

    /// Responds to one comparison at a time, until the connection closes.
    pub async fn serve_comparisons(&self) -> Option<()> {
        let mut requests = self.account.client.subscribe(compare_subject(&self.monitor.name)).await.ok()?;
        loop {
            let request = requests.next().await?;
            let Some(reply) = request.reply else { continue };
            let response = json!(self.differences(&request.payload).await);
            self.account.client.publish(reply.to_string(), response.to_string().into()).await.ok()?;
        }
    }

    pub async fn serve_reports(&self, verdict: &Mutex<Verdict>) -> Option<()> {
        let mut requests = self.account.client.subscribe(REPORT_SUBJECT.to_owned()).await.ok()?;
        loop {
            let Some(reply) = requests.next().await?.reply else { continue };
            let mut report = self.own_report().await;
            let known = lock(verdict).clone();
            report.intact = Some(known.intact(report.current()));
            report.is_held = known.is_held();
            report.awaits_leader = known.awaits_leader();
            let response = json!(report);
            self.account.client.publish(reply.to_string(), response.to_string().into()).await.ok()?;
        }
    }
}
