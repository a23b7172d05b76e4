//! A simulated node: its shards, their input queues and connections, and the execution of their effects. It follows the
//! driver contract: one `handle`, then `poll` until idle.

use super::World;
use super::event::{Event, InputQueue};
use super::interest::Interest;
use super::link::Server;
use super::probe::Segments;
use super::store::ShardInput;
use crate::facts::Fact;
use mast_core::cluster::ClusterConfig;
use mast_core::config::ShardIdentity;
use mast_core::effect::{Effect, LogEvent};
use mast_core::ids::{ConnId, NodeId, ShardIx};
use mast_core::peer::PeerMsg;
use mast_core::peer::broadcast::Broadcast;
use mast_core::peer::sequenced::SequencedMessage;
use mast_core::recording::Recorded;
use mast_core::shard::input::{Input, Outbox, Step};
use mast_core::store::port::{Restored, Write};
use mast_core::store::read::Read;
use mast_core::tenant::registry::Registry;
use mast_core::time::{Mono, Now, Wall};
use mast_core::timeline::Timeline;
use std::collections::VecDeque;

/// The simulated wall clock at time 0, in ms.
pub const WALL_START_MS: u64 = 1_700_000_000_000;
/// How long the server waits for a closing socket to drain, in µs.
const LINGER_US: u64 = 5_000_000;

/// One slot of a shard's connection table.
#[derive(Debug, Default)]
pub struct Slot {
    generation: u32,
    /// The link that occupies the slot.
    pub link: Option<usize>,
}

/// A cluster node that sends no heartbeat for this long is declared dead.
pub const LEASE_MS: u64 = 3_000;
/// How long a dead node's sessions wait for that node or their clients to return.
const GRACE_MS: u64 = 4_000;

/// The percentage of sequenced messages between nodes that are lost.
const MESSAGE_LOSS_PERCENT: u64 = 3;

/// A running process.
pub struct Node {
    /// The node's ID in the cluster.
    pub id: NodeId,
    /// Its shards.
    pub shards: Vec<Recorded>,
    /// Connections by shard.
    pub slots: Vec<Vec<Slot>>,
    /// By shard and [`InputQueue`]: the undelivered inputs, and when the last of them arrives. The store and local shards
    /// must share one queue, or a publisher's logged and unlogged messages could overtake each other.
    pub inputs: Vec<[(VecDeque<Input<'static>>, u64); 2]>,
    /// Recordings that have ended, by shard.
    pub segments: Vec<Segments>,
    /// The earliest scheduled timer, by shard.
    wakes: Vec<u64>,
    pub(super) interest: Vec<Interest>,
    pub(super) feeds: super::partitions::Feeds,
}

impl World {
    /// Whether nodes share the store.
    pub(super) fn is_clustered(&self) -> bool {
        self.nodes.len() > 1
    }

    /// The number of shards on all nodes together.
    pub(super) fn shards(&self) -> u16 {
        self.nodes.len() as u16 * self.scenario.topology.shards
    }

    /// Returns a shard's node, if it is up, and the shard's index within that node.
    pub(super) fn locate(&mut self, shard: u16) -> Option<(&mut Node, usize)> {
        let per_node = self.scenario.topology.shards;
        let node = self.nodes.get_mut(usize::from(shard / per_node))?.as_mut()?;
        Some((node, usize::from(shard % per_node)))
    }

    /// The life of a shard's node.
    pub(super) fn life_of(&self, shard: u16) -> u32 {
        self.lives[usize::from(shard / self.scenario.topology.shards)]
    }

    /// The life of the store. An embedded store dies with its node; a cluster's store never does.
    pub(super) fn store_life(&self) -> u32 {
        if self.is_clustered() { 0 } else { self.lives[0] }
    }

    /// The monotonic and wall clock times.
    pub(super) fn clock(&self) -> Now {
        let wall = (WALL_START_MS + self.now / 1000).saturating_add_signed(self.wall_shift);
        Now { mono: Mono(self.now), wall: Wall(wall) }
    }

    /// Creates a node's shards, which then wait for the stored records.
    pub(super) fn create_node(&mut self, node: usize, tenants: &Registry) -> NodeId {
        let now = self.clock();
        let count = self.scenario.topology.shards;
        let interest_seed = self.draw.bits();
        let cluster = self.is_clustered().then(|| ClusterConfig {
            node: NodeId(self.draw.bits() | 1),
            lease_ms: self.scenario.layout().map_or(LEASE_MS, |layout| layout.lease_ms),
            grace_ms: GRACE_MS,
        });
        let mut shards = Vec::new();
        for index in 0..count {
            let identity = ShardIdentity {
                shard: ShardIx(index),
                shards: count,
                seed: self.draw.bits(),
                interest_seed,
                cluster,
            };
            let record = self.probe.record.filter(|_| self.probe.segment == 0);
            let mut shard = Recorded::new(identity, self.shard_config_for(tenants.clone()), now, record);
            shard.handle(now, Input::Restrict(self.restrictions()));
            shards.push(shard);
        }
        self.lives[node] += 1;
        let id = cluster.map_or(NodeId(0), |c| c.node);
        self.nodes[node] = Some(Node {
            id,
            shards,
            slots: (0..count).map(|_| Vec::new()).collect(),
            inputs: (0..count).map(|_| [(); 2].map(|()| (VecDeque::new(), self.now))).collect(),
            segments: vec![Vec::new(); count as usize],
            wakes: vec![u64::MAX; count as usize],
            interest: vec![Interest::default(); count as usize],
            feeds: super::partitions::Feeds::default(),
        });
        self.suspend_limit_check();
        id
    }

    /// Starts a node's process. Its shards get the model store's records in a random order.
    pub(super) fn boot(&mut self, node: usize) {
        if self.joint.is_some() {
            return self.open_edge(node);
        }
        self.create_node(node, &self.known());
        self.set_timeline(node, &Timeline::default().with_downtime(self.store.downtime.clone()));
        let mut records = self.store.state.records();
        let head =
            self.restore_partitioned(node, &mut records).unwrap_or_else(|| self.store.state.position());
        for i in (1..records.len()).rev() {
            let other = self.draw.below(i as u64 + 1) as usize;
            records.swap(i, other);
        }
        records.push(Restored::End { head });
        self.restore_shards(node, &records);
    }

    /// Gives a node's shards the store's timeline, which causes no work.
    pub(super) fn set_timeline(&mut self, node: usize, timeline: &Timeline) {
        let now = self.clock();
        for shard in self.nodes[node].iter_mut().flat_map(|node| &mut node.shards) {
            shard.handle(now, Input::Timeline(timeline.clone()));
        }
    }

    pub(super) fn restore_shards(&mut self, node: usize, records: &[Restored]) {
        for shard in self.shards_of(node) {
            for record in records {
                self.feed(shard, Input::Restore(record.clone()));
            }
        }
    }

    pub(super) fn shards_of(&self, node: usize) -> std::ops::Range<u16> {
        let count = self.scenario.topology.shards;
        node as u16 * count..(node as u16 + 1) * count
    }

    /// Polls a shard until it is idle. In scenarios with busy shards, a recursive call does nothing.
    pub(super) fn settle(&mut self, shard: u16) {
        if self.scenario.world.busy == 0 {
            self.poll(shard);
        } else if !self.polling.contains(&shard) {
            self.polling.push(shard);
            self.poll(shard);
            self.polling.pop();
        }
    }

    fn poll(&mut self, shard: u16) {
        let now = self.clock();
        let (is_joint, mut idle_polls) = (self.joint.is_some(), 0);
        loop {
            let mut out = Outbox::default();
            let Some((node, at)) = self.locate(shard) else { return };
            let step = node.shards[at].poll(now, &mut out);
            if !is_joint {
                node.interest[at].update(out.interest);
            } else if let Some(report) = node.shards[at].requested_filters().cloned() {
                self.set_store_interest(shard, &report, out.interest);
            }
            let no_output = out.effects.is_empty() && out.dirty.is_empty();
            for effect in out.effects {
                self.execute(shard, effect);
            }
            for conn in out.dirty {
                if let Some(link) = self.link_of(shard, conn) {
                    self.flush(link);
                }
            }
            match step {
                Step::More => {
                    self.marks.hit("a poll exhausted its budget");
                    idle_polls += 1;
                    if idle_polls > 100_000 {
                        self.fail("liveness", "poll never becomes idle");
                        return;
                    }
                }
                // Poll again after any output, because a write may have freed buffer space for more work.
                Step::Idle { wake } => {
                    if no_output {
                        self.arm_wake(shard, wake);
                        return;
                    }
                }
            }
        }
    }

    /// Schedules a shard's timer, unless an earlier one is pending.
    fn arm_wake(&mut self, shard: u16, wake: Option<Mono>) {
        let now = self.now;
        let (Some((node, local)), Some(wake)) = (self.locate(shard), wake) else { return };
        let at = wake.0.max(now + 1);
        let armed = &mut node.wakes[local];
        if at < *armed || *armed <= now {
            *armed = at;
            let life = self.life_of(shard);
            self.schedule(at, Event::Wake { life, shard, at });
        }
    }

    pub(super) fn timer_fired(&mut self, shard: u16, at: u64) {
        if let Some((node, local)) = self.locate(shard) {
            let armed = &mut node.wakes[local];
            if *armed == at {
                *armed = u64::MAX;
            }
        }
        self.feed(shard, Input::Tick);
    }

    /// The link of a connection.
    pub(super) fn link_of(&self, shard: u16, conn: ConnId) -> Option<usize> {
        let per_node = self.scenario.topology.shards;
        let node = self.nodes[usize::from(shard / per_node)].as_ref()?;
        let slot = node.slots[usize::from(shard % per_node)].get(conn.idx as usize)?;
        slot.link.filter(|_| slot.generation == conn.generation)
    }

    /// Assigns a free connection slot to a link. Returns `None` if the node is down.
    pub(super) fn take_slot(&mut self, shard: u16, link: usize) -> Option<ConnId> {
        let (node, local) = self.locate(shard)?;
        let slots = &mut node.slots[local];
        let free = slots.iter().position(|s| s.link.is_none());
        let idx = free.unwrap_or_else(|| {
            slots.push(Slot::default());
            slots.len() - 1
        });
        let slot = &mut slots[idx];
        slot.link = Some(link);
        slot.generation += 1;
        Some(ConnId { idx: idx as u32, generation: slot.generation })
    }

    /// Notifies the shard that the client's FIN was read. The shard decides when to close the socket.
    pub(super) fn client_ended(&mut self, link: usize) {
        self.links[link].fin_waiting = false;
        match self.links[link].server {
            Server::Shard { shard, conn } => {
                self.feed(shard, Input::Ended { conn });
                self.record_delayed_close(link);
            }
            Server::Handshake(_) | Server::Gone => self.server_closed(link),
        }
    }

    /// Notifies the oracles if the client has closed its end but the server has not handled that yet.
    pub(super) fn record_delayed_close(&mut self, link: usize) {
        let state = &self.links[link];
        let client = state.client;
        let waits = !state.closing && matches!(state.server, Server::Shard { .. });
        if waits && !self.clients[client].is_raw() {
            self.record(Fact::EndWaits { client, link });
        }
    }

    /// Frees the slot of a closed socket and notifies the shard.
    pub(super) fn server_closed(&mut self, link: usize) {
        let server = std::mem::replace(&mut self.links[link].server, Server::Gone);
        let Server::Shard { shard, conn } = server else { return };
        if let Some((node, local)) = self.locate(shard)
            && let Some(slot) = node.slots[local].get_mut(conn.idx as usize)
        {
            slot.link = None;
        }
        self.feed(shard, Input::Closed { conn });
    }

    fn execute(&mut self, shard: u16, effect: Effect) {
        self.trace_effect(shard, &effect);
        match effect {
            Effect::Broadcast(_) | Effect::Sequenced { .. } | Effect::Commit { .. } | Effect::Read { .. }
                if self.joint.is_some() =>
            {
                self.execute_on_store(shard, effect);
            }
            Effect::Close { conn, flush } => {
                if let Some(link) = self.link_of(shard, conn) {
                    self.close(link, flush);
                }
            }
            Effect::Pause { conn } => {
                if let Some(link) = self.link_of(shard, conn) {
                    self.marks.hit("socket paused");
                    self.links[link].paused = true;
                }
            }
            Effect::Resume { conn } => {
                if let Some(link) = self.link_of(shard, conn) {
                    self.links[link].paused = false;
                    let at = self.now;
                    self.schedule(at, Event::ToServer { link, n: 0 });
                }
            }
            Effect::Peer { to, msg } => {
                let per_node = self.scenario.topology.shards;
                let first = shard / per_node * per_node;
                self.send_to_peer(first, shard - first, to.0, msg);
            }
            Effect::Broadcast(broadcast_message) => self.broadcast(shard, &broadcast_message),
            Effect::Sequenced { to, shard: receiver, sequenced } => {
                self.send_sequenced(shard, (to, receiver), sequenced)
            }
            Effect::Commit { op, writes, class } => {
                self.store.submit(shard, op, writes, class);
                self.begin_batch();
            }
            Effect::Read { op, read: Read::Barrier | Read::FilterBarrier { .. } } => {
                self.store.barrier(shard, op);
                self.begin_batch();
            }
            Effect::Read { op, read: Read::Session { tenant, client } } => {
                if let Some((node, _)) = self.locate(shard) {
                    node.feeds.expect_lookup(shard, op, tenant, &client);
                }
                self.store.barrier(shard, op);
                self.begin_batch();
            }
            Effect::Read { op, read } => {
                let at = self.now + self.draw.delay(self.scenario.world.store_delay_us);
                let life = self.life_of(shard);
                self.schedule(at, Event::ExecuteRead { life, shard, op, read: Box::new(read) });
            }
            Effect::Auth { op, conn, credential_check } => {
                if let Some(link) = self.link_of(shard, conn) {
                    self.reauthenticate(shard, op, link, &credential_check);
                }
            }
            Effect::Authorize { op, conn, request } => self.query_service(shard, op, conn, request),
            Effect::CheckOwner(check) => self.check_owner(shard, &check),
            Effect::Floor { tenant, floor } => {
                let keeps = self.scenario.world.keeps_unneeded;
                let floor = if keeps { 0 } else { floor.get(super::state::PARTITION).0 };
                if self.verbose {
                    self.remark(format!("shard {shard}: floor of {tenant:?} is {floor}"));
                }
                if self.is_clustered() {
                    // Other nodes, including dead ones, may still need these messages, so the log is not trimmed.
                    return;
                }
                let shards = self.scenario.topology.shards;
                self.store.floor(shard, shards, tenant, Some(floor));
                if tenant.0 == 0
                    && !keeps
                    && let Some(needs) =
                        self.locate(shard).and_then(|(node, at)| node.shards[at].take_log_needs())
                {
                    self.store.report_needs(shard, shards, needs);
                }
            }
            Effect::AdminResponse { token, response } => match &mut self.joint {
                Some(joint) => joint.respond(token, response),
                None if token >= super::operator::FIRST_TOKEN => self.change_done(shard, token, &response),
                None => self.deletion_step_done(token, response),
            },
            Effect::Log(event) => self.handle_log_event(&event),
        }
    }

    /// Adds a commit to the run's hash and trace, and a read to its marks.
    fn trace_effect(&mut self, shard: u16, effect: &Effect) {
        match effect {
            Effect::Commit { op, writes, .. } => {
                writes.iter().for_each(|write| self.hash.write(write));
                self.check_presence_writes(writes);
                self.check_receipt_writes(writes);
                if self.verbose {
                    let described: Vec<String> = writes.iter().map(describe_write).collect();
                    self.remark(format!("shard {shard} commits {op:?}: {}", described.join(", ")));
                }
                if self.is_clustered() && uses_key_after_write(writes) {
                    self.fail(
                        "store",
                        "a commit uses a key after writing it, which a JetStream batch cannot do",
                    );
                }
            }
            Effect::Read { op, read } => {
                self.marks.read(read);
                if self.verbose && self.joint.is_some() {
                    self.remark(format!("shard {shard} reads {op:?}: {read:?}"));
                }
            }
            Effect::Sequenced { to, shard: receiver, sequenced: SequencedMessage { msg: Some(msg), .. } }
                if self.verbose && self.joint.is_some() =>
            {
                self.remark(format!("shard {shard} to {to:?} {receiver:?}: {msg:?}"));
            }
            _ => {}
        }
    }

    fn handle_log_event(&mut self, event: &LogEvent) {
        match event {
            LogEvent::Invariant { what } => self.fail("invariant", what),
            LogEvent::BadRecord { space } => self.fail("bad record", space),
            LogEvent::Refused { .. } => {}
            LogEvent::TakenOver { .. } => self.marks.hit("takeover"),
            LogEvent::Violation { why, .. } => self.remark(format!("violation: {why}")),
            LogEvent::StoreTrouble { what, outcome } => {
                // A missed deadline counts as a store failure too.
                self.tracker.harm();
                self.remark(format!("store trouble: {what}: {outcome}"));
            }
        }
    }

    /// Sends a message between two shards of one node. `first` is the node's first shard; `from` and `to` are relative to
    /// it.
    fn send_to_peer(&mut self, first: u16, from: u16, to: u16, msg: PeerMsg) {
        self.marks.peer(&msg);
        if self.verbose && is_group_message(&msg) {
            self.remark(format!("shard {} to {}: {msg:?}", first + from, first + to));
        }
        self.send_input(ShardInput { shard: first + to, input: Input::Peer { from: ShardIx(from), msg } });
    }

    /// Sends a sequenced message to a shard of another node, unless that node is down or the message is randomly lost.
    fn send_sequenced(&mut self, shard: u16, (to, receiver): (NodeId, ShardIx), sequenced: SequencedMessage) {
        if self.draw.chance(MESSAGE_LOSS_PERCENT) {
            self.marks.hit("a sequenced message was lost");
            return;
        }
        let per_node = self.scenario.topology.shards;
        let Some(from) = self.locate(shard).map(|(node, _)| node.id) else { return };
        let node = self.nodes.iter().position(|n| n.as_ref().is_some_and(|n| n.id == to));
        let Some(first) = node.map(|node| node as u16 * per_node) else { return };
        if let Some(msg) = &sequenced.msg {
            self.marks.peer(msg);
        }
        if self.verbose
            && let Some(msg) = &sequenced.msg
        {
            self.remark(format!(
                "shard {shard} to {} as message {} of epoch {}, acknowledged {:?}: {msg:?}",
                first + receiver.0,
                sequenced.number,
                sequenced.epoch,
                sequenced.acknowledged
            ));
        }
        let input = Input::Sequenced { from, shard: ShardIx(shard % per_node), sequenced };
        self.enqueue(InputQueue::Sequenced, first + receiver.0, input);
    }

    /// Broadcasts to every shard of all other running nodes.
    fn broadcast(&mut self, shard: u16, broadcast_message: &Broadcast) {
        let per_node = self.scenario.topology.shards;
        let Some(from) = self.locate(shard).map(|(node, _)| node.id) else { return };
        if self.verbose && matches!(broadcast_message, Broadcast::Claim { .. }) {
            self.remark(format!("shard {shard} to all: {broadcast_message:?}"));
        }
        for to in (0..self.shards()).filter(|to| to / per_node != shard / per_node) {
            self.send_input(ShardInput {
                shard: to,
                input: Input::Broadcast { from, broadcast_message: broadcast_message.clone() },
            });
        }
    }

    /// Begins the next batch of the store, if none is under way.
    pub(super) fn begin_batch(&mut self) {
        if self.store.can_begin() {
            self.store.busy = true;
            let at = self.now + self.draw.delay(self.scenario.world.store_delay_us);
            let life = self.store_life();
            self.schedule(at, Event::Apply { life });
        }
    }

    pub(super) fn apply_batch(&mut self) {
        let harmed = self.store.harmed;
        let sync = self.store.apply_batch(self.now, &mut self.draw);
        let mut took = if sync { self.draw.delay(self.scenario.world.sync_us) } else { 0 };
        if sync {
            took += std::mem::take(&mut self.store.faults.slow_sync);
        }
        if self.store.harmed > harmed {
            self.tracker.harm();
        }
        let (at, life) = (self.now + took, self.store_life());
        self.schedule(at, Event::Applied { life, synced: sync });
        self.trigger_pending_crash(took);
    }

    pub(super) fn batch_applied(&mut self, synced: bool) {
        let inputs = self.store.finish_batch(synced, self.shards());
        self.announce(inputs);
        self.store.busy = false;
        self.begin_batch();
    }

    /// Closes a socket: after its output is written if `flush` is set, and otherwise immediately.
    fn close(&mut self, link: usize, flush: bool) {
        self.links[link].closing = true;
        if flush {
            let at = self.now + LINGER_US;
            self.schedule(at, Event::Linger { link });
            self.flush(link);
        } else {
            self.close_server_end(link);
        }
    }
}

const fn is_group_message(msg: &PeerMsg) -> bool {
    matches!(
        msg,
        PeerMsg::GroupJoin(_)
            | PeerMsg::Joined { .. }
            | PeerMsg::GroupLeave { .. }
            | PeerMsg::GroupPresence { .. }
            | PeerMsg::GroupDeliver { .. }
            | PeerMsg::GroupSettled { .. }
            | PeerMsg::GroupStored { .. }
            | PeerMsg::GroupRecall { .. }
            | PeerMsg::GroupRequest { .. }
    )
}

/// Describes a write for the trace.
fn describe_write(write: &Write) -> String {
    let name = |key: &mast_core::store::key::Key| {
        key.split().map_or_else(String::new, |(space, tenant, rest)| {
            format!("{space:?} {tenant} {}", rest.escape_ascii())
        })
    };
    match write {
        Write::Append(a) => {
            format!("append {} {}", a.message.topic(), a.message.payload().escape_ascii())
        }
        Write::Put { key, expect, .. } => format!("put {} {expect:?}", name(key)),
        Write::Delete { key, expect } => format!("delete {} {expect:?}", name(key)),
        Write::Check { key, expect } => format!("check {} {expect:?}", name(key)),
    }
}

/// Whether a commit checks or writes a key that it has already written.
fn uses_key_after_write(writes: &[Write]) -> bool {
    let mut written = std::collections::BTreeSet::new();
    writes.iter().any(|write| match write {
        Write::Append(_) => false,
        Write::Check { key, .. } => written.contains(key),
        Write::Put { key, .. } | Write::Delete { key, .. } => !written.insert(key),
    })
}
