//! Drives [`mast_jobs::alarms`], and shows the alarms that it has recorded.

use super::alarm_events;
use super::handover::node_id;
use crate::objects::alarms::AlarmsObject;
use crate::state::State;
use crate::{Admin, SELF};
use futures_util::future::join_all;
use mast_base::model::problem::Problem;
use mast_base::model::records::Object;
use mast_base::sync::lock;
use mast_base::ticks::until_tick;
use mast_cluster::members::{Part, token_of};
use mast_config::Role;
use mast_core::time::Wall;
pub use mast_jobs::alarms::cluster::QUORUM;
use mast_jobs::alarms::cluster::{ClusterAlarms, Round};
use mast_jobs::alarms::{Action, Alarm, Alarms, Event, KEEP_MS, Owner, PastAlarm};
use mast_jobs::responsible::is_responsible;
use mast_obs::metrics::Samples;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

const ROUND_INTERVAL: Duration = Duration::from_secs(15);
/// The longest that a tenant's deletion waits for its `cleared` events.
const CLEAR_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The most expired records of other nodes that one commit deletes.
const MAX_EXPIRED_PER_COMMIT: usize = 16;
/// These have a series even without an alarm.
const KINDS: [&str; 20] = [
    "authorization",
    "backup",
    "certificate",
    "cluster",
    "connector",
    "crl",
    "disk",
    "erasure",
    "health",
    "limit",
    "listener",
    "login_database",
    "memory",
    "missing_tenant",
    "plan",
    "restore",
    "service",
    "storage",
    "tls",
    "unloaded",
];

pub struct AlarmHistory {
    node: Option<String>,
    alarms: Mutex<Alarms>,
    of_cluster: Mutex<ClusterAlarms>,
    /// Starts the next round early.
    round_requested: Arc<Notify>,
}

impl AlarmHistory {
    pub fn new(state: &State, node: Option<String>) -> AlarmHistory {
        let own = state.alarms.values().map(|stored| &stored.value).filter(|record| record.node == node);
        let alarms = Alarms::new(own.map(|record| (record.tenant.clone(), record.alarms.clone())));
        AlarmHistory {
            node,
            alarms: Mutex::new(alarms),
            of_cluster: Mutex::default(),
            round_requested: Arc::default(),
        }
    }

    /// Removes a deleted tenant's history. The next round announces the end of its open alarms.
    pub fn forget(&self, tenant: &str) {
        lock(&self.alarms).remove_tenant(tenant);
    }

    /// Removes the connectors' errors from a tenant's entries on this node.
    pub(crate) fn erase_errors(&self, tenant: &str) {
        lock(&self.alarms).erase_errors(tenant);
    }

    /// A tenant's alarms on this node, as of the last round.
    pub fn active_in(&self, tenant: &str) -> Vec<Alarm> {
        let alarms = lock(&self.alarms);
        alarms
            .of_tenant(tenant)
            .filter(|entry| entry.until.is_none())
            .map(|entry| entry.alarm.clone())
            .collect()
    }

    pub(crate) fn write_metrics(&self, out: &mut Samples) {
        let alarms = lock(&self.alarms);
        let mut counts = BTreeMap::from(KINDS.map(|kind| (kind, [0_u64; 2])));
        for entry in alarms.all().filter(|entry| entry.until.is_none()) {
            counts.entry(&entry.alarm.kind).or_default()[usize::from(entry.alarm.critical)] += 1;
        }
        for (kind, [warnings, critical]) in counts {
            for (severity, count) in [("warning", warnings), ("critical", critical)] {
                let labels = [("kind", kind), ("severity", severity)];
                out.gauge("mast_alarms", "Active alarms that this node has raised.", &labels, count);
            }
        }
    }

    /// The entries of all nodes, each with its node.
    pub fn all(&self, state: &State) -> Vec<(Option<String>, PastAlarm)> {
        let others =
            state.alarms.values().map(|stored| &stored.value).filter(|record| record.node != self.node);
        let others =
            others.flat_map(|record| record.alarms.iter().map(|alarm| (record.node.clone(), alarm.clone())));
        let alarms = lock(&self.alarms);
        others.chain(alarms.all().map(|alarm| (self.node.clone(), alarm.clone()))).collect()
    }
}

/// The cluster's alarms that this edge has to record in this round. `find` runs only if there can be any.
pub async fn of_cluster(admin: &Admin, find: impl Future<Output = Vec<Alarm>>) -> Vec<Alarm> {
    let Some(edge) = admin.edge.get() else { return Vec::new() };
    let history = &admin.past_alarms;
    let me = &edge.members.me.name;
    let present = edge.members.heard();
    // Heartbeats decide this, because leases do not end without a quorum. The order is that of the leases.
    let edges = present.iter().filter(|member| member.part == Part::Edge).map(|member| &member.name);
    let ids = Vec::from_iter(edges.chain([me]).map(|name| node_id(name, 0)));
    let is_open = |past: &&PastAlarm| past.until.is_none() && past.alarm.is_of_cluster();
    let mut round = Round {
        own: lock(&history.alarms).all().filter(is_open).map(|past| past.alarm.clone()).collect(),
        is_responsible: is_responsible(node_id(me, 0), &ids),
        // The servers of an external NATS are not members.
        hears_no_other_node: present.iter().all(|member| member.name == *me)
            && admin.control.config().cluster.nats.is_none(),
        has_core: admin.control.config().cluster.role == Role::CoreEdge,
        ..Round::default()
    };
    if round.is_responsible || !round.own.is_empty() || lock(&history.of_cluster).is_undecided() {
        round.found = find.await;
    }
    let running = edge.members.edges();
    let own_subject = token_of(me);
    let now = admin.now();
    for record in
        admin.state().alarms.values().map(|stored| &stored.value).filter(|record| record.tenant.is_none())
    {
        let Some(node) = record.node.as_ref().filter(|node| *node != me) else { continue };
        if running.contains(node) {
            round.of_others.extend(record.alarms.iter().filter(is_open).map(|past| past.alarm.clone()));
        }
        let absences = record
            .alarms
            .iter()
            .filter(|past| past.alarm.is_of_cluster() && past.alarm.subject == own_subject);
        // An edge that is gone leaves its alarms open.
        let ends =
            absences.map(|past| past.until.unwrap_or(if running.contains(node) { now } else { past.since }));
        round.last_missed = round.last_missed.max(ends.max().map(Wall));
    }
    lock(&history.of_cluster).active(Wall(now), round)
}

/// Runs rounds for as long as the broker runs. `find` returns the alarms that this node has to record now.
pub async fn watch<F>(admin: Weak<Admin>, find: impl Fn(Arc<Admin>) -> F)
where
    F: Future<Output = Result<Vec<Alarm>, Problem>>,
{
    let Some(requested) = admin.upgrade().map(|admin| Arc::clone(&admin.past_alarms.round_requested)) else {
        return;
    };
    loop {
        timeout(until_tick(ROUND_INTERVAL), requested.notified()).await.unwrap_or_default();
        let Some(admin) = admin.upgrade() else { return };
        match find(Arc::clone(&admin)).await {
            Ok(active) => round(&admin, active).await,
            Err(problem) => {
                mast_base::debug!(problem = problem.message, "failed to evaluate the alarms; will retry")
            }
        }
    }
}

async fn round(admin: &Arc<Admin>, mut active: Vec<Alarm>) {
    active.retain(|alarm| is_served(admin, &alarm.tenant));
    let mut event = Event::Evaluated { active, audience: alarm_events::audience(admin) };
    loop {
        let Some(action) = lock(&admin.past_alarms.alarms).handle(Wall(admin.now()), event) else { break };
        event = match action {
            Action::Save(owners) => {
                let saved = save(admin, owners).await.inspect_err(|problem| {
                    mast_base::debug!(problem = problem.message, "failed to store the alarms; will retry");
                });
                Event::Saved { is_stored: saved.is_ok() }
            }
            Action::Publish(queues) => {
                let tenants = Vec::from_iter(
                    queues.into_iter().map(|(tenant, events)| alarm_events::publish(admin, tenant, events)),
                );
                Event::Published(join_all(tenants).await)
            }
        };
    }
    let dropped = lock(&admin.past_alarms.alarms).take_dropped();
    if dropped > 0 {
        mast_base::warn!(dropped, "dropped the oldest alarm events that could not be published");
    }
}

fn is_served(admin: &Admin, owner: &Owner) -> bool {
    owner.as_deref().is_none_or(|tenant| admin.control.tenant(tenant).is_some())
}

/// Stores these records, and deletes expired ones of other nodes.
async fn save(admin: &Arc<Admin>, owners: Vec<Owner>) -> Result<(), Problem> {
    let saved = admin.change(|admin| async move {
        let AlarmHistory { node, alarms, .. } = &admin.past_alarms;
        let mut batch = admin.batch(SELF);
        // The records are read under the change lock, so that they cannot bring back an error that an erasure has removed.
        for tenant in owners.into_iter().filter(|owner| is_served(&admin, owner)) {
            let Some(alarms) = lock(alarms).record(&tenant) else { continue };
            batch.put_unaudited(AlarmsObject { tenant, node: node.clone(), alarms })?;
        }
        {
            let state = admin.state();
            let is_old = |alarm: &PastAlarm| alarm.until.unwrap_or(alarm.since) + 2 * KEEP_MS < admin.now();
            let records = state.alarms.values().map(|stored| &stored.value);
            let expired = records.filter(|record| record.node != *node && record.alarms.iter().all(is_old));
            for record in expired.take(MAX_EXPIRED_PER_COMMIT) {
                batch.delete_unaudited::<AlarmsObject>(record.name());
            }
        }
        admin.commit(batch).await
    });
    saved.await.map(drop)
}

/// Announces the end of a closed tenant's alarms.
pub(super) async fn clear_tenant(admin: &Admin, tenant: &str) {
    let history = &admin.past_alarms;
    history.forget(tenant);
    if lock(&history.alarms).has_unpublished(tenant) {
        history.round_requested.notify_one();
    }
    let deadline = Instant::now() + CLEAR_TIMEOUT;
    while Instant::now() < deadline && lock(&history.alarms).has_unpublished(tenant) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Removes the connectors' errors from a tenant's stored records, including those of nodes that are gone.
pub(super) async fn erase_stored_errors(admin: &Arc<Admin>, tenant: &str) -> Result<(), Problem> {
    // A round that was under way when the erasure began may have added an entry.
    admin.past_alarms.erase_errors(tenant);
    let names = {
        let state = admin.state();
        let records = state.alarms.values().map(|stored| &stored.value);
        // The alarms of shared connectors are in the nodes' records.
        let affected = records.filter(|record| record.tenant().is_none_or(|own| own == tenant));
        Vec::from_iter(affected.map(|record| record.name()))
    };
    for name in names {
        let erased = admin.change(|admin| async move {
            let record = admin.state().alarms.get(&name).map(|stored| stored.value.clone());
            let Some(mut record) = record else { return Ok(()) };
            let has_owner = record.tenant().is_none_or(|tenant| admin.control.id_of(tenant).is_some());
            let erased =
                record.alarms.iter_mut().map(PastAlarm::erase_error).filter(|has_error| *has_error).count();
            if !has_owner || erased == 0 {
                return Ok(());
            }
            let mut batch = admin.batch(SELF);
            batch.put_unaudited(record)?;
            admin.commit(batch).await.map(drop)
        });
        erased.await?;
    }
    Ok(())
}
