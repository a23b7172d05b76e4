//! Runs the connectors of this node. It drives [`mast_jobs::ownership`], which decides which those are.

use super::shared::Shared;
use super::task::{self, Reports};
use crate::Admin;
use crate::changes::propagation::Start;
use crate::objects::connector_name::ConnectorName;
use crate::objects::shared_connectors::MemberObject;
use crate::resources::membership;
use futures_util::future::join_all;
use mast_base::sync::lock;
use mast_cluster::members::{Question, Recipients};
use mast_config::budget::Budget;
use mast_connector::{Account, Member, Resources, Snapshot, State, Status, Target};
use mast_core::erasure::Erasure;
use mast_core::ids::TenantId;
use mast_jobs::membership::Work;
use mast_jobs::ownership::{ANNOUNCE_INTERVAL, Action, Event, Ownership, Progress};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// How long startup and API requests wait for the next connector's subscriptions.
const READY_TIMEOUT: Duration = Duration::from_secs(5);

struct Entry {
    target: Arc<Target>,
    status: Arc<Status>,
    running: Option<Running>,
    /// For a tenant of a shared connector: how far the tasks with this target have come.
    work: Arc<Mutex<Work>>,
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
    fn start(&self) -> Start {
        self.running.as_ref().map_or(Start::Standby, |running| running.start.borrow().clone())
    }

    fn has_ended(&self) -> bool {
        self.running.as_ref().is_none_or(|running| running.task.is_finished())
    }

    fn progress(&self) -> Progress {
        let Some(running) = &self.running else { return Progress::Unserved };
        match &*running.start.borrow() {
            Start::Standby => Progress::TakenOver,
            Start::Failed { .. } => Progress::Failed,
            _ if self.status.state() != State::Standby => Progress::Delivering,
            Start::Subscribed => Progress::Interrupted,
            Start::Pending => Progress::Starting,
        }
    }
}

fn is_cut_off(admin: &Admin) -> bool {
    admin.is_shared() && !admin.control.store().health().writable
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
                let reports = Reports { start: report, work: Arc::clone(&entry.work) };
                let task = task::spawn(admin, &entry.target, &entry.status, reports);
                entry.running = task.map(|task| Running { task, start });
            } else if entry.running.take().is_some() {
                entry.status = entry.status.successor();
                entry.status.stop(None);
            }
        }
    }

    fn of_tenant<'a>(&'a self, tenant: &'a str) -> impl Iterator<Item = (&'a ConnectorName, &'a Entry)> {
        self.entries
            .range(ConnectorName::new(tenant, "")..)
            .take_while(move |(name, _)| name.tenant == tenant)
    }

    /// The connectors of these tenants, or of all.
    fn names(&self, tenants: Option<&BTreeSet<String>>) -> Vec<ConnectorName> {
        let Some(tenants) = tenants else { return self.entries.keys().cloned().collect() };
        tenants.iter().flat_map(|tenant| self.of_tenant(tenant)).map(|(name, _)| name.clone()).collect()
    }

    /// How far the tasks of these connectors have come.
    fn progress_of<'a>(&self, names: impl Iterator<Item = &'a ConnectorName>) -> Vec<Event<ConnectorName>> {
        let mut reports = Vec::new();
        for name in names {
            let Some(entry) = self.entries.get(name) else { continue };
            // This is read first, so that the progress of a task that has ended is final.
            let has_ended = entry.has_ended();
            reports.push(Event::Progressed(name.clone(), entry.progress()));
            if has_ended {
                reports.push(Event::Ended(name.clone()));
            }
        }
        reports
    }

    /// The running connectors whose tasks have ended or progressed since their latest report.
    fn unreported(&self) -> impl Iterator<Item = &ConnectorName> {
        // Both are in the order of their names, which saves a lookup for each of many idle connectors.
        let mut entries = self.entries.iter().peekable();
        self.ownership.running().filter_map(move |(name, reported)| {
            while entries.next_if(|(other, _)| *other < name).is_some() {}
            let (_, entry) = entries.next_if(|(other, _)| *other == name)?;
            (entry.has_ended() || entry.progress() != reported).then_some(name)
        })
    }

    /// Reports how far the tasks have come, and then `events`.
    fn report(&mut self, admin: &Arc<Admin>, events: impl IntoIterator<Item = Event<ConnectorName>>) {
        let reports = self.progress_of(self.unreported());
        for event in reports.into_iter().chain(events) {
            self.handle(admin, event);
        }
    }

    /// Like [`Table::report`], and then starts the connectors that are due.
    fn update(&mut self, admin: &Arc<Admin>, events: impl IntoIterator<Item = Event<ConnectorName>>) {
        self.report(admin, events);
        self.handle(admin, Event::Tick { is_cut_off: is_cut_off(admin) });
    }

    /// Like [`Table::update`], for only the connectors of these tenants. The node must not be cut off.
    fn update_tenants(
        &mut self,
        admin: &Arc<Admin>,
        tenants: &BTreeSet<String>,
        events: Vec<Event<ConnectorName>>,
    ) {
        let names = self.names(Some(tenants));
        let reports = self.progress_of(names.iter());
        for event in reports.into_iter().chain(events).chain(names.into_iter().map(Event::TickOf)) {
            self.handle(admin, event);
        }
    }

    /// The connectors that run here, if the other edges have to hear of them now.
    fn take_announcement(&mut self, admin: &Admin, is_interval_over: bool) -> Option<Vec<ConnectorName>> {
        let is_due = admin.is_shared() && (self.ownership.take_news() || is_interval_over);
        is_due.then(|| self.ownership.owned(admin.clock.mono())).filter(|owned| !owned.is_empty())
    }
}

pub struct Connectors {
    table: Mutex<Table>,
    resources: OnceLock<Arc<Resources>>,
    collector_turns: Mutex<BTreeMap<TenantId, Weak<tokio::sync::Mutex<()>>>>,
    pub threads: mast_connector::Threads,
    pub(crate) shared: Shared,
}

impl Connectors {
    pub(crate) fn new(is_cluster: bool) -> Connectors {
        Connectors {
            table: Mutex::new(Table { ownership: Ownership::new(is_cluster), entries: BTreeMap::new() }),
            resources: OnceLock::new(),
            collector_turns: Mutex::default(),
            threads: mast_connector::Threads::default(),
            shared: Shared::default(),
        }
    }

    /// The memory and sockets of all connectors. Their amounts are fixed by the first call.
    pub(super) fn resources(&self, admin: &Admin) -> &Arc<Resources> {
        self.resources.get_or_init(|| {
            let config = admin.control.config();
            let admission = Arc::clone(&admin.control.acceptor().admission);
            let max_packet = config.mqtt.max_packet_size as usize;
            Arc::new(Resources::new(admin.control.auth.shares(), Budget::of(&config), max_packet, admission))
        })
    }

    /// Gives a connector of `tenant` access to them.
    pub fn account(&self, admin: &Admin, tenant: &str, status: Arc<Status>) -> Arc<Account> {
        Account::new(self.resources(admin), tenant, status)
    }

    /// Waits until no other task of this node uses a session for the tenant's dead letters, which it would take over.
    pub(crate) async fn collector_turn(&self, tenant: TenantId) -> tokio::sync::OwnedMutexGuard<()> {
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

    /// Replaces the connectors that `is_covered` selects, among those of `tenants` or of all, with `wanted`. It stops those that
    /// were changed or removed. With `claim`, it starts new ones without waiting for an owner. Returns the tenants whose
    /// connectors have changed.
    pub(super) fn apply(
        &self,
        admin: &Arc<Admin>,
        tenants: Option<&BTreeSet<String>>,
        is_covered: impl Fn(&ConnectorName) -> bool,
        mut wanted: BTreeMap<ConnectorName, Target>,
        claim: bool,
    ) -> BTreeSet<String> {
        crate::resources::held_connectors::apply(admin, wanted.values_mut());
        self.reconfigure(admin);
        let config = admin.control.config();
        let mut table = lock(&self.table);
        let mut events = Vec::new();
        let mut changed = BTreeSet::new();
        for name in table.names(tenants) {
            if is_covered(&name) && !wanted.contains_key(&name) {
                table.entries.remove(&name);
                changed.insert(name.tenant.clone());
                events.push(Event::Removed(name));
            }
        }
        for (name, target) in wanted {
            match table.entries.get_mut(&name) {
                Some(entry) if *entry.target == target => {}
                Some(entry) => {
                    entry.target = Arc::new(target);
                    entry.work = Arc::default();
                    changed.insert(name.tenant.clone());
                    events.push(Event::Changed(name));
                }
                None => {
                    let spread =
                        crc32fast::hash(format!("{} {}", config.node_name, target.identity).as_bytes());
                    let entry = Entry {
                        target: Arc::new(target),
                        status: Arc::default(),
                        running: None,
                        work: Arc::default(),
                    };
                    table.entries.insert(name.clone(), entry);
                    changed.insert(name.tenant.clone());
                    events.push(Event::Added { name, spread, claim });
                }
            }
        }
        match tenants {
            Some(tenants) if !is_cut_off(admin) => table.update_tenants(admin, tenants, events),
            Some(_) | None => table.update(admin, events),
        }
        changed
    }

    /// Starts the connectors that have no owner. It returns once they have subscribed, so that they miss no message.
    pub async fn start(&self, admin: &Arc<Admin>) {
        if !lock(&self.table).entries.is_empty() {
            self.announce(admin, Recipients::Edges, Vec::new()).await;
        }
        lock(&self.table).update(admin, [Event::Ready]);
        // A tenant that has not joined its shared connectors stays closed, and the background job continues.
        if let Err(problem) = membership::settle(admin, membership::Scope::All).await {
            mast_base::warn!(problem = problem.message, "a shared connector or service is not ready");
        }
        self.ready(|_| true).await;
    }

    /// Waits until the chosen connectors that run here have subscribed or failed.
    pub async fn ready(&self, chosen: impl Fn(&ConnectorName) -> bool) {
        let running = |(name, entry): (&ConnectorName, &Entry)| {
            Some(entry.running.as_ref().filter(|_| chosen(name))?.start.clone())
        };
        let waiting: Vec<_> = lock(&self.table).entries.iter().filter_map(running).collect();
        for mut start in waiting {
            let started = async { drop(start.wait_for(|start| *start != Start::Pending).await) };
            if tokio::time::timeout(READY_TIMEOUT, started).await.is_err() {
                return;
            }
        }
    }

    pub fn target(&self, name: &ConnectorName) -> Option<Arc<Target>> {
        lock(&self.table).entries.get(name).map(|entry| Arc::clone(&entry.target))
    }

    pub(super) fn targets_of(&self, tenant: &str) -> Vec<Arc<Target>> {
        lock(&self.table).of_tenant(tenant).map(|(_, entry)| Arc::clone(&entry.target)).collect()
    }

    /// How far this node has come with the phase that `record` is in. Its task can lag behind the record.
    pub(crate) fn work_of(&self, name: &ConnectorName, record: &MemberObject) -> Work {
        let is_current = |member: &Member| {
            member.joined() == record.joined && member.is_leaving() == record.phase.is_leaving()
        };
        let table = lock(&self.table);
        let entry =
            table.entries.get(name).filter(|entry| entry.target.member.as_ref().is_some_and(is_current));
        entry.map_or(Work::Pending, |entry| *lock(&entry.work))
    }

    pub(super) fn contains(&self, name: &ConnectorName) -> bool {
        lock(&self.table).entries.contains_key(name)
    }

    /// How far the connector's current attempt to start has come on this node. A shared connector's name without a tenant
    /// stands for the one of its tenants that is furthest behind.
    pub fn start_of(&self, name: &ConnectorName) -> Start {
        let table = lock(&self.table);
        if !name.tenant.is_empty() {
            return table.entries.get(name).map_or(Start::Standby, Entry::start);
        }
        let members = table.entries.iter().filter(|(member, _)| member.name == name.name);
        let starts = members.map(|(member, entry)| match entry.start() {
            Start::Failed { error, new_session } => {
                Start::Failed { error: format!("tenant {}: {error}", member.tenant), new_session }
            }
            start @ (Start::Standby | Start::Pending | Start::Subscribed) => start,
        });
        let rank = |start: &Start| match start {
            Start::Pending => 0,
            Start::Failed { .. } => 1,
            Start::Subscribed => 2,
            Start::Standby => 3,
        };
        starts.min_by_key(rank).unwrap_or(Start::Standby)
    }

    /// Starts the connector on this node now, even if another edge has its session.
    pub(super) fn restart(&self, admin: &Arc<Admin>, name: &ConnectorName) {
        lock(&self.table).update(admin, [Event::Claimed(name.clone())]);
    }

    /// Starts those of the chosen connectors that no edge runs, as after their edge has stopped. Returns whether there were any.
    pub async fn claim_unowned(&self, admin: &Arc<Admin>, chosen: impl Fn(&ConnectorName) -> bool) -> bool {
        let idle = |table: &Table| {
            let entries =
                table.entries.iter().filter(|(name, entry)| chosen(name) && entry.start() == Start::Standby);
            Vec::from_iter(entries.map(|(name, _)| name.clone()))
        };
        if idle(&lock(&self.table)).is_empty() {
            return false;
        }
        let others = self.announce(admin, Recipients::Edges, Vec::new()).await;
        let unowned = {
            let elsewhere = BTreeSet::from_iter(others.values().flatten());
            let mut table = lock(&self.table);
            let mut unowned = idle(&table);
            unowned.retain(|name| !elsewhere.contains(name) && admin.control.tenant(&name.tenant).is_some());
            table.report(admin, unowned.iter().cloned().map(Event::Proposed));
            unowned
        };
        if unowned.is_empty() {
            return false;
        }
        let own_name = admin.control.node().unwrap_or_default();
        let mut polls = Vec::new();
        for edge in others.keys() {
            let announced = if own_name < *edge { unowned.clone() } else { Vec::new() };
            polls.push(self.announce(admin, Recipients::Edge(edge), announced));
        }
        join_all(polls).await;
        lock(&self.table).update(admin, unowned.into_iter().map(Event::Polled));
        self.announce_if_due(admin, false).await;
        true
    }

    /// Makes a tenant's connectors forget the messages that `erasure` covers, and their last error, which can quote one.
    pub(crate) fn erase(&self, tenant: &str, erasure: &Erasure) {
        if let Some(resources) = self.resources.get() {
            resources.erase(tenant, erasure);
        }
        for (_, entry) in lock(&self.table).entries.iter().filter(|(name, _)| name.tenant == tenant) {
            entry.status.forget_error();
            if let Some(member) = &entry.target.member {
                member.pool().forget_error();
            }
        }
    }

    /// Notes the connectors that another edge runs, and returns those that this node runs or is about to start.
    pub fn note_announcement(&self, admin: &Arc<Admin>, names: Vec<ConnectorName>) -> Vec<ConnectorName> {
        let mut table = lock(&self.table);
        table.report(admin, names.into_iter().map(Event::Announced));
        table.ownership.claims(admin.clock.mono())
    }

    async fn announce_if_due(&self, admin: &Arc<Admin>, is_interval_over: bool) {
        let owned = lock(&self.table).take_announcement(admin, is_interval_over);
        if let Some(owned) = owned {
            self.announce(admin, Recipients::Edges, owned).await;
        }
    }

    /// Returns the connectors that each responding edge claims, by its name.
    async fn announce(
        &self,
        admin: &Arc<Admin>,
        recipients: Recipients<'_>,
        owned: Vec<ConnectorName>,
    ) -> BTreeMap<String, Vec<ConnectorName>> {
        let Some(edge) = admin.edge.get() else { return BTreeMap::new() };
        let request = Question::Connectors(owned.into_iter().map(Into::into).collect());
        let responses = edge.members.ask(recipients, &request, ANNOUNCE_INTERVAL).await;
        let mut claims: BTreeMap<String, Vec<ConnectorName>> = BTreeMap::new();
        for (member, reply) in responses.replies {
            claims.insert(member.name, serde_json::from_value(reply.body).unwrap_or_default());
        }
        self.note_announcement(admin, claims.values().flatten().cloned().collect());
        claims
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
        lock(&admin.connectors.table).update(&admin, []);
        admin.connectors.announce_if_due(&admin, round == 0).await;
    }
}
