//! The end of a run. Faults stop, all clients reconnect and drain their backlogs, and the oracles check the idle system.
//! Then all clients end their sessions, and no state may remain.
//!
//! The *janitor* is the one node that currently trims the log.

use super::World;
use super::event::Event;
use super::joint;
use crate::facts::Fact;
use crate::oracles::FinalState;
use crate::scenario::{FilterSpec, Role};
use mast_core::store::key::Space;
use mast_core::sys::{Drop, Refused};

/// The time that clients get to reconnect and drain.
const DRAIN_US: u64 = 60_000_000;
/// The system is at rest when no fact has been recorded for this long.
const IDLE_US: u64 = 20_000_000;
/// The longest wait for the system to come to rest. Slow networks can need this long.
const DRAIN_TIMEOUT_US: u64 = 1_200_000_000;
/// The time that observers get to read the retained messages, and that clients get to leave.
const FINAL_STEP_US: u64 = 20_000_000;

/// Sums of the running shards' counters, which become coverage points.
#[derive(Debug, Default)]
pub(super) struct CoverageCounts {
    spilled: u64,
    replayed: u64,
    refused: u64,
    parked: u64,
    moved: u64,
    replaying: u64,
}

impl World {
    /// Ends the fault phase.
    pub(super) fn begin_recovery(&mut self) {
        self.measure();
        self.faults_over = true;
        self.store.faults = Default::default();
        self.record(Fact::Calm);
        self.stop_moving_clients();
        if self.tracker.interventions.memory.current().is_some() {
            self.restrict(None);
        }
        if self.joint.is_some() {
            self.end_joint_faults();
            // Traffic could hide an edge that does not recover by itself, so the readiness check comes first.
            return self.schedule(self.now + joint::RECOVERY + 2_000_000, Event::Recovered);
        }
        self.reconnect_all();
    }

    /// Makes all model clients read, acknowledge and reconnect, disconnects raw clients, and schedules the final checks.
    pub(super) fn reconnect_all(&mut self) {
        for client in 0..self.clients.len() {
            let state = &mut self.clients[client];
            state.reading_paused_until = 0;
            state.acks_paused_until = 0;
            if state.is_raw() {
                self.schedule(self.now, Event::ResumeReading { client });
                self.disconnect_raw_client(client);
                continue;
            }
            state.spec.reconnect_ms = 300;
            self.schedule(self.now, Event::ResumeReading { client });
            self.schedule(self.now, Event::ResumeAcking { client });
            self.schedule(self.now + 10_000, Event::Reconnect { client });
        }
        self.schedule(self.now + if self.joint.is_some() { IDLE_US } else { DRAIN_US }, Event::Final(0));
    }

    pub(super) fn final_step(&mut self, step: u8) {
        match step {
            0 => self.check_at_rest(),
            1 => self.end_sessions(),
            2 => self.disconnect_all(),
            // Lease renewals and low-water reports never stop, so wait for a moment without one.
            3..100 if self.joint.is_some() && self.has_operations() => {
                self.schedule(self.now + 37_000, Event::Final(step + 1));
            }
            // After a trim that waited for an edge, the janitor pauses for up to four minutes.
            3..100 if self.joint.as_ref().is_some_and(joint::Joint::has_stored_messages) => {
                self.schedule(self.now + 10_000_000, Event::Final(step + 3));
            }
            _ => {
                self.check_nothing_remains();
                self.done = true;
            }
        }
    }

    fn has_operations(&mut self) -> bool {
        (0..self.shards()).for_each(|shard| self.settle(shard));
        self.nodes.iter().flatten().flat_map(|node| &node.shards).any(|shard| shard.census().operations > 0)
    }

    /// Whether two MQTT 3.1.1 clients with full sessions block each other. Each publishes to the other right after
    /// connecting, and is disconnected because the other's offline queue is full (docs/offline-queues.md, "refuse-new").
    /// One such client is enough if its tenant has filled its share of the store with retained messages.
    fn are_deadlocked(&self) -> bool {
        let stuck = || self.clients.iter().filter(|c| !c.online() && !c.idle() && !c.spec.v5);
        let hoarder = self.clients.iter().find(|c| c.spec.name == crate::scenario::joint::HOARDER);
        self.scenario.knobs.offline_refuse_new && stuck().count() > 1
            || hoarder.is_some_and(|hoarder| stuck().any(|c| c.spec.tenant == hoarder.spec.tenant))
    }

    /// Waits for the system to come to rest and checks it: every client must be connected and idle. Then the observers
    /// subscribe to all retained messages.
    fn check_at_rest(&mut self) {
        let last = self.facts.last().map_or(0, |(at, _)| *at);
        let calm_at = self.scenario.calm_at_ms * 1000;
        let timeout = if self.are_deadlocked() { DRAIN_US + 4 * IDLE_US } else { DRAIN_TIMEOUT_US };
        if self.now < last + IDLE_US && self.now < calm_at + timeout {
            self.schedule(self.now + IDLE_US, Event::Final(0));
            return;
        }
        if self.are_deadlocked() {
            self.marks.hit("full sessions refuse each other's clients");
            self.done = true;
            return;
        }
        for client in 0..self.clients.len() {
            let state = &self.clients[client];
            if state.is_raw() {
                continue;
            }
            if !state.online() {
                self.fail("liveness", &format!("client {client} could not reconnect"));
                return;
            }
            if !state.idle() {
                let what = format!(
                    "client {client} is not done: {:?} {:?} {:?} {:?}",
                    state.out, state.queue, state.pending, state.held
                );
                self.fail("liveness", &what);
                return;
            }
        }
        let rest = self.rest();
        self.judges.at_rest(&self.tracker, &rest);
        if self.joint.is_some() {
            self.check_store_at_rest();
        }
        self.check_usage_counters();
        self.check_group_membership();
        self.check_presence(true);
        self.check_commands_are_confirmed();
        let all =
            FilterSpec { filter: "#".to_owned(), qos: 1, no_local: false, rap: false, retain_handling: 0 };
        for client in 0..self.clients.len() {
            if self.clients[client].spec.role == Role::Observer {
                self.with_client(client, |client, ctx| client.subscribe(ctx, std::slice::from_ref(&all), 0));
            }
        }
        self.schedule(self.now + FINAL_STEP_US, Event::Final(1));
    }

    /// Collects the drop counts and retained messages for the oracles.
    fn rest(&mut self) -> FinalState {
        self.collect_drops();
        let retained = self
            .store
            .state
            .retained
            .iter()
            .filter(|((_, topic), _)| !topic.starts_with('$'))
            .filter(|((tenant, _), _)| !self.has_raw_client(tenant.0 as u8))
            .map(|((tenant, topic), (_, message))| {
                let uid = crate::facts::parse_payload(message.payload()).map(|(_, _, uid)| uid);
                (tenant.0 as u8, topic.clone(), uid)
            })
            .collect();
        let mut gaps = self.gaps_before.clone();
        (0..self.nodes.len()).for_each(|node| self.add_gaps(node, &mut gaps));
        FinalState {
            drops: self.drops,
            gaps,
            retained: self.joint.as_ref().map_or(retained, joint::Joint::retained),
        }
    }

    /// Runs the oracles again, and ends the sessions that a DISCONNECT cannot end.
    fn end_sessions(&mut self) {
        let rest = self.rest();
        self.judges.at_rest(&self.tracker, &rest);
        for client in 0..self.clients.len() {
            if self.clients[client].is_raw() {
                if self.is_served(self.clients[client].spec.tenant) {
                    self.end_raw_sessions(client);
                }
                continue;
            }
            let spec = &self.clients[client].spec;
            if !spec.v5 {
                // Only a clean session ends a 3.1.1 session.
                self.connect(client, true, None);
            }
        }
        self.schedule(self.now + FINAL_STEP_US / 2, Event::Final(2));
    }

    /// Disconnects all clients permanently.
    fn disconnect_all(&mut self) {
        for client in 0..self.clients.len() {
            self.clients[client].gone = true;
            self.disconnect(client, false, true);
        }
        self.store_stream(false);
        self.record(Fact::AllGone);
        self.schedule(self.now + FINAL_STEP_US, Event::Final(3));
    }

    /// Checks that neither the shards nor the store keep any client state.
    fn check_nothing_remains(&mut self) {
        for shard in 0..self.shards() {
            self.settle(shard);
        }
        self.check_presence(false);
        self.check_drop_statistics();
        self.check_deleted_tenants_are_empty();
        if self.joint.is_some() {
            self.check_log_is_trimmed();
        }
        let mut kept = Vec::new();
        for (index, shard) in self.nodes.iter().flatten().flat_map(|n| &n.shards).enumerate() {
            let census = shard.census();
            if census != mast_core::shard::Census::default() {
                kept.push(format!("shard {index} keeps {census:?}"));
                if self.verbose {
                    eprintln!("{shard:#?}");
                }
            }
            if shard.counters().canary != 0 {
                self.fail("tenant canary", "a shard blocked a delivery to another tenant");
                return;
            }
        }
        if !kept.is_empty() {
            self.fail("nothing remains", &kept.join("; "));
            return;
        }
        let running: Vec<_> = self.nodes.iter().flatten().map(|node| node.id).collect();
        self.store.state.forget_departed(&running);
        if self.store.harmed_deletes == 0 {
            let left: Vec<String> = self
                .store
                .state
                .keys
                .keys()
                .filter_map(|key| key.split())
                .filter(|(space, _, _)| !matches!(space, Space::Watermark | Space::Node))
                .map(|(space, tenant, rest)| format!("{space:?} {tenant} {}", String::from_utf8_lossy(rest)))
                .collect();
            let left = self.joint.as_ref().map_or(left, joint::Joint::client_keys);
            if !left.is_empty() {
                self.fail("nothing remains", &format!("the store keeps {left:?}"));
            }
        }
    }

    /// Recomputes the totals from the running shards' counters and the drops of earlier lives.
    pub(super) fn collect_drops(&mut self) {
        let mut sum = self.drops_before;
        let mut counts = CoverageCounts::default();
        for shard in self.nodes.iter().flatten().flat_map(|n| &n.shards) {
            let counters = shard.counters();
            for (total, n) in sum.iter_mut().zip(counters.drops) {
                *total += n;
            }
            counts.spilled += counters.spilled;
            counts.replayed += counters.replayed;
            counts.refused += counters.refusals[Refused::OfflineFull as usize];
            counts.parked += counters.scans_parked;
            counts.moved += counters.moved;
            counts.replaying += counters.takeovers_replaying;
        }
        self.drops = sum;
        self.coverage_counts = counts;
    }

    /// Checks and saves the counters of a node that is about to crash.
    pub(super) fn save_counters(&mut self, node: usize) {
        self.check_drop_statistics();
        let mut gaps = std::mem::take(&mut self.gaps_before);
        self.add_gaps(node, &mut gaps);
        self.gaps_before = gaps;
        for shard in self.nodes[node].iter().flat_map(|n| &n.shards) {
            for (total, n) in self.drops_before.iter_mut().zip(shard.counters().drops) {
                *total += n;
            }
        }
        self.collect_drops();
        self.save_coverage_counts();
    }

    fn save_coverage_counts(&mut self) {
        let counts = std::mem::take(&mut self.coverage_counts);
        self.marks.many("a message was spilled", counts.spilled);
        self.marks.many("messages were replayed", counts.replayed);
        self.marks.many("a publish was refused for a full session", counts.refused);
        self.marks.many("a scan of retained messages was parked", counts.parked);
        self.marks.many("a client was sent to another node", counts.moved);
        self.marks.many("takeover during retained replay", counts.replaying);
    }

    /// Records the coverage points that follow from counters and facts.
    pub(super) fn final_marks(&mut self) {
        self.save_coverage_counts();
        let drops = self.drops;
        self.marks.many("the offline limit dropped a message", drops[Drop::OfflineLimit as usize]);
        self.marks.many("QoS 0 was dropped for a slow consumer", drops[Drop::SlowConsumerQos0 as usize]);
        self.marks.many("a message expired", drops[Drop::Expired as usize]);
        self.marks.many("a message was too large for its client", drops[Drop::TooLargeForClient as usize]);
        self.marks.many("the log was trimmed under a reader", drops[Drop::LogTrimmed as usize]);
        self.marks.many("an unauthorized message was dropped", drops[Drop::NotAuthorized as usize]);
        self.marks.many("a power cut lost what was not synced", self.store.lost);
        self.marks.many("a crash interrupted a commit", self.store.interrupted);
        self.marks.many("a commit had a write conflict", self.store.conflicts);
        self.marks.many("commit refused", self.store.harmed);
        self.marks.many("a QoS 2 append had an unknown outcome", self.store.unknown_qos2);
        let mut resumed = 0;
        let mut wills = 0;
        for (_, fact) in &self.facts {
            match fact {
                Fact::Connected { present: true, .. } => resumed += 1,
                Fact::Delivered(d) if d.topic.starts_with("will/") => wills += 1,
                _ => {}
            }
        }
        self.marks.many("session resumed", resumed);
        self.marks.many("a will was delivered", wills);
        self.marks.many("session expired", self.tracker.expired);
        self.marks.many("a client received a topic alias", self.tracker.aliased);
    }
}
