//! Receives a tenant's backup in parts, and keeps the status of its restore. A node runs one restore at a time.

use super::steps::{self, Request};
use crate::Admin;
use crate::changes::reconcile::Cause;
use crate::jobs::tenant_deletion;
use crate::objects::restores::RestoreObject;
use crate::state::Kind;
use mast_base::model::problem::Problem;
use mast_base::sync::lock;
use mast_base::task;
use mast_core::ids::NodeId;
use mast_jobs::tenant_restore::Attempt;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// An upload that receives nothing for this long is discarded.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of restores whose status is kept.
const MAX_STATUSES: usize = 16;

/// How far a restore has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RestorePhase {
    Uploading,
    /// The tenant is still served.
    Checking,
    /// The tenant is closed, and its old data is being deleted.
    Deleting,
    Loading,
    Verifying,
    Opening,
    Done,
    Failed,
}

/// The status of an online restore.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RestoreStatus {
    pub id: String,
    pub tenant: String,
    pub phase: RestorePhase,
    /// The size of the backup.
    pub bytes: u64,
    /// How much of it has been uploaded, checked or loaded, depending on the phase.
    pub done_bytes: u64,
    /// The most bytes that one part can carry.
    pub part_bytes: u64,
    /// Why it has failed, and in which state that has left the tenant.
    pub error: Option<String>,
    /// What is still missing after the tenant has opened.
    pub warnings: Vec<String>,
}

struct Job {
    attempt: u64,
    status: RestoreStatus,
    /// Set during the upload. The file has no name, so a crash leaves nothing behind.
    upload: Option<Arc<File>>,
    force: bool,
    who: String,
}

impl Job {
    const fn is_running(&self) -> bool {
        !matches!(self.status.phase, RestorePhase::Done | RestorePhase::Failed)
    }

    fn fail(&mut self, error: String) {
        self.upload = None;
        self.status.phase = RestorePhase::Failed;
        self.status.error = Some(error);
    }
}

/// This node's latest restores. Only the last one can be running.
#[derive(Default)]
pub struct Restores(Mutex<VecDeque<Job>>);

impl Restores {
    pub fn status(&self, id: &str) -> Result<RestoreStatus, Problem> {
        self.with(id, |job| job.status.clone())
    }

    fn with<R>(&self, id: &str, access: impl FnOnce(&mut Job) -> R) -> Result<R, Problem> {
        lock(&self.0).iter_mut().find(|job| job.status.id == id).map(access).ok_or_else(|| {
            let hint = "repeat the restore; in a cluster, send all its requests to the same edge";
            Problem::new(
                404,
                "missing",
                "this node does not know the restore, perhaps because it has restarted",
                hint,
            )
        })
    }

    pub(super) fn update(&self, attempt: u64, change: impl FnOnce(&mut RestoreStatus)) {
        if let Some(job) = lock(&self.0).back_mut().filter(|job| job.attempt == attempt) {
            change(&mut job.status);
        }
    }

    fn is_running(&self, attempt: u64) -> bool {
        lock(&self.0).back().is_some_and(|job| job.attempt == attempt && job.is_running())
    }

    fn add(&self, job: Job) -> Result<(), Problem> {
        let mut jobs = lock(&self.0);
        if let Some(running) = jobs.back().filter(|job| job.is_running()) {
            let message =
                format!("a restore of the tenant {} is already running on this node", running.status.tenant);
            let hint = format!(
                "wait for it to finish; an abandoned upload ends after {} s",
                UPLOAD_TIMEOUT.as_secs()
            );
            return Err(Problem::new(409, "restoring", message, hint));
        }
        if jobs.len() == MAX_STATUSES {
            jobs.pop_front();
        }
        jobs.push_back(job);
        Ok(())
    }
}

/// The error for a request that needs a tenant with a marker.
pub fn problem(tenant: &str) -> Problem {
    let message = format!("the tenant {tenant} is closed until its restore has finished");
    Problem::new(
        409,
        "restoring",
        message,
        "wait for the restore; if it was interrupted, repeat `mast restore --online`",
    )
}

/// What has become of the attempt that a marker names.
pub async fn attempt_of(admin: &Admin, marker: &RestoreObject) -> Result<Attempt, Problem> {
    if admin.restores.is_running(marker.attempt) {
        return Ok(Attempt::Running);
    }
    if !admin.is_shared() {
        return Ok(Attempt::Interrupted);
    }
    let (own, leased) = admin.shard_rpc().leases().await.map_err(|_| Problem::slow())?;
    Ok(Attempt::elsewhere(marker.runner.as_ref().map(|runner| NodeId(runner.node)), own, &leased))
}

/// The tenants that stay closed because their restore was interrupted.
pub async fn interrupted(admin: &Admin) -> Vec<String> {
    let markers =
        Vec::from_iter(RestoreObject::table(&admin.state()).values().map(|stored| stored.value.clone()));
    let mut tenants = Vec::new();
    for marker in markers {
        if matches!(attempt_of(admin, &marker).await, Ok(Attempt::Interrupted)) {
            tenants.push(marker.record.name);
        }
    }
    tenants
}

/// Deletes a tenant whose restore was interrupted. Call it only within [`Admin::change`].
pub async fn give_up(admin: &Arc<Admin>, who: &str, marker: RestoreObject) -> Result<(), Problem> {
    let name = marker.record.name.clone();
    if attempt_of(admin, &marker).await? == Attempt::Running {
        return Err(problem(&name));
    }
    let mut batch = admin.batch(who);
    batch.begin_tenant_deletion(marker.record.clone())?;
    batch.delete(&marker);
    let keys = Vec::from_iter(batch.entries.iter().map(|entry| entry.key.clone()));
    admin.store(batch).await?;
    // First, or the tenant would open when its marker goes.
    tenant_deletion::start(admin, name);
    admin.reconcile(Cause::Local(&keys)).await
}

fn spool_failure(error: &io::Error) -> Problem {
    let message = format!("cannot keep the backup in the data directory: {error}");
    Problem::new(507, "no_room", message, "make room on the data disk, and repeat the restore")
}

/// The announcement of an upload.
pub struct Upload {
    tenant: String,
    bytes: u64,
    part_bytes: u64,
}

impl Upload {
    pub const fn new(tenant: String, bytes: u64, part_bytes: u64) -> Upload {
        Upload { tenant, bytes, part_bytes }
    }
}

/// Prepares for an upload. It refuses what it can without the backup.
pub async fn begin(
    admin: &Arc<Admin>,
    who: String,
    upload: Upload,
    force: bool,
) -> Result<RestoreStatus, Problem> {
    let Upload { tenant, bytes, part_bytes } = upload;
    admin.catch_up().await;
    steps::admit(admin, &tenant, force, false).await?;
    let directory = admin.control.config().data_dir.clone();
    let file =
        task::spawn_blocking(move || tempfile::tempfile_in(directory)).await.map_err(|_| Problem::slow())?;
    let file = file.map_err(|error| spool_failure(&error))?;
    let random = mast_base::entropy::entropy().map_err(|_| Problem::no_random())?;
    let attempt = crate::jobs::handover::node_id(&format!("restore-{random:x}"), random).0;
    let status = RestoreStatus {
        id: format!("{attempt:016x}"),
        tenant,
        phase: RestorePhase::Uploading,
        bytes,
        done_bytes: 0,
        part_bytes,
        error: None,
        warnings: Vec::new(),
    };
    admin.restores.add(Job { attempt, status: status.clone(), upload: Some(Arc::new(file)), force, who })?;
    task::spawn(discard_if_stalled(Arc::clone(admin), status.id.clone()));
    Ok(status)
}

async fn discard_if_stalled(admin: Arc<Admin>, id: String) {
    const POLL_INTERVAL: Duration = Duration::from_secs(1);
    let mut received = 0;
    let mut idle = Duration::ZERO;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let is_uploading = admin.restores.with(&id, |job| {
            let has_grown = std::mem::replace(&mut received, job.status.done_bytes) != received;
            idle = if has_grown { Duration::ZERO } else { idle + POLL_INTERVAL };
            if job.upload.is_some() && idle >= UPLOAD_TIMEOUT {
                job.fail(format!("the upload stopped after {received} bytes; nothing was changed"));
            }
            job.upload.is_some()
        });
        if !matches!(is_uploading, Ok(true)) {
            return;
        }
    }
}

/// Stores the next part of a backup. The last one starts the restore.
pub async fn add_part(
    admin: &Arc<Admin>,
    id: &str,
    offset: u64,
    data: Vec<u8>,
) -> Result<RestoreStatus, Problem> {
    let end = offset.saturating_add(data.len() as u64);
    let (upload, status) = admin.restores.with(id, |job| (job.upload.clone(), job.status.clone()))?;
    let Some(file) = upload else {
        let message = status.error.unwrap_or_else(|| "the upload is already complete".to_owned());
        return Err(Problem::new(409, "not_uploading", message, "read the restore's status"));
    };
    if offset != status.done_bytes || end > status.bytes {
        let message = format!("the next part starts at {} and ends by {}", status.done_bytes, status.bytes);
        return Err(Problem::invalid(message, "send the parts in order").at("offset"));
    }
    let admin = Arc::clone(admin);
    let id = id.to_owned();
    let runtime = tokio::runtime::Handle::current();
    // The lock is held during the write, so that nothing changes the file once it is being checked.
    let store = move || {
        admin.restores.with(&id, |job| {
            if job.upload.is_none() || job.status.done_bytes != offset {
                return Err(Problem::write_conflict());
            }
            if let Err(error) = file.write_all_at(&data, offset) {
                job.fail(format!("{}; nothing was changed", spool_failure(&error).message));
                return Err(spool_failure(&error));
            }
            job.status.done_bytes = end;
            if end == job.status.bytes {
                job.upload = None;
                job.status.phase = RestorePhase::Checking;
                job.status.done_bytes = 0;
                let tenant = job.status.tenant.clone();
                let request =
                    Request { tenant, attempt: job.attempt, force: job.force, who: job.who.clone() };
                task::spawn_on(&runtime, steps::run(Arc::clone(&admin), request, file));
            }
            Ok(job.status.clone())
        })?
    };
    task::spawn_blocking(store).await.map_err(|_| Problem::slow())?
}
