//! Deletes a tenant from a running node, in the same order as the admin API. The node stops accepting the tenant's clients.
//! Each shard in turn removes the tenant's state until none is left, and a second pass repeats that. Then the shards forget
//! the tenant, and its remaining keys are removed from the store. After a crash, the deletion starts again.

use super::World;
use super::event::Event;
use super::store::ShardInput;
use mast_core::ask::{Answer, Ask};
use mast_core::ids::TenantId;
use mast_core::shard::input::Input;
use mast_core::tenant::registry::Registry;

/// The pause before a shard that has not finished is asked again.
const RETRY_DELAY_US: u64 = 50_000;
/// The number of passes over all shards.
const PASSES: u8 = 2;

/// The progress of a tenant deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeletionStep {
    /// This shard is removing the tenant's state.
    Sweep { pass: u8, shard: u16 },
    /// This shard is removing the tenant from its registry.
    Forget { shard: u16 },
    /// The deletion is complete.
    Complete,
}

impl World {
    /// The tenants whose clients are accepted.
    pub(super) fn served(&self) -> Registry {
        self.deletions.keys().fold(self.registry.clone(), |all, t| all.without(TenantId(u32::from(*t))))
    }

    /// The tenants that the node knows when it starts.
    pub(super) fn known(&self) -> Registry {
        let deleted = self.deletions.iter().filter(|(_, step)| **step == DeletionStep::Complete);
        deleted.fold(self.registry.clone(), |all, (t, _)| all.without(TenantId(u32::from(*t))))
    }

    /// Whether a tenant's clients are accepted.
    pub(super) fn is_served(&self, tenant: u8) -> bool {
        !self.deletions.contains_key(&tenant)
    }

    /// Starts deleting a tenant. Only tenants of raw clients are deleted, because the oracles expect nothing of them.
    pub(super) fn delete_tenant(&mut self, tenant: u8) {
        if !self.has_raw_client(tenant) || self.deletions.contains_key(&tenant) {
            return;
        }
        self.deletions.insert(tenant, DeletionStep::Sweep { pass: 0, shard: 0 });
        self.reconfigure();
        self.continue_deletion(tenant);
    }

    /// Restarts the unfinished deletions after a crash.
    pub(super) fn restart_deletions(&mut self) {
        let unfinished: Vec<u8> = self
            .deletions
            .iter()
            .filter(|(_, e)| **e != DeletionStep::Complete)
            .map(|(tenant, _)| *tenant)
            .collect();
        for tenant in unfinished {
            self.marks.hit("a crash interrupted a tenant deletion");
            self.deletions.insert(tenant, DeletionStep::Sweep { pass: 0, shard: 0 });
            self.reconfigure();
            self.continue_deletion(tenant);
        }
    }

    /// Sends the request for the deletion's current step.
    pub(super) fn continue_deletion(&mut self, tenant: u8) {
        if self.nodes[0].is_none() {
            return;
        }
        let id = TenantId(u32::from(tenant));
        let (shard, ask) = match self.deletions.get(&tenant) {
            Some(DeletionStep::Sweep { shard, .. }) => (*shard, Ask::EndTenant { tenant: id }),
            Some(DeletionStep::Forget { shard }) => (*shard, Ask::ForgetTenant { tenant: id }),
            Some(DeletionStep::Complete) | None => return,
        };
        self.send_input(ShardInput { shard, input: Input::Ask { token: u64::from(tenant), ask } });
    }

    /// Advances a deletion when a shard responds. The token is the tenant's number.
    pub(super) fn deletion_step_done(&mut self, token: u64, answer: &Answer) {
        let tenant = token as u8;
        let Some(step) = self.deletions.get(&tenant).copied() else { return };
        let shards = self.scenario.topology.shards;
        let next = match (step, answer) {
            (DeletionStep::Sweep { pass, shard }, Answer::Left { count: 0 }) if shard + 1 < shards => {
                DeletionStep::Sweep { pass, shard: shard + 1 }
            }
            (DeletionStep::Sweep { pass, .. }, Answer::Left { count: 0 }) if pass + 1 < PASSES => {
                DeletionStep::Sweep { pass: pass + 1, shard: 0 }
            }
            (DeletionStep::Sweep { .. }, Answer::Left { count: 0 }) => DeletionStep::Forget { shard: 0 },
            (DeletionStep::Sweep { .. }, Answer::Left { .. } | Answer::Failed(_)) => {
                let life = self.life_of(0);
                self.schedule(self.now + RETRY_DELAY_US, Event::ContinueDeletion { life, tenant });
                return;
            }
            (DeletionStep::Forget { shard }, Answer::Done) if shard + 1 < shards => {
                DeletionStep::Forget { shard: shard + 1 }
            }
            (DeletionStep::Forget { .. }, Answer::Done) => {
                self.store.remove_keys_of(&format!("tenant{tenant}"));
                DeletionStep::Complete
            }
            (step, answer) => {
                self.fail("tenant deletion", &format!("{step:?} was answered with {answer:?}"));
                return;
            }
        };
        self.deletions.insert(tenant, next);
        if next == DeletionStep::Complete {
            self.marks.hit("a tenant was deleted");
            self.check_deleted_tenants_are_empty();
        } else {
            self.continue_deletion(tenant);
        }
    }

    /// Checks that the store has nothing left of deleted tenants, so that a new tenant with the same name would start empty.
    pub(super) fn check_deleted_tenants_are_empty(&mut self) {
        for (tenant, step) in self.deletions.clone() {
            if step != DeletionStep::Complete {
                continue;
            }
            let id = TenantId(u32::from(tenant));
            let retained: Vec<&String> = self
                .store
                .state
                .retained
                .keys()
                .filter(|(of, _)| *of == id)
                .map(|(_, topic)| topic)
                .collect();
            if !retained.is_empty() {
                let how = format!("tenant {tenant} was deleted, but retained messages remain: {retained:?}");
                self.fail("tenant deletion", &how);
                return;
            }
            let name = format!("tenant{tenant}");
            let keys = self.store.state.keys.keys().filter_map(|key| key.split());
            let left: Vec<_> = keys.filter(|(_, of, _)| *of == name).map(|(space, ..)| space).collect();
            if !left.is_empty() {
                self.fail(
                    "tenant deletion",
                    &format!("tenant {tenant} was deleted, but keys remain: {left:?}"),
                );
                return;
            }
        }
    }
}
