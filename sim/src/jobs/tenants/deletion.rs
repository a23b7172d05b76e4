//! Drives the tenant deletions.

use super::store::{Kind, Store};
use super::{SHARDS, Tenants};
use crate::jobs::cluster::REQUEST_TIMEOUT;
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::ids::TenantId;
use mast_core::store::position::Seq;
use mast_jobs::tenant_deletion::{self, Action, Deletion, Milestone, Outcome};
use std::collections::BTreeMap;

/// One deletion on one node.
#[derive(Clone, Copy)]
struct Task {
    node: usize,
    name: &'static str,
    tenant: TenantId,
}

impl Tenants {
    pub(super) fn start_deletion(&mut self, node: usize, name: &'static str, tenant: TenantId) {
        let store = match self.cluster.is_single_node() {
            true => tenant_deletion::Store::Node,
            false => tenant_deletion::Store::Cluster,
        };
        self.nodes[node].deletions.insert(tenant, Deletion::new(Some(tenant), SHARDS, store));
        self.cluster.on_node(node, 0, move |model| model.advance(Task { node, name, tenant }));
    }

    fn deletion(&mut self, task: Task) -> &mut Deletion {
        self.nodes[task.node].deletions.get_mut(&task.tenant).expect("it runs until it has no action")
    }

    fn report(&mut self, task: Task, outcome: Outcome) {
        let pause = self.deletion(task).handle(outcome).as_millis() as u64;
        let delay = self.cluster.draw.delay(100);
        self.cluster.on_node(task.node, pause + delay, move |model| model.advance(task));
    }

    /// Sends a request to the store, and reports its outcome.
    fn request(&mut self, task: Task, execute: impl FnOnce(&mut Tenants) -> Outcome + 'static) {
        self.cluster.tempt_fate(task.node);
        self.cluster.request(task.node, execute, move |model, outcome| {
            model.report(task, outcome.unwrap_or(Outcome::Failed));
        });
    }

    fn purge(&mut self, task: Task, kind: Kind, outcome: impl FnOnce(u64) -> Outcome + 'static) {
        self.request(task, move |model| {
            outcome(model.execute(|store| store.purge(task.name, &[kind], u64::MAX)))
        });
    }

    fn advance(&mut self, task: Task) {
        let Task { node, name, tenant } = task;
        let Some(action) = self.deletion(task).next_action() else {
            self.nodes[node].deletions.remove(&tenant);
            return;
        };
        if !matches!(action, Action::QueryShard(_, AdminRequest::Nodes)) {
            self.cluster.trace(node, format_args!("{name} {tenant:?}: {action:?}"));
        }
        match action {
            Action::QueryShard(shard, request) => self.query_shard(task, shard.0, &request),
            Action::SaveUsage | Action::ClearAlarms => self.request(task, |_| Outcome::Done),
            Action::TrimLog(_) => self.purge(task, Kind::Message, Outcome::Remaining),
            Action::RemoveKeys => self.purge(task, Kind::Key, Outcome::Remaining),
            Action::CountErasures => {
                let count =
                    self.nodes[node].records.erasures.keys().filter(|erasure| erasure.tenant == name).count();
                self.cluster.marks.many("a deletion waited for an erasure", u64::from(count > 0));
                self.report(task, Outcome::Remaining(count as u64));
            }
            Action::QueryEdges(milestone) => self.query_edges(task, milestone),
            Action::CatchUp => {
                self.cluster.request(
                    node,
                    |model| Seq(model.store.position + 1),
                    move |model, position| {
                        let Some(position) = position else { return model.report(task, Outcome::Failed) };
                        model.catch_up(node);
                        let revision =
                            model.nodes[node].records.tenants.get(name).map(|tenant| Seq(tenant.revision));
                        model.report(
                            task,
                            revision
                                .map_or(Outcome::Failed, |revision| Outcome::CaughtUp { position, revision }),
                        );
                    },
                );
            }
            Action::Fence { except } => self.request(task, move |model| {
                for (other, fences) in model.store.fences.iter_mut().enumerate() {
                    *fences += u64::from(other != node && !except.contains(&other.to_string()));
                }
                Outcome::Done
            }),
            Action::Purge { before } => {
                let life = self.cluster.life(node);
                self.request(task, move |model| {
                    let has_died = model.cluster.life(node) != life;
                    model.cluster.marks.many("an edge died during its purge", u64::from(has_died));
                    let is_reused = model.store.records.id_of(name).is_some_and(|id| id != tenant);
                    model
                        .cluster
                        .marks
                        .many("a purge arrived after the name was reused", u64::from(is_reused));
                    model.execute(|store| {
                        store.purge(name, &[Kind::Key, Kind::Message, Kind::Retained], before.0)
                    });
                    Outcome::Done
                });
            }
            Action::CountKeys => {
                self.request(task, move |model| Outcome::Remaining(model.store.count_keys(name)))
            }
            Action::RemoveRecords { revision } => {
                self.request(task, move |model| model.remove_records(task, revision))
            }
            Action::DeleteUnloadedRetained(_) => unreachable!("every tenant is loaded"),
        }
    }

    fn query_shard(&mut self, task: Task, shard: u16, request: &AdminRequest) {
        let key = (task.tenant, shard);
        let sessions = &mut self.nodes[task.node].sessions;
        let response = match request {
            // A shard commits something, after its clients' writes. A single node's home shard also deletes retained messages.
            AdminRequest::EndTenant { .. } => {
                let count = sessions.get_mut(&key).map_or(0, |count| {
                    *count = count.saturating_sub(1);
                    *count
                });
                let left = move |_| Outcome::Shard(AdminResponse::Left { count });
                if self.cluster.is_single_node() && shard == 0 {
                    return self.purge(task, Kind::Retained, left);
                }
                return self.request(task, move |_| left(0));
            }
            AdminRequest::ForgetTenant { .. } => {
                if sessions.remove(&key).is_some_and(|count| count > 0) {
                    self.cluster
                        .fail("jobs finish", format!("a shard forgot {:?} with its sessions", task.tenant));
                }
                AdminResponse::Done
            }
            AdminRequest::Nodes => AdminResponse::Nodes {
                own: self.cluster.id(task.node),
                there: self.cluster.leased(task.node),
            },
            other => unreachable!("a deletion does not send {other:?}"),
        };
        self.report(task, Outcome::Shard(response));
    }

    fn query_edges(&mut self, task: Task, milestone: Milestone) {
        let mut confirmed = BTreeMap::new();
        let mut time = self.cluster.draw.delay(400);
        for other in (0..self.cluster.size()).filter(|other| *other != task.node) {
            if !self.cluster.is_connected(task.node)
                || !self.cluster.is_connected(other)
                || self.cluster.loses()
            {
                time = REQUEST_TIMEOUT;
                continue;
            }
            self.catch_up(other);
            let edge = &mut self.nodes[other];
            let has_reached = edge.records.id_of(task.name).is_none_or(|tenant| {
                edge.deletions.get_mut(&tenant).is_some_and(|deletion| deletion.confirm(milestone))
            });
            if has_reached && !self.cluster.loses() {
                confirmed.insert(self.cluster.id(other), other.to_string());
            }
        }
        self.cluster.on_node(task.node, time, move |model| model.report(task, Outcome::Confirmed(confirmed)));
    }

    fn remove_records(&mut self, task: Task, revision: Option<Seq>) -> Outcome {
        let current = self.store.records.tenants.get(task.name).map(|tenant| Seq(tenant.revision));
        if current.is_none() || revision.is_some() && revision != current {
            self.cluster.marks.hit("a removal of records arrived after the name was free");
            return Outcome::Failed;
        }
        if self.execute(|store: &mut Store| store.remove_records(task.name)) {
            self.cluster.marks.hit("an erasure got a successor");
        }
        Outcome::Done
    }
}
