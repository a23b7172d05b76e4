//! Runtime administration: stores admin objects, changes them and applies them to the running node. `mast-api` exposes
//! this over HTTP.
//!
//! Changes run one at a time. Each is validated against the current state, committed together with its audit record,
//! applied and only then acknowledged. An acknowledged change therefore survives a restart, and no change is partly
//! applied. Settings of the configuration file are not stored here: each setting has one owner.
//!
//! This crate commits to the store, and reaches shards only through their mailboxes. It serves no HTTP route.

pub mod access;
pub mod changes;
pub mod jobs;
pub mod node;
pub mod objects;
pub mod process;
pub mod resources;
mod startup;
pub mod state;
pub mod statistics;
mod thread_safety;

use self::access::{ended_logins, identity};
pub use self::changes::batch::Batch;
use self::changes::propagation;
use self::changes::remote_changes::PendingChanges;
use self::changes::scheduling::Scheduler;
use self::changes::stored_size::StoredSize;
use self::changes::write::Writer;
use self::jobs::tenant_deletion::Deletions;
use self::jobs::{alarms, backup_schedule, erasures};
use self::node::control::Control;
use self::node::edge::Edge;
use self::node::shard_rpc::ShardRpc;
use self::node::{request_pools, shard_config, shard_rpc, traces};
use self::resources::connectors;
use self::resources::listeners::StoredListeners;
use self::state::State;
use self::state::catalog::Catalog;
use self::state::changed::{Follower, Seen};
use self::statistics::drops::Drops;
use self::statistics::{activity, backlogs, history, usage};
use mast_base::clock::Clock;
use mast_base::model::problem::Problem;
use mast_base::model::records::LimitObject;
use mast_config::budget::Budget;
use mast_core::admin_request::AdminRequest;
use mast_core::ids::TenantId;
use mast_recording::directory::RecordingDirectory;
use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak};
use std::time::Duration;

/// How long a request waits for its change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// The author, in the audit log, of changes that the broker makes itself.
pub const SELF: &str = "mast";

/// A node's admin state, and the handles through which changes are stored and applied.
pub struct Admin {
    state: RwLock<State>,
    /// Lock it after `state`, never before.
    catalog: Mutex<Catalog>,
    stored_size: StoredSize,
    writer: Writer,
    shard_rpc: ShardRpc,
    pub control: Control,
    listeners: StoredListeners,
    pub drops: Drops,
    /// The recording directory.
    pub recordings: RecordingDirectory,
    /// Set in a cluster.
    pub edge: OnceLock<Arc<Edge>>,
    pub loading: jobs::loading::Loading,
    deletions: Deletions,
    backlogs: backlogs::Backlogs,
    pub connectors: connectors::Connectors,
    pub history: history::History,
    pub shard_config: shard_config::Sources,
    activity: activity::Collection,
    pub past_alarms: alarms::AlarmHistory,
    pub backups: backup_schedule::BackupSchedule,
    pub erasures: erasures::Progress,
    plan_failure: jobs::plans::Failure,
    pub restores: jobs::restore::online::Restores,
    pub services: resources::services::Services,
    memberships: resources::membership::Progress,
    login_throttle: identity::Throttle,
    ended_logins: ended_logins::EndedLogins,
    pub traces: traces::Traces,
    /// Set once the node accepts clients.
    usage: OnceLock<usage::Usage>,
    pub websockets: request_pools::WebSockets,
    pub request_pools: request_pools::RequestPools,
    pub http_clients: node::http_clients::HttpClients,
    process: OnceLock<process::Process>,
    clock: Clock,
    pending: Arc<PendingChanges>,
    /// The number of the next audit record, as known when the current change began.
    next: AtomicU64,
    progress: propagation::Progress,
    scheduler: Scheduler,
    /// Set by [`Admin::change`], so that a commit can hand the reconcilers an `Arc`.
    this: OnceLock<Weak<Admin>>,
}

impl Admin {
    /// Sends requests to this node's shards.
    pub const fn shard_rpc(&self) -> &ShardRpc {
        &self.shard_rpc
    }

    /// The listeners that were created through the API, open or not.
    pub const fn listeners(&self) -> &StoredListeners {
        &self.listeners
    }

    pub fn new(
        (state, pending): (State, Arc<PendingChanges>),
        writer: Writer,
        shard_rpc: ShardRpc,
        control: Control,
        recordings: RecordingDirectory,
        clock: Clock,
    ) -> Admin {
        let mut catalog = Catalog::of(&state);
        let stored_size = StoredSize::new(control.auth.shares(), Budget::of(&control.config()));
        stored_size.follow(&mut catalog);
        Admin {
            catalog: Mutex::new(catalog),
            stored_size,
            scheduler: Scheduler::new(control.auth.shares()),
            next: AtomicU64::new(0),
            progress: propagation::Progress::default(),
            pending,
            drops: Drops::new(&state, control.node()),
            past_alarms: alarms::AlarmHistory::new(&state, control.node()),
            http_clients: node::http_clients::HttpClients::new(control.auth.shares()),
            request_pools: request_pools::RequestPools::new(control.auth.shares(), &control.config()),
            connectors: connectors::Connectors::new(writer.is_shared()),
            state: RwLock::new(state),
            writer,
            shard_rpc,
            control,
            listeners: StoredListeners::default(),
            recordings,
            edge: OnceLock::new(),
            loading: jobs::loading::Loading::default(),
            deletions: Deletions::default(),
            backlogs: backlogs::Backlogs::default(),
            history: history::History::default(),
            shard_config: shard_config::Sources::default(),
            activity: activity::Collection::default(),
            backups: backup_schedule::BackupSchedule::default(),
            erasures: erasures::Progress::default(),
            plan_failure: jobs::plans::Failure::default(),
            restores: jobs::restore::online::Restores::default(),
            services: resources::services::Services::default(),
            memberships: resources::membership::Progress::default(),
            login_throttle: identity::Throttle::new(),
            ended_logins: ended_logins::EndedLogins::default(),
            traces: traces::Traces::default(),
            usage: OnceLock::new(),
            websockets: request_pools::WebSockets::default(),
            process: OnceLock::new(),
            clock,
            this: OnceLock::new(),
        }
    }

    /// Locks the stored objects for reading. The guard must not be held while waiting.
    pub fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn state_mut(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    pub fn catalog(&self) -> MutexGuard<'_, Catalog> {
        self.catalog.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// The open tenants that have changed since a background job's previous call. The first call returns all.
    pub(crate) fn changed_tenants(&self, follower: Follower, seen: &mut Seen) -> BTreeSet<String> {
        let changed = self.catalog().take_changed(follower);
        let registry = self.control.open_registry();
        let tenants = seen.advance(&changed, &self.control.config(), &registry);
        tenants.into_iter().filter_map(|id| registry.name(id)).map(str::to_owned).collect()
    }

    /// Whether other nodes share the store, and so can make changes too.
    pub fn is_shared(&self) -> bool {
        self.writer.is_shared()
    }

    /// Whether this node does the jobs that only one node of a cluster has to do.
    pub async fn is_responsible(&self) -> Result<bool, shard_rpc::TimedOut> {
        if !self.is_shared() {
            return Ok(true);
        }
        let (own, leased) = self.shard_rpc().leases().await?;
        Ok(mast_jobs::responsible::is_responsible(own, &leased))
    }

    /// Milliseconds since the epoch.
    pub fn now(&self) -> u64 {
        self.clock.now().wall.0
    }

    /// When this node started, in milliseconds since the epoch.
    pub const fn started(&self) -> u64 {
        self.clock.started().0
    }

    /// Sends a request to the shard that serves a client.
    pub async fn request_for_client(
        &self,
        tenant: TenantId,
        client: &str,
        ask: AdminRequest,
    ) -> Result<shard_rpc::ShardResponse, shard_rpc::TimedOut> {
        self.shard_rpc().request_for_client((tenant, self.control.is_spread(tenant)), client, ask).await
    }

    /// Waits until every shard has processed all messages sent to it so far.
    pub async fn settle(&self) -> Result<(), Problem> {
        self.shard_rpc()
            .request_all(&mast_core::admin_request::AdminRequest::Fence)
            .await
            .map(|_| ())
            .map_err(|_| Problem::slow())
    }

    /// Applies the stored tenant limits.
    pub async fn apply_limits(self: &Arc<Admin>) -> Result<(), Problem> {
        let limits: Vec<LimitObject> =
            self.state().limits.values().map(|stored| stored.value.clone()).collect();
        self.control.set_limits(&limits);
        self.control.reconfigure_shards();
        self.settle().await
    }
}
