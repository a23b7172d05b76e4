//! Applies a scenario's faults to the JetStream model and to the edges' links, and tells the oracles what they excuse.
//!
//! The *janitor* is the one node that currently trims the log.

use crate::jetstream::{Change, Faults, LinkId, LinkState};
use crate::scenario::{Fault, LinkFault};
use crate::world::World;
use crate::world::event::Event;
use crate::world::node::LEASE_MS;
use mast_core::policy::TenantPolicy;

/// While the cores lose messages, one in this many is lost.
const LOSE_ONE_IN: u64 = 30;

/// The faults in effect, each with its end in µs.
pub(super) struct Active {
    /// By node.
    links: Vec<Option<(LinkFault, u64)>>,
    lossy_until: u64,
    slow_until: u64,

    /// When the last fault of the store or of a link ends.
    pub over_at: u64,
    /// The janitor dies after this many more of its writes, and stays down for this many ms.
    janitor_crash: Option<(u8, u64)>,
    /// By node: how many of its processes have ended.
    lives: Vec<u32>,
}

impl Active {
    pub fn new(nodes: usize) -> Active {
        Active {
            links: vec![None; nodes],
            lossy_until: 0,
            slow_until: 0,

            over_at: 0,
            janitor_crash: None,
            lives: vec![0; nodes],
        }
    }

    pub fn life_of(&self, node: usize) -> u32 {
        self.lives[node]
    }

    pub fn end_life(&mut self, node: usize) {
        self.lives[node] += 1;
    }
}

/// A write to JetStream that the world reacts to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Write {
    /// The trim record, or the key with which a janitor locks earlier janitors out of the queue bucket.
    TrimStep,
    Purge,
    /// A limit has deleted a chunk of an offline queue.
    Eviction,
    /// The janitor has stopped waiting for an edge.
    ReaderRemoved,
    LeaseDeleted,
    /// A commit of an edge's shards has reached the state bucket.
    Commit,
    CursorPage,
}

impl Write {
    pub fn of(change: Change<'_>) -> Option<Write> {
        let message = match change {
            Change::Purged(stream) => return stream.contains("_LOG_").then_some(Write::Purge),
            Change::Stored(message) => message,
        };
        if let Some(key) = message.subject.strip_prefix("$KV.mast_queues.") {
            let evicts = key.contains(".index.") && is_deleted_chunk(&message.body);
            return evicts.then_some(Write::Eviction).or((key == "_sys.writer").then_some(Write::TrimStep));
        }
        match message.subject.strip_prefix("$KV.mast_state.")? {
            "cluster._sys.trim" => Some(Write::TrimStep),
            key if key.starts_with("sessions.") || key.starts_with("clients.") => Some(Write::Commit),
            key if key.contains(".cursors.owner.") && !message.is_tombstone() => Some(Write::CursorPage),
            _ if !message.is_tombstone() => None,
            key if key.starts_with("cluster._sys.reader.") => Some(Write::ReaderRemoved),
            key => (key.starts_with("meta._sys.") && key.contains(".node") && message.body.is_empty())
                .then_some(Write::LeaseDeleted),
        }
    }
}

fn is_deleted_chunk(index: &[u8]) -> bool {
    serde_json::from_slice::<serde_json::Value>(index).is_ok_and(|chunk| chunk["deleted"] == true)
}

impl World {
    /// Applies a fault to the model, after the world has done its own part of it.
    pub(in crate::world) fn joint_fault(&mut self, fault: &Fault) {
        let now = self.now;
        match *fault {
            Fault::StoreFull { ms } | Fault::StoreDown { ms } | Fault::StoreSilent { ms } => self.disturb(ms),
            Fault::SlowSync { ms } => {
                self.joint().faults.slow_until = now + ms * 1000;
                self.disturb(ms);
            }
            Fault::LoseMessages { ms } => {
                self.joint().faults.lossy_until = now + ms * 1000;

                self.disturb(ms);
            }
            Fault::ChangeLeaders { ms, server_fails } => {
                let model = self.joint().model.clone();
                let mut server = model.edit();
                // With three cores, one leads about a third of the streams.
                for stream in Vec::from_iter(server.streams().keys().cloned()) {
                    if self.draw.chance(40) {
                        self.marks.hit("a stream changed its leader");
                        server.change_leader(&stream, now + ms * 1000, server_fails);
                    }
                }
                drop(server);
                self.disturb(ms);
            }
            Fault::Link { client, ms, fault } => {
                let connection = self.clients[client].wire.as_ref().map(|wire| wire.link);
                let node = connection.map_or(client % self.nodes.len(), |link| self.links[link].node);
                self.disturb_link(node, fault, ms);
            }
            Fault::StandStill { .. } => {
                // The store's threads stop with the shards.
                if let Some((node, until)) = self.stalled.filter(|(_, until)| *until > now) {
                    self.disturb_link(node, LinkFault::Stall, (until - now) / 1000);
                }
            }
            Fault::CrashJanitor { after_writes, down_ms } => {
                self.joint().faults.janitor_crash = Some((after_writes, down_ms));
            }
            Fault::AddPartitions { count } => {
                if let Some(store) =
                    self.joint().edges.iter().flatten().find_map(|edge| edge.store().cloned())
                {
                    self.marks.hit("the log got more partitions");
                    // Declared groups keep their order only within a partition key.
                    let mut declared = TenantPolicy::default();
                    self.scenario.declare(&mut declared);
                    let levels = if declared == TenantPolicy::default() { 3 } else { 2 };
                    tokio::spawn(
                        async move { store.log().set_partitions(count.into(), Some(levels)).await.ok() },
                    );
                }
            }
            Fault::EndTenant { .. } => self.joint().script.request(),
            Fault::SetClock { .. } => {
                let shift = self.wall_shift;
                self.joint().set_wall_shift(shift);
            }
            Fault::Outage { .. } => {
                let shift = self.wall_shift;
                self.joint().set_wall_shift(shift);
                // The leases of all edges have to expire.
                self.disturb(LEASE_MS);
            }
            Fault::Crash { .. } | Fault::SendAway { .. } | Fault::Operator(_) => {}
        }
    }

    fn disturb_link(&mut self, node: usize, fault: LinkFault, ms: u64) {
        self.marks.hit(match fault {
            LinkFault::Stall => "a link stalled",
            LinkFault::Disconnect => "a link was disconnected",
            LinkFault::Slow { .. } => "a link was slow",
        });
        let until = self.now + ms * 1000;
        if fault != LinkFault::Disconnect {
            self.tracker.links_delayed_until = self.tracker.links_delayed_until.max(until);
        }
        self.joint().faults.links[node] = Some((fault, until));
        self.disturb(ms);
    }

    /// The store is in trouble for this long.
    fn disturb(&mut self, ms: u64) {
        let until = self.now + ms * 1000;
        let faults = &mut self.joint().faults;
        faults.over_at = faults.over_at.max(until);
        self.schedule(until, Event::FaultEnds);
        self.apply_faults();
    }

    /// A fault has begun or ended. Until then, edges may not have known of each other.
    pub(in crate::world) fn fault_changed(&mut self) {
        self.apply_faults();
        self.tracker.harm();
        self.suspend_limit_check();
    }

    /// Sets the model and the links to the faults that are in effect now.
    pub(super) fn apply_faults(&mut self) {
        let (now, faults, processing_us) = (self.now, self.store.faults, self.scenario.world.store_delay_us);
        let joint = self.joint.as_ref().expect("only a joint run gets here");
        let (active, mut server) = (&joint.faults, joint.model.edit());
        server.faults = Faults {
            processing_us: if now < active.slow_until { LEASE_MS * 1000 } else { processing_us },
            replica_lag_us: joint.knobs.replica_lag_us,
            lose_one_in: if now < active.lossy_until { LOSE_ONE_IN } else { 0 },
            silent: now < faults.silent_until,
            full: now < faults.full_until,
            down: now < faults.down_until,
            // Core nodes verify their replicas before they serve.
            follower_lacks_every: 0,
        };
        for (node, fault) in active.links.iter().enumerate() {
            let state = match fault.filter(|(_, until)| now < *until).map(|(fault, _)| fault) {
                None => joint.healthy_link(node),
                Some(LinkFault::Slow { delay_ms, kbit_per_sec }) => {
                    LinkState::Up { delay_us: delay_ms * 1000, kbit_per_sec }
                }
                Some(LinkFault::Stall) => LinkState::Stalled,
                Some(LinkFault::Disconnect) => LinkState::Disconnected,
            };
            server.set_link(LinkId(node), state);
        }
        if now < active.over_at {
            self.tracker.harm();
        }
    }

    /// Ends all faults of the store and the links.
    pub(in crate::world) fn end_joint_faults(&mut self) {
        let now = self.now;
        let joint = self.joint();
        let faults = &mut joint.faults;
        let was_disturbed = now < faults.over_at;
        faults.links.fill(None);
        (faults.lossy_until, faults.slow_until, faults.janitor_crash) = (0, 0, None);
        faults.over_at = faults.over_at.min(now);
        // The second tenant's clients are expected to connect in the end.
        joint.script.request();
        if was_disturbed { self.fault_changed() } else { self.apply_faults() }
    }

    pub(super) fn write_seen(&mut self, node: usize, write: Write) {
        match write {
            Write::Commit => self.trigger_pending_crash(self.scenario.world.store_delay_us),
            Write::CursorPage => {
                self.marks.hit("several cursors shared a write");
                self.trigger_pending_crash(self.scenario.world.store_delay_us);
            }
            Write::Eviction => {
                let has_limit = self.joint().knobs.limits_queues();
                self.tracker.log_was_cut |= has_limit;
            }
            Write::ReaderRemoved => self.marks.hit("the log was trimmed without an edge"),
            Write::LeaseDeleted => {
                self.remark(format!("edge {node} has deleted an expired lease"));
                self.tracker.died(&[self.now]);
            }
            Write::TrimStep | Write::Purge => self.trim_step(node, write),
        }
    }

    fn trim_step(&mut self, node: usize, write: Write) {
        self.marks.many("the log was purged", u64::from(write == Write::Purge));
        let is_core = node >= self.nodes.len();
        self.marks.many("a core purged the log", u64::from(is_core && write == Write::Purge));
        let faults = &mut self.joint().faults;
        match &mut faults.janitor_crash {
            Some((0, down_ms)) => {
                let (down_ms, mid_trim) = (*down_ms, write == Write::TrimStep);
                faults.janitor_crash = None;
                if is_core {
                    self.marks.many("a core was killed in mid-trim", u64::from(mid_trim));
                    self.remark(format!("fault: the janitor, a core, dies after a {write:?}"));
                    return self.joint().restart_core(down_ms);
                }
                self.marks.many(
                    "a janitor was killed in mid-trim",
                    u64::from(mid_trim && self.nodes[node].is_some()),
                );
                self.remark(format!("fault: the janitor, edge {node}, dies after a {write:?}"));
                self.crash_node(node, false, down_ms);
            }
            Some((writes, _)) => *writes -= 1,
            None => {}
        }
    }
}
