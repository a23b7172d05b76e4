//! Records the alarms of one node, and announces when they are raised and cleared.
//!
//! A *round* takes the alarms that are active now, stores the records that have changed, publishes the events, and stores the
//! records again. Each node has one record for itself and one for each tenant.
//!
//! Events wait only in memory, so the records make up for a crash: an alarm is stored before its `raised` event, and stays open in
//! the store until its `cleared` event is published. A node that starts announces its open alarms again. Events can therefore
//! repeat, but the last one is right. If the store refuses a record, its events are published anyway, because that is when the
//! operator needs them.

mod alarm;
pub mod cluster;
mod history;

pub use self::alarm::{Alarm, PastAlarm};
pub use self::history::KEEP_MS;

use self::history::{Change, History};
use crate::bug::Bug;
use mast_core::ids::TenantId;
use mast_core::time::Wall;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const RECORDS_PER_COMMIT: usize = 16;
/// The most events that wait for one tenant after a round. Older ones are dropped.
const MAX_WAITING: usize = 256;

/// Names a record: a tenant, or `None` for the node.
pub type Owner = Option<String>;

/// Who receives events.
#[derive(Clone, Debug, Default)]
pub struct Audience {
    /// The tenants that have a connector for alarms. Each receives its own.
    pub tenants: BTreeMap<String, TenantId>,
    /// The tenant that also receives the node's alarms.
    pub operator: Option<String>,
    /// The operator has chosen that tenant, so it receives the alarms of all tenants too. Otherwise it is merely the only one, and
    /// must not learn about those that were deleted.
    pub is_operator_chosen: bool,
}

/// An event for a tenant's connectors.
#[derive(Clone, Debug)]
pub struct Notification {
    /// It was cleared if it has an end, and otherwise raised.
    pub past: PastAlarm,
    /// It was cleared because the same condition was raised with another severity.
    pub is_superseded: bool,
    number: u64,
}

#[derive(Clone, Debug)]
pub enum Action {
    /// Stores what [`Alarms::record`] returns for these owners. Results in [`Event::Saved`].
    Save(Vec<Owner>),
    /// Publishes each tenant's events in order, until one fails. Results in [`Event::Published`].
    Publish(Vec<(TenantId, Vec<Notification>)>),
}

#[derive(Clone, Debug)]
pub enum Event {
    /// Starts a round. The previous one must be over.
    Evaluated {
        active: Vec<Alarm>,
        audience: Audience,
    },
    Saved {
        is_stored: bool,
    },
    /// How many of each tenant's events were published.
    Published(Vec<(TenantId, usize)>),
}

#[derive(Debug, Default)]
enum Step {
    #[default]
    Idle,
    Saving {
        owners: Vec<Owner>,
        has_published: bool,
    },
    Publishing,
}

/// The records are ahead of the store while that refuses writes, which is when alarms are likely.
#[derive(Debug, Default)]
pub struct Alarms {
    records: BTreeMap<Owner, History>,
    unsaved: BTreeSet<Owner>,
    waiting: BTreeMap<TenantId, VecDeque<Notification>>,
    /// The alarms that were open when their tenant's deletion began.
    of_deleted: Vec<Change>,
    /// The highest number in a removed history. Its events may still wait, and must not be taken for those of a new tenant.
    last_removed_number: u64,
    step: Step,
    has_evaluated: bool,
    dropped: u64,
}

impl Alarms {
    /// Takes this node's stored records.
    pub fn new(stored: impl IntoIterator<Item = (Owner, Vec<PastAlarm>)>) -> Alarms {
        let records = stored.into_iter().map(|(owner, alarms)| (owner, History::new(alarms, 0))).collect();
        Alarms { records, ..Alarms::default() }
    }

    /// Every entry of this node.
    pub fn all(&self) -> impl Iterator<Item = &PastAlarm> {
        self.records.values().flat_map(History::all)
    }

    /// A tenant's entries.
    pub fn of_tenant(&self, tenant: &str) -> impl Iterator<Item = &PastAlarm> {
        self.records.get(&Some(tenant.to_owned())).into_iter().flat_map(History::all)
    }

    /// The entries to store now, oldest first. `None` if the tenant is deleted.
    pub fn record(&self, owner: &Owner) -> Option<Vec<PastAlarm>> {
        self.records.get(owner).map(History::to_store)
    }

    /// The events that were dropped from a full queue since the last call.
    pub fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }

    /// Removes the connectors' errors from a tenant's entries, and from those of shared connectors, which are the node's.
    pub fn erase_errors(&mut self, tenant: &str) {
        for owner in [Some(tenant.to_owned()), None] {
            if self.records.get_mut(&owner).is_some_and(History::erase_errors) {
                self.unsaved.insert(owner);
            }
        }
    }

    /// Removes the history of a tenant that is being deleted. The next round announces the end of its open alarms.
    pub fn remove_tenant(&mut self, tenant: &str) {
        let owner = Some(tenant.to_owned());
        self.unsaved.remove(&owner);
        if let Some(history) = self.records.remove(&owner) {
            self.last_removed_number = self.last_removed_number.max(history.last_number());
            self.of_deleted.extend(history.open());
        }
    }

    /// Whether events about a removed tenant have yet to be published.
    pub fn has_unpublished(&self, tenant: &str) -> bool {
        let waiting = self.waiting.values().flatten().map(|notification| &notification.past);
        let mut all = waiting.chain(self.of_deleted.iter().map(|change| &change.past));
        all.any(|past| past.alarm.tenant.as_deref() == Some(tenant))
    }

    /// Returns the next action, or `None` if the round is over.
    pub fn handle(&mut self, now: Wall, event: Event) -> Option<Action> {
        match (std::mem::take(&mut self.step), event) {
            (Step::Idle, Event::Evaluated { active, audience }) => {
                self.evaluate(now, active, &audience);
                self.save(false).or_else(|| self.publish())
            }
            (Step::Saving { owners, has_published }, Event::Saved { is_stored }) => {
                let next = if is_stored {
                    self.save(has_published)
                } else {
                    self.unsaved.extend(owners.into_iter().filter(|owner| self.records.contains_key(owner)));
                    None
                };
                if has_published { next } else { next.or_else(|| self.publish()) }
            }
            (Step::Publishing, Event::Published(counts)) => {
                for (tenant, published) in counts {
                    let left = self.waiting.get(&tenant).map_or(0, VecDeque::len).saturating_sub(published);
                    let surplus = left.saturating_sub(MAX_WAITING);
                    self.dropped += surplus as u64;
                    self.dequeue(tenant, published + surplus);
                }
                self.save(true)
            }
            (step, event) => {
                debug_assert!(false, "{event:?} during {step:?}");
                None
            }
        }
    }

    fn save(&mut self, has_published: bool) -> Option<Action> {
        let owners = Vec::from_iter(std::iter::from_fn(|| self.unsaved.pop_first()).take(RECORDS_PER_COMMIT));
        if owners.is_empty() {
            return None;
        }
        self.step = Step::Saving { owners: owners.clone(), has_published };
        Some(Action::Save(owners))
    }

    fn publish(&mut self) -> Option<Action> {
        // A tenant that was deleted since the evaluation may have no stored record, so a crash would leave its alarm raised.
        self.waiting.retain(|_, queue| {
            queue.retain(|Notification { past, .. }| {
                past.until.is_some() || self.records.contains_key(&past.alarm.tenant)
            });
            !queue.is_empty()
        });
        if self.waiting.is_empty() {
            return None;
        }
        self.step = Step::Publishing;
        let queues = self.waiting.iter().map(|(tenant, queue)| (*tenant, queue.iter().cloned().collect()));
        Some(Action::Publish(queues.collect()))
    }

    fn evaluate(&mut self, now: Wall, active: Vec<Alarm>, audience: &Audience) {
        let listening = BTreeSet::from_iter(audience.tenants.values());
        for tenant in Vec::from_iter(self.waiting.keys().copied()) {
            if !listening.contains(&tenant) {
                self.dequeue(tenant, usize::MAX);
            }
        }
        let operator = audience.operator.as_ref().and_then(|name| audience.tenants.get(name));
        for mut change in std::mem::take(&mut self.of_deleted) {
            change.past.until = Some(now.0.max(change.past.since));
            // Only the operator gets these, because a new tenant may have the same name.
            if audience.is_operator_chosen
                && let Some(operator) = operator
            {
                self.enqueue(*operator, &change, false);
            }
        }
        let changes = self.follow(now, active);
        for (index, change) in changes.iter().enumerate() {
            let alarm = &change.past.alarm;
            let is_successor = |Change { past, .. }: &Change| {
                past.until.is_none()
                    && past.alarm.critical != alarm.critical
                    && past.alarm.kind == alarm.kind
                    && past.alarm.subject == alarm.subject
            };
            let is_superseded = change.past.until.is_some() && changes[index + 1..].iter().any(is_successor);
            let mut recipients =
                BTreeSet::from_iter(alarm.tenant.as_ref().and_then(|name| audience.tenants.get(name)));
            if audience.is_operator_chosen || alarm.tenant.is_none() {
                recipients.extend(operator);
            }
            for tenant in recipients {
                self.enqueue(*tenant, change, is_superseded);
            }
        }
    }

    /// Updates the records, and returns the changes to announce.
    fn follow(&mut self, now: Wall, active: Vec<Alarm>) -> Vec<Change> {
        let is_first = !std::mem::replace(&mut self.has_evaluated, true);
        let mut by_owner = BTreeMap::<Owner, Vec<Alarm>>::new();
        for alarm in active {
            let history = || History::new(Vec::new(), self.last_removed_number);
            self.records.entry(alarm.tenant.clone()).or_insert_with(history);
            by_owner.entry(alarm.tenant.clone()).or_default().push(alarm);
        }
        let mut all = Vec::new();
        for (owner, history) in &mut self.records {
            let has_expired = history.expire(now);
            let changes = history.follow(by_owner.remove(owner).unwrap_or_default(), now);
            if has_expired || !changes.is_empty() {
                self.unsaved.insert(owner.clone());
            }
            // An alarm that changes its severity must not end with being cleared.
            let (raised, cleared): (Vec<_>, Vec<_>) =
                changes.into_iter().partition(|change| change.past.until.is_none());
            if is_first && !Bug::RestartSkipsOpenAlarms.is_injected() {
                for Change { past, number } in &cleared {
                    all.push(Change { past: PastAlarm { until: None, ..past.clone() }, number: *number });
                }
                all.extend(cleared.into_iter().chain(history.open()));
            } else {
                all.extend(cleared.into_iter().chain(raised));
            }
        }
        all
    }

    fn enqueue(&mut self, tenant: TenantId, change: &Change, is_superseded: bool) {
        let mut past = change.past.clone();
        if past.until.is_some()
            && !Bug::ClearedBeforePublished.is_injected()
            && let Some(history) = self.records.get_mut(&past.alarm.tenant)
        {
            history.hold(change.number);
        }
        // An erasure does not select events, which can also be stored in the operator's tenant.
        let flag = if past.alarm.tenant.is_some() { "" } else { " --shared" };
        past.alarm.replace_error(&format!("`mast connector show{flag}` prints the error"));
        self.waiting.entry(tenant).or_default().push_back(Notification {
            past,
            is_superseded,
            number: change.number,
        });
    }

    /// Removes a tenant's oldest events.
    fn dequeue(&mut self, tenant: TenantId, count: usize) {
        let Some(queue) = self.waiting.get_mut(&tenant) else { return };
        for Notification { past, number, .. } in queue.drain(..count.min(queue.len())) {
            if past.until.is_some()
                && self.records.get_mut(&past.alarm.tenant).is_some_and(|history| history.release(number))
            {
                self.unsaved.insert(past.alarm.tenant);
            }
        }
        if queue.is_empty() {
            self.waiting.remove(&tenant);
        }
    }
}
