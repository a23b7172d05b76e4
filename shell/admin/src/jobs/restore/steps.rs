//! Drives [`mast_jobs::tenant_restore`], which explains the steps and what happens after a crash.

use super::checked::{CheckedBackup, Original, Plan, has_stored_data};
use super::merge;
use super::online::{RestorePhase, attempt_of};
use crate::changes::propagation;
use crate::changes::reconcile::Cause;
use crate::jobs::tenant_deletion;
use crate::objects::connector_name::ConnectorName;
use crate::objects::listeners::ListenerObject;
use crate::objects::restores::{RestoreObject, Runner};
use crate::resources::{declared, membership, plans};
use crate::state::Stored;
use crate::{Admin, Batch};
use bytes::Bytes;
use mast_base::model::kinds::is_statistics;
use mast_base::model::problem::Problem;
use mast_base::model::records::{AuditObject, Object, TenantObject, decode, encode, key_of, kind_of};
use mast_base::sync::lock;
use mast_core::cluster::node_key;
use mast_core::ids::{NodeId, TenantId};
use mast_core::store::key::Key;
use mast_core::store::port::{Expect, Write};
use mast_core::store::position::{Position, Seq};
use mast_jobs::tenant_restore::{Action, Conclusion, Next, Outcome, Refusal, Restore, Target};
use mast_obs::reclaim::release_free_memory;
use mast_runtime::backup::file::FileError;
use mast_runtime::backup::load::{Loader, Online};
use mast_runtime::backup::loaded_records::LoadedRecords;
use mast_runtime::backup::pace::Pace;
use mast_runtime::backup::room::mebibytes;
use mast_runtime::store_handle::StoreHandle;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::{Arc, Mutex};

/// The size of a commit of admin objects. Other changes get their turn in between.
const OBJECTS_PER_COMMIT: usize = 200;
const COMMIT_BYTES: usize = 128 << 10;
/// How often a commit is tried if other edges interrupt it.
const MAX_CONFLICTS: usize = 16;
/// A marker is one record, so it must fit into a commit of either store.
const MAX_MARKER_BYTES: usize = 512 << 10;
/// The code of the problem for a marker that is gone or names another attempt.
const REPLACED: &str = "restore_replaced";

pub(super) struct Request {
    pub tenant: String,
    pub attempt: u64,
    pub force: bool,
    pub who: String,
}

/// A restore whose backup has been checked.
struct Job {
    admin: Arc<Admin>,
    request: Request,
    backup: CheckedBackup,
    /// It is decided in the change that closes the tenant, so that it misses no revocation.
    plan: Mutex<Option<Arc<Plan>>>,
    /// The tenant had sessions or retained messages at the time of the check.
    has_stored_data: bool,
}

/// The result of a load.
struct Loaded {
    records: LoadedRecords,
    /// It covers every restored message.
    end: Position,
}

/// Runs work that blocks for long. A thread of the runtime's pool would delay a shutdown.
async fn on_own_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let (reply, result) = tokio::sync::oneshot::channel();
    let thread = std::thread::Builder::new().name("mast-restore".to_owned());
    let run = move || {
        let result = work();
        release_free_memory();
        drop(reply.send(result));
    };
    thread.spawn(run).map_err(|error| format!("cannot start a thread: {error}"))?;
    result.await.map_err(|_| "the restore's thread has ended".to_owned())?
}

/// Fails unless a restore of `tenant` may start now.
pub(super) async fn admit(
    admin: &Admin,
    tenant: &str,
    force: bool,
    has_stored_data: bool,
) -> Result<(), Problem> {
    let marker = admin.state().get::<RestoreObject>(&[tenant]).map(|stored| stored.value.clone());
    let earlier = match &marker {
        Some(marker) => Some(attempt_of(admin, marker).await?),
        None => None,
    };
    let is_replaced = |kind| !is_statistics(kind) && kind != ListenerObject::KIND;
    let target = {
        let state = admin.state();
        let has_objects = state.get::<TenantObject>(&[tenant]).is_some()
            || crate::state::KINDS
                .iter()
                .any(|kind| is_replaced(*kind) && admin.catalog().count(kind, tenant) > 0);
        Target {
            earlier,
            is_being_deleted: state.is_being_deleted(tenant),
            has_data: has_objects || has_stored_data || admin.control.is_unloaded(tenant),
        }
    };
    target.admit(force).map_err(|refusal| match refusal {
        Refusal::AlreadyRunning => {
            let runner = marker.and_then(|marker| marker.runner);
            let place =
                runner.map_or_else(|| "this node".to_owned(), |runner| format!("the edge {}", runner.name));
            let message = format!("a restore of the tenant {tenant} is already running on {place}");
            Problem::new(409, "restoring", message, "wait for it to finish")
        }
        Refusal::BeingDeleted => {
            let message = format!("the tenant {tenant} is being deleted");
            Problem::new(409, "ending", message, "wait for the deletion to finish, and repeat the restore")
        }
        Refusal::NeedsForce => {
            let message = format!("the tenant {tenant} already has data");
            Problem::new(409, "exists", message, "--force deletes all data of the tenant, and then restores")
        }
    })
}

/// Fails if indexing the backup's sessions would make the node refuse clients.
fn check_memory(admin: &Admin, backup: &CheckedBackup) -> Result<(), String> {
    let limits = &admin.control.config().limits;
    let Some((budget, used)) = mast_config::budget::bytes(limits).zip(mast_obs::process::private_bytes())
    else {
        return Ok(());
    };
    let free = (budget / 100 * u64::from(limits.memory_refuse_percent)).saturating_sub(used);
    if backup.demand.memory() <= free {
        return Ok(());
    }
    Err(format!(
        "loading {} sessions takes {} of memory, but this node has {} left; raise limits.memory_budget, or restore while \
         the broker is stopped",
        backup.totals.sessions,
        mebibytes(backup.demand.memory()),
        mebibytes(free)
    ))
}

/// Verifies the uploaded file, and that the node has room for it.
fn check(admin: Arc<Admin>, request: Request, file: &File) -> Result<Job, String> {
    let mut pace = Pace::default();
    let file = file.try_clone().map_err(|error| error.to_string())?;
    let backup = CheckedBackup::check(file, &mut |totals| {
        admin.restores.update(request.attempt, |status| status.done_bytes = totals.bytes);
        pace.step();
    });
    let backup = backup.map_err(|error| error.to_string())?;
    match &backup.manifest.tenant {
        None => {
            return Err("this is a backup of all tenants, and an online restore takes that of one".to_owned());
        }
        Some(other) if *other != request.tenant => {
            return Err(format!("this is a backup of the tenant {other}, not of {}", request.tenant));
        }
        Some(_) => {}
    }
    let store = admin.control.store();
    let replaced = Vec::from_iter(admin.control.id_of(&request.tenant));
    backup.demand.check(store, &replaced).map_err(|error| error.to_string())?;
    check_memory(&admin, &backup)?;
    let has_stored_data = match admin.control.tenant(&request.tenant) {
        Some(id) if !request.force => {
            let found = store.export().begin().and_then(|()| has_stored_data(store, id));
            found.map_err(|error| format!("cannot read the tenant's data: {error}"))?
        }
        Some(_) | None => false,
    };
    Ok(Job { admin, request, backup, plan: Mutex::default(), has_stored_data })
}

/// Checks an uploaded backup and restores it. The result goes to the restore's status.
pub(super) async fn run(admin: Arc<Admin>, request: Request, file: Arc<File>) {
    let attempt = request.attempt;
    let tenant = request.tenant.clone();
    let checking = Arc::clone(&admin);
    let result = match on_own_thread(move || check(checking, request, &file)).await {
        Ok(job) => Arc::new(job).drive().await,
        Err(cause) => Err(format!("{cause}; nothing was changed")),
    };
    match &result {
        Ok(_) => mast_base::info!(tenant, "tenant restored"),
        Err(error) => mast_base::warn!(tenant, error, "the restore of a tenant failed"),
    }
    admin.restores.update(attempt, |status| match result {
        Ok(warnings) => {
            status.phase = RestorePhase::Done;
            status.warnings = warnings;
        }
        Err(error) => {
            status.phase = RestorePhase::Failed;
            status.error = Some(error);
        }
    });
}

impl Job {
    /// Returns the warnings, or what went wrong.
    async fn drive(self: Arc<Job>) -> Result<Vec<String>, String> {
        let mut restore = Restore::new(self.admin.is_shared());
        let mut action = Restore::FIRST_ACTION;
        let mut records = LoadedRecords::default();
        let mut cause = String::new();
        let tenant_memory = self.admin.control.memory().tenants();
        let mut charge = None;
        let conclusion = loop {
            if matches!(action, Action::Load { .. })
                && charge.is_none()
                && let Ok(tenant) = self.id()
            {
                charge = Some(tenant_memory.charge_restore(tenant, self.backup.demand.memory()));
            }
            let outcome = match self.perform(action, &mut records).await {
                Ok(Outcome::Pending) => {
                    cause = format!("timed out in the step {action:?}");
                    Outcome::Pending
                }
                Ok(outcome) => outcome,
                Err(problem) => {
                    if action != Action::Abandon {
                        cause = problem.message.clone();
                    }
                    match problem.status {
                        _ if problem.code == REPLACED => Outcome::Replaced,
                        400..500 if !problem.is_write_conflict() && problem.code != "throttled" => {
                            cause = format!("{}; {}", problem.message, problem.hint);
                            Outcome::Refused
                        }
                        _ => Outcome::Failed,
                    }
                }
            };
            match restore.handle(outcome) {
                Next::Perform(next, pause) => {
                    action = next;
                    tokio::time::sleep(pause).await;
                }
                Next::End(conclusion) => break conclusion,
            }
        };
        let tenant = &self.request.tenant;
        Err(match conclusion {
            Conclusion::Restored => return Ok(self.finish().await),
            Conclusion::Refused => format!("{cause}; nothing was changed"),
            Conclusion::Interrupted => {
                format!("{cause}; the tenant {tenant} stays closed until the restore is repeated")
            }
            Conclusion::Replaced => {
                format!("another restore or a deletion has taken the tenant {tenant} over")
            }
            Conclusion::Unknown => {
                format!("{cause}; if `mast tenant show {tenant}` has the state restoring, repeat the restore")
            }
        })
    }

    fn enter(&self, phase: RestorePhase) {
        self.admin.restores.update(self.request.attempt, |status| {
            status.phase = phase;
            status.done_bytes = 0;
        });
    }

    /// `records` are those of the loaded sessions, on a single node.
    async fn perform(
        self: &Arc<Job>,
        action: Action,
        records: &mut LoadedRecords,
    ) -> Result<Outcome, Problem> {
        let admin = &self.admin;
        match action {
            Action::Mark => {
                let revision = self.change(|job| async move { job.mark().await }).await?;
                self.enter(RestorePhase::Deleting);
                return Ok(Outcome::Marked { revision });
            }
            Action::AwaitDeletion => {
                self.marker()?;
                if admin.state().is_being_deleted(&self.request.tenant) {
                    return Ok(Outcome::Pending);
                }
            }
            Action::Create => {
                self.enter(RestorePhase::Loading);
                self.change(|job| async move { job.create().await }).await?;
                let objects = self.backup.objects_after(&*self.plan()?, &admin.control.store().log_end());
                self.write_objects(objects).await?;
            }
            Action::AwaitEdges => {
                self.marker()?;
                let lagging = self.lagging_edges().await;
                if !lagging.is_empty() {
                    let message = format!("the tenant's objects are not active on {}", lagging.join(", "));
                    return Err(Problem { message, ..Problem::slow() });
                }
            }
            Action::Load { guard } => {
                let id = self.id()?;
                admin.settle().await?;
                let job = Arc::clone(self);
                let plan = self.plan()?;
                let loaded =
                    on_own_thread(move || job.load(&plan, id, guard).map_err(|error| error.to_string()))
                        .await;
                self.marker()?;
                let loaded = loaded.map_err(|message| Problem { message, ..Problem::slow() })?;
                *records = loaded.records;
                let readers = self.plan()?.leaving_readers(loaded.end);
                self.write_objects(readers).await?;
                self.enter(RestorePhase::Opening);
            }
            Action::HandOver => {
                admin.shard_rpc().hand_over(std::mem::take(records)).await;
                // The second round follows the messages that the shards have sent each other.
                admin.settle().await?;
                admin.settle().await?;
                if let StoreHandle::Own(store) = admin.control.store() {
                    store.end_loading(self.id()?);
                }
            }
            Action::Open => self.change(|job| async move { job.open().await }).await?,
            Action::Abandon => self.change(|job| async move { job.abandon().await }).await?,
        }
        Ok(Outcome::Done)
    }

    /// Runs a change, and repeats it after a write conflict.
    async fn change<F, R>(self: &Arc<Job>, change: impl Fn(Arc<Job>) -> F) -> Result<R, Problem>
    where
        F: Future<Output = Result<R, Problem>> + Send + 'static,
        R: Send + 'static,
    {
        for _ in 0..MAX_CONFLICTS {
            let work = change(Arc::clone(self));
            match self.admin.on_behalf_of(Some(&self.request.tenant)).change(|_| work).await {
                Err(problem) if problem.is_write_conflict() => {}
                result => return result,
            }
        }
        Err(Problem::write_conflict())
    }

    /// The marker, if it names this attempt.
    fn marker(&self) -> Result<Stored<RestoreObject>, Problem> {
        let marker = self.admin.state().get::<RestoreObject>(&[&self.request.tenant]).cloned();
        marker
            .filter(|marker| marker.value.attempt == self.request.attempt)
            .ok_or_else(|| Problem::new(409, REPLACED, "the restore was replaced", "check the tenant"))
    }

    fn id(&self) -> Result<TenantId, Problem> {
        self.marker()?;
        self.admin.control.id_of(&self.request.tenant).ok_or_else(Problem::slow)
    }

    /// Starts a batch with an audit record, which makes it fail if another edge has changed anything meanwhile.
    fn audited_batch(&self, action: &str) -> Result<Batch, Problem> {
        let tenant = &self.request.tenant;
        let mut batch = self.admin.batch(&self.request.who);
        batch.note(action, format!("tenant/{tenant}"), Some(tenant))?;
        Ok(batch)
    }

    fn plan(&self) -> Result<Arc<Plan>, Problem> {
        lock(&self.plan).clone().ok_or_else(Problem::slow)
    }

    /// Decides what to write. Call it only within [`Admin::change`].
    async fn decide(self: &Arc<Job>) -> Result<Arc<Plan>, Problem> {
        let job = Arc::clone(self);
        let planned = on_own_thread(move || {
            Ok(job.backup.plan(&job.admin.control.config(), &job.admin.state(), Original::MayRun))
        });
        let planned = planned.await.map_err(|message| Problem { message, ..Problem::slow() })?;
        let mut plan = planned
            .map_err(|error| Problem::new(409, "exists", error.to_string(), "then repeat the restore"))?;
        // The running broker numbers its audit records itself.
        plan.objects.retain(|object| object.kind != AuditObject::KIND);
        Ok(Arc::clone(lock(&self.plan).insert(Arc::new(plan))))
    }

    /// The marker of a new attempt.
    fn new_marker(&self, plan: &Plan, runner: Option<Runner>) -> RestoreObject {
        let tenant = &self.request.tenant;
        let state = self.admin.state();
        let earlier = state.get::<RestoreObject>(&[tenant]).map(|stored| &stored.value);
        let current = state.get::<TenantObject>(&[tenant]).map(|stored| &stored.value);
        let saved = plan.objects.iter().find(|object| object.kind == TenantObject::KIND);
        let saved = saved.and_then(|object| decode::<TenantObject>(&object.value).ok());
        let created = match earlier.map(|earlier| &earlier.record).or(current) {
            Some(former) => former.created,
            // The usage of a tenant of the configuration file is recorded under this time.
            None if self.admin.control.id_of(tenant).is_some() => 0,
            None => saved.as_ref().map_or(0, |saved| saved.created),
        };
        let description = saved.map(|saved| saved.description).unwrap_or_default();
        let mut listeners =
            Vec::from_iter(state.of_tenant::<ListenerObject>(tenant).map(|one| one.value.clone()));
        let deleted = earlier.iter().flat_map(|earlier| &earlier.listeners);
        listeners.extend(deleted.filter(|one| state.get::<ListenerObject>(&[&one.name]).is_none()).cloned());
        RestoreObject {
            record: TenantObject { name: tenant.clone(), description, created, ending: false },
            listeners,
            attempt: self.request.attempt,
            runner,
            restrictions: plan.restrictions.clone(),
        }
    }

    async fn mark(self: &Arc<Job>) -> Result<Seq, Problem> {
        let Job { admin, request, .. } = &**self;
        let tenant = &request.tenant;
        if self.marker().is_err() {
            // First, so that the commit fails if another edge changes anything that the plan has not seen.
            let mut batch = self.audited_batch("restore")?;
            admit(admin, tenant, request.force, self.has_stored_data).await?;
            let plan = self.decide().await?;
            let mut runner = None;
            if let Some(name) = admin.control.node() {
                let (own, _) = admin.shard_rpc().leases().await.map_err(|_| Problem::slow())?;
                runner = Some(Runner { name, node: own.0 });
            }
            let marker = self.new_marker(&plan, runner);
            if encode(&marker).is_ok_and(|record| record.len() > MAX_MARKER_BYTES) {
                let count = plan.restrictions.kept.len() + plan.restrictions.omitted.len();
                let message = format!("{count} bans, erasures and credentials have changed since the backup");
                let hint = "an online restore cannot keep so many; use a newer backup, or restore while the broker is stopped";
                return Err(Problem::new(413, "too_large", message, hint));
            }
            let ending = TenantObject { ending: true, ..marker.record.clone() };
            batch.put_unaudited(marker)?;
            // Even a tenant without a record can have data under its name.
            if !admin.state().is_being_deleted(tenant) {
                batch.put_unaudited(ending)?;
            }
            admin.commit(batch).await?;
        }
        admin.control.close_for_restore(tenant);
        tenant_deletion::start(admin, tenant.clone());
        Ok(Seq(self.marker()?.revision))
    }

    /// Stores a batch, and applies it like a change of another node, which also opens its listeners.
    async fn commit(&self, batch: Batch) -> Result<(), Problem> {
        let keys = Vec::from_iter(batch.entries.iter().map(|entry| entry.key.clone()));
        self.admin.store(batch).await?;
        self.admin.reconcile(Cause::Remote(&keys)).await
    }

    async fn create(&self) -> Result<(), Problem> {
        let admin = &self.admin;
        let tenant = &self.request.tenant;
        let RestoreObject { record, listeners, .. } = self.marker()?.value;
        let mut batch = self.audited_batch("restore_objects")?;
        // Only a record tells a cluster's store that the name is in use again.
        if admin.is_shared() || record.created != 0 || !admin.control.is_of_file(tenant) {
            batch.put_unaudited(record)?;
        }
        for listener in listeners {
            if admin.state().get::<ListenerObject>(&[&listener.name]).is_none() {
                batch.put_assured(listener)?;
            }
        }
        self.commit(batch).await?;
        admin.control.open_tenants(&[tenant]);
        if let StoreHandle::Own(store) = admin.control.store() {
            store.begin_loading(self.id()?);
        }
        Ok(())
    }

    async fn write_objects(
        self: &Arc<Job>,
        objects: io::Result<BTreeMap<Key, Bytes>>,
    ) -> Result<(), Problem> {
        let objects = objects.map_err(|error| Problem { message: error.to_string(), ..Problem::slow() })?;
        let mut objects =
            objects.into_iter().filter(|(key, _)| kind_of(key) != Some(TenantObject::KIND)).peekable();
        while objects.peek().is_some() {
            let mut chunk = Vec::new();
            let mut bytes = 0;
            while chunk.len() < OBJECTS_PER_COMMIT
                && bytes < COMMIT_BYTES
                && let Some((key, value)) = objects.next()
            {
                bytes += value.len();
                chunk.push((key, value));
            }
            self.change(|job| {
                let chunk = chunk.clone();
                async move { job.write_chunk(chunk).await }
            })
            .await?;
        }
        Ok(())
    }

    async fn write_chunk(&self, objects: Vec<(Key, Bytes)>) -> Result<(), Problem> {
        let mut batch = self.admin.batch(&self.request.who);
        batch.require_unchanged(&self.marker()?);
        merge::check_owners(&self.admin.state(), &self.request.tenant, objects.iter().map(|(key, _)| key))
            .map_err(|conflict| Problem::new(409, "exists", conflict, "they were created meanwhile"))?;
        for (key, value) in objects {
            batch.put_encoded(key, value);
        }
        self.commit(batch).await
    }

    /// The edges that respond, but have not applied the tenant's objects in time.
    async fn lagging_edges(&self) -> Vec<String> {
        let latest = self.admin.latest_announced();
        propagation::confirm(&self.admin, latest..=latest, None).await.lagging
    }

    /// Blocks until the data is stored and verified.
    fn load(&self, plan: &Plan, tenant: TenantId, guard: Option<Seq>) -> Result<Loaded, FileError> {
        let Job { admin, request, .. } = self;
        let store = admin.control.store();
        self.backup.demand.await_room(store);
        let key = key_of(RestoreObject::KIND, std::slice::from_ref(&request.tenant));
        let guard = guard.map(|revision| Write::Check { key, expect: Expect::Revision(revision) });
        let (queue, results) = admin.writer.open_restore_queue();
        let node = admin.is_shared().then_some(NodeId(request.attempt));
        let mut loader = Loader::online(store.clone(), results, Online::new(tenant, queue, guard), node);
        let registry = admin.control.registry_with_deleting();
        if registry.id(&request.tenant) != Some(tenant) {
            return Err(mast_store::export::deleted_tenant().into());
        }
        self.backup.load(plan, &registry, &mut loader, &mut |totals| {
            admin.restores.update(request.attempt, |status| status.done_bytes = totals.bytes);
        })?;
        self.enter(RestorePhase::Verifying);
        loader.finish()?;
        Ok(Loaded { records: loader.take_records(), end: loader.position()? })
    }

    async fn open(&self) -> Result<(), Problem> {
        let marker = self.marker()?.value;
        let mut batch = self.audited_batch("finish_restore")?;
        if self.admin.is_shared() {
            // An edge that starts later takes over the sessions of a node whose lease was deleted.
            batch.delete_key(node_key(NodeId(marker.attempt)));
        }
        batch.delete_unaudited::<RestoreObject>(marker.name());
        self.commit(batch).await
    }

    async fn abandon(&self) -> Result<(), Problem> {
        let marker = self.marker()?.value;
        let mut batch = self.audited_batch("abandon_restore")?;
        batch.put_unaudited(RestoreObject { runner: None, ..marker })?;
        self.commit(batch).await
    }

    /// Starts the open tenant's connectors, and gives it what its plan, the shared connectors, the services and the configuration
    /// have gained since the backup. Background jobs continue after a failure, so it returns warnings.
    async fn finish(&self) -> Vec<String> {
        let admin = &self.admin;
        let tenant = &self.request.tenant;
        let is_own = |name: &ConnectorName| name.tenant == *tenant;
        admin.connectors.claim_unowned(admin, is_own).await;
        admin.connectors.ready(is_own).await;
        let results = [
            plans::copies::roll_out(admin, std::slice::from_ref(tenant)).await,
            membership::settle(admin, membership::Scope::Tenant(tenant)).await,
            admin.change(|admin| async move { admin.admit_ready_tenants().await }).await,
        ];
        let mut warnings = self.plan().map(|plan| plan.notes.clone()).unwrap_or_default();
        warnings.extend(results.into_iter().filter_map(|result| Some(result.err()?.message)));
        if admin.control.is_of_file(tenant) {
            warnings.extend(declared::apply_configured(admin).await);
        }
        for edge in self.lagging_edges().await {
            warnings.push(format!("the tenant is not open on {edge} yet"));
        }
        warnings
    }
}
