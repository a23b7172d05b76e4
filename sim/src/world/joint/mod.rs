//! The joint simulation: the shards run on the real cluster store and inter-node bus, over the JetStream model.
//!
//! The store is asynchronous, so it runs on a single-threaded tokio runtime with a paused clock. Before the world takes its next
//! event, that runtime runs up to the event's time, or until the store has output for the world.

mod admin;
mod contents;
mod core_node;
mod edge;
mod faults;
mod liveness;
pub(super) mod scripted;
mod stream;

use super::World;
use super::event::Event;
use super::node::WALL_START_MS;
use crate::jetstream::{Change, LinkId, Model};
use crate::scenario::JointKnobs;
use admin::Script;
use edge::Edge;
pub(super) use liveness::RECOVERY;
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::store::port::Restored;
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use mast_nats::{NatsClient, NatsError};
use mast_store::Clock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// What the runtime's tasks hand to the world, besides the shards' mail.
enum Output {
    /// An edge has opened the store, or has failed to.
    Opened(Result<(NatsClient, Vec<Restored>), NatsError>),
    /// An edge's tenants have changed.
    Reconfigure,
    /// An edge's administration sends a request to one of its shards.
    AdminRequest(u16, AdminRequest, oneshot::Sender<AdminResponse>),
    /// The model has seen a write of an edge.
    Wrote(faults::Write),
}

/// The queue of [`Output`]s, each with its node and that node's life.
#[derive(Clone, Default)]
struct Outputs {
    queue: Arc<Mutex<Vec<(usize, u32, Output)>>>,
    /// Also notified when a mailbox gets mail.
    ready: Arc<Notify>,
}

impl Outputs {
    fn push(&self, node: usize, life: u32, output: Output) {
        lock(&self.queue).push((node, life, output));
        self.ready.notify_one();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The real store of each edge, and the model that they share.
pub(super) struct Joint {
    knobs: JointKnobs,
    /// Time 0 of the world.
    started: Instant,
    model: Model,
    outputs: Outputs,
    /// By node. The link of node `n` is `LinkId(n)`.
    edges: Vec<Option<Edge>>,
    /// The task that holds the core node's process, if this run has one.
    core: Option<JoinHandle<()>>,
    script: Arc<Script>,
    faults: faults::Active,
    wall_shift: Arc<Mutex<i64>>,
    /// Admin requests that wait for a shard, by token.
    requests: BTreeMap<u64, oneshot::Sender<AdminResponse>>,
    last_token: u64,
    /// Publications that a shard read after the log had lost them.
    read_from_queues: BTreeSet<u32>,
    measurements: Option<scripted::Measurements>,
    /// Declared last, so that it is dropped last.
    runtime: Arc<Runtime>,
}

impl Joint {
    pub(super) fn new(seed: u64, knobs: &JointKnobs, nodes: usize) -> Joint {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        #[cfg(tokio_unstable)]
        builder
            .rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()))
            .unhandled_panic(tokio::runtime::UnhandledPanic::ShutdownRuntime);
        let runtime = Arc::new(builder.enable_time().start_paused(true).build().expect("a runtime"));
        let (started, model) = runtime.block_on(async { (Instant::now(), Model::spawn(seed)) });
        let outputs = Outputs::default();
        let observed = outputs.clone();
        model.read().observe(move |LinkId(node), change: Change<'_>| {
            faults::Write::of(change)
                .into_iter()
                .for_each(|write| observed.push(node, 0, Output::Wrote(write)));
        });
        (0..nodes + 2).for_each(|node| assert_eq!(model.read().add_link(), LinkId(node)));
        (0..nodes).for_each(|node| model.read().set_home(LinkId(node), true));
        // One seed in four has no relay, like a cluster on external NATS with only slow edges.
        if seed % 4 != 3 {
            let on_a_core = model.read().add_link();
            runtime.spawn(mast_nats::serve_relay_in_memory(model.connect(on_a_core), "mast".to_owned()));
        }
        let mut joint = Joint {
            core: None,
            script: Arc::new(Script::new(knobs.recreated_tenant, nodes)),
            faults: faults::Active::new(nodes),
            knobs: knobs.clone(),
            started,
            model,
            outputs,
            edges: (0..nodes).map(|_| None).collect(),
            wall_shift: Arc::default(),
            requests: BTreeMap::new(),
            last_token: 0,
            read_from_queues: BTreeSet::new(),
            measurements: None,
            runtime,
        };
        if knobs.core_janitor {
            joint.restart_core(0);
        }
        joint
    }

    /// The wall clock of all nodes.
    fn clock(&self) -> Clock {
        let (started, shift) = (self.started, Arc::clone(&self.wall_shift));
        Arc::new(move || {
            Wall((WALL_START_MS + started.elapsed().as_millis() as u64).saturating_add_signed(*lock(&shift)))
        })
    }

    /// The store reads tokio's clock, so the world has to run inside this runtime's context.
    pub(super) fn runtime(&self) -> Arc<Runtime> {
        Arc::clone(&self.runtime)
    }

    /// Runs the store until the millisecond of `until`, in µs. Returns the time at which it had output, if that was earlier.
    pub(super) fn run_until(&self, until: u64) -> Option<u64> {
        let deadline = self.started + Duration::from_millis(until / 1000);
        if Instant::now() >= deadline {
            return None;
        }
        let output = async { tokio::time::timeout_at(deadline, self.outputs.ready.notified()).await };
        self.runtime.block_on(output).ok().map(|()| self.model.now())
    }

    pub(super) fn set_wall_shift(&self, shift: i64) {
        *lock(&self.wall_shift) = shift;
    }

    /// Passes a shard's response to the admin request with this token.
    pub(super) fn respond(&mut self, token: u64, response: AdminResponse) {
        drop(self.requests.remove(&token).map(|request| request.send(response)));
    }

    /// The tenants whose clients a running edge accepts.
    pub(super) fn served(&self, node: usize) -> Option<Registry> {
        self.edges[node].as_ref().map(|edge| edge.admin.served())
    }

    /// Whether an edge has served a tenant for long enough that its shards know it.
    pub(super) fn accepts(&self, node: usize, tenant: u8) -> bool {
        self.edges[node].as_ref().is_some_and(|edge| edge.admin.accepts(tenant))
    }

    pub(super) fn hash(&self) -> u64 {
        self.model.read().hash()
    }
}

impl World {
    fn joint(&mut self) -> &mut Joint {
        self.joint.as_mut().expect("only a joint run gets here")
    }

    /// Opens the store on all edges before the scenario starts, over links without delay.
    pub(super) fn start_joint(&mut self) {
        self.joint().apply_layout();
        let start = std::mem::replace(&mut self.now, 0);
        (0..self.nodes.len()).for_each(|node| self.boot(node));
        while let Some(at) = self.joint().run_until(start) {
            self.now = at;
            self.take_store_output();
        }
        self.now = start;
        if self.nodes.iter().any(Option::is_none) {
            self.fail("liveness", "an edge did not start on a healthy cluster");
        }
        self.apply_faults();
        self.schedule(self.now, Event::CheckReady);
    }

    /// Handles everything that the store has produced.
    pub(super) fn take_store_output(&mut self) {
        // Mailboxes come first, and all at once: the store announces a commit to every shard before any of them can react.
        (0..self.nodes.len()).for_each(|node| self.take_messages(node));
        let outputs = std::mem::take(&mut *lock(&self.joint().outputs.queue));
        for (node, life, output) in outputs {
            match output {
                Output::Wrote(write) => self.write_seen(node, write),
                _ if life != self.joint().faults.life_of(node) => {}
                Output::Opened(result) => self.store_opened(node, result),
                Output::Reconfigure => self.reconfigure_node(node),
                Output::AdminRequest(shard, request, response) => {
                    self.query_shard(node, shard, request, response)
                }
            }
        }
    }
}
