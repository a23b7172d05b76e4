//! The stored data and admin records. It reports a job that removes what it should not.
//!
//! Like the real store, it knows data by the tenant's name. The ID is there for the oracles.

use mast_core::ids::TenantId;
use mast_jobs::erasures::{Completion, Name};
use std::collections::BTreeMap;

/// The name of the tenant that owns the successors of erasures.
pub const OWN: &str = "_sys";
/// A deletion needs this many commits to remove a tenant's admin objects.
const OBJECTS: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Key,
    Message,
    Retained,
    /// It cannot be read any more, but its bytes are on the disk.
    Removed,
}

#[derive(Debug)]
pub struct Item {
    name: &'static str,
    tenant: TenantId,
    client: u64,
    is_message: bool,
    kind: Kind,
    position: u64,
}

impl Item {
    pub fn new(name: &'static str, tenant: TenantId, client: u64, kind: Kind) -> Item {
        Item { name, tenant, client, is_message: kind != Kind::Key, kind, position: 0 }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Tenant {
    pub id: TenantId,
    pub is_deleting: bool,
    pub revision: u64,
    objects: u64,
}

/// Selects a client's earlier messages. A successor has no tenant, and selects nothing.
#[derive(Clone, Copy, Debug)]
pub struct Erasure {
    tenant: Option<TenantId>,
    client: u64,
    pub position: u64,
}

impl Erasure {
    fn covers(&self, item: &Item) -> bool {
        self.tenant == Some(item.tenant)
            && item.is_message
            && item.client == self.client
            && item.position < self.position
    }
}

#[derive(Clone, Debug, Default)]
pub struct Records {
    /// The position of the last change. A change by a node that has not read it fails.
    pub revision: u64,
    pub tenants: BTreeMap<&'static str, Tenant>,
    /// Only the unfinished ones.
    pub erasures: BTreeMap<Name, Erasure>,
}

impl Records {
    pub fn id_of(&self, name: &str) -> Option<TenantId> {
        self.tenants.get(name).map(|tenant| tenant.id)
    }
}

pub struct Store {
    pub position: u64,
    pub records: Records,
    /// How often each node was fenced.
    pub fences: Vec<u64>,
    items: Vec<Item>,
    /// Every erasure that was ever requested.
    requested: Vec<Erasure>,
    violation: Option<(&'static str, String)>,
}

impl Store {
    pub fn new(nodes: usize) -> Store {
        Store {
            position: 0,
            records: Records::default(),
            fences: vec![0; nodes],
            items: Vec::new(),
            requested: Vec::new(),
            violation: None,
        }
    }

    pub const fn take_violation(&mut self) -> Option<(&'static str, String)> {
        self.violation.take()
    }

    const fn change(&mut self) -> u64 {
        self.position += 1;
        self.records.revision = self.position;
        self.position
    }

    pub fn create(&mut self, name: &'static str) {
        if !self.records.tenants.contains_key(name) {
            let revision = self.change();
            let tenant =
                Tenant { id: TenantId(revision as u32), is_deleting: false, revision, objects: OBJECTS };
            self.records.tenants.insert(name, tenant);
        }
    }

    pub fn mark_deleting(&mut self, name: &'static str) {
        if let Some(tenant) = self.records.tenants.get(name).copied().filter(|tenant| !tenant.is_deleting) {
            let revision = self.change();
            self.records.tenants.insert(name, Tenant { is_deleting: true, revision, ..tenant });
        }
    }

    pub fn request_erasure(&mut self, name: &str, client: u64) {
        if let Some(tenant) = self.records.tenants.get(name).copied().filter(|tenant| !tenant.is_deleting) {
            let erasure = Erasure { tenant: Some(tenant.id), client, position: self.change() };
            self.records
                .erasures
                .insert(Name { tenant: name.to_owned(), id: erasure.position.to_string() }, erasure);
            self.requested.push(erasure);
        }
    }

    pub fn write(&mut self, item: Item) {
        if self.records.id_of(item.name) != Some(item.tenant) {
            self.violation =
                Some(("nothing inherited", format!("{item:?} was stored after its tenant's deletion")));
        }
        self.position += 1;
        self.items.push(Item { position: self.position, ..item });
    }

    /// Removes some kinds of data under a name, and returns how much that was.
    pub fn purge(&mut self, name: &str, kinds: &[Kind], before: u64) -> u64 {
        let living =
            self.records.tenants.get(name).filter(|tenant| !tenant.is_deleting).map(|tenant| tenant.id);
        let mut count = 0;
        for item in &mut self.items {
            if item.name == name && kinds.contains(&item.kind) && item.position < before {
                if Some(item.tenant) == living {
                    self.violation = Some(("only what was asked", format!("a deletion purged {item:?}")));
                }
                item.kind = Kind::Removed;
                count += 1;
            }
        }
        count
    }

    pub fn count_keys(&self, name: &str) -> u64 {
        self.items.iter().filter(|item| item.name == name && item.kind == Kind::Key).count() as u64
    }

    /// Removes one of a tenant's admin objects, or at last its record and erasures. Returns true if those got a successor.
    pub fn remove_records(&mut self, name: &str) -> bool {
        let position = self.change();
        let tenant = self.records.tenants.get_mut(name).expect("the commit is conditional on the record");
        if !tenant.is_deleting {
            self.violation =
                Some(("only what was asked", format!("a deletion removed an object of {tenant:?}")));
        }
        if tenant.objects > 0 {
            tenant.objects -= 1;
            return false;
        }
        self.records.tenants.remove(name);
        if let Some(item) = self.items.iter().find(|item| item.name == name && item.kind != Kind::Removed) {
            self.violation =
                Some(("nothing inherited", format!("the name was freed before {item:?} was removed")));
        }
        let has_erasures =
            self.records.erasures.extract_if(.., |erasure, _| erasure.tenant == name).count() > 0;
        if has_erasures {
            let name = Name { tenant: OWN.to_owned(), id: position.to_string() };
            self.records.erasures.insert(name, Erasure { tenant: None, client: 0, position });
        }
        has_erasures
    }

    /// The positions of the retained messages that the erasures cover.
    pub fn retained(&self, erasures: &[Erasure]) -> impl Iterator<Item = u64> {
        let retained = self.items.iter().filter(|item| item.kind == Kind::Retained);
        retained.filter(|item| erasures.iter().any(|erasure| erasure.covers(item))).map(|item| item.position)
    }

    pub fn delete_retained(&mut self, position: u64) {
        for item in self.items.iter_mut().filter(|item| item.position == position) {
            item.kind = Kind::Removed;
        }
    }

    /// What a round that starts now takes off the disk. A journal finds removed data only through an erasure, and a cluster only
    /// by rewriting its files, which omits whatever was removed before.
    pub fn to_blank(&self, erasures: &[Erasure]) -> Vec<u64> {
        let is_cluster = self.fences.len() > 1;
        let items = self.items.iter().filter(|item| match item.kind {
            Kind::Key | Kind::Retained => false,
            Kind::Removed if is_cluster => true,
            Kind::Message | Kind::Removed => erasures.iter().any(|erasure| erasure.covers(item)),
        });
        items.map(|item| item.position).collect()
    }

    /// In a cluster, a purge hides data from the round that is running.
    pub fn blank(&mut self, positions: &[u64], was_removed: &[u64]) {
        let is_cluster = self.fences.len() > 1;
        self.items.retain(|item| {
            let is_hidden = is_cluster && item.kind == Kind::Removed && !was_removed.contains(&item.position);
            is_hidden || !positions.contains(&item.position)
        });
    }

    pub fn removed(&self) -> Vec<u64> {
        self.items.iter().filter(|item| item.kind == Kind::Removed).map(|item| item.position).collect()
    }

    pub fn finish(&mut self, name: &Name, completion: Completion) {
        if completion == Completion::Keep {
            return;
        }
        self.change();
        if let Some(erasure) = self.records.erasures.remove(name)
            && let Some(item) = self.items.iter().find(|item| erasure.covers(item))
        {
            self.violation = Some(("erased from the disk", format!("{name:?} finished without {item:?}")));
        }
    }

    pub fn unsettled(&self) -> Option<(&'static str, String)> {
        if let Some((name, _)) = self.records.tenants.iter().find(|(_, tenant)| tenant.is_deleting) {
            return Some(("jobs finish", format!("the deletion of {name} is unfinished")));
        }
        if let Some(name) = self.records.erasures.keys().next() {
            return Some(("jobs finish", format!("{name:?} is unfinished")));
        }
        let erased = self.items.iter().find(|item| self.requested.iter().any(|erasure| erasure.covers(item)));
        erased.map(|item| ("erased from the disk", format!("{item:?} is left")))
    }
}
