//! Tenants whose clients write data, and an operator who erases some of it, deletes the tenants and creates them again.
//!
//! | Guarantee | Meaning |
//! | --- | --- |
//! | only what was asked | No job removes data of a tenant that is not being deleted, unless an erasure covers it |
//! | nothing inherited | Once a tenant's name is free, the store has nothing of it and accepts nothing for it |
//! | erased from the disk | A finished erasure's data is gone. At rest, so is that of every erasure, even if its tenant was deleted |
//! | jobs finish | At rest, no deletion or erasure is unfinished, and no shard holds a deleted tenant |

mod deletion;
mod erasure;
mod store;

use self::store::{Item, Kind, Records, Store};
use super::cluster::{Cluster, Model};
use mast_core::ids::TenantId;
use mast_jobs::erasures::Erasures;
use mast_jobs::tenant_deletion::Deletion;
use std::collections::BTreeMap;

const NAMES: [&str; 2] = ["acme", "initech"];
const SHARDS: u16 = 2;

/// The memory of a node's process.
#[derive(Default)]
struct Node {
    /// The admin records as it last read them.
    records: Records,
    /// The fences against this node that it has read.
    fences: u64,
    /// The sessions on each shard, for the tenants that the shard knows.
    sessions: BTreeMap<(TenantId, u16), u64>,
    deletions: BTreeMap<TenantId, Deletion>,
    erasures: Erasures,
    /// The erasure job waits for a change.
    is_idle: bool,
    round_ends: u64,
}

pub struct Tenants {
    cluster: Cluster<Tenants>,
    store: Store,
    nodes: Vec<Node>,
}

impl Tenants {
    pub fn new(seed: u64) -> Tenants {
        let cluster = Cluster::new(seed);
        let mut store = Store::new(cluster.size());
        for name in NAMES {
            store.create(name);
        }
        Tenants { nodes: (0..cluster.size()).map(|_| Node::default()).collect(), cluster, store }
    }

    /// A node reads the admin records. It sees only their latest state, as an edge that was cut off does.
    fn catch_up(&mut self, node: usize) {
        self.nodes[node].fences = self.store.fences[node];
        if self.nodes[node].records.revision == self.store.records.revision {
            return;
        }
        let records = self.store.records.clone();
        let former = std::mem::replace(&mut self.nodes[node].records, records.clone());
        for (name, tenant) in &former.tenants {
            if records.id_of(name) != Some(tenant.id) {
                if !self.nodes[node].deletions.contains_key(&tenant.id) {
                    self.cluster.marks.hit("an edge learned of a deletion after the name was free");
                    self.start_deletion(node, name, tenant.id);
                }
                self.nodes[node].deletions.get_mut(&tenant.id).and_then(Deletion::release);
            }
        }
        for (name, tenant) in &records.tenants {
            if former.id_of(name) != Some(tenant.id) {
                for shard in 0..SHARDS {
                    self.nodes[node].sessions.insert((tenant.id, shard), self.cluster.draw.below(3));
                }
            }
            if tenant.is_deleting && !self.nodes[node].deletions.contains_key(&tenant.id) {
                self.start_deletion(node, name, tenant.id);
            }
        }
        if std::mem::take(&mut self.nodes[node].is_idle) {
            self.perform_erasure(node, Erasures::FIRST_ACTION);
        }
    }

    /// Lets the store execute a request. On a single node, its effect is known at once.
    fn execute<R>(&mut self, request: impl FnOnce(&mut Store) -> R) -> R {
        let result = request(&mut self.store);
        if let Some((guarantee, how)) = self.store.take_violation() {
            self.cluster.fail(guarantee, how);
        }
        if self.cluster.is_single_node() && self.cluster.is_up(0) {
            self.catch_up(0);
        }
        result
    }

    /// A client writes through a node that serves its tenant, as far as that node knows.
    fn write(&mut self) {
        let node = self.cluster.any_node();
        let name = *self.cluster.draw.pick(&NAMES);
        let Some(tenant) = self.nodes[node].records.tenants.get(name).filter(|tenant| !tenant.is_deleting)
        else {
            return;
        };
        let kind = *self.cluster.draw.pick(&[Kind::Key, Kind::Message, Kind::Message, Kind::Retained]);
        let item = Item::new(name, tenant.id, self.cluster.draw.below(3), kind);
        let fences = self.nodes[node].fences;
        let execute = move |model: &mut Tenants| {
            if model.store.fences[node] == fences {
                model.execute(|store| store.write(item));
            } else {
                model.cluster.marks.hit("a fence stopped a write");
            }
        };
        self.cluster.request(node, execute, |_, _| {});
    }

    fn operate(&mut self) {
        let name = *self.cluster.draw.pick(&NAMES);
        let client = self.cluster.draw.below(3);
        match self.cluster.draw.below(100) {
            0..3 => self.execute(|store| store.mark_deleting(name)),
            3..7 => self.execute(|store| store.request_erasure(name, client)),
            7..60 => self.execute(|store| store.create(name)),
            _ => {}
        }
    }
}

impl Model for Tenants {
    fn cluster(&mut self) -> &mut Cluster<Tenants> {
        &mut self.cluster
    }

    fn start(&mut self, node: usize) {
        self.catch_up(node);
        self.perform_erasure(node, Erasures::FIRST_ACTION);
    }

    fn crash(&mut self, node: usize) {
        self.nodes[node] = Node::default();
    }

    fn tick(&mut self) {
        for node in 0..self.cluster.size() {
            if self.cluster.is_connected(node) && self.cluster.draw.chance(70) {
                self.catch_up(node);
            }
        }
        if !self.cluster.is_calm() {
            self.write();
            self.operate();
        }
    }

    fn unsettled(&self) -> Option<(&'static str, String)> {
        for (index, node) in self.nodes.iter().enumerate() {
            let is_deleted =
                |id: &TenantId| self.store.records.tenants.values().all(|tenant| tenant.id != *id);
            let held = node.sessions.keys().map(|(tenant, _)| tenant).find(|tenant| is_deleted(tenant));
            if let Some(tenant) = held.or(node.deletions.keys().next()) {
                return Some(("jobs finish", format!("node {index} still holds or deletes {tenant:?}")));
            }
        }
        self.store.unsettled()
    }
}
