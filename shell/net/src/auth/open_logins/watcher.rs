//! The task that decides when to check which logins. It runs beside the shards, which hear from it only after a withdrawal.

use super::issuers::IssuerVersions;
use super::recheck::Recheck;
use super::standing::Standing;
use crate::auth::AuthState;
use crate::auth::hash_pool::NO_TENANT;
use crate::auth::login_basis::{LoginBasis, Proof};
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
    waiting: Vec<Weak<LoginBasis>>,
    running: Option<JoinHandle<()>>,
}

/// The queues by tenant.
#[derive(Default)]
struct Queues(BTreeMap<String, Queue>);

impl Queues {
    fn push(&mut self, tenant: &str, basis: &Arc<LoginBasis>) {
        self.0.entry(tenant.to_owned()).or_default().waiting.push(Arc::downgrade(basis));
    }

    fn clear(&mut self) {
        self.0.values_mut().for_each(|queue| queue.waiting.clear());
    }

    fn start_waiting(&mut self, auth: &Arc<AuthState>, clock: Clock) {
        self.0.retain(|tenant, queue| {
            if queue.running.as_ref().is_some_and(|running| !running.is_finished()) {
                queue.waiting.retain(|login| login.strong_count() > 0);
                return true;
            }
            if queue.waiting.is_empty() {
                return false;
            }
            let recheck = Recheck::new(Arc::clone(auth), tenant.clone());
            queue.running = Some(task::spawn(recheck.run(std::mem::take(&mut queue.waiting), clock)));
            true
        });
    }
}

struct Watcher {
    auth: Arc<AuthState>,
    clock: Clock,
    logins: Vec<Weak<LoginBasis>>,
    /// The length of `logins` after the closed connections were last removed.
    pruned_len: usize,
    /// When the first login fails without any change.
    deadline: Option<Wall>,
    issuers: IssuerVersions,
    /// Passwords and tokens.
    credentials: Queues,
    /// These are apart, so that a slow database delays no other check.
    rows: Queues,
    /// When the rows were last due.
    rows_read: Instant,
}

impl Watcher {
    async fn round(&mut self) {
        let now = self.clock.now().wall;
        let has_changes = self.auth.open_logins().has_changes.swap(false, Ordering::AcqRel);
        let reads_rows = self.rows_read.elapsed() >= self.auth.open_logins().rules.load().recheck_interval;
        let is_due = reads_rows || self.deadline.is_some_and(|deadline| deadline <= now);
        let checks_all = has_changes || is_due || self.issuers.have_changed(&self.auth);
        let new = std::mem::take(&mut *lock(&self.auth.open_logins().new));
        if checks_all || self.logins.len() > 2 * self.pruned_len {
            self.logins.retain(|login| login.strong_count() > 0);
            self.logins.shrink_to(2 * self.logins.len());
            self.pruned_len = self.logins.len();
        }
        let first = if checks_all { 0 } else { self.logins.len() };
        self.logins.extend(new);
        if checks_all {
            self.deadline = None;
            self.issuers = IssuerVersions::default();
            self.credentials.clear();
        }
        if reads_rows {
            self.rows_read = Instant::now();
            self.rows.clear();
        }
        for index in first..self.logins.len() {
            if let Some(basis) = self.logins[index].upgrade() {
                self.check(&basis, now, reads_rows);
            }
            if (index + 1).is_multiple_of(LOGINS_PER_TURN) {
                tokio::task::yield_now().await;
            }
        }
        let renewed = std::mem::take(&mut *lock(&self.auth.open_logins().renewed));
        for basis in renewed.iter().filter_map(Weak::upgrade) {
            self.check(&basis, now, false);
        }
        self.issuers.fetch_due_keys(&self.auth);
        self.rows.start_waiting(&self.auth, self.clock);
        self.credentials.start_waiting(&self.auth, self.clock);
    }

    fn check(&mut self, basis: &Arc<LoginBasis>, now: Wall, reads_rows: bool) {
        if basis.withdrawal().is_some() {
            return;
        }
        let evidence = basis.evidence();
        let tenant = evidence.user.tenant.as_deref().or(basis.place.listener.tenant.as_deref());
        let tenant = tenant.unwrap_or(NO_TENANT);
        match self.auth.standing(basis, &evidence, now) {
            Ok(Standing::Row) if reads_rows => self.rows.push(tenant, basis),
            Ok(Standing::Valid | Standing::Row) => {}
            Ok(Standing::ValidUntil(until)) => {
                self.deadline = Some(self.deadline.filter(|earlier| *earlier < until).unwrap_or(until));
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
    let mut watcher = Watcher {
        auth,
        clock,
        logins: Vec::new(),
        pruned_len: 0,
        deadline: None,
        issuers: IssuerVersions::default(),
        credentials: Queues::default(),
        rows: Queues::default(),
        rows_read: Instant::now(),
    };
    loop {
        tokio::time::sleep(until_tick(ROUND_INTERVAL)).await;
        watcher.round().await;
        if watcher.auth.open_logins().has_withdrawals.swap(false, Ordering::AcqRel) {
            close_withdrawn();
        }
    }
}
