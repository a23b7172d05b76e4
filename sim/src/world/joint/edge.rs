//! One edge's store and bus: opens them, executes the shards' effects on them, and brings their mail to the shards.
//!
//! A *sink* receives the store's events for one shard.

use super::Output;
use super::admin::Admin;
use crate::facts::{Fact, parse_payload};
use crate::jetstream::LinkId;
use crate::world::World;
use crate::world::event::Event;
use crate::world::node::LEASE_MS;
use crate::world::store::ShardInput;
use futures_util::FutureExt as _;
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::cluster::FilterReport;
use mast_core::cluster::wire;
use mast_core::effect::Effect;
use mast_core::ids::{OpId, ShardIx, TenantId};
use mast_core::shard::input::Input;
use mast_core::store::port::{CommitResult, Refusal, Restored, Write};
use mast_core::store::read::{LogEntry, ReadResult};
use mast_core::timeline::Timeline;
use mast_core::topic::Shapes;
use mast_mailbox::{Mailbox, ShardMessage, StoreSink};
use mast_nats::bus::Bus;
use mast_nats::{LogSettings, NatsClient, NatsError, NatsOptions, open_in_memory};
use mast_store::Sink;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The pause before an edge that could not open the store starts again, in µs.
const RESTART_DELAY: u64 = 1_000_000;

/// The process of an edge, from its start on.
pub(super) struct Edge {
    pub admin: Arc<Admin>,
    mailboxes: Vec<Arc<Mailbox>>,
    /// Set once the store is open.
    running: Option<(NatsClient, Arc<Bus>)>,
    /// The operations that the store has not completed, by shard, each with whether it deletes a key.
    pending: BTreeMap<(u16, u32, u32), bool>,
    /// The timeline that the shards have.
    timeline: Arc<Timeline>,
}

impl Edge {
    pub fn store(&self) -> Option<&NatsClient> {
        self.running.as_ref().map(|(store, _)| store)
    }

    pub fn pending_operations(&self) -> usize {
        self.pending.len()
    }

    pub fn is_deleting(&self) -> bool {
        self.pending.values().any(|deletes| *deletes)
    }
}

const fn key_of(shard: u16, op: OpId) -> (u16, u32, u32) {
    (shard, op.idx, op.generation)
}

impl World {
    /// Starts an edge's process. Its shards are created when the store is open.
    pub(in crate::world) fn open_edge(&mut self, node: usize) {
        let (topology, base) = (self.scenario.topology.clone(), self.registry.clone());
        let joint = self.joint();
        if joint.edges[node].is_some() {
            return;
        }
        let knobs = &joint.knobs;
        let options = NatsOptions {
            replicas: 1,
            max_bytes: knobs.max_bytes,
            tenant_bytes: knobs.tenant_bytes,
            max_age: Duration::from_millis(knobs.max_age_ms),
            ring_bytes: knobs.ring_bytes,
            ..NatsOptions::new(&["model"], &format!("edge{node}"), joint.clock())
        };
        let settings = LogSettings {
            partitions: topology.partitions.into(),
            shards: topology.shards.into(),
            lease: Duration::from_millis(LEASE_MS),
            trim_interval: Duration::from_millis(knobs.trim_interval_ms),
            telemetry: [(String::new(), knobs.telemetry.clone())].into(),
            ..LogSettings::default()
        };
        let life = joint.faults.life_of(node);
        let admin =
            Admin::new((node, life), topology.shards, base, &joint.script, &joint.model, &joint.outputs);
        let mailboxes: Vec<Arc<Mailbox>> = (0..topology.shards).map(|_| Arc::default()).collect();
        let sinks = mailboxes.iter().map(|mailbox| Box::new(StoreSink(Arc::clone(mailbox))) as Box<dyn Sink>);
        let sinks = sinks.chain([admin.sink()]).collect();
        let transports = [(); 2].map(|()| joint.model.connect(LinkId(node)));
        let (outputs, restoring) = (joint.outputs.clone(), Arc::clone(&admin));
        tokio::spawn(async move {
            let tenants = |records: &[mast_store::AdminRecord]| Ok(restoring.restore(records));
            outputs.push(
                node,
                life,
                Output::Opened(open_in_memory(transports, options, settings, tenants, sinks).await),
            );
        });
        joint.edges[node] = Some(Edge {
            admin,
            mailboxes,
            running: None,
            pending: BTreeMap::new(),
            timeline: Arc::default(),
        });
    }

    pub(super) fn store_opened(
        &mut self,
        node: usize,
        result: Result<(NatsClient, Vec<Restored>), NatsError>,
    ) {
        let (store, restored) = match result {
            Ok(opened) => opened,
            Err(error) => {
                self.remark(format!("edge {node} could not open the store: {error}"));
                self.stop_edge(node);
                return self.schedule(self.now + RESTART_DELAY, Event::Restart { node });
            }
        };
        let admin = Arc::clone(&self.edge(node).admin);
        let id = self.create_node(node, &admin.known());
        let (ready, edge) = (Arc::clone(&self.joint().outputs.ready), self.edge(node));
        let bus = Bus::open_on_current_runtime(
            store.clone(),
            id,
            admin.shared_registry(),
            (edge.mailboxes.clone(), Arc::default()),
        );
        let bus = bus.now_or_never().expect("in-memory subscriptions do not wait").expect("nor do they fail");
        edge.running = Some((store.clone(), bus));
        for mailbox in &edge.mailboxes {
            let (mailbox, ready) = (Arc::clone(mailbox), Arc::clone(&ready));
            tokio::spawn(async move {
                loop {
                    mailbox.wait().await;
                    ready.notify_one();
                }
            });
        }
        self.follow_timeline(node);
        self.restore_shards(node, &restored);
        store.log().set_listening();
        admin.start(store);
        if self.now > self.started {
            self.record(Fact::Restarted);
        }
        if self.lives[node] == 1 {
            self.store_stream(true);
        }
    }

    /// Passes a changed timeline to a running edge's shards, as the broker's driver does.
    fn follow_timeline(&mut self, node: usize) {
        let edge = self.edge(node);
        let timeline = edge.store().expect("shards run on an open store").log().timeline();
        if timeline != edge.timeline {
            edge.timeline = Arc::clone(&timeline);
            self.set_timeline(node, &timeline);
        }
    }

    /// Ends an edge's process.
    pub(in crate::world) fn stop_edge(&mut self, node: usize) {
        let joint = self.joint();
        joint.model.edit().kill(LinkId(node));
        joint.faults.end_life(node);
        let Some(edge) = joint.edges[node].take() else { return };
        edge.admin.stop();
        self.store.harmed_deletes += u64::from(edge.is_deleting());
        self.store.interrupted += edge.pending_operations() as u64;
    }

    fn edge(&mut self, node: usize) -> &mut Edge {
        self.joint().edges[node].as_mut().expect("the edge is running")
    }

    /// A running shard's edge and its number there.
    fn edge_of(&mut self, shard: u16) -> (&mut Edge, ShardIx) {
        let per_node = self.scenario.topology.shards;
        (self.edge(usize::from(shard / per_node)), ShardIx(shard % per_node))
    }

    pub(in crate::world) fn set_store_interest(
        &mut self,
        shard: u16,
        report: &FilterReport,
        changes: Vec<(TenantId, Shapes)>,
    ) {
        let (edge, local) = self.edge_of(shard);
        let store = edge.store().expect("shards run on an open store");
        store.log().report_filters(local, report);
        changes.into_iter().for_each(|(tenant, shapes)| store.set_interest(local, tenant, shapes));
    }

    /// Executes an effect on the store or the bus, as the broker's driver does.
    pub(in crate::world) fn execute_on_store(&mut self, shard: u16, effect: Effect) {
        let (edge, local) = self.edge_of(shard);
        let (store, bus) = edge.running.as_ref().expect("shards run on an open store");
        let failed = match effect {
            Effect::Broadcast(broadcast_message) => {
                return bus.send(None, &wire::NodeMessage::Broadcast(broadcast_message));
            }
            Effect::Sequenced { to, shard, sequenced } => {
                return bus
                    .send(Some(to), &wire::NodeMessage::Sequenced { from: local, to: shard, sequenced });
            }
            Effect::Commit { op, writes, class } => {
                edge.pending.insert(
                    key_of(shard, op),
                    writes.iter().any(|write| matches!(write, Write::Delete { .. })),
                );
                let refusal = store.commit(local, op, writes, class).err();
                refusal.map(|refusal| mast_store::Event::CommitDone {
                    op,
                    result: CommitResult::Refused(refusal),
                })
            }
            Effect::Read { op, read } => {
                edge.pending.insert(key_of(shard, op), false);
                let refusal = store.read(local, op, read).err();
                refusal.map(|refusal| mast_store::Event::ReadDone { op, result: ReadResult::Failed(refusal) })
            }
            other => unreachable!("{other:?} does not concern the store"),
        };
        failed.into_iter().for_each(|event| self.store_event(shard, event));
    }

    pub(super) fn take_messages(&mut self, node: usize) {
        let Some(edge) = self.joint().edges[node].as_ref().filter(|edge| edge.running.is_some()) else {
            return;
        };
        let mut all = Vec::new();
        for (local, mailbox) in edge.mailboxes.iter().enumerate().filter(|(_, mailbox)| !mailbox.is_empty()) {
            let mut node_message = Vec::new();
            mailbox.take(&mut node_message);
            all.extend(node_message.into_iter().map(|node_message| (local as u16, node_message)));
        }
        self.follow_timeline(node);
        for (local, node_message) in all {
            let shard = node as u16 * self.scenario.topology.shards + local;
            match node_message {
                ShardMessage::Store(event) => self.store_event(shard, event),
                ShardMessage::Broadcast(from, broadcast_message) => {
                    self.send_input(ShardInput { shard, input: Input::Broadcast { from, broadcast_message } })
                }
                ShardMessage::Sequenced(from, sender, sequenced) => {
                    sequenced.msg.iter().for_each(|message| self.marks.peer(message));
                    self.send_input(ShardInput {
                        shard,
                        input: Input::Sequenced { from, shard: sender, sequenced },
                    });
                }
                other => unreachable!("neither the store nor the bus sends {other:?}"),
            }
        }
    }

    fn store_event(&mut self, shard: u16, event: mast_store::Event) {
        if self.verbose
            && !matches!(&event, mast_store::Event::Committed(batch) if batch.entries.is_empty() && batch.records.is_empty())
        {
            self.remark(format!("the store sends shard {shard} {event:?}"));
        }
        let input = match event {
            mast_store::Event::Notices(notices) => Input::Notices(notices),
            mast_store::Event::Committed(batch) => Input::Committed(batch),
            mast_store::Event::CommitDone { op, result } => {
                let deletes = self.edge_of(shard).0.pending.remove(&key_of(shard, op));
                match result {
                    CommitResult::Done { .. } => {}
                    CommitResult::Refused(Refusal::Conflict { .. }) => self.store.conflicts += 1,
                    CommitResult::Refused(_) | CommitResult::Unknown => {
                        self.marks.many(
                            "the store was full",
                            u64::from(result == CommitResult::Refused(Refusal::Full)),
                        );
                        self.store.harmed += 1;
                        self.store.harmed_deletes += u64::from(deletes == Some(true));
                        self.tracker.harm();
                    }
                }
                Input::CommitDone { op, result }
            }
            mast_store::Event::ReadDone { op, result } => {
                self.edge_of(shard).0.pending.remove(&key_of(shard, op));
                if let ReadResult::Page(page) = &result {
                    self.note_queued(&page.entries);
                }
                Input::ReadDone { op, result }
            }
        };
        self.send_input(ShardInput { shard, input });
    }

    /// Notes the messages that can only have come from an offline queue.
    fn note_queued(&mut self, entries: &[LogEntry]) {
        let joint = self.joint();
        let queued = entries.iter().filter(|entry| joint.is_purged(entry.seq));
        let uids = Vec::from_iter(queued.filter_map(|entry| Some(parse_payload(entry.message.payload())?.2)));
        joint.read_from_queues.extend(uids);
    }

    pub(super) fn query_shard(
        &mut self,
        node: usize,
        local: u16,
        request: AdminRequest,
        response: oneshot::Sender<AdminResponse>,
    ) {
        let joint = self.joint();
        joint.last_token += 1;
        let token = joint.last_token;
        joint.requests.insert(token, response);
        self.send_input(ShardInput {
            shard: node as u16 * self.scenario.topology.shards + local,
            input: Input::AdminRequest { token, request },
        });
    }
}
