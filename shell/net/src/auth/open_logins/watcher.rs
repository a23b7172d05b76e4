//! The task that decides when to check which logins. It runs beside the shards, which hear from it only after a withdrawal.

use super::index::{Changes, LoginIndex};
use super::issuers::IssuerVersions;
use super::recheck::Recheck;
use super::schedule::Schedule;
use super::standing::Standing;
use crate::auth::AuthState;
use crate::auth::hash_pool::NO_TENANT;
use crate::auth::login_basis::{Evidence, LoginBasis, Proof};
use mast_base::clock::Clock;
use mast_base::sync::lock;
use mast_base::task;
use mast_base::ticks::until_tick;
use mast_core::time::Wall;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// The task yields after this many logins.
const LOGINS_PER_TURN: usize = 256;

/// The logins of one tenant that need a [`Recheck`].
#[derive(Default)]
struct Queue {
    /// By address, so that no login waits twice.
    waiting: BTreeMap<usize, Weak<LoginBasis>>,
    running: Option<JoinHandle<()>>,
}

/// The queues by tenant.
#[derive(Default)]
struct Queues(BTreeMap<String, Queue>);

impl Queues {
    fn push(&mut self, tenant: &str, basis: &Arc<LoginBasis>) {
        let queue = self.0.entry(tenant.to_owned()).or_default();
        queue.waiting.insert(Arc::as_ptr(basis).addr(), Arc::downgrade(basis));
    }

    fn start_waiting(&mut self, auth: &Arc<AuthState>, clock: Clock) {
        self.0.retain(|tenant, queue| {
            if queue.running.as_ref().is_some_and(|running| !running.is_finished()) {
                queue.waiting.retain(|_, login| login.strong_count() > 0);
                return true;
            }
            if queue.waiting.is_empty() {
                return false;
            }
            let recheck = Recheck::new(Arc::clone(auth), tenant.clone());
            let logins = Vec::from_iter(std::mem::take(&mut queue.waiting).into_values());
            queue.running = Some(task::spawn(recheck.run(logins, clock)));
            true
        });
    }
}

struct Watcher {
    auth: Arc<AuthState>,
    clock: Clock,
    /// As at the start, because a reload does not change it.
    default_tenant: String,
    logins: LoginIndex<LoginBasis>,
    /// For each tenant, when its first login fails without any change.
    deadlines: BTreeMap<String, Wall>,
    issuers: IssuerVersions,
    /// Passwords and tokens.
    credentials: Queues,
    /// The logins that only a database or an HTTP authenticator can check.
    schedule: Schedule<LoginBasis>,
    /// These are apart, so that a slow database delays no other check.
    rows: Queues,
    /// Likewise for the tenants' own databases.
    tenant_rows: Queues,
    /// Likewise for HTTP authenticators.
    requests: Queues,
    /// Once per interval, all logins are looked up, and those of closed connections are forgotten.
    last_sweep: Instant,
}

/// The tenant that a login was admitted to.
fn tenant_of<'a>(basis: &'a LoginBasis, evidence: &'a Evidence, default_tenant: &'a str) -> &'a str {
    evidence.user.tenant.as_deref().or(basis.place.listener.tenant.as_deref()).unwrap_or(default_tenant)
}

impl Watcher {
    async fn round(&mut self) {
        let now = self.clock.now().wall;
        let interval = self.auth.open_logins().recheck_interval();
        self.schedule.set_interval(interval, Instant::now());
        let mut changes = self.take_changes(now);
        if self.last_sweep.elapsed() >= interval {
            self.last_sweep = Instant::now();
            changes.affects_all = true;
        }
        if changes.affects_all {
            self.issuers = IssuerVersions::default();
        }
        if changes.affects_all || self.logins.has_doubled() {
            self.logins.prune();
            self.schedule.prune();
        }
        let mut due = self.logins.affected_by(&changes);
        let new = std::mem::take(&mut *lock(&self.auth.open_logins().new));
        for basis in new.iter().filter_map(Weak::upgrade) {
            self.add(&basis);
        }
        due.extend(new);
        due.append(&mut lock(&self.auth.open_logins().renewed));
        for turn in due.chunks(LOGINS_PER_TURN) {
            for basis in turn.iter().filter_map(Weak::upgrade) {
                self.check(&basis, now);
            }
            tokio::task::yield_now().await;
        }
        self.queue_scheduled();
        self.issuers.fetch_due_keys(&self.auth);
        self.requests.start_waiting(&self.auth, self.clock);
        self.rows.start_waiting(&self.auth, self.clock);
        self.tenant_rows.start_waiting(&self.auth, self.clock);
        self.credentials.start_waiting(&self.auth, self.clock);
    }

    /// The reported changes, new keys, and the rotations that have ended.
    fn take_changes(&mut self, now: Wall) -> Changes {
        let mut changes = std::mem::take(&mut *lock(&self.auth.open_logins().changes));
        self.issuers.take_changed(&self.auth, &mut changes);
        self.deadlines.retain(|tenant, deadline| {
            let is_due = *deadline <= now;
            if is_due {
                changes.add_tenant(tenant);
            }
            !is_due
        });
        changes
    }

    fn add(&mut self, basis: &Arc<LoginBasis>) {
        let evidence = basis.evidence();
        let tenant = tenant_of(basis, &evidence, &self.default_tenant);
        self.logins.add(tenant, &evidence.user.name, Arc::downgrade(basis));
        if matches!(evidence.proof, Proof::Row(_) | Proof::Http(_) | Proof::TenantHttp(_)) {
            self.schedule.add(Arc::downgrade(basis), Instant::now());
        }
    }

    fn queue_scheduled(&mut self) {
        for basis in self.schedule.take_due(Instant::now()) {
            let evidence = basis.evidence();
            let queues = match &evidence.proof {
                Proof::Row(proof) if proof.is_tenants => &mut self.tenant_rows,
                Proof::Row(_) => &mut self.rows,
                _ => &mut self.requests,
            };
            queues.push(tenant_of(&basis, &evidence, &self.default_tenant), &basis);
        }
    }

    fn check(&mut self, basis: &Arc<LoginBasis>, now: Wall) {
        if basis.withdrawal().is_some() {
            return;
        }
        let evidence = basis.evidence();
        let tenant = tenant_of(basis, &evidence, &self.default_tenant);
        match self.auth.standing(basis, &evidence, now) {
            Ok(Standing::Valid | Standing::Remote) => {}
            Ok(Standing::ValidUntil(until)) => {
                let deadline = self.deadlines.entry(tenant.to_owned()).or_insert(until);
                *deadline = until.min(*deadline);
            }
            Ok(Standing::NewHash) => self.credentials.push(tenant, basis),
            Ok(Standing::Token) => {
                if let Proof::Token(proof) = &evidence.proof
                    && !self.issuers.is_current(&self.auth, proof)
                {
                    self.credentials.push(tenant, basis);
                }
            }
            Err(cause) => self.auth.open_logins().withdraw(basis, &evidence, cause),
        }
    }
}

/// Calls `close_withdrawn` after logins were withdrawn. Never returns.
pub async fn watch(auth: Arc<AuthState>, clock: Clock, close_withdrawn: impl Fn() + Send) {
    let default_tenant = auth.open_logins().rules.load().default_tenant.clone();
    let schedule = Schedule::new(auth.open_logins().recheck_interval());
    let mut watcher = Watcher {
        auth,
        clock,
        default_tenant: default_tenant.unwrap_or_else(|| NO_TENANT.to_owned()),
        logins: LoginIndex::new(),
        deadlines: BTreeMap::new(),
        issuers: IssuerVersions::default(),
        credentials: Queues::default(),
        schedule,
        rows: Queues::default(),
        tenant_rows: Queues::default(),
        requests: Queues::default(),
        last_sweep: Instant::now(),
    };
    loop {
        tokio::time::sleep(until_tick(ROUND_INTERVAL)).await;
        watcher.round().await;
        if watcher.auth.open_logins().has_withdrawals.swap(false, Ordering::AcqRel) {
            close_withdrawn();
        }
    }
}
