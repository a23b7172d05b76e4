//! Conditions that come and go on each node, and the chats that receive their events.
//!
//! | Guarantee | Meaning |
//! | --- | --- |
//! | last event | At rest, a chat shows exactly the active alarms that concern it, each with its severity |
//! | alarm isolation | A tenant's chat gets no event of another tenant, not even of an earlier one with its name |
//! | stored alarms | At rest, the store has exactly the active alarms as open |
//!
//! A chat may keep a stale alarm only if a crash struck while the store did not have that alarm as open, because it had refused
//! the record or because the tenant's deletion could not wait for the node.

use super::cluster::{Cluster, Model};
use mast_core::ids::TenantId;
use mast_jobs::alarms::{Action, Alarm, Alarms, Audience, Event, Notification, Owner, PastAlarm};
use std::collections::{BTreeMap, BTreeSet};

const ROUND_INTERVAL: u64 = 15_000;
const CLEAR_TIMEOUT: u64 = 20_000;
const OPERATOR: &str = "operator";
const OPERATOR_ID: TenantId = TenantId(0);

/// A node, and the tenant that its alarm concerns. `None` is the node itself.
type Condition = (usize, Option<TenantId>);

struct Tenant {
    id: TenantId,
    /// When its deletion began.
    closed_at: Option<u64>,
}

pub struct Chat {
    cluster: Cluster<Chat>,
    nodes: Vec<Option<Alarms>>,
    tenants: BTreeMap<String, Tenant>,
    last_id: u32,
    /// Whether each active condition is critical.
    active: BTreeMap<Condition, bool>,
    stored: BTreeMap<(usize, Owner), Vec<PastAlarm>>,
    /// The conditions whose records may be missing from the store.
    refused: BTreeSet<Condition>,
    /// What each tenant's chat shows as raised.
    shown: BTreeMap<(TenantId, Condition), bool>,
    /// The conditions that may stay raised, until a later process clears them.
    excused: BTreeSet<(TenantId, Condition)>,
}

/// The subject names the tenant's ID, which tells two tenants of one name apart.
fn alarm(owner: Owner, id: Option<TenantId>, critical: bool) -> Alarm {
    let subject = id.map(|id| id.0.to_string()).unwrap_or_default();
    Alarm { kind: "limit".to_owned(), critical, subject, message: "nearly full".to_owned(), tenant: owner }
}

fn tenant_of(alarm: &Alarm) -> Option<TenantId> {
    alarm.subject.parse().ok().map(TenantId)
}

impl Chat {
    pub fn new(seed: u64) -> Chat {
        let mut cluster = Cluster::new(seed);
        // Forty tenants need several commits.
        let count = *cluster.draw.pick(&[1, 3, 40]);
        let tenants = (1..=count).map(|id| (format!("t{id}"), Tenant { id: TenantId(id), closed_at: None }));
        Chat {
            nodes: (0..cluster.size()).map(|_| None).collect(),
            cluster,
            tenants: tenants.collect(),
            last_id: count,
            active: BTreeMap::new(),
            stored: BTreeMap::new(),
            refused: BTreeSet::new(),
            shown: BTreeMap::new(),
            excused: BTreeSet::new(),
        }
    }

    fn alarms(&mut self, node: usize) -> &mut Alarms {
        self.nodes[node].as_mut().expect("only a running node acts")
    }

    fn served(&self) -> impl Iterator<Item = (&String, TenantId)> {
        let served = self.tenants.iter().filter(|(_, tenant)| tenant.closed_at.is_none());
        served.map(|(name, tenant)| (name, tenant.id))
    }

    /// The node itself, and each tenant that is served.
    fn owners(&self) -> impl Iterator<Item = (Owner, Option<TenantId>)> {
        std::iter::once((None, None)).chain(self.served().map(|(name, id)| (Some(name.clone()), Some(id))))
    }

    fn round(&mut self, node: usize) {
        let active =
            self.owners().filter_map(|(owner, id)| Some(alarm(owner, id, *self.active.get(&(node, id))?)));
        let tenants =
            self.served().map(|(name, id)| (name.clone(), id)).chain([(OPERATOR.to_owned(), OPERATOR_ID)]);
        let audience = Audience {
            tenants: tenants.collect(),
            operator: Some(OPERATOR.to_owned()),
            is_operator_chosen: true,
        };
        self.handle(node, Event::Evaluated { active: active.collect(), audience });
    }

    fn handle(&mut self, node: usize, event: Event) {
        let now = self.cluster.wall(node);
        let action = self.alarms(node).handle(now, event);
        self.cluster.trace(node, format_args!("{action:?}"));
        match action {
            Some(Action::Save(owners)) => self.save(node, owners),
            Some(Action::Publish(queues)) => self.publish(node, queues),
            None => return self.cluster.on_node(node, ROUND_INTERVAL, move |model| model.round(node)),
        }
        self.cluster.tempt_fate(node);
    }

    fn save(&mut self, node: usize, owners: Vec<Owner>) {
        let ids = BTreeMap::from_iter(self.owners());
        let records = Vec::from_iter(
            owners
                .into_iter()
                .filter_map(|owner| Some((*ids.get(&owner)?, self.alarms(node).record(&owner)?, owner))),
        );
        let names = Vec::from_iter(records.iter().map(|(id, ..)| (node, *id)));
        self.cluster.request(
            node,
            move |model| {
                // The commit is conditional on the records of its tenants.
                let ids = BTreeMap::from_iter(model.owners());
                let is_stored = records.iter().all(|(id, _, owner)| ids.get(owner) == Some(id));
                if is_stored {
                    model
                        .stored
                        .extend(records.into_iter().map(|(_, alarms, owner)| ((node, owner), alarms)));
                }
                is_stored
            },
            move |model, reply| {
                let is_stored = reply == Some(true);
                if is_stored {
                    model.refused.retain(|name| !names.contains(name));
                } else {
                    // The round does not try the node's other records either.
                    model.refused.extend(ids.into_values().map(|id| (node, id)));
                }
                model.handle(node, Event::Saved { is_stored });
            },
        );
    }

    /// Some events arrive, and fewer may be acknowledged.
    fn publish(&mut self, node: usize, mut queues: Vec<(TenantId, Vec<Notification>)>) {
        let life = self.cluster.life(node);
        for (_, events) in &mut queues {
            if self.cluster.loses() {
                events.truncate(self.cluster.draw.below(events.len() as u64) as usize);
            }
        }
        self.cluster.request(
            node,
            move |model| {
                for (chat, events) in &queues {
                    for event in events {
                        model.receive(node, life, *chat, event);
                    }
                }
                Vec::from_iter(queues.iter().map(|(chat, events)| (*chat, events.len())))
            },
            move |model, counts| model.handle(node, Event::Published(counts.unwrap_or_default())),
        );
    }

    fn receive(&mut self, node: usize, life: u64, chat: TenantId, event: &Notification) {
        let tenant = tenant_of(&event.past.alarm);
        if chat != OPERATOR_ID && tenant != Some(chat) {
            self.cluster.fail("alarm isolation", format!("{chat:?} received {event:?}"));
        }
        let is_deleted = tenant.is_some_and(|tenant| self.served().all(|(_, id)| id != tenant));
        self.cluster.marks.many("an alarm was superseded", u64::from(event.is_superseded));
        let key = (chat, (node, tenant));
        if event.past.until.is_none() {
            self.shown.insert(key, event.past.alarm.critical);
        } else {
            self.cluster.marks.many("a deleted tenant's alarm was cleared", u64::from(is_deleted));
            self.shown.remove(&key);
            // The events that a dead process had sent may still raise the alarm again.
            if life == self.cluster.life(node) {
                self.excused.remove(&key);
            }
        }
    }

    fn excuse(&mut self, node: usize, tenant: Option<TenantId>) {
        for chat in tenant.into_iter().chain([OPERATOR_ID]) {
            self.excused.insert((chat, (node, tenant)));
        }
    }

    /// Takes the steps of a tenant's deletion that concern alarms, and creates the tenant again.
    fn advance_deletion(&mut self, name: &str, closed_at: u64) {
        let id = self.tenants[name].id;
        let mut unfinished = Vec::new();
        for (node, alarms) in self.nodes.iter_mut().enumerate() {
            let is_done = alarms.as_mut().is_some_and(|alarms| {
                alarms.remove_tenant(name);
                !alarms.has_unpublished(name)
            });
            if !is_done {
                unfinished.push(node);
            }
        }
        // A single node deletes nothing while it is down.
        let is_down = self.cluster.is_single_node() && !self.cluster.is_up(0);
        if is_down || !unfinished.is_empty() && self.cluster.now < closed_at + CLEAR_TIMEOUT {
            return;
        }
        for node in unfinished {
            if self.cluster.is_up(node) {
                self.refused.insert((node, Some(id)));
            } else {
                self.excuse(node, Some(id));
            }
        }
        self.stored.retain(|(_, owner), _| owner.as_deref() != Some(name));
        self.last_id += 1;
        self.tenants.insert(name.to_owned(), Tenant { id: TenantId(self.last_id), closed_at: None });
    }
}

impl Model for Chat {
    fn cluster(&mut self) -> &mut Cluster<Chat> {
        &mut self.cluster
    }

    fn start(&mut self, node: usize) {
        let own = self.stored.iter().filter(|((of, _), _)| *of == node);
        self.nodes[node] = Some(Alarms::new(own.map(|((_, owner), alarms)| (owner.clone(), alarms.clone()))));
        let delay = self.cluster.draw.below(ROUND_INTERVAL);
        self.cluster.on_node(node, delay, move |model| model.round(node));
    }

    fn crash(&mut self, node: usize) {
        let alarms = self.nodes[node].take().expect("only a running node crashes");
        let had_waiting = self.tenants.keys().any(|name| alarms.has_unpublished(name));
        self.cluster.marks.many("a crash lost waiting alarm events", u64::from(had_waiting));
        for (_, tenant) in Vec::from_iter(self.refused.extract_if(.., |(of, _)| *of == node)) {
            self.excuse(node, tenant);
        }
    }

    fn tick(&mut self) {
        let closed = self.tenants.iter().filter_map(|(name, tenant)| Some((name.clone(), tenant.closed_at?)));
        for (name, closed_at) in Vec::from_iter(closed) {
            self.advance_deletion(&name, closed_at);
        }
        if self.cluster.is_calm() {
            return;
        }
        let owners = Vec::from_iter(self.owners());
        for _ in 0..owners.len().div_ceil(4) {
            let condition = (self.cluster.any_node(), self.cluster.draw.pick(&owners).1);
            match self.cluster.draw.below(12) {
                0 => drop(self.active.remove(&condition)),
                severity @ (1 | 2) => drop(self.active.insert(condition, severity == 1)),
                _ => {}
            }
        }
        if self.cluster.draw.chance(1)
            && let (Some(name), id) = self.cluster.draw.pick(&owners)
            && let Some(tenant) = self.tenants.get_mut(name)
        {
            tenant.closed_at = Some(self.cluster.now);
            self.active.retain(|(_, of), _| of != id);
            self.advance_deletion(name, self.cluster.now);
        }
    }

    fn unsettled(&self) -> Option<(&'static str, String)> {
        let chats = BTreeSet::from_iter(self.served().map(|(_, id)| id).chain([OPERATOR_ID]));
        for (condition, critical) in &self.active {
            for chat in condition.1.into_iter().chain([OPERATOR_ID]) {
                if self.shown.get(&(chat, *condition)) != Some(critical) {
                    return Some(("last event", format!("{chat:?} does not show {condition:?} as it is")));
                }
            }
        }
        let is_stale =
            |key: &&(TenantId, Condition)| chats.contains(&key.0) && !self.active.contains_key(&key.1);
        if let Some((chat, condition)) =
            self.shown.keys().filter(is_stale).find(|key| !self.excused.contains(key))
        {
            return Some(("last event", format!("{chat:?} still shows {condition:?}")));
        }
        let open = self.stored.iter().flat_map(|((node, _), alarms)| {
            let open = alarms.iter().filter(|past| past.until.is_none());
            open.map(|past| ((*node, tenant_of(&past.alarm)), past.alarm.critical))
        });
        let mut open = Vec::from_iter(open);
        open.sort_unstable();
        (open != Vec::from_iter(self.active.clone()))
            .then(|| ("stored alarms", format!("the store has {open:?} as open")))
    }
}
