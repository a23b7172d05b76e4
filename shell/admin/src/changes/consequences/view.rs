//! The stored objects as they are, or as a batch would leave them.

use crate::Batch;
use crate::objects::kinds::*;
use crate::objects::rules::NODE;
use crate::state::{Kind, State};
use mast_base::model::records::{Object, key_of, kind_of, parts_of};
use mast_config::Config;
use mast_core::store::key::Key;
use mast_core::store::port::{CommittedRecord, Write};
use mast_core::store::position::Seq;
use std::collections::BTreeSet;

/// The kinds whose change can have consequences.
const EXAMINED_KINDS: [&str; 11] = [
    PlanObject::KIND,
    AssignmentObject::KIND,
    RulesObject::KIND,
    LimitObject::KIND,
    StreamObject::KIND,
    GroupObject::KIND,
    ServiceObject::KIND,
    SharedConnectorObject::KIND,
    UserObject::KIND,
    IdentityObject::KIND,
    AuthenticatorObject::KIND,
];

/// The writes of a batch that can have consequences.
#[derive(Default)]
pub(super) struct Proposal {
    written: State,
    /// Those of `written`, and the deleted ones.
    keys: BTreeSet<Key>,
    is_declarative: bool,
}

impl Proposal {
    /// `None` if the batch has no such write.
    pub fn of(batch: &Batch) -> Option<Box<Proposal>> {
        let mut proposal: Option<Box<Proposal>> = None;
        for entry in &batch.entries {
            if !kind_of(&entry.key).is_some_and(|kind| EXAMINED_KINDS.contains(&kind)) {
                continue;
            }
            let value = match &entry.write {
                Write::Put { value, .. } => Some(value.clone()),
                _ => None,
            };
            let proposal = proposal.get_or_insert_default();
            proposal.is_declarative = batch.is_declarative;
            let record = CommittedRecord { seq: Seq(0), key: entry.key.clone(), value };
            if proposal.written.follow(&record).is_ok() {
                proposal.keys.insert(record.key);
            }
        }
        proposal
    }

    /// The tenants that it can affect, in the order of their names.
    pub fn tenants(&self, state: &State, all: impl FnOnce() -> Vec<String>) -> Vec<String> {
        let mut tenants = BTreeSet::new();
        let mut affects_all = false;
        for (kind, name) in self.keys.iter().filter_map(parts_of) {
            let Some(first) = name.into_iter().next() else { continue };
            match kind {
                PlanObject::KIND => tenants.extend(state.tenants_of_plan(&first)),
                ServiceObject::KIND | SharedConnectorObject::KIND | AuthenticatorObject::KIND => {
                    affects_all = true
                }
                RulesObject::KIND if first == NODE => affects_all = true,
                _ => {
                    tenants.insert(first);
                }
            }
        }
        if affects_all {
            tenants.extend(all());
        }
        Vec::from_iter(tenants)
    }
}

/// The configuration and the stored objects, before or after a [`Proposal`].
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    /// Always as it is before the change.
    pub state: &'a State,
    pub config: &'a Config,
    /// The change is a reload, so `config` can differ from the current one.
    pub is_reloaded: bool,
    proposal: Option<&'a Proposal>,
}

impl<'a> View<'a> {
    pub const fn current(state: &'a State, config: &'a Config) -> View<'a> {
        View { state, config, is_reloaded: false, proposal: None }
    }

    pub const fn with(self, proposal: &'a Proposal) -> View<'a> {
        View { proposal: Some(proposal), ..self }
    }

    /// The view after a reload of `config`.
    pub const fn reloaded(self, config: &'a Config) -> View<'a> {
        View { config, is_reloaded: true, ..self }
    }

    /// See [`Batch::is_declarative`].
    pub fn is_declarative(self) -> bool {
        self.proposal.is_some_and(|proposal| proposal.is_declarative)
    }

    /// Whether the proposal writes or deletes this object.
    pub fn changes<T: Kind>(self, name: &[&str]) -> bool {
        let name = Vec::from_iter(name.iter().map(|part| (*part).to_owned()));
        self.proposal.is_some_and(|proposal| proposal.keys.contains(&key_of(T::KIND, &name)))
    }

    pub fn get<T: Kind + 'a>(self, name: &[&str]) -> Option<&'a T> {
        let state = match self.proposal {
            Some(proposal) if self.changes::<T>(name) => &proposal.written,
            Some(_) | None => self.state,
        };
        state.get::<T>(name).map(|stored| &stored.value)
    }

    /// The objects of a tenant that the proposal writes.
    pub fn written<T: Kind + 'a>(self, tenant: &'a str) -> impl Iterator<Item = &'a T> {
        let stored = self.proposal.into_iter().flat_map(|proposal| proposal.written.of_tenant::<T>(tenant));
        stored.map(|stored| &stored.value)
    }

    pub fn plan_name_of(self, tenant: &str) -> Option<&'a str> {
        self.get::<AssignmentObject>(&[tenant]).map(|assignment| assignment.plan.as_str())
    }

    pub fn plan_of(self, tenant: &str) -> Option<&'a PlanObject> {
        self.get(&[self.plan_name_of(tenant)?])
    }
}
