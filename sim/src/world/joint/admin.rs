//! One edge's administration: it follows a tenant's record, marks it for deletion, and creates another tenant with the same
//! name once that is free. [`deletion`] performs the deletion.
//!
//! To the clients and oracles, the second tenant has the next number, so anything that it inherits is another tenant's data.

mod deletion;

use super::{Output, Outputs, lock};
use crate::jetstream::Model;
use arc_swap::ArcSwap;
use mast_base::model::records::{TenantObject, decode, encode, key, tenant_of};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::ids::{OpId, ShardIx, TenantId};
use mast_core::store::port::{Durability, Expect, Write};
use mast_core::store::position::Seq;
use mast_core::tenant::registry::Registry;
use mast_jobs::tenant_deletion::Deletion;
use mast_nats::NatsClient;
use mast_store::{AdminRecord, Event, Sink};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Longer than any delay between an edge's administration and its shards.
const SHARD_DELAY: Duration = Duration::from_millis(100);
/// The creation times that tell the two tenants apart.
const FIRST: u64 = 1;
const SECOND: u64 = 2;

/// What the edges share about the deletion.
pub(super) struct Script {
    /// The number of the first tenant, if the scenario has one.
    tenant: Option<u8>,
    /// The first tenant's record has been stored.
    created: AtomicBool,
    requested: AtomicBool,
    /// The running edges, by node.
    edges: Mutex<Vec<Option<Arc<Admin>>>>,
}

impl Script {
    pub fn new(tenant: Option<u8>, nodes: usize) -> Script {
        let (created, requested) = Default::default();
        Script { tenant, created, requested, edges: Mutex::new(vec![None; nodes]) }
    }

    pub fn request(&self) {
        self.requested.store(true, Ordering::Relaxed);
    }

    /// Breaks the reference cycle with the edges.
    pub fn clear(&self) {
        lock(&self.edges).clear();
    }
}

/// The tenant's record.
#[derive(Clone, Copy, Debug)]
struct Record {
    created: u64,
    deleting: bool,
    revision: Seq,
}

impl Record {
    fn of(value: &[u8], revision: Seq) -> Record {
        let object: TenantObject = decode(value).expect("written by this module");
        Record { created: object.created, deleting: object.ending, revision }
    }
}

#[derive(Default)]
struct State {
    /// The latest that the store has announced.
    record: Option<Record>,
    /// Announced, but not applied yet.
    changes: VecDeque<Option<Record>>,
    /// The first tenant's clients are refused.
    is_closed: bool,
    deletion: Option<Deletion>,
    /// Since when the second tenant is served.
    recreated: Option<Instant>,
    tasks: Vec<AbortHandle>,
}

/// The administration of one edge.
pub(super) struct Admin {
    node: usize,
    life: u32,
    shards: u16,
    /// The world's tenants, which include both of the same name under different names.
    base: Registry,
    known: Arc<ArcSwap<Registry>>,
    state: Mutex<State>,
    changed: Notify,
    committed: Notify,
    store: OnceLock<NatsClient>,
    script: Arc<Script>,
    model: Model,
    outputs: Outputs,
}

struct AdminSink(std::sync::Weak<Admin>);

impl Sink for AdminSink {
    fn deliver(&mut self, events: Vec<Event>) {
        let Some(admin) = self.0.upgrade() else { return };
        for event in events {
            let batch = match event {
                Event::Committed(batch) => batch,
                Event::CommitDone { .. } | Event::ReadDone { .. } => {
                    admin.committed.notify_one();
                    continue;
                }
                Event::Notices(_) => continue,
            };
            for record in batch.records.iter().filter(|record| tenant_of(&record.key).is_some()) {
                let mut state = lock(&admin.state);
                let change = record.value.as_ref().map(|value| Record::of(value, record.seq));
                if change.is_none()
                    && let Some(deletion) = &mut state.deletion
                {
                    deletion.release();
                }
                state.record = change;
                state.changes.push_back(change);
                admin.changed.notify_one();
            }
        }
    }
}

impl Admin {
    pub fn new(
        (node, life): (usize, u32),
        shards: u16,
        base: Registry,
        script: &Arc<Script>,
        model: &Model,
        outputs: &Outputs,
    ) -> Arc<Admin> {
        Arc::new(Admin {
            node,
            life,
            shards,
            known: Arc::new(ArcSwap::from_pointee(base.clone())),
            base,
            state: Mutex::default(),
            changed: Notify::new(),
            committed: Notify::new(),
            store: OnceLock::new(),
            script: Arc::clone(script),
            model: model.clone(),
            outputs: outputs.clone(),
        })
    }

    pub fn sink(self: &Arc<Admin>) -> Box<dyn Sink> {
        Box::new(AdminSink(Arc::downgrade(self)))
    }

    fn first_id(&self) -> TenantId {
        TenantId(self.script.tenant.map_or(u32::MAX, u32::from))
    }

    fn name(&self) -> &str {
        self.base.name(self.first_id()).expect("the scenario has the tenant")
    }

    /// The tenants while the one with this creation time holds the name.
    fn registry(&self, created: Option<u64>) -> Registry {
        let Some(first) = self.script.tenant.map(|tenant| TenantId(tenant.into())) else {
            return self.base.clone();
        };
        let earlier = self.base.ids().filter(|id| *id <= first);
        let names =
            Vec::from_iter(earlier.filter_map(|id| Some((self.base.name(id)?, self.base.is_spread(id)))));
        let with_first = Registry::placed(&names).expect("the names are valid");
        match created {
            Some(FIRST) => with_first,
            Some(_) => {
                let spread = self.base.is_spread(TenantId(first.0 + 1));
                with_first.without(first).with_placed(self.name(), spread).expect("the name is free")
            }
            None => with_first.without(first),
        }
    }

    /// Reads the tenant's record at startup, and returns the edge's tenants.
    pub fn restore(&self, records: &[AdminRecord]) -> Registry {
        let record = records
            .iter()
            .find(|record| tenant_of(&record.key).is_some())
            .map(|record| Record::of(&record.value, record.revision));
        let is_new = !self.script.created.load(Ordering::Relaxed);
        let created = record.map(|record| record.created).or(is_new.then_some(FIRST));
        let mut state = lock(&self.state);
        state.record = record;
        state.changes.extend(record.map(Some));
        state.is_closed = created != Some(FIRST);
        self.known.store(Arc::new(self.registry(created)));
        self.known()
    }

    /// The edge's tenants, including one that is being deleted.
    pub fn known(&self) -> Registry {
        Registry::clone(&self.known.load())
    }

    pub fn shared_registry(&self) -> Arc<ArcSwap<Registry>> {
        Arc::clone(&self.known)
    }

    pub fn served(&self) -> Registry {
        if lock(&self.state).is_closed { self.known().without(self.first_id()) } else { self.known() }
    }

    pub fn accepts(&self, tenant: u8) -> bool {
        let state = lock(&self.state);
        match self.script.tenant {
            Some(first) if tenant == first => !state.is_closed,
            Some(first) if tenant > first => {
                state.recreated.is_some_and(|since| since.elapsed() > SHARD_DELAY)
            }
            _ => true,
        }
    }

    /// To be called once the shards are restored.
    pub fn start(self: &Arc<Admin>, store: NatsClient) {
        if self.script.tenant.is_some() && self.store.set(store).is_ok() {
            lock(&self.script.edges)[self.node] = Some(Arc::clone(self));
            self.spawn(Arc::clone(self).apply_changes());
            self.spawn(Arc::clone(self).drive());
        }
    }

    pub fn stop(&self) {
        lock(&self.script.edges)[self.node] = None;
        lock(&self.state).tasks.drain(..).for_each(|task| task.abort());
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = tokio::spawn(task).abort_handle();
        lock(&self.state).tasks.push(task);
    }

    fn store(&self) -> &NatsClient {
        self.store.get().expect("the edge has started")
    }

    async fn request(&self, shard: u16, request: AdminRequest) -> Option<AdminResponse> {
        let (sender, response) = oneshot::channel();
        self.outputs.push(self.node, self.life, Output::AdminRequest(shard, request, sender));
        response.await.ok()
    }

    fn set_tenants(&self, created: Option<u64>) {
        let registry = self.registry(created);
        self.store().set_tenants(&registry);
        self.known.store(Arc::new(registry));
        self.outputs.push(self.node, self.life, Output::Reconfigure);
    }

    /// Applies each change of the tenant's record.
    async fn apply_changes(self: Arc<Admin>) {
        loop {
            let Some(change) = lock(&self.state).changes.pop_front() else {
                self.changed.notified().await;
                continue;
            };
            match change {
                Some(Record { created: FIRST, deleting: false, .. }) => {
                    self.script.created.store(true, Ordering::Relaxed)
                }
                Some(Record { created: FIRST, .. }) => self.close(),
                Some(_) => {
                    self.set_tenants(Some(SECOND));
                    lock(&self.state).recreated = Some(Instant::now());
                }
                None => {
                    self.close();
                    self.set_tenants(None);
                }
            }
        }
    }

    async fn commit(&self, write: Write) {
        let op = OpId { idx: 0, generation: 0 };
        if self.store().commit(ShardIx(self.shards), op, vec![write], Durability::Synced).is_ok() {
            self.committed.notified().await;
        }
    }

    fn object(&self, created: u64, ending: bool) -> TenantObject {
        TenantObject { name: self.name().to_owned(), description: String::new(), created, ending }
    }

    async fn put(&self, created: u64, deleting: bool, expect: Expect) {
        let object = self.object(created, deleting);
        self.commit(Write::Put { key: key(&object), value: encode(&object).expect("plain JSON"), expect })
            .await;
    }

    /// Takes the record from step to step. All edges try, and the conditions let one succeed.
    async fn drive(self: Arc<Admin>) {
        loop {
            let (record, requested) =
                (lock(&self.state).record, self.script.requested.load(Ordering::Relaxed));
            match record {
                None if !self.script.created.load(Ordering::Relaxed) => {
                    self.put(FIRST, false, Expect::Absent).await
                }
                Some(Record { created: FIRST, deleting: false, revision }) if requested => {
                    self.put(FIRST, true, Expect::Revision(revision)).await;
                }
                None if requested => self.put(SECOND, false, Expect::Absent).await,
                Some(Record { created: SECOND, .. }) => return,
                _ => {}
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}
