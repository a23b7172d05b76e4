//! Compares this node's clock with those of the others. The time that a majority shows becomes the cluster's time, which
//! [`mast_base::clock`] uses in place of a system clock that disagrees. Between comparisons it follows the monotonic clock,
//! so a step has no effect until a majority has made it too.

mod agreement;

use crate::gather::gather;
use agreement::{Agreement, Verdict, Vote};
use futures_util::StreamExt;
use mast_base::clock::{MAX_SKEW_MS, set_agreed_origin, skew_ms, system_time, uptime_ms};
use mast_base::sync::lock;
use mast_base::task;
use mast_core::time::Wall;
use mast_nats::Connection;
use mast_nats::api::{Api, ApiError};
use mast_obs::health::{Component, Health};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// A later response says too little about its sender's clock.
const RESPONSE_WINDOW: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_secs(1);
/// The ticks between two comparisons while this node's clock agrees.
const TICKS_PER_COMPARISON: u64 = 30;
/// After this many ticks, one edge that no longer responds stops counting towards the majority.
const TICKS_PER_DEPARTURE: u64 = 600;
/// The comparisons before a starting node reports that it is waiting, or does without a confirmed time.
const QUICK_ATTEMPTS: usize = 3;
/// JetStream's error code for a stream that does not exist.
const NO_STREAM: u64 = 10059;
const UNANSWERED: &str = "too few nodes have confirmed this node's clock; check that most core nodes are running, \
     and respond within two seconds";
const DISPUTED: &str = "the running nodes' clocks disagree, and no majority says which is right; correct the wrong \
     clock, or start the other core nodes or another edge";

/// A [`Vote`] as it is sent, with times in place of origins.
#[derive(Default, Serialize, Deserialize)]
struct Reading {
    node: String,
    time: u64,
    agreed: Option<u64>,
    not_before: u64,
    cores: u8,
    is_edge: bool,
}

impl Reading {
    /// `uptime` is when it was taken.
    fn vote(&self, uptime: u64) -> Vote {
        Vote {
            clock: self.time.saturating_sub(uptime),
            agreed: self.agreed.map(|time| time.saturating_sub(uptime)),
            not_before: self.not_before.saturating_sub(uptime),
            cores: usize::from(self.cores),
            is_edge: self.is_edge,
        }
    }
}

/// The kind of node that compares its clock.
pub(crate) enum Voter {
    /// `file` keeps the last agreed time across restarts.
    Core { cores: u8, file: PathBuf },
    /// There are at least as many cores as replicas.
    Edge { replicas: u8 },
    /// An edge of an external NATS, with a stream whose leader's clock counts too.
    External(Box<Api>),
}

/// The amount is rounded, so that the alarm's text stays the same.
fn describe(skew_ms: i64) -> String {
    let seconds = skew_ms.unsigned_abs() / 1000;
    let units = [(86_400, "days"), (3600, "hours"), (60, "minutes")];
    let (size, unit) = units.into_iter().find(|(size, _)| 2 * seconds >= 3 * size).unwrap_or((1, "seconds"));
    let direction = if skew_ms > 0 { "ahead of" } else { "behind" };
    format!(
        "this node's clock is {} {unit} {direction} the cluster's time, which mast uses instead; check its NTP",
        (seconds + size / 2) / size
    )
}

/// Whether the cluster has no state yet.
async fn may_start_unconfirmed(state: &Api) -> bool {
    let info = state.stream_request("STREAM.INFO", &Value::Null).await;
    matches!(info, Err(ApiError::Refused { code: NO_STREAM, .. }))
}

pub(crate) struct Clocks {
    client: Connection,
    subject: String,
    node: String,
    voter: Voter,
    /// The last agreed time of the previous run; 0 if it is unknown.
    not_before: u64,
    /// This node serves clients without having had another clock to compare.
    serves_alone: AtomicBool,
    agreement: Mutex<Agreement>,
    health: Component,
}

impl Clocks {
    pub fn new(client: Connection, root: &str, voter: Voter, health: &Health) -> Clocks {
        let health = health.register("clock");
        health.ready();
        let stored = match &voter {
            Voter::Core { file, .. } => std::fs::read_to_string(file).ok(),
            Voter::Edge { .. } | Voter::External(_) => None,
        };
        Clocks {
            node: client.new_inbox(),
            client,
            subject: format!("{root}.member.clock"),
            voter,
            not_before: stored.and_then(|text| text.parse().ok()).unwrap_or(0),
            serves_alone: AtomicBool::new(false),
            agreement: Mutex::default(),
            health,
        }
    }

    async fn external_reading(&self) -> Option<u64> {
        let Voter::External(api) = &self.voter else { return None };
        let info = api.stream_request("STREAM.INFO", &Value::Null).await.ok()?;
        let time = OffsetDateTime::parse(info["ts"].as_str()?, &Rfc3339).ok()?;
        u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok()
    }

    fn agreed_time(&self) -> Option<u64> {
        lock(&self.agreement).origin().map(|origin| origin.saturating_add(uptime_ms()))
    }

    fn own_reading(&self) -> Reading {
        let time = system_time().0;
        Reading {
            node: self.node.clone(),
            time,
            agreed: self.agreed_time().or(self.serves_alone.load(Ordering::Relaxed).then_some(time)),
            not_before: self.not_before,
            cores: match self.voter {
                Voter::Core { cores, .. } => cores,
                Voter::Edge { replicas } => replicas,
                Voter::External(_) => 0,
            },
            is_edge: !matches!(self.voter, Voter::Core { .. }),
        }
    }

    async fn collect_votes(&self) -> Vec<Vote> {
        let started = uptime_ms();
        let agreement = *lock(&self.agreement);
        let own = self.own_reading().vote(started);
        let mut votes = vec![own];
        let mut voters = BTreeSet::from([self.node.clone()]);
        let mut add = |reading: Reading, sent: u64| {
            let now = uptime_ms();
            let vote = reading.vote(now.midpoint(sent));
            if Duration::from_millis(now - sent) <= RESPONSE_WINDOW && voters.insert(reading.node) {
                votes.push(vote);
            }
            agreement.is_enough(own.clock, &votes)
        };
        let external = self.external_reading().await;
        if !external.is_some_and(|time| add(Reading { time, ..Reading::default() }, started)) {
            let sent = uptime_ms();
            gather(&self.client, self.subject.clone(), RESPONSE_WINDOW, |reading| add(reading, sent)).await;
        }
        votes
    }

    /// Updates the cluster's time.
    async fn compare(&self) -> Verdict {
        let votes = self.collect_votes().await;
        let mut agreement = lock(&self.agreement);
        let verdict = agreement.decide(&votes);
        if let Verdict::Agreed(origin) = verdict {
            set_agreed_origin(Wall(origin));
        }
        verdict
    }

    /// A lost or partial write only leaves the next start with less evidence.
    async fn store_time(&self) {
        let Voter::Core { file, .. } = &self.voter else { return };
        let Some(time) = self.agreed_time() else { return };
        let file = file.clone();
        if let Ok(Err(error)) = task::spawn_blocking(move || std::fs::write(file, time.to_string())).await {
            mast_base::debug!(%error, "cannot store the cluster's time");
        }
    }

    /// Makes this node's clock the time for the nodes that join it.
    pub fn serve_alone(&self) {
        self.serves_alone.store(true, Ordering::Relaxed);
    }

    /// Waits until this node has a time by which it may stamp and expire data. The cluster must have a quorum.
    /// `state` addresses its state bucket.
    pub async fn wait_for_time(&self, link: &Component, state: &Api) {
        for _ in 0..QUICK_ATTEMPTS {
            if self.agreed_time().is_some() {
                return;
            }
            let verdict = self.compare().await;
            if verdict == Verdict::Alone && may_start_unconfirmed(state).await {
                return;
            }
            match verdict {
                Verdict::Agreed(_) => return,
                Verdict::Alone | Verdict::Unanswered => tokio::time::sleep(TICK / 4).await,
                Verdict::Disputed => return self.wait_for_majority(link, DISPUTED).await,
            }
        }
        if !may_start_unconfirmed(state).await {
            let exempted = async {
                // The request may have failed.
                while !may_start_unconfirmed(state).await {
                    tokio::time::sleep(TICK).await;
                }
            };
            tokio::select! {
                () = self.wait_for_majority(link, UNANSWERED) => {}
                () = exempted => {}
            }
        }
    }

    async fn wait_for_majority(&self, link: &Component, mut reason: &'static str) {
        mast_base::warn!("waiting for the cluster: {reason}");
        let agreed = async {
            for tick in 1.. {
                if tick % TICKS_PER_DEPARTURE == 0 {
                    lock(&self.agreement).forget_one();
                }
                link.not_ready(reason);
                match self.compare().await {
                    Verdict::Agreed(_) => return,
                    Verdict::Disputed if reason != DISPUTED => {
                        reason = DISPUTED;
                        mast_base::warn!("waiting for the cluster: {reason}");
                    }
                    Verdict::Alone | Verdict::Unanswered | Verdict::Disputed => {}
                }
                tokio::time::sleep(TICK).await;
            }
        };
        tokio::select! {
            () = agreed => {}
            // The waiting edges may make the majority together.
            Some(()) = self.respond() => {}
        }
    }

    async fn respond(&self) -> Option<()> {
        let mut requests = self.client.subscribe(self.subject.clone()).await.ok()?;
        loop {
            if let Some(reply) = requests.next().await?.reply {
                let reading = self.own_reading();
                self.client.publish(reply.to_string(), json!(reading).to_string().into()).await.ok()?;
            }
        }
    }

    async fn keep_comparing(&self) {
        let mut reported = None;
        let mut next_store = 0;
        for tick in 0..=u64::MAX {
            if tick % TICKS_PER_DEPARTURE == 0 {
                lock(&self.agreement).forget_one();
            }
            if tick % TICKS_PER_COMPARISON == 1
                || skew_ms().is_none_or(|skew| skew.unsigned_abs() > MAX_SKEW_MS)
            {
                self.compare().await;
            }
            if self.agreed_time().is_some() && tick >= next_store {
                self.store_time().await;
                next_store = tick + TICKS_PER_COMPARISON;
            }
            let problem = skew_ms().filter(|skew| skew.unsigned_abs() > MAX_SKEW_MS).map(describe);
            match &problem {
                _ if problem == reported => {}
                Some(problem) => {
                    mast_base::warn!("{problem}");
                    self.health.troubled(problem);
                }
                None => {
                    mast_base::info!("this node's clock agrees with the cluster again");
                    self.health.ready();
                }
            }
            reported = problem;
            tokio::time::sleep(TICK).await;
        }
    }

    pub async fn run(self: std::sync::Arc<Self>) {
        tokio::join!(self.respond(), self.keep_comparing());
    }
}
