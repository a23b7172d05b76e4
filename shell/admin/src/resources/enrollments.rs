//! Stores the users of enrolling devices.
//!
//! Each device joins its tenant's queue and asks for the change lock. The first to get it commits the whole queue, together
//! with the use counts. In a cluster, that commit's audit records make it fail if another edge has changed anything since
//! the decision, so a use cannot be taken twice.

use super::users::{apply_users, check_logins};
use crate::changes::propagation;
use crate::changes::reconcile::{Cause, Resource};
use crate::node::client_binding::may_take_topics;
use crate::objects::enrollments::{EnrolledObject, EnrollmentObject, SerialObject};
use crate::state::Kind;
use crate::state::enrollments::{Intake, NewDevice, USER_EXISTS};
use crate::{Admin, Batch, CHANGE_TIMEOUT, SELF};
use futures_util::future::BoxFuture;
use mast_base::model::problem::Problem;
use mast_base::sync::lock;
use mast_net::auth::Denial;
use mast_net::auth::enrollment::{LOGIN_PREFIX, Refusal, Registrar, Request, STORE_UNAVAILABLE, Verdict};
use mast_net::auth::hash::{HashCost, StoredHash, looks_random};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use zeroize::Zeroizing;

/// The most devices in one commit. Each needs up to six writes, and a cluster's store accepts 1000.
const BATCH_DEVICES: usize = 64;
const SHARED_NAMES: &str = "a chosen name could get the %u or %c topics of a token, certificate, HTTP or database user; limit \
                            those rules to groups, or use a factory code";
/// How long a refusal waits for proof that this edge has not missed the code.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause before a device is decided again, as after a write conflict.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
const UNAVAILABLE: Refusal = Refusal::unavailable(STORE_UNAVAILABLE);

/// Enrollments count as an authenticator, or a broker without users would admit any credentials as anonymous.
impl Resource for EnrollmentObject {
    async fn reconcile(admin: &Arc<Admin>, _: Cause<'_>) -> Result<(), Problem> {
        let exist = !EnrollmentObject::table(&admin.state()).is_empty();
        admin.control.auth.set_has_enrollments(exist);
        Ok(())
    }
}

/// A user's claims depend on this record, which a restore or another edge's feed can deliver apart from the user.
impl Resource for EnrolledObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        apply_users(admin, cause.changed::<EnrolledObject>()).await
    }
}

/// An assignment decides whether rules trust its device's name. A deleted one no longer tells its tenant.
impl Resource for SerialObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        let mut users = Vec::new();
        for key in cause.changed::<SerialObject>() {
            let [_, serial] = &key[..] else { continue };
            users.extend(
                admin.catalog().namesakes(serial).map(|(_, tenant)| vec![tenant.to_owned(), serial.clone()]),
            );
        }
        apply_users(admin, users.clone()).await?;
        check_logins(admin, &users);
        Ok(())
    }
}

/// What became of a queued device.
#[derive(Clone)]
enum Outcome {
    /// The sequences of the commit's objects.
    Stored(propagation::Change),
    /// Nothing was stored for it, and it has to be decided again.
    Deferred,
    Failed(Refusal),
}

struct Waiting {
    request: Request,
    hash: String,
    reply: oneshot::Sender<Outcome>,
}

/// The devices that wait for a commit, by tenant. Each also waits for the change lock, whose queue bounds this one.
#[derive(Default)]
struct Queues(Mutex<BTreeMap<String, VecDeque<Waiting>>>);

impl Queues {
    fn push(&self, tenant: &str, device: Waiting) {
        lock(&self.0).entry(tenant.to_owned()).or_default().push_back(device);
    }

    /// Forgets the devices that have stopped waiting, and takes up to `max` of the others.
    fn take(&self, tenant: &str, max: usize) -> Vec<Waiting> {
        let mut queues = lock(&self.0);
        let Some(queue) = queues.get_mut(tenant) else { return Vec::new() };
        queue.retain(|device| !device.reply.is_closed());
        let count = queue.len().min(max);
        let taken = Vec::from_iter(queue.drain(..count));
        if queue.is_empty() {
            queues.remove(tenant);
        }
        taken
    }
}

struct Enroller {
    admin: Weak<Admin>,
    queues: Arc<Queues>,
}

pub(crate) fn start(admin: &Arc<Admin>) {
    let enroller = Enroller { admin: Arc::downgrade(admin), queues: Arc::default() };
    admin.control.auth.enrollments().set_registrar(Arc::new(enroller));
}

/// Adds the password files and the other authenticators to the decision of the stored objects.
fn look_up(admin: &Admin, request: &Request) -> Verdict {
    let verdict = admin.state().decide_enrollment(request, admin.now());
    let (Verdict::New { tenant } | Verdict::Enrolled { tenant }) = &verdict else { return verdict };
    let config = admin.control.config();
    let is_new = matches!(verdict, Verdict::New { .. });
    let is_self_named = request.tenant.is_some();
    let why = if config.tenant_sections.get(tenant).is_some_and(|section| section.password_file.is_some()) {
        "the tenant's users are in a password file"
    } else if is_new && admin.control.auth.has_file_user(tenant, &request.serial) {
        USER_EXISTS
    } else if is_new && is_self_named && may_take_topics(admin, tenant, &request.serial) {
        SHARED_NAMES
    } else {
        return verdict;
    };
    Verdict::Refused { tenant: Some(tenant.clone()), why }
}

fn refusal_of(problem: &Problem) -> Refusal {
    match problem.code {
        "too_large" => Refusal::unavailable("the tenant has used its share of the memory for stored objects"),
        "store_full" => Refusal::unavailable("the store is full"),
        "throttled" => Refusal::unavailable("too many of the tenant's changes are queued"),
        _ => UNAVAILABLE,
    }
}

/// The writes for those of the devices that can be enrolled now, and whether each device is among them.
fn prepare(admin: &Admin, tenant: &str, devices: &[Waiting]) -> Result<(Batch, Vec<bool>), Problem> {
    let mut batch = admin.batch(SELF);
    let mut included = Vec::new();
    let state = admin.state();
    let mut intake = Intake::new(&state, tenant, batch.at);
    for Waiting { request, hash, .. } in devices {
        // The oldest user holds a shared name, so a new one must be younger whatever this node's clock says.
        let namesake = admin.catalog().namesakes(&request.serial).next_back().map(|(created, _)| created + 1);
        let device = intake.add(request, hash.clone(), batch.at.max(namesake.unwrap_or(0)));
        included.push(device.is_some());
        let Some(NewDevice { user, enrolled, serial }) = device else { continue };
        // In this order, an edge that has read a part of the commit does not refuse the device's repeated CONNECT.
        batch.put_unaudited::<EnrolledObject>(enrolled)?;
        batch.who = format!("{LOGIN_PREFIX}{}", request.name);
        batch.put(&state, user)?;
        if let Some(serial) = serial {
            batch.put_unaudited::<SerialObject>(serial)?;
        }
    }
    for enrollment in intake.into_enrollments() {
        // A growing count must not depend on the tenant's room; its users do.
        batch.put_assured(enrollment)?;
    }
    Ok((batch, included))
}

/// Commits a tenant's queue, and tells each device its outcome. Call it only within [`Admin::change`].
async fn commit_queue(admin: Arc<Admin>, queues: Arc<Queues>, tenant: String) -> Result<(), Problem> {
    let devices = queues.take(&tenant, BATCH_DEVICES);
    if devices.is_empty() {
        return Ok(());
    }
    let (batch, included) = prepare(&admin, &tenant, &devices)?;
    let count = batch.entries.len() as u64;
    let outcome = if count == 0 {
        Outcome::Deferred
    } else if admin.suspension_of(&tenant).is_some() {
        Outcome::Failed(Refusal { denial: Denial::Banned, why: "the tenant is suspended" })
    } else {
        match admin.commit(batch).await {
            Ok(first) => Outcome::Stored(first..=first + count - 1),
            Err(problem) if problem.is_write_conflict() => Outcome::Deferred,
            Err(problem) => Outcome::Failed(refusal_of(&problem)),
        }
    };
    for (device, is_included) in devices.into_iter().zip(included) {
        // The client may have left.
        device.reply.send(if is_included { outcome.clone() } else { Outcome::Deferred }).unwrap_or_default();
    }
    Ok(())
}

impl Enroller {
    async fn hash(admin: &Admin, tenant: &str, secret: &[u8]) -> Result<String, Refusal> {
        let secret = Zeroizing::new(secret.to_vec());
        let created = if looks_random(&secret) {
            let create = move || StoredHash::create_for_random(&secret);
            admin.hash(Some(tenant), HashCost::NEW_FOR_RANDOM, create).await
        } else {
            admin.hash(Some(tenant), HashCost::NEW, move || StoredHash::create(&secret)).await
        };
        match created {
            Ok(Ok(hash)) => Ok(hash.to_string()),
            Err(problem) if problem.code == "throttled" => Err(Refusal {
                denial: Denial::Busy,
                why: "too many password hashes are queued for this tenant (auth.hash_queue)",
            }),
            Ok(Err(_)) | Err(_) => Err(Refusal::unavailable("the secret could not be hashed")),
        }
    }

    /// Queues a device and takes one turn at the change lock.
    async fn submit(&self, admin: &Arc<Admin>, tenant: &str, request: Request, hash: String) -> Outcome {
        let (reply, mut response) = oneshot::channel();
        self.queues.push(tenant, Waiting { request, hash, reply });
        let queues = Arc::clone(&self.queues);
        let name = tenant.to_owned();
        let turn =
            admin.on_behalf_of(Some(tenant)).change(move |admin| commit_queue(admin, queues, name)).await;
        let received = response.try_recv();
        drop(response);
        // Without an outcome, the device is still queued.
        self.queues.take(tenant, 0);
        match (received, turn) {
            (Ok(outcome), _) => outcome,
            (Err(_), Ok(())) => Outcome::Deferred,
            (Err(_), Err(problem)) => Outcome::Failed(refusal_of(&problem)),
        }
    }

    async fn store(&self, request: &Request, tenant: &str, secret: &[u8]) -> Result<bool, Refusal> {
        let admin = self.admin.upgrade().ok_or(UNAVAILABLE)?;
        let hash = Enroller::hash(&admin, tenant, secret).await?;
        let expected = Verdict::New { tenant: tenant.to_owned() };
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        while look_up(&admin, request) == expected {
            match self.submit(&admin, tenant, request.clone(), hash.clone()).await {
                Outcome::Stored(change) => {
                    // The device may reconnect to another edge at once. One that does not confirm catches up later.
                    propagation::confirm(&admin, change, None).await;
                    return Ok(true);
                }
                Outcome::Failed(refusal) => return Err(refusal),
                Outcome::Deferred if Instant::now() >= deadline => return Err(UNAVAILABLE),
                Outcome::Deferred => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
        Ok(false)
    }
}

impl Registrar for Enroller {
    fn look_up(&self, request: &Request) -> Verdict {
        match self.admin.upgrade() {
            Some(admin) => look_up(&admin, request),
            // The client never gets this, because catching up fails too.
            None => Verdict::Refused { tenant: None, why: STORE_UNAVAILABLE },
        }
    }

    fn catch_up(&self) -> BoxFuture<'_, Result<(), Refusal>> {
        Box::pin(async move {
            let admin = self.admin.upgrade().ok_or(UNAVAILABLE)?;
            if let Some(store) = admin.control.shared_store() {
                timeout(CATCH_UP_TIMEOUT, store.barrier()).await.ok().flatten().ok_or(UNAVAILABLE)?;
                admin.process_announced(None);
            }
            Ok(())
        })
    }

    fn await_users(&self) -> BoxFuture<'_, Result<(), Refusal>> {
        Box::pin(async move {
            let admin = self.admin.upgrade().ok_or(UNAVAILABLE)?;
            let applied = timeout(CHANGE_TIMEOUT, admin.applied(0)).await;
            if matches!(applied, Ok(Ok(()))) { Ok(()) } else { Err(UNAVAILABLE) }
        })
    }

    fn enroll<'a>(
        &'a self,
        request: &'a Request,
        tenant: &'a str,
        secret: &'a [u8],
    ) -> BoxFuture<'a, Result<bool, Refusal>> {
        Box::pin(self.store(request, tenant, secret))
    }
}
