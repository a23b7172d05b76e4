//! Decides which connectors run on this node.
//!
//! In a cluster, the edge that holds a connector's session owns it, and a session takeover settles competing claims. The
//! owner announces its connectors every second. Another edge claims one after it has not heard of it for a while.

use super::task;
use crate::Admin;
use crate::changes::propagation::Start;
use crate::objects::connector_name::ConnectorName;
use mast_base::sync::lock;
use mast_cluster::members::{Question, Recipients};
use mast_connector::{Account, Resources, Snapshot, Status, Target};
use mast_core::ids::TenantId;
use mast_obs::budget::Budget;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// How long an owner may go unheard before another edge claims its connector. Each edge adds its own delay, which
/// spreads the connectors over the edges.
const OWNER_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_DELAY_MS: u32 = 2000;
/// How long startup and API requests wait for a connector's subscriptions.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an owner announces a connector that it is restarting. After that, another edge may try.
const RESTART_TIMEOUT: Duration = Duration::from_secs(12);

struct Entry {
    target: Arc<Target>,
    status: Arc<Status>,
    running: Option<Running>,
    claim_at: Instant,
    restart: Restart,
}

/// Keeps a connector on its edge while it resumes its session, which can take longer than [`OWNER_TIMEOUT`].
#[derive(Default)]
struct Restart {
    deadline: Option<Instant>,
}

impl Restart {
    /// Notes the end of a task that had reached `start`.
    fn note_stop(&mut self, start: &Start, now: Instant) {
        match start {
            Start::Subscribed => self.deadline = Some(now + RESTART_TIMEOUT),
            Start::Pending => {}
            Start::Standby | Start::Failed { .. } => self.deadline = None,
        }
    }

    fn is_in_progress(&self, start: &Start, now: Instant) -> bool {
        *start == Start::Pending && self.deadline.is_some_and(|deadline| now < deadline)
    }
}

struct Running {
    task: JoinHandle<()>,
    start: watch::Receiver<Start>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Entry {
    fn is_owner(&self) -> bool {
        self.status.snapshot().state != mast_connector::State::Standby
    }

    fn is_restarting(&self) -> bool {
        self.running
            .as_ref()
            .is_some_and(|running| self.restart.is_in_progress(&running.start.borrow(), Instant::now()))
    }

    /// Postpones this node's claim, because another edge may own the connector.
    fn defer(&mut self, node: &str) {
        let delay_ms = crc32fast::hash(format!("{node} {}", self.target.identity).as_bytes()) % MAX_DELAY_MS;
        self.claim_at = Instant::now() + OWNER_TIMEOUT + Duration::from_millis(delay_ms.into());
    }

    /// Ends the task. If another edge has taken the connector over, this node leaves it to that edge.
    fn stop(&mut self, admin: &Admin) {
        let Some(running) = self.running.take() else { return };
        let is_taken_over = *running.start.borrow() == Start::Standby;
        self.restart.note_stop(&running.start.borrow(), Instant::now());
        drop(running);
        self.status = self.status.successor();
        self.status.stop(None);
        if is_taken_over && admin.is_shared() {
            self.defer(&admin.control.config().node_name);
        }
    }
}

#[derive(Default)]
pub struct Connectors {
    entries: Mutex<BTreeMap<ConnectorName, Entry>>,
    started: AtomicBool,
    resources: OnceLock<Arc<Resources>>,
    collector_turns: Mutex<BTreeMap<TenantId, Weak<tokio::sync::Mutex<()>>>>,
    pub threads: mast_connector::Threads,
}

impl Connectors {
    /// Gives a connector of `tenant` access to memory and sockets. Their amounts are fixed by the first call.
    pub fn account(&self, admin: &Admin, tenant: &str, status: Arc<Status>) -> Arc<Account> {
        let (config, control) = (admin.control.config(), &admin.control);
        let resources = self.resources.get_or_init(|| {
            let admission = Arc::clone(&control.acceptor().admission);
            let max_packet = config.mqtt.max_packet_size as usize;
            Arc::new(Resources::new(control.auth.shares(), Budget::of(&config), max_packet, admission))
        });
        Account::new(resources, tenant, status)
    }

    /// Waits until no other task of this node uses a session for the tenant's dead letters, which it would take over.
    pub(super) async fn collector_turn(&self, tenant: TenantId) -> tokio::sync::OwnedMutexGuard<()> {
        let turn = {
            let mut turns = lock(&self.collector_turns);
            turns.retain(|_, turn| turn.strong_count() > 0);
            let turn = turns.get(&tenant).and_then(Weak::upgrade).unwrap_or_default();
            turns.insert(tenant, Arc::downgrade(&turn));
            turn
        };
        turn.lock_owned().await
    }

    /// Applies a reloaded `mqtt.max_packet_size` to the running connectors.
    fn reconfigure(&self, admin: &Admin) {
        if let Some(resources) = self.resources.get() {
            resources.set_max_packet(admin.control.config().mqtt.max_packet_size as usize);
        }
    }

    /// Stops the connectors that were changed or removed. With `claim`, it starts new ones without waiting for an owner.
    pub(super) async fn apply(
        &self,
        admin: &Arc<Admin>,
        wanted: BTreeMap<ConnectorName, Target>,
        claim: bool,
    ) {
        self.reconfigure(admin);
        let node = admin.control.config().node_name.clone();
        {
            let mut entries = lock(&self.entries);
            entries.retain(|name, _| wanted.contains_key(name));
            for (name, target) in wanted.into_iter().map(|(name, target)| (name, Arc::new(target))) {
                let entry = entries.entry(name).or_insert_with(|| {
                    let mut entry = Entry {
                        target: Arc::clone(&target),
                        status: Arc::default(),
                        running: None,
                        claim_at: Instant::now(),
                        restart: Restart::default(),
                    };
                    if !claim {
                        entry.defer(&node);
                    }
                    entry
                });
                if entry.target != target {
                    entry.stop(admin);
                    entry.target = target;
                }
            }
        }
        if self.started.load(Ordering::Relaxed) {
            self.claim(admin);
        }
    }

    /// Starts the connectors that have no owner. It returns once they have subscribed, so that they miss no message.
    pub async fn start(&self, admin: &Arc<Admin>) {
        if !lock(&self.entries).is_empty() {
            self.announce(admin).await;
        }
        self.started.store(true, Ordering::Relaxed);
        self.claim(admin);
        self.ready(|_| true).await;
    }

    /// Waits until the chosen connectors that run here have subscribed or failed.
    pub async fn ready(&self, chosen: impl Fn(&ConnectorName) -> bool) {
        let running = |(name, entry): (&ConnectorName, &Entry)| {
            Some(entry.running.as_ref().filter(|_| chosen(name))?.start.clone())
        };
        let waiting: Vec<_> = lock(&self.entries).iter().filter_map(running).collect();
        let all = async {
            for mut start in waiting {
                drop(start.wait_for(|start| *start != Start::Pending).await);
            }
        };
        tokio::time::timeout(READY_TIMEOUT, all).await.unwrap_or_default();
    }

    pub(super) fn contains(&self, name: &ConnectorName) -> bool {
        lock(&self.entries).contains_key(name)
    }

    /// How far the connector's current attempt to start has come on this node.
    pub fn start_of(&self, name: &ConnectorName) -> Start {
        let entries = lock(&self.entries);
        let running = entries.get(name).and_then(|entry| entry.running.as_ref());
        running.map_or(Start::Standby, |running| running.start.borrow().clone())
    }

    /// Starts the connector on this node now, even if another edge has its session.
    pub(super) fn restart(&self, admin: &Arc<Admin>, name: &ConnectorName) {
        if let Some(entry) = lock(&self.entries).get_mut(name) {
            entry.stop(admin);
            entry.claim_at = Instant::now();
        }
        self.claim(admin);
    }

    /// Restarts a tenant's connectors that run here, which makes them forget the messages that they are retrying. All
    /// of its connectors forget their last error, which can quote a message.
    pub(crate) fn restart_running(&self, admin: &Arc<Admin>, tenant: &str) {
        for (_, entry) in lock(&self.entries).iter_mut().filter(|(name, _)| name.tenant == tenant) {
            if entry.is_owner() {
                entry.stop(admin);
                entry.claim_at = Instant::now();
            }
            entry.status.forget_error();
        }
        if self.started.load(Ordering::Relaxed) {
            self.claim(admin);
        }
    }

    /// Clears finished tasks, and starts each connector that is not running and whose claim is due.
    fn claim(&self, admin: &Arc<Admin>) {
        // An edge that is cut off would compete with the new owner for the remote session.
        let is_cut_off = admin.is_shared() && !admin.control.store().health().writable;
        let node = admin.control.config().node_name.clone();
        for entry in lock(&self.entries).values_mut() {
            if entry.running.as_ref().is_some_and(|running| running.task.is_finished()) {
                entry.stop(admin);
            }
            if is_cut_off {
                entry.stop(admin);
                entry.defer(&node);
            } else if entry.running.is_none() && entry.claim_at <= Instant::now() {
                let (report, start) = watch::channel(Start::Pending);
                entry.running = task::spawn(admin, &entry.target, &entry.status, report)
                    .map(|task| Running { task, start });
            }
        }
    }

    fn owned(&self) -> Vec<ConnectorName> {
        lock(&self.entries)
            .iter()
            .filter(|(_, entry)| entry.is_owner() || entry.is_restarting())
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Notes the connectors that another edge runs, and returns those that run here.
    pub fn note_announcement(&self, node: &str, names: &[ConnectorName]) -> Vec<ConnectorName> {
        for name in names {
            if let Some(entry) = lock(&self.entries).get_mut(name).filter(|entry| entry.running.is_none()) {
                entry.defer(node);
            }
        }
        self.owned()
    }

    async fn announce(&self, admin: &Admin) {
        let Some(edge) = admin.edge.get() else { return };
        let question = Question::Connectors(self.owned().into_iter().map(Into::into).collect());
        let responses = edge.members.ask(Recipients::Edges, &question, ANNOUNCE_INTERVAL).await;
        for reply in responses.replies.into_values() {
            self.note_announcement(
                &edge.members.me.name,
                &serde_json::from_value::<Vec<ConnectorName>>(reply.body).unwrap_or_default(),
            );
        }
    }

    /// Each connector that `chosen` selects, with its status on this node.
    pub fn list(&self, chosen: impl Fn(&ConnectorName) -> bool) -> Vec<(Arc<Target>, Snapshot)> {
        let entries = lock(&self.entries);
        entries
            .iter()
            .filter(|(name, _)| chosen(name))
            .map(|(_, entry)| (Arc::clone(&entry.target), entry.status.snapshot()))
            .collect()
    }
}

/// Restarts and claims connectors until it is cancelled.
pub async fn supervise(admin: Arc<Admin>) {
    // A single node has no other owners to hear from.
    let interval = ANNOUNCE_INTERVAL / if admin.is_shared() { 4 } else { 2 };
    for round in (0..4).cycle() {
        tokio::time::sleep(mast_base::ticks::until_tick(interval)).await;
        admin.connectors.claim(&admin);
        if round == 0 && !admin.connectors.owned().is_empty() {
            admin.connectors.announce(&admin).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Instant, OWNER_TIMEOUT, RESTART_TIMEOUT, Restart, Start};

    #[test]
    fn a_restart_outlasts_the_owner_timeout_but_is_bounded() {
        let now = Instant::now();
        let mut restart = Restart::default();
        assert!(!restart.is_in_progress(&Start::Pending, now));
        restart.note_stop(&Start::Subscribed, now);
        restart.note_stop(&Start::Pending, now + OWNER_TIMEOUT);
        assert!(restart.is_in_progress(&Start::Pending, now + OWNER_TIMEOUT));
        assert!(!restart.is_in_progress(&Start::Pending, now + RESTART_TIMEOUT));
    }

    #[test]
    fn a_takeover_or_a_failure_ends_a_restart() {
        let now = Instant::now();
        for end in [Start::Standby, Start::Failed { error: String::new(), new_session: false }] {
            let mut restart = Restart::default();
            restart.note_stop(&Start::Subscribed, now);
            assert!(!restart.is_in_progress(&end, now));
            restart.note_stop(&end, now);
            assert!(!restart.is_in_progress(&Start::Pending, now));
        }
    }
}
