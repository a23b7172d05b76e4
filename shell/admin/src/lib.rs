//! Runtime administration: stores admin objects, changes them and applies them to the running node. `mast-api` exposes
//! this over HTTP.
//!
//! Changes run one at a time. Each is validated against the current state, committed together with its audit record,
//! applied and only then acknowledged. An acknowledged change therefore survives a restart, and no change is partly
//! applied. Settings of the configuration file are not stored here: each setting has one owner.
//!
//! This crate commits to the store, and reaches shards only through their mailboxes. It serves no HTTP route.

pub mod activity;
pub mod alarm_events;
pub mod alarm_history;
pub mod audit;
pub mod authenticators;
pub mod backlogs;
pub mod backup;
mod backup_directory;
mod backup_schedule;
pub mod bans;
mod catalog;
pub mod client_binding;
mod closed_listeners;
pub mod connectors;
pub mod control;
pub mod declared;
pub mod drops;
pub mod edge;
pub mod ended_logins;
pub mod erasures;
pub mod eviction;
pub mod handover;
mod hashing;
pub mod history;
pub mod identity;
pub mod internal_client;
pub mod limit_layers;
mod limits;
pub mod listener_tls;
pub mod listeners;
pub mod lockout;
pub mod oidc;
pub mod ownership;
mod policies;
pub mod process;
pub mod propagation;
pub mod reconcile;
pub mod recovery;
mod released;
pub mod remote_changes;
pub mod request_pools;
pub mod rotations;
pub mod rules;
pub mod scheduling;
pub mod session_owners;
pub mod shard_options;
pub mod shard_rpc;
pub mod state;
mod stored_size;
pub mod tenant_deletion;
pub mod tenant_identity;
mod thread_safety;
pub mod tokens;
mod traces;
pub mod unloaded_tenants;
pub mod usage;
mod users;
mod weak_hashes;
pub mod write;

use self::catalog::Catalog;
use self::control::Control;
use self::drops::Drops;
use self::edge::Edge;
use self::listeners::StoredListeners;
use self::reconcile::Cause;
use self::remote_changes::PendingChanges;
use self::scheduling::Scheduler;
use self::shard_rpc::ShardRpc;
use self::state::{Kind, State, Stored};
use self::stored_size::StoredSize;
use self::tenant_deletion::cluster::Deletions;
use self::write::Writer;
use mast_base::clock::Clock;
use mast_base::model::excerpt::Excerpt;
use mast_base::model::kinds::is_statistics;
use mast_base::model::problem::Problem;
use mast_base::model::records;
use mast_base::model::records::{
    AuditObject, LimitObject, MarkObject, Object, TokenObject, UserObject, encode, key, key_of,
};
use mast_base::task;
use mast_core::ask::Ask;
use mast_core::ids::TenantId;
use mast_core::store::key::Key;
use mast_core::store::port::{CommitResult, Expect, Write};
use mast_obs::budget::Budget;
use mast_recording::directory::RecordingDirectory;
use serde_json::Value;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak};
use std::time::Duration;

/// How long a request waits for its change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// How often to check whether another node's bootstrap token has arrived.
const BOOTSTRAP_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The pause before an edge tries again to store the bootstrap token.
const BOOTSTRAP_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The author, in the audit log, of changes that the broker makes itself.
pub const SELF: &str = "mast";

/// A node's admin state, and the handles through which changes are stored and applied.
pub struct Admin {
    state: RwLock<State>,
    /// Lock it after `state`, never before.
    catalog: Mutex<Catalog>,
    stored_size: StoredSize,
    writer: Writer,
    /// The released name of [`Admin::shard_rpc`].
    pub desk: ShardRpc,
    pub control: Control,
    /// The released name of [`Admin::listeners`].
    pub doors: StoredListeners,
    pub drops: Drops,
    /// The recording directory.
    pub recordings: RecordingDirectory,
    /// Set in a cluster.
    pub edge: OnceLock<Arc<Edge>>,
    deletions: Deletions,
    backlogs: backlogs::Backlogs,
    #[doc(hidden)]
    pub connectors: connectors::Connectors,
    #[doc(hidden)]
    pub history: history::History,
    #[doc(hidden)]
    pub shard_options: shard_options::Sources,
    activity: activity::Collection,
    #[doc(hidden)]
    pub past_alarms: alarm_history::AlarmHistory,
    #[doc(hidden)]
    pub backups: backup_schedule::BackupSchedule,
    #[doc(hidden)]
    pub erasures: erasures::Progress,
    login_throttle: identity::Throttle,
    ended_logins: ended_logins::EndedLogins,
    #[doc(hidden)]
    pub traces: traces::Traces,
    /// Set once the node accepts clients.
    usage: OnceLock<usage::Usage>,
    #[doc(hidden)]
    pub websockets: request_pools::WebSockets,
    #[doc(hidden)]
    pub request_pools: request_pools::RequestPools,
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

/// The writes of one change, which are committed together.
pub struct Batch {
    who: String,
    at: u64,
    /// The number of the batch's next audit record.
    next: u64,
    /// Other nodes share the store, so the commit must fail if one of them has already used an audit number.
    shared: bool,
    entries: Vec<BatchEntry>,
}

/// Applies a committed write to the in-memory state, with the revision that it was given.
type Install = Box<dyn FnOnce(&mut State, u64) + Send>;

struct BatchEntry {
    key: Key,
    write: Write,
    install: Install,
    /// The tenant that is charged for the object that is written.
    tenant: Option<String>,
    audit: Option<AuditObject>,
}

impl Batch {
    /// Creates or replaces an object, and adds an audit record.
    pub fn put<T: Kind + Send + 'static>(&mut self, state: &State, value: T) -> Result<(), Problem> {
        let before = T::table(state).get(&value.name()).map(|stored| stored.value.shown());
        let action = if before.is_some() { "update" } else { "create" };
        let audit =
            self.audit_record::<T>(action, &value.name(), value.tenant(), before, Some(value.shown()));
        let name = value.name();
        self.put_unaudited(value)?;
        if let Some(entry) = self.entries.last_mut() {
            entry.audit = Some(audit);
        }
        if T::KIND == records::UserObject::KIND {
            self.delete_ended_rotation(state, name);
        }
        Ok(())
    }

    /// Creates or replaces an object without an audit record.
    #[doc(hidden)]
    pub fn put_unaudited<T: Kind + Send + 'static>(&mut self, value: T) -> Result<(), Problem> {
        let encoded = encode(&value)
            .map_err(|e| Problem::invalid(format!("cannot store the record: {e}"), "send other values"))?;
        let key = key(&value);
        let tenant = value.tenant().map(str::to_owned);
        let write = Write::Put { key: key.clone(), value: encoded, expect: Expect::Any };
        let install = Box::new(move |state: &mut State, revision| {
            T::table_mut(state).insert(value.name(), Stored { value, revision });
        });
        self.entries.push(BatchEntry { key, write, install, tenant, audit: None });
        Ok(())
    }

    /// Deletes an object, and adds an audit record.
    pub fn delete<T: Kind + Send + 'static>(&mut self, value: &T) {
        let audit =
            self.audit_record::<T>("delete", &value.name(), value.tenant(), Some(value.shown()), None);
        self.delete_unaudited::<T>(value.name());
        if let Some(entry) = self.entries.last_mut() {
            entry.audit = Some(audit);
        }
    }

    /// Deletes an object without an audit record.
    fn delete_unaudited<T: Kind + Send + 'static>(&mut self, name: Vec<String>) {
        let key = key_of(T::KIND, &name);
        let write = Write::Delete { key: key.clone(), expect: Expect::Any };
        let install = Box::new(move |state: &mut State, _| {
            T::table_mut(state).remove(&name);
        });
        self.entries.push(BatchEntry { key, write, install, tenant: None, audit: None });
    }

    /// Adds an audit record for an action that changes no object, such as disconnecting a client.
    pub fn note(&mut self, action: &str, object: String, tenant: Option<&str>) -> Result<(), Problem> {
        self.put_audit(AuditObject {
            number: 0,
            at: self.at,
            who: self.who.clone(),
            action: action.to_owned(),
            object,
            tenant: tenant.map(str::to_owned),
            before: None,
            after: None,
        })
    }

    /// Gives an audit record the next number and adds it to the batch.
    fn put_audit(&mut self, audit: AuditObject) -> Result<(), Problem> {
        let object = audit::short_name(audit.object);
        self.put_unaudited(AuditObject { number: self.next, object, ..audit })?;
        self.next += 1;
        if let (true, Some(BatchEntry { write: Write::Put { expect, .. }, .. })) =
            (self.shared, self.entries.last_mut())
        {
            *expect = Expect::Absent;
        }
        Ok(())
    }

    /// Builds the audit record of a write. It is numbered when the batch is committed.
    fn audit_record<T: Object>(
        &self,
        action: &str,
        name: &[String],
        tenant: Option<&str>,
        before: Option<Value>,
        after: Option<Value>,
    ) -> AuditObject {
        let object = std::iter::once(T::KIND).chain(name.iter().map(String::as_str));
        AuditObject {
            number: 0,
            at: self.at,
            who: self.who.clone(),
            action: action.to_owned(),
            object: object.collect::<Vec<_>>().join("/"),
            tenant: tenant.map(str::to_owned),
            before: before.as_ref().map(Excerpt::new),
            after: after.as_ref().map(Excerpt::new),
        }
    }

    /// Adds the audit records of the batch's writes, and deletes old records that exceed the limit.
    fn add_audit_records(&mut self, catalog: &Catalog) -> Result<(), Problem> {
        let drafts: Vec<AuditObject> = self.entries.iter_mut().filter_map(|p| p.audit.take()).collect();
        let old = catalog.surplus_audit_records(drafts.len());
        for audit in drafts {
            self.put_audit(audit)?;
        }
        for name in old {
            self.delete_unaudited::<AuditObject>(name);
        }
        Ok(())
    }
}

impl Admin {
    /// Sends requests to this node's shards.
    #[doc(hidden)]
    pub const fn shard_rpc(&self) -> &ShardRpc {
        &self.desk
    }

    /// The listeners that were created through the API, open or not.
    #[doc(hidden)]
    pub const fn listeners(&self) -> &StoredListeners {
        &self.doors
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
            past_alarms: alarm_history::AlarmHistory::new(&state, control.node()),
            request_pools: request_pools::RequestPools::new(control.auth.shares(), &control.config()),
            state: RwLock::new(state),
            writer,
            desk: shard_rpc,
            control,
            doors: StoredListeners::default(),
            recordings,
            edge: OnceLock::new(),
            deletions: Deletions::default(),
            backlogs: backlogs::Backlogs::default(),
            connectors: connectors::Connectors::default(),
            history: history::History::default(),
            shard_options: shard_options::Sources::default(),
            activity: activity::Collection::default(),
            backups: backup_schedule::BackupSchedule::default(),
            erasures: erasures::Progress::default(),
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

    #[doc(hidden)]
    pub fn catalog(&self) -> MutexGuard<'_, Catalog> {
        self.catalog.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Whether other nodes share the store, and so can make changes too.
    pub fn is_shared(&self) -> bool {
        self.writer.is_shared()
    }

    /// Fails in a cluster that may have an edge that cannot read the records of `level`. `feature` names them.
    #[doc(hidden)]
    pub fn require_format_level(&self, level: u64, feature: &str) -> Result<(), Problem> {
        if self.control.shared_store().is_none_or(|store| store.log().is_some_and(|log| log.supports(level)))
        {
            return Ok(());
        }
        let hint = "the operator must upgrade every edge and run `mast cluster upgrade`";
        Err(Problem::new(409, "format_level", format!("{feature} need format level {level}"), hint))
    }

    /// Milliseconds since the epoch.
    pub fn now(&self) -> u64 {
        self.clock.now().wall.0
    }

    /// When this node started, in milliseconds since the epoch.
    pub const fn started(&self) -> u64 {
        self.clock.started().0
    }

    /// Runs a change under the change lock, on behalf of the global operator. Once it has the lock it gets a task of its
    /// own, so that a cancelled request cannot leave it half done.
    pub async fn change<F, R>(self: &Arc<Admin>, what: impl FnOnce(Arc<Admin>) -> F) -> Result<R, Problem>
    where
        F: Future<Output = Result<R, Problem>> + Send + 'static,
        R: Send + 'static,
    {
        self.on_behalf_of(None).change(what).await
    }

    /// Starts an empty batch. Call it only within [`Admin::change`].
    pub fn batch(&self, who: &str) -> Batch {
        let (next, shared) = (self.next.load(Ordering::Relaxed), self.writer.is_shared());
        Batch { who: who.to_owned(), at: self.now(), next, shared, entries: Vec::new() }
    }

    /// Stores a change, applies it to this node and returns the revision of its first write. Call it only within
    /// [`Admin::change`].
    pub async fn commit(&self, batch: Batch) -> Result<u64, Problem> {
        let keys: Vec<Key> = batch.entries.iter().map(|entry| entry.key.clone()).collect();
        let revision = self.store(batch).await?;
        if let Some(admin) = self.this.get().and_then(Weak::upgrade) {
            admin.reconcile(Cause::Local(&keys)).await?;
        }
        Ok(revision)
    }

    /// Stores a change and updates the state. The caller must reconcile.
    async fn store(&self, mut batch: Batch) -> Result<u64, Problem> {
        self.check_growth(&batch)?;
        batch.add_audit_records(&self.catalog())?;
        let mut writes = batch.guard_owners(&self.state());
        let next = batch.next;
        let count = batch.entries.len() as u64;
        let is_log = batch.entries.iter().all(|entry| {
            records::kind_of(&entry.key).is_some_and(|kind| kind == AuditObject::KIND || is_statistics(kind))
        });
        let mut installs = Vec::new();
        for entry in batch.entries {
            writes.push(entry.write);
            installs.push((entry.key, entry.install));
        }
        if writes.is_empty() {
            return Ok(0);
        }
        match self.writer.commit(writes).await {
            CommitResult::Done { last } => {
                // The writes have consecutive sequence numbers that end at `last`.
                let first = (last.0 + 1).saturating_sub(count);
                self.next.store(next, Ordering::Relaxed);
                if self.writer.is_shared() {
                    // The store has already announced these records, after any earlier ones from other nodes.
                    self.process_announced(Some(first..=last.0));
                    if !is_log {
                        self.progress.set_stored(first..=last.0);
                    }
                    return Ok(first);
                }
                let (mut state, mut catalog) = (self.state_mut(), self.catalog());
                for (revision, (key, install)) in (first..).zip(installs) {
                    catalog.track(&mut state, &key, |state| install(state, revision));
                }
                self.stored_size.follow(&mut catalog);
                Ok(first)
            }
            result @ (CommitResult::Refused(_) | CommitResult::Unknown) => Err(Problem::not_stored(&result)),
        }
    }

    /// Commits writes that are not admin objects, such as the removal of a deleted tenant's keys.
    pub(crate) async fn commit_raw(&self, writes: Vec<Write>) -> Result<(), Problem> {
        match self.writer.commit(writes).await {
            CommitResult::Done { .. } => Ok(()),
            result @ (CommitResult::Refused(_) | CommitResult::Unknown) => Err(Problem::not_stored(&result)),
        }
    }

    /// Sends a request to the shard that serves a client.
    pub async fn ask_of(
        &self,
        tenant: TenantId,
        client: &str,
        ask: Ask,
    ) -> Result<shard_rpc::ShardResponse, shard_rpc::TimedOut> {
        self.shard_rpc().ask_of((tenant, self.control.is_spread(tenant)), client, ask).await
    }

    /// Waits until every shard has processed all messages sent to it so far.
    pub async fn settle(&self) -> Result<(), Problem> {
        self.shard_rpc().ask_all(&mast_core::ask::Ask::Fence).await.map(|_| ()).map_err(|_| Problem::slow())
    }

    /// Applies all stored users.
    pub async fn apply_users(self: &Arc<Admin>) -> Result<(), Problem> {
        let users: Vec<UserObject> = self.state().users.values().map(|stored| stored.value.clone()).collect();
        let admin = Arc::clone(self);
        let set = task::spawn_blocking(move || admin.control.set_users(&users)).await;
        match set {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(Problem::slow()),
        }
    }

    /// Applies the stored rules. Once this returns, all shards use them.
    pub async fn apply_rules(self: &Arc<Admin>) -> Result<(), Problem> {
        self.control.set_rules(&self.state().rules)?;
        self.control.reconfigure_shards();
        self.settle().await
    }

    /// Applies the stored tenant limits.
    pub async fn apply_limits(self: &Arc<Admin>) -> Result<(), Problem> {
        let limits: Vec<LimitObject> =
            self.state().limits.values().map(|stored| stored.value.clone()).collect();
        self.control.set_limits(&limits);
        self.control.reconfigure_shards();
        self.settle().await
    }

    /// Completes startup once the shards run: applies the stored objects, starts the background tasks, creates the
    /// bootstrap token and resumes interrupted tenant deletions.
    pub async fn begin(self: &Arc<Admin>) -> Result<(), Problem> {
        weak_hashes::start(self);
        self.reconcile(Cause::Startup).await?;
        for warning in [client_binding::further_warnings(self), unloaded_tenants::warnings(self)].concat() {
            mast_base::warn!("{warning}");
        }
        task::spawn(bans::remove_expired(Arc::clone(self)));
        task::spawn(rotations::remove_ended(Arc::clone(self)));
        task::spawn(ended_logins::keep_deleting(Arc::clone(self)));
        task::spawn(erasures::run(Arc::clone(self)));
        if self.is_shared() {
            task::spawn(remote_changes::receive_changes(Arc::clone(self)));
            task::spawn(remote_changes::apply_changes(Arc::clone(self)));
        }
        self.bootstrap().await?;
        let ending: Vec<String> = {
            let state = self.state();
            let ending = state.tenants.values().filter(|stored| stored.value.ending);
            ending.map(|stored| stored.value.name.clone()).collect()
        };
        for name in ending {
            tenant_deletion::start(self, name);
        }
        Ok(())
    }

    /// Stores the bootstrap token unless there is one. An edge waits for as long as the cluster does not respond, and
    /// reports a conflict only once it has received the stored token.
    async fn store_bootstrap_token(self: &Arc<Admin>, token: &TokenObject) -> Result<u64, Problem> {
        loop {
            let token = token.clone();
            let committed = self.change(|admin| async move {
                if !admin.state().marks.is_empty() {
                    return Err(Problem::overtaken());
                }
                let mut batch = admin.batch(SELF);
                batch.put(&admin.state(), token)?;
                batch.put_unaudited(MarkObject { bootstrapped: true })?;
                admin.commit(batch).await
            });
            match committed.await {
                Err(problem) if problem.is_overtaken() => {
                    let known = async {
                        while self.state().marks.is_empty() {
                            tokio::time::sleep(BOOTSTRAP_POLL_INTERVAL).await;
                        }
                    };
                    if tokio::time::timeout(CHANGE_TIMEOUT, known).await.is_ok() {
                        return Err(problem);
                    }
                }
                Err(problem) if self.is_shared() && matches!(problem.code, "slow" | "store_unavailable") => {}
                result => return result,
            }
            mast_base::warn!("waiting for the cluster: it has not confirmed the bootstrap token");
            tokio::time::sleep(BOOTSTRAP_RETRY_INTERVAL).await;
        }
    }

    /// At the first start, creates the bootstrap token and logs it once.
    async fn bootstrap(self: &Arc<Admin>) -> Result<(), Problem> {
        let config = self.control.config();
        if !self.state().marks.is_empty() {
            // Another edge may have stored its own token while this one was down, or revoked this one's.
            if self.is_shared()
                && let Ok(text) = std::fs::read_to_string(config.data_dir.join(tokens::BOOTSTRAP_FILE))
                && tokens::find(&self.state(), text.trim(), self.now()).is_none()
            {
                tokens::remove_bootstrap_file(&config.data_dir);
            }
            return Ok(());
        }
        if config.admin_addresses.is_empty() {
            return Ok(());
        }
        let random = |_| Problem::no_random();
        let (token, digest) = tokens::generate().map_err(random)?;
        let id = tokens::generate_id().map_err(random)?;
        // The file is written before the commit, so that a crash cannot leave a stored token that nobody knows.
        if let Err(error) = tokens::write_bootstrap_file(&config.data_dir, &token) {
            mast_base::error!(%error, "the bootstrap token could not be written to the data directory");
        }
        let object = TokenObject {
            id,
            description: "bootstrap".into(),
            digest,
            tenant: None,
            read_only: false,
            operator: false,
            expires: None,
            created: self.now(),
            bootstrap: true,
        };
        if let Err(problem) = self.store_bootstrap_token(&object).await {
            if !problem.is_overtaken() {
                return Err(problem);
            }
            // The stored token may be this node's own, from an attempt that timed out.
            let is_own = self.state().tokens.values().any(|stored| stored.value.digest == object.digest);
            if !is_own {
                tokens::remove_bootstrap_file(&config.data_dir);
                mast_base::info!("another node created the bootstrap token: see that node's log");
                return Ok(());
            }
        }
        let file = config.data_dir.join(tokens::BOOTSTRAP_FILE);
        mast_base::warn!(
            file = %file.display(),
            "first start: the token for administration is {token} (also in the file). Use it as \
             MAST_TOKEN with `mast token create`, or as `Authorization: Bearer` at /api/v1; it is \
             revoked when a permanent global token replaces it"
        );
        Ok(())
    }
}
