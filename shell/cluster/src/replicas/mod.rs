//! Keeps a core node out of the cluster while its replicas are unverified or damaged (docs/adr/0014).
//!
//! Its nats-server always starts on *standby*: connected to the other core nodes, but without JetStream, so that it cannot
//! vote, lead or serve reads. The node checks its [`files`], compares them with its [`peers`], sets damaged replicas aside and
//! only then starts JetStream, which copies what is missing. Whatever goes wrong later leads back to standby. The decisions
//! are in [`verdict`].

mod blocks;
mod comparison;
mod deletions;
mod disk;
mod files;
mod layout;
mod peers;
mod priority;
mod purges;
mod schedule;
mod verdict;

pub(crate) use files::{cluster_id, forget_election, has_had_peers, last_expiring};

use crate::members::{Members, Part};
use crate::monitor::Monitor;
use crate::process::Server;
use crate::recovery::Recovery;
use crate::status::{NodeHealth, ReplicaState};
use crate::{REQUEST_TIMEOUT, leadership};
use files::{Applied, Damage, Replica};
use futures_util::StreamExt;
use mast_base::clock::{Clock, skew_ms};
use mast_base::sync::lock;
use mast_base::task;
use mast_nats::api::Api;
use mast_obs::health::Component;
use peers::{Peers, Report};
use priority::Priority;
use schedule::{SHORT_PAUSE, Schedule};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use verdict::{Fault, MAJORITY_WAIT, META, Step, Verdict};

/// The subject on which core nodes start a verification, and respond with their name.
pub(crate) const VERIFY_SUBJECT: &str = "mast.core.replicas.verify";
const TICK: Duration = Duration::from_millis(500);
/// How long a start waits for further nodes once one has responded.
const PEER_WAIT: Duration = Duration::from_secs(2);
/// The passes of one verification, while nodes restart or streams have no leader.
const MAX_PASSES: u32 = 8;
/// A leader cannot settle a dispute about its own replica, so it steps down if this pass still finds one.
const HANDOVER_PASS: u32 = 2;
/// The most times that a comparison's timeout doubles.
const MAX_DOUBLINGS: u32 = 8;
/// After this many failed comparisons, a start does without one of the other nodes.
const ATTEMPTS_WITH_ALL: u32 = 4;
/// A node that needs more rebuilds than this in a day stays out, or it would fill its disk with damaged copies.
const MAX_REBUILDS: usize = 5;
const REBUILD_PERIOD: Duration = Duration::from_secs(24 * 3600);
/// A leader's clock stamps the messages that nats-server expires, so a node with more skew does not lead.
const MAX_LEADER_SKEW_MS: u64 = 30_000;
const LAST_RESORT: &str = "As a last resort, `mast cluster accept-damage` starts it with what is left";

struct Progress {
    state: ReplicaState,
    verified_at: Option<u64>,
    /// Why the last check could not judge every replica.
    unverified: Option<String>,
    /// The requests for a verification that have not been served.
    requests: u64,
    /// Why the node is not ready.
    reason: String,
    rebuilds: Vec<Instant>,
}

impl Progress {
    fn may_rebuild(&self) -> bool {
        self.rebuilds.iter().filter(|at| at.elapsed() < REBUILD_PERIOD).count() < MAX_REBUILDS
    }
}

/// The damage that a running node has found, by stream.
type Findings = BTreeMap<String, String>;

fn warn_unless_recorded(result: std::io::Result<()>) {
    if let Err(error) = result {
        mast_base::warn!(%error, "failed to record the state of a repair");
    }
}

fn describe(replicas: &[Replica]) -> String {
    let one = |replica: &Replica| {
        let Damage { cause, fault } = replica.damage()?;
        let verb = if *fault == Fault::Certain { "is" } else { "may be" };
        Some(format!("the replica of {} {verb} damaged: {cause}", replica.name()))
    };
    Vec::from_iter(replicas.iter().filter_map(one)).join("; ")
}

/// The operator's options, starting with the one that loses least.
fn advice(streams: &[String]) -> String {
    format!(
        "no healthy majority can rebuild {}, so this core node stays out. Start the other core nodes, which loses nothing. \
         If only one has intact data, copy from it: see \"Two of three disks are lost\" in the manual. If none has, restore \
         a backup, or run `mast cluster accept-damage` on this node to start with what is left",
        streams.join(", ")
    )
}

pub(crate) struct Replicas {
    home: PathBuf,
    server: Arc<Server>,
    monitor: Arc<Monitor>,
    account: Api,
    peers: Peers,
    health: Component,
    progress: Mutex<Progress>,
    recovery: Recovery,
    verdict: Mutex<Verdict>,
}

impl Replicas {
    /// `cores` is the number of core nodes in the configuration.
    pub fn new(
        home: PathBuf,
        server: Arc<Server>,
        monitor: Arc<Monitor>,
        account: Api,
        cores: usize,
        health: Component,
    ) -> Replicas {
        let peers = Peers::new(account.clone(), Arc::clone(&monitor), cores.saturating_sub(1), home.clone());
        let progress = Mutex::new(Progress {
            state: ReplicaState::Verifying,
            verified_at: None,
            unverified: None,
            requests: 0,
            reason: String::new(),
            rebuilds: Vec::new(),
        });
        layout::warn_if_untested(&account.client.server_info().version);
        let recovery = Recovery::new(home.clone());
        let everything = BTreeSet::from([META.to_owned()]);
        // A node that skips standby may have a new disk.
        if monitor.has_peers() && !server.is_on_standby() {
            warn_unless_recorded(recovery.begin_rebuild(&everything));
        }
        let verdict = Mutex::new(Verdict::new(recovery.rebuilding().unwrap_or(everything)));
        Replicas { home, server, monitor, account, peers, health, progress, recovery, verdict }
    }

    pub fn health(&self) -> NodeHealth {
        let Progress { mut state, verified_at, requests, .. } = *lock(&self.progress);
        let unverified = lock(&self.progress).unverified.clone();
        let set_aside = self.recovery.set_aside().unwrap_or_default();
        if state == ReplicaState::Healthy && !self.monitor.has_caught_up() {
            state = ReplicaState::CatchingUp;
        } else if state == ReplicaState::Healthy && requests > 0 {
            state = ReplicaState::Verifying;
        }
        NodeHealth {
            replicas: Some(state),
            verified_at,
            unverified,
            set_aside: set_aside.iter().map(|path| path.display().to_string()).collect(),
            disk_free: disk::free_bytes(&self.home),
            clock_skew_ms: skew_ms(),
            link_paced: None,
        }
    }

    fn stay_out(&self, state: ReplicaState, reason: String) {
        self.health.not_ready(&reason);
        let mut progress = lock(&self.progress);
        if progress.reason != reason && state != ReplicaState::Verifying {
            mast_base::error!("{reason}");
        }
        progress.state = state;
        progress.reason = reason;
    }

    /// Returns the replicas, and how long another node may take to read as much.
    async fn inspect(
        &self,
        applied: BTreeMap<String, Applied>,
        priority: Priority,
    ) -> (Vec<Replica>, Duration) {
        let home = self.home.clone();
        let started = Instant::now();
        let replicas = priority.run(move || files::inspect(&home, &applied)).await;
        match replicas {
            Ok(replicas) => (replicas, TICK + 4 * started.elapsed()),
            Err(error) => {
                self.stay_out(ReplicaState::Damaged, format!("the check of the replicas failed: {error}"));
                std::future::pending().await
            }
        }
    }

    async fn wait_for_disk(&self) {
        loop {
            let home = self.home.clone();
            let Ok(Err(reason)) = task::spawn_blocking(move || disk::check(&home)).await else { return };
            self.stay_out(ReplicaState::DiskFailed, reason);
            sleep(2 * TICK).await;
        }
    }

    /// Like [`Replicas::wait_for_reports`], but also waits while joining would mix the data of two clusters.
    async fn wait_for_peers(&self, members: &Members) -> Vec<Report> {
        loop {
            let reports = self.wait_for_reports(members).await;
            match peers::of_cluster(files::cluster_id(&self.home).as_deref(), reports) {
                Ok(reports) => return reports,
                Err(mismatch) => self.stay_out(ReplicaState::Damaged, mismatch.to_string()),
            }
            sleep(TICK).await;
        }
    }

    /// The reports of all nodes in reach, or after a short wait of those that respond. Releases that cannot compare replicas
    /// only send heartbeats.
    async fn wait_for_reports(&self, members: &Members) -> Vec<Report> {
        let mut first_response = None;
        let mut window = TICK / 10;
        loop {
            let next = Instant::now() + window;
            let reports = self.peers.all_reports(window).await;
            let is_running = |(member, silence, stopped): &(crate::members::Member, Duration, bool)| {
                member.part == Part::Core && !stopped && *silence < 5 * PEER_WAIT
            };
            let has_peer = !reports.is_empty() || members.remembered().iter().any(is_running);
            if self.peers.are_all(&reports)
                || has_peer && first_response.get_or_insert_with(Instant::now).elapsed() > PEER_WAIT
            {
                return reports;
            }
            tokio::time::sleep_until(next).await;
            window = (2 * window).min(2 * TICK);
        }
    }

    fn allow_for_layout(&self, replicas: &mut [Replica]) {
        let version = self.account.client.server_info().version;
        let streams = layout::unverified_streams(&version, replicas);
        let unverified = layout::describe(&version, &streams);
        lock(&self.verdict).set_unverified(streams);
        if let Some(reason) = &unverified {
            mast_base::warn!("{reason}");
        }
        lock(&self.progress).unverified = unverified;
    }

    fn record_verification(&self) {
        let mut progress = lock(&self.progress);
        if progress.unverified.is_none() {
            progress.verified_at = Some(Clock::wall().0);
        }
    }

    /// Sets these replicas aside. The error says why that is not possible.
    fn rebuild(&self, replicas: &[Replica], names: &BTreeSet<String>) -> Result<(), String> {
        if names.is_empty() {
            return Ok(());
        }
        let mut progress = lock(&self.progress);
        progress.rebuilds.retain(|at| at.elapsed() < REBUILD_PERIOD);
        if !progress.may_rebuild() {
            return Err(format!(
                "it was rebuilt {MAX_REBUILDS} times in a day: replace the disk, and restart this core node"
            ));
        }
        progress.rebuilds.push(Instant::now());
        let directory = self
            .recovery
            .begin_rebuild(names)
            .and_then(|()| files::set_aside(&self.home, replicas, names))
            .map_err(|error| format!("it cannot be set aside: {error}"))?;
        let streams = Vec::from_iter(names.iter().cloned()).join(", ");
        mast_base::warn!(streams, directory = %directory.display(), "damaged replicas were set aside; rebuilding them from the other core nodes");
        Ok(())
    }

    /// Returns once the replicas of a node on standby are fit to join the cluster.
    async fn prepare(&self, members: &Members, earlier: &Findings) {
        self.wait_for_disk().await;
        if !has_had_peers(&self.home) {
            // A single core node that grows has nothing to compare, but its new peers may belong to another cluster.
            if self.monitor.has_peers() && files::cluster_id(&self.home).is_some() {
                self.stay_out(ReplicaState::Verifying, "waiting for another core node".to_owned());
                self.wait_for_peers(members).await;
            }
            lock(&self.verdict).joined(BTreeSet::new());
            return;
        }
        self.stay_out(
            ReplicaState::Verifying,
            "they must be compared with those of another core node".to_owned(),
        );
        let (mut replicas, timeout) = self.inspect(BTreeMap::new(), Priority::Normal).await;
        let mut compared_with = 0;
        for attempt in 0.. {
            let mut reports = self.wait_for_peers(members).await;
            // A node whose disk hangs reports but never compares. Each is left out in turn.
            if attempt >= ATTEMPTS_WITH_ALL && reports.len() > 1 {
                reports.sort_by(|a, b| a.node().cmp(b.node()));
                reports.remove(attempt as usize % reports.len());
            }
            match self
                .peers
                .compare(
                    &mut replicas,
                    &reports,
                    timeout * (1 << MAX_DOUBLINGS.min(attempt)),
                    Priority::Normal,
                )
                .await
            {
                Ok(()) => {
                    compared_with = reports.len();
                    break;
                }
                Err(error) => self.stay_out(
                    ReplicaState::Verifying,
                    format!("their comparison failed and is repeated: {error}"),
                ),
            }
            sleep(TICK / 5).await;
        }
        for replica in &mut replicas {
            if let Some(cause) = earlier.get(replica.name()).cloned() {
                let is_found_again = replica.damage().is_some();
                replica.report(if is_found_again { Damage::certain(cause) } else { Damage::possible(cause) });
            }
        }
        self.allow_for_layout(&mut replicas);
        self.settle(&mut replicas, compared_with, timeout).await;
        if compared_with > 0 {
            self.record_verification();
        }
    }

    /// Publishes the findings to the other nodes.
    fn record_findings(&self, replicas: &[Replica]) {
        let mut complete = BTreeMap::new();
        let mut faults = BTreeMap::<String, Fault>::new();
        for replica in replicas {
            if let Some(damage) = replica.damage() {
                let fault = faults.entry(replica.name().to_owned()).or_insert(damage.fault);
                *fault = damage.fault.max(*fault);
            }
            if let Some(count) = replica.complete_of() {
                complete.insert(replica.name().to_owned(), count);
            }
        }
        lock(&self.verdict).inspected(complete, faults);
    }

    /// Compares the disputed replicas again, if a leader or a further node can settle the dispute.
    async fn appeal(
        &self,
        replicas: &mut [Replica],
        reports: &[Report],
        has_new_node: bool,
        timeout: Duration,
    ) {
        for replica in replicas {
            let has_leader =
                reports.iter().any(|report| report.is_led_without(replica.name(), &self.monitor.name));
            if replica.is_disputed() && (has_leader || has_new_node) {
                let result = self
                    .peers
                    .compare(std::slice::from_mut(replica), reports, 20 * timeout, Priority::Normal)
                    .await;
                if let Err(error) = result {
                    mast_base::debug!(error, "failed to compare a disputed replica; will retry");
                }
            }
        }
    }

    /// Follows the verdict until it lets the node join.
    async fn settle(&self, replicas: &mut [Replica], mut compared_with: usize, timeout: Duration) {
        let started = Instant::now();
        let streams = files::replicated_streams(&self.home);
        let mut reports = Vec::new();
        let mut logged = String::new();
        loop {
            self.record_findings(replicas);
            let causes = describe(replicas);
            if causes != logged && !causes.is_empty() {
                mast_base::warn!("{causes}");
                logged.clone_from(&causes);
            }
            let others = self.peers.intact(&reports);
            let is_accepted = self.recovery.is_accepted();
            let step = lock(&self.verdict).step(&streams, &others, started.elapsed(), is_accepted);
            match step {
                Step::Wait => {}
                Step::StayOut(blocked) => {
                    warn_unless_recorded(self.recovery.record_obstacle(&causes));
                    self.stay_out(ReplicaState::Damaged, format!("{causes}; {}", advice(&blocked)));
                    sleep(timeout).await;
                }
                Step::Join(names) => match self.rebuild(replicas, &names) {
                    Ok(()) => return self.join(replicas, names),
                    Err(_) if is_accepted => return self.join(replicas, BTreeSet::new()),
                    Err(obstacle) => {
                        warn_unless_recorded(self.recovery.record_obstacle(&causes));
                        self.stay_out(ReplicaState::Damaged, format!("{causes}; {obstacle}. {LAST_RESORT}"));
                    }
                },
            }
            sleep(TICK).await;
            reports = self.peers.reports(REQUEST_TIMEOUT).await;
            self.appeal(replicas, &reports, reports.len() > compared_with, timeout).await;
            compared_with = compared_with.max(reports.len());
        }
    }

    fn join(&self, replicas: &[Replica], set_aside: BTreeSet<String>) {
        let kept = replicas.iter().filter(|replica| !set_aside.contains(replica.name()));
        match kept.filter_map(Replica::damage).map(|damage| damage.fault).max() {
            None => {}
            Some(Fault::Doubted | Fault::Possible) if !self.recovery.is_accepted() => {
                mast_base::warn!(
                    "no majority has formed without this core node; starting as after a power cut"
                );
                lock(&self.progress).requests += 1;
            }
            Some(_) => {
                mast_base::warn!("starting with damaged replicas, as requested");
            }
        }
        warn_unless_recorded(self.recovery.clear_obstacle());
        lock(&self.verdict).joined(set_aside);
    }

    /// One pass over the files of a running server. The error says why it is inconclusive.
    async fn find_damage(
        &self,
        applied: &BTreeMap<String, Applied>,
        pass: u32,
        schedule: &mut Schedule,
    ) -> Result<Findings, String> {
        let started = Instant::now();
        let (mut replicas, timeout) = self.inspect(applied.clone(), Priority::Low).await;
        schedule.record_reading(started.elapsed());
        let reports = self.peers.reports(REQUEST_TIMEOUT).await;
        let compared = self.peers.compare(&mut replicas, &reports, 20 * timeout, Priority::Low).await;
        self.allow_for_layout(&mut replicas);
        let damaged = replicas.iter().filter(|replica| replica.is_damaged());
        let found = Findings::from_iter(
            damaged.filter_map(|replica| Some((replica.name().to_owned(), replica.damage()?.cause.clone()))),
        );
        if !found.is_empty() || !self.monitor.has_peers() {
            return Ok(found);
        }
        compared?;
        if reports.is_empty() {
            return Err("no other core node responds".to_owned());
        }
        if replicas.iter().any(Replica::is_disputed) {
            if pass == HANDOVER_PASS {
                leadership::hand_over(&self.monitor, &self.account).await;
            }
            return Err(describe(&replicas));
        }
        self.record_verification();
        Ok(found)
    }

    /// Returns the damage that two passes find, because the server changes its files while they are read.
    async fn verify(&self, schedule: &mut Schedule) -> Findings {
        let (own, others) = tokio::join!(self.peers.own_report(), self.peers.reports(REQUEST_TIMEOUT));
        // All passes check the same sequences, so that later ones do not miss messages that are still being written.
        let applied = own.applied(&others);
        let mut suspected = Findings::new();
        for pass in 1..=MAX_PASSES {
            match self.find_damage(&applied, pass, schedule).await {
                Ok(found) if found.is_empty() => {
                    if lock(&self.progress).unverified.is_none() {
                        schedule.record_conclusion();
                    }
                    break;
                }
                Ok(mut found) if found.keys().any(|name| suspected.contains_key(name)) => {
                    schedule.record_conclusion();
                    // Other replicas are no help to a node that may not rebuild its own.
                    let may_rebuild = lock(&self.progress).may_rebuild();
                    let intact = if may_rebuild { self.peers.intact(&others) } else { Vec::new() };
                    found.retain(|name, _| {
                        suspected.contains_key(name) && lock(&self.verdict).must_leave(name, &intact)
                    });
                    return found;
                }
                Ok(found) => suspected = found,
                Err(error) => mast_base::warn!(error, "failed to compare the replicas; will retry"),
            }
            sleep(pass * TICK).await;
        }
        Findings::new()
    }

    /// Verifies the replicas periodically, on request and after the server has failed to read one, until one is damaged.
    async fn watch_files(&self) -> Findings {
        let mut schedule = Schedule::default();
        let mut due = Instant::now() + SHORT_PAUSE;
        let mut earliest = Instant::now();
        loop {
            sleep(TICK).await;
            let started = Instant::now();
            if !self.monitor.has_caught_up() {
                continue;
            }
            let is_rebuilding = lock(&self.verdict).is_rebuilding();
            if is_rebuilding && self.peers.own_report().await.is_serving() {
                warn_unless_recorded(self.recovery.end_rebuild());
                lock(&self.verdict).caught_up();
            }
            let requests = lock(&self.progress).requests;
            if !(requests > 0 || started >= due || started >= earliest && self.server.take_read_failure()) {
                continue;
            }
            let found = self.verify(&mut schedule).await;
            let pause = schedule.finish();
            due = Instant::now() + pause;
            earliest = Instant::now() + SHORT_PAUSE.max(pause / 10);
            if !found.is_empty() {
                return found;
            }
            lock(&self.progress).requests -= requests;
        }
    }

    /// Returns when the server has died or failed to write.
    async fn watch_server(&self) {
        let mut next_handover = Instant::now();
        while !self.server.is_on_standby() && !self.server.has_write_failure() {
            if Instant::now() >= next_handover
                && skew_ms().is_some_and(|skew| skew.unsigned_abs() > MAX_LEADER_SKEW_MS)
            {
                leadership::hand_over(&self.monitor, &self.account).await;
                next_handover = Instant::now() + MAJORITY_WAIT;
            }
            sleep(TICK).await;
        }
    }

    async fn supervise(&self, members: &Members) {
        let mut found = Findings::new();
        loop {
            if self.server.is_on_standby() {
                self.prepare(members, &found).await;
                if let Err(error) = files::clear_caches(&self.home) {
                    mast_base::warn!(%error, "failed to delete a cache of nats-server");
                }
                self.server.leave_standby().await;
            }
            lock(&self.progress).state = ReplicaState::Healthy;
            self.health.ready();
            let started = Instant::now();
            found = tokio::select! { found = self.watch_files() => found, () = self.watch_server() => Findings::new() };
            lock(&self.verdict).left(found.keys().cloned());
            self.stay_out(ReplicaState::Verifying, "nats-server is restarting".to_owned());
            if !self.server.is_on_standby() {
                mast_base::warn!(damage = ?found, "this core node leaves the cluster until its disk and replicas are verified");
                leadership::leave(&self.monitor, &self.account).await;
                self.server.restart().await;
                // Bounds the rate of restarts if the disk passes its check and fails again.
                self.wait_for_disk().await;
                tokio::time::sleep_until(started + 10 * TICK).await;
            }
        }
    }

    async fn serve_requests(&self, name: &str) -> Option<()> {
        let mut requests = self.account.client.subscribe(VERIFY_SUBJECT.to_owned()).await.ok()?;
        loop {
            let Some(reply) = requests.next().await?.reply else { continue };
            lock(&self.progress).requests += 1;
            self.account
                .client
                .publish(reply.to_string(), serde_json::json!(name).to_string().into())
                .await
                .ok()?;
        }
    }

    pub async fn run(self: Arc<Self>, members: Arc<Members>) {
        tokio::join!(
            self.peers.serve_comparisons(),
            self.peers.serve_reports(&self.verdict),
            self.serve_requests(&members.me.name),
            self.supervise(&members)
        );
    }
}
