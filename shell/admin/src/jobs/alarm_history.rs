//! The alarms that this node has raised and cleared. Each node stores one record for itself and one for each tenant.
//!
//! Events wait only in memory. To survive a restart, an alarm is stored as open until its `cleared` event is published, and
//! a node that starts announces its open alarms again.

use crate::objects::alarms::{Alarm, AlarmsObject, PastAlarm};
use crate::state::State;
use crate::{Admin, SELF};
use mast_base::model::problem::Problem;
use mast_base::model::records::Object;
use mast_base::sync::lock;
use mast_nats::cluster_record::DECLARATIONS;
use mast_obs::metrics::Samples;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use utoipa::ToSchema;

const MAX_PER_RECORD: usize = 50;
const MAX_MESSAGE_BYTES: usize = 500;
const KEEP_MS: u64 = 30 * 86_400_000;
/// An alarm that returns within this time continues its entry, so that flapping cannot push the others out.
const REOPEN_MS: u64 = 120_000;
const RECORDS_PER_COMMIT: usize = 16;
/// These have a series even without an alarm.
const KINDS: [&str; 16] = [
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
    "memory",
    "metrics",
    "storage",
    "tls",
    "unloaded",
];

impl Alarm {
    /// Whether both describe one condition. The figures in a message change while it lasts.
    fn is(&self, other: &Alarm) -> bool {
        let words =
            |alarm: &Alarm| String::from_iter(alarm.message.chars().filter(|c| c.is_alphabetic()).take(80));
        (&self.kind, &self.subject, self.critical) == (&other.kind, &other.subject, other.critical)
            && (self.tenant.is_some() || words(self) == words(other))
    }

    /// Replaces a connector's error, which follows the first colon and can quote a message. Returns true if there was one.
    pub(crate) fn replace_error(&mut self, note: &str) -> bool {
        if self.kind == "connector"
            && let Some((condition, _)) = self.message.split_once(": ")
        {
            self.message = format!("{condition} ({note})");
            return true;
        }
        false
    }
}

/// Removes the connectors' errors. Returns true if there were any.
fn remove_errors(alarms: &mut [PastAlarm]) -> bool {
    let mut has_removed = false;
    for PastAlarm { alarm, .. } in alarms {
        has_removed |= alarm.replace_error("an erasure has removed the error");
    }
    has_removed
}

#[derive(Default)]
struct Records {
    by_tenant: BTreeMap<Option<String>, Vec<PastAlarm>>,
    unsaved: BTreeSet<Option<String>>,
    /// The ended alarms whose `cleared` event is not published yet.
    unannounced: BTreeSet<PastAlarm>,
    /// The alarms that were open when their tenant was deleted.
    of_deleted: Vec<PastAlarm>,
    /// False until the first evaluation after the start.
    is_evaluated: bool,
}

/// This node's records. They are ahead of the store while that refuses writes, which is when alarms are likely.
pub struct AlarmHistory {
    node: Option<String>,
    records: Mutex<Records>,
}

impl AlarmHistory {
    pub fn new(state: &State, node: Option<String>) -> AlarmHistory {
        let own = state.alarms.values().map(|stored| &stored.value).filter(|record| record.node == node);
        let by_tenant = own.map(|record| (record.tenant.clone(), record.alarms.clone())).collect();
        AlarmHistory { node, records: Mutex::new(Records { by_tenant, ..Records::default() }) }
    }

    /// Removes a deleted tenant's history. The next evaluation announces the end of its open alarms.
    pub fn forget(&self, tenant: &str) {
        let tenant = Some(tenant.to_owned());
        let mut records = lock(&self.records);
        let entries = records.by_tenant.remove(&tenant).unwrap_or_default();
        records.of_deleted.extend(entries.into_iter().filter(|entry| entry.until.is_none()));
        records.unsaved.remove(&tenant);
    }

    /// Ends the open alarms of the tenants that were deleted since the last call, and returns them.
    pub(crate) fn clear_deleted(&self, now: u64) -> Vec<PastAlarm> {
        let open = std::mem::take(&mut lock(&self.records).of_deleted);
        open.into_iter().map(|entry| PastAlarm { until: Some(now), ..entry }).collect()
    }

    /// Removes the connectors' errors from a tenant's entries on this node.
    pub(crate) fn erase_errors(&self, tenant: &str) {
        let tenant = Some(tenant.to_owned());
        let mut records = lock(&self.records);
        if let Some(alarms) = records.by_tenant.get_mut(&tenant)
            && remove_errors(alarms)
        {
            records.unsaved.insert(tenant);
        }
    }

    /// Opens an entry for each new alarm, and closes those of the alarms that have ended. Returns the entries to announce.
    pub fn follow(&self, current: Vec<Alarm>, now: u64) -> Vec<PastAlarm> {
        let mut changed = Vec::new();
        let Records { by_tenant, unsaved, is_evaluated, .. } = &mut *lock(&self.records);
        let is_first = !std::mem::replace(is_evaluated, true);
        let mut active = BTreeMap::<Option<String>, Vec<Alarm>>::new();
        current.into_iter().for_each(|alarm| active.entry(alarm.tenant.clone()).or_default().push(alarm));
        active.keys().for_each(|tenant| _ = by_tenant.entry(tenant.clone()).or_default());
        for (tenant, entries) in by_tenant {
            let (before, mut new) = (entries.clone(), active.remove(tenant).unwrap_or_default());
            for entry in entries
                .iter_mut()
                .rev()
                .filter(|entry| entry.until.is_none_or(|until| until + REOPEN_MS > now))
            {
                let current = new.extract_if(.., |alarm| alarm.is(&entry.alarm)).last();
                let is_active = current.is_some();
                if let Some(Alarm { message, .. }) = current
                    && entry.until.is_some()
                {
                    // It may have returned for another reason.
                    message[..message.floor_char_boundary(MAX_MESSAGE_BYTES)]
                        .clone_into(&mut entry.alarm.message);
                }
                entry.until = if is_active { None } else { entry.until.or(Some(now)) };
            }
            entries.retain(|entry| entry.until.is_none_or(|until| until + KEEP_MS > now));
            for mut alarm in new {
                let ended = entries.iter().position(|entry| entry.until.is_some());
                match ended {
                    _ if entries.len() < MAX_PER_RECORD => {}
                    Some(oldest) => drop(entries.remove(oldest)),
                    None => break,
                }
                alarm.message.truncate(alarm.message.floor_char_boundary(MAX_MESSAGE_BYTES));
                entries.push(PastAlarm { alarm, since: now, until: None });
            }
            unsaved.extend((*entries != before).then(|| tenant.clone()));
            let is_due = |entry: &&PastAlarm| !before.contains(entry) || is_first && entry.until.is_none();
            changed.extend(entries.iter().filter(is_due).cloned());
        }
        // An alarm that changes its severity must not end with being cleared.
        changed.sort_by_key(|entry| entry.until.is_none());
        let mut events = Vec::new();
        if is_first {
            let ended = changed.iter().filter(|entry| entry.until.is_some());
            events.extend(ended.map(|entry| PastAlarm { until: None, ..entry.clone() }));
        }
        events.extend(changed);
        events
    }

    /// Replaces the set of ended alarms whose `cleared` event is not published yet.
    pub(crate) fn set_unannounced(&self, waiting: BTreeSet<PastAlarm>) {
        let Records { unsaved, unannounced, .. } = &mut *lock(&self.records);
        unsaved.extend(unannounced.difference(&waiting).map(|past| past.alarm.tenant.clone()));
        *unannounced = waiting;
    }

    /// A tenant's alarms on this node, as of the last evaluation.
    pub fn active_in(&self, tenant: &str) -> Vec<Alarm> {
        let records = lock(&self.records);
        let entries = records.by_tenant.get(&Some(tenant.to_owned())).into_iter().flatten();
        entries.filter(|entry| entry.until.is_none()).map(|entry| entry.alarm.clone()).collect()
    }

    pub(crate) fn write_metrics(&self, out: &mut Samples) {
        let records = lock(&self.records);
        let mut counts = BTreeMap::from(KINDS.map(|kind| (kind, [0_u64; 2])));
        for entry in records.by_tenant.values().flatten().filter(|entry| entry.until.is_none()) {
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
        let records = lock(&self.records);
        others
            .chain(records.by_tenant.values().flatten().map(|alarm| (self.node.clone(), alarm.clone())))
            .collect()
    }
}

/// Removes the connectors' errors from a tenant's stored records, including those of nodes that are gone.
pub(crate) async fn erase_stored_errors(admin: &Arc<Admin>, tenant: &str) -> Result<(), Problem> {
    // An evaluation that was under way when the erasure began may have added an entry.
    admin.past_alarms.erase_errors(tenant);
    let names =
        Vec::from_iter(admin.state().of_tenant::<AlarmsObject>(tenant).map(|stored| stored.value.name()));
    for name in names {
        let erased = admin.change(|admin| async move {
            let record = admin.state().alarms.get(&name).map(|stored| stored.value.clone());
            let Some(mut record) = record else { return Ok(()) };
            let has_tenant = record.tenant().is_some_and(|tenant| admin.control.id_of(tenant).is_some());
            if !has_tenant || !remove_errors(&mut record.alarms) {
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

/// Stores some of the records that have changed, and deletes expired ones of other nodes.
pub async fn save(admin: &Arc<Admin>) -> Result<(), Problem> {
    if lock(&admin.past_alarms.records).unsaved.is_empty()
        || admin.require_format_level(DECLARATIONS, "").is_err()
    {
        return Ok(());
    }
    let saved = admin.change(|admin| async move {
        let AlarmHistory { node, records } = &admin.past_alarms;
        let objects = {
            let Records { by_tenant, unsaved, unannounced, .. } = &mut *lock(records);
            let tenants = std::iter::from_fn(|| unsaved.pop_first()).take(RECORDS_PER_COMMIT);
            Vec::from_iter(tenants.filter_map(|tenant| {
                let mut alarms = by_tenant.get(&tenant)?.clone();
                for past in &mut alarms {
                    if unannounced.contains(&*past) {
                        past.until = None;
                    }
                }
                Some(AlarmsObject { alarms, tenant, node: node.clone() })
            }))
        };
        let mut batch = admin.batch(SELF);
        for object in objects
            .iter()
            .filter(|object| object.tenant().is_none_or(|tenant| admin.control.tenant(tenant).is_some()))
        {
            batch.put_unaudited(object.clone())?;
        }
        let is_expired = |record: &AlarmsObject| {
            record.node != *node
                && record
                    .alarms
                    .iter()
                    .all(|alarm| alarm.until.unwrap_or(alarm.since) + 2 * KEEP_MS < admin.now())
        };
        let expired = Vec::from_iter(
            admin
                .state()
                .alarms
                .values()
                .filter(|stored| is_expired(&stored.value))
                .take(RECORDS_PER_COMMIT)
                .map(|stored| stored.value.name()),
        );
        expired.into_iter().for_each(|name| batch.delete_unaudited::<AlarmsObject>(name));
        let result = admin.commit(batch).await;
        if result.is_err() {
            lock(records).unsaved.extend(objects.into_iter().map(|object| object.tenant));
        }
        result
    });
    saved.await.map(drop)
}
