//! Runs the connectors of this node. It drives [`mast_jobs::ownership`], which decides which those are.

use super::task;
use crate::Admin;
use crate::changes::propagation::Start;
use crate::objects::connector_name::ConnectorName;
use mast_base::sync::lock;
use mast_cluster::members::{Question, Recipients};
use mast_connector::{Account, Resources, Snapshot, State, Status, Target};
use mast_core::erasure::Erasure;
use mast_core::ids::TenantId;
use mast_jobs::ownership::{ANNOUNCE_INTERVAL, Action, Event, Ownership, Progress};
use mast_obs::budget::Budget;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// How long startup and API requests wait for a connector's subscriptions.
const READY_TIMEOUT: Duration = Duration::from_secs(5);

struct Entry {
    target: Arc<Target>,
    status: Arc<Status>,
    running: Option<Running>,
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
    fn progress(&self) -> Progress {
        let Some(running) = &self.running else { return Progress::Failed };
        match &*running.start.borrow() {
            Start::Standby => Progress::TakenOver,
            Start::Failed { .. } => Progress::Failed,
            _ if self.status.snapshot().state != State::Standby => Progress::Delivering,
            Start::Subscribed => Progress::Interrupted,
            Start::Pending => Progress::Starting,
        }
    }
}

/// The machine, and the tasks that it has started.
struct Table {
    ownership: Ownership<ConnectorName>,
    entries: BTreeMap<ConnectorName, Entry>,
}

impl Table {
    fn handle(&mut self, admin: &Arc<Admin>, event: Event<ConnectorName>) {
        for action in self.ownership.handle(admin.clock.mono(), event) {
            let (Action::Start(name) | Action::Stop(name)) = &action;
            let Some(entry) = self.entries.get_mut(name) else { continue };
            if let Action::Start(_) = action {
                let (report, start) = watch::channel(Start::Pending);
                let task = task::spawn(admin, &entry.target, &entry.status, report);
                entry.running = task.map(|task| Running { task, start });
            } else if entry.running.take().is_some() {
                entry.status = entry.status.successor();
                entry.status.stop(None);
            }
        }
    }

    /// Reports how far the tasks have come, and then `events`.
    fn report(&mut self, admin: &Arc<Admin>, events: impl IntoIterator<Item = Event<ConnectorName>>) {
        let mut reports = Vec::new();
        for name in self.ownership.running() {
            let Some(entry) = self.entries.get(name) else { continue };
            // This is read first, so that the progress of a task that has ended is final.
            let has_ended = entry.running.as_ref().is_none_or(|running| running.task.is_finished());
            reports.push(Event::Progressed(name.clone(), entry.progress()));
            if has_ended {
                reports.push(Event::Ended(name.clone()));
            }
        }
        for event in reports.into_iter().chain(events) {
            self.handle(admin, event);
        }
    }

    /// Like [`Table::report`], and then starts the connectors that are due.
    fn update(&mut self, admin: &Arc<Admin>, events: impl IntoIterator<Item = Event<ConnectorName>>) {
        self.report(admin, events);
        let is_cut_off = admin.is_shared() && !admin.control.store().health().writable;
        self.handle(admin, Event::Tick { is_cut_off });
    }
}

pub struct Connectors {
    table: Mutex<Table>,
    resources: OnceLock<Arc<Resources>>,
    collector_turns: Mutex<BTreeMap<TenantId, Weak<tokio::sync::Mutex<()>>>>,
    pub threads: mast_connector::Threads,
}

impl Connectors {
    pub(crate) fn new(is_cluster: bool) -> Connectors {
        Connectors {
            table: Mutex::new(Table { ownership: Ownership::new(is_cluster), entries: BTreeMap::new() }),
            resources: OnceLock::new(),
            collector_turns: Mutex::default(),
            threads: mast_connector::Threads::default(),
        }
    }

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
    pub(super) fn apply(&self, admin: &Arc<Admin>, wanted: BTreeMap<ConnectorName, Target>, claim: bool) {
        self.reconfigure(admin);
        let config = admin.control.config();
        let mut table = lock(&self.table);
        let removed = table.entries.extract_if(.., |name, _| !wanted.contains_key(name));
        let mut events = Vec::from_iter(removed.map(|(name, _)| Event::Removed(name)));
        for (name, target) in wanted {
            match table.entries.get_mut(&name) {
                Some(entry) if *entry.target == target => {}
                Some(entry) => {
                    entry.target = Arc::new(target);
                    events.push(Event::Changed(name));
                }
                None => {
                    let spread =
                        crc32fast::hash(format!("{} {}", config.node_name, target.identity).as_bytes());
                    let entry = Entry { target: Arc::new(target), status: Arc::default(), running: None };
                    table.entries.insert(name.clone(), entry);
                    events.push(Event::Added { name, spread, claim });
                }
            }
        }
        table.update(admin, events);
    }

    /// Starts the connectors that have no owner. It returns once they have subscribed, so that they miss no message.
    pub async fn start(&self, admin: &Arc<Admin>) {
        if !lock(&self.table).entries.is_empty() {
            self.announce(admin, Vec::new()).await;
        }
        lock(&self.table).update(admin, [Event::Ready]);
        self.ready(|_| true).await;
    }

    /// Waits until the chosen connectors that run here have subscribed or failed.
    pub async fn ready(&self, chosen: impl Fn(&ConnectorName) -> bool) {
        let running = |(name, entry): (&ConnectorName, &Entry)| {
            Some(entry.running.as_ref().filter(|_| chosen(name))?.start.clone())
        };
        let waiting: Vec<_> = lock(&self.table).entries.iter().filter_map(running).collect();
        let all = async {
            for mut start in waiting {
                drop(start.wait_for(|start| *start != Start::Pending).await);
            }
        };
        tokio::time::timeout(READY_TIMEOUT, all).await.unwrap_or_default();
    }

    pub(super) fn contains(&self, name: &ConnectorName) -> bool {
        lock(&self.table).entries.contains_key(name)
    }

    /// How far the connector's current attempt to start has come on this node.
    pub fn start_of(&self, name: &ConnectorName) -> Start {
        let table = lock(&self.table);
        let running = table.entries.get(name).and_then(|entry| entry.running.as_ref());
        running.map_or(Start::Standby, |running| running.start.borrow().clone())
    }

    /// Starts the connector on this node now, even if another edge has its session.
    pub(super) fn restart(&self, admin: &Arc<Admin>, name: &ConnectorName) {
        lock(&self.table).update(admin, [Event::Claimed(name.clone())]);
    }

    /// Makes a tenant's connectors forget the messages that `erasure` covers, and their last error, which can quote one.
    pub(crate) fn erase(&self, tenant: &str, erasure: &Erasure) {
        if let Some(resources) = self.resources.get() {
            resources.erase(tenant, erasure);
        }
        for (_, entry) in lock(&self.table).entries.iter().filter(|(name, _)| name.tenant == tenant) {
            entry.status.forget_error();
        }
    }

    /// Notes the connectors that another edge runs, and returns those that run here.
    pub fn note_announcement(&self, admin: &Arc<Admin>, names: Vec<ConnectorName>) -> Vec<ConnectorName> {
        let mut table = lock(&self.table);
        table.report(admin, names.into_iter().map(Event::Announced));
        table.ownership.owned(admin.clock.mono())
    }

    async fn announce(&self, admin: &Arc<Admin>, owned: Vec<ConnectorName>) {
        let Some(edge) = admin.edge.get() else { return };
        let question = Question::Connectors(owned.into_iter().map(Into::into).collect());
        let responses = edge.members.ask(Recipients::Edges, &question, ANNOUNCE_INTERVAL).await;
        let lists = responses.replies.into_values().map(|reply| serde_json::from_value::<Vec<_>>(reply.body));
        self.note_announcement(admin, lists.flatten().flatten().collect());
    }

    /// Each connector that `chosen` selects, with its status on this node.
    pub fn list(&self, chosen: impl Fn(&ConnectorName) -> bool) -> Vec<(Arc<Target>, Snapshot)> {
        let table = lock(&self.table);
        let entries = table.entries.iter().filter(|(name, _)| chosen(name));
        entries.map(|(_, entry)| (Arc::clone(&entry.target), entry.status.snapshot())).collect()
    }
}

/// Restarts and claims connectors until it is cancelled.
pub async fn supervise(admin: Arc<Admin>) {
    // A single node has no other owners to hear from.
    let interval = ANNOUNCE_INTERVAL / if admin.is_shared() { 4 } else { 2 };
    for round in (0..4).cycle() {
        tokio::time::sleep(mast_base::ticks::until_tick(interval)).await;
        let owned = {
            let mut table = lock(&admin.connectors.table);
            table.update(&admin, []);
            table.ownership.owned(admin.clock.mono())
        };
        if round == 0 && !owned.is_empty() {
            admin.connectors.announce(&admin, owned).await;
        }
    }
}
