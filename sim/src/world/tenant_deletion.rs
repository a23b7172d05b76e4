//! Deletes a tenant from a single node: drives the broker's [`Deletion`] on the real shards and the model store.

use super::World;
use super::event::Event;
use super::store::ShardInput;
use mast_core::admin_request::AdminResponse;
use mast_core::ids::TenantId;
use mast_core::shard::input::Input;
use mast_core::tenant::registry::Registry;
use mast_jobs::tenant_deletion::{Action, Deletion, Outcome, Store};

impl World {
    /// The tenants whose clients are accepted.
    pub(super) fn served(&self) -> Registry {
        self.deletions.keys().fold(self.registry.clone(), |all, t| all.without(TenantId(u32::from(*t))))
    }

    /// The tenants that the node knows when it starts.
    pub(super) fn known(&self) -> Registry {
        self.deleted_tenants().fold(self.registry.clone(), |all, t| all.without(TenantId(u32::from(t))))
    }

    fn deleted_tenants(&self) -> impl Iterator<Item = u8> {
        self.deletions.iter().filter(|(_, deletion)| deletion.is_none()).map(|(tenant, _)| *tenant)
    }

    /// Whether a tenant's clients are accepted.
    pub(super) fn is_served(&self, tenant: u8) -> bool {
        !self.deletions.contains_key(&tenant)
    }

    /// Starts deleting a tenant. Only tenants of raw clients are deleted, because the oracles expect nothing of them.
    pub(super) fn delete_tenant(&mut self, tenant: u8) {
        if self.has_raw_client(tenant) && !self.deletions.contains_key(&tenant) {
            self.start_deletion(tenant);
        }
    }

    /// Restarts the unfinished deletions after a crash.
    pub(super) fn restart_deletions(&mut self) {
        let unfinished = self.deletions.iter().filter(|(_, deletion)| deletion.is_some());
        for tenant in Vec::from_iter(unfinished.map(|(tenant, _)| *tenant)) {
            self.marks.hit("a crash interrupted a tenant deletion");
            self.start_deletion(tenant);
        }
    }

    fn start_deletion(&mut self, tenant: u8) {
        let deletion =
            Deletion::new(Some(TenantId(tenant.into())), self.scenario.topology.shards, Store::Node);
        self.deletions.insert(tenant, Some(deletion));
        self.reconfigure();
        self.continue_deletion(tenant);
    }

    /// Performs the deletion's next action.
    pub(super) fn continue_deletion(&mut self, tenant: u8) {
        let Some(Some(deletion)) = self.deletions.get_mut(&tenant) else { return };
        if self.nodes[0].is_none() {
            return;
        }
        let outcome = match deletion.next_action() {
            Some(Action::QueryShard(shard, request)) => {
                let input = Input::AdminRequest { token: u64::from(tenant), request };
                return self.send_input(ShardInput { shard: shard.0, input });
            }
            Some(Action::RemoveKeys) => {
                self.store.remove_keys_of(&format!("tenant{tenant}"));
                Outcome::Remaining(0)
            }
            Some(Action::RemoveRecords { .. }) => {
                deletion.release();
                Outcome::Done
            }
            // This world has no admin layer, and erases only in other tenants.
            Some(Action::SaveUsage | Action::ClearAlarms) => Outcome::Done,
            Some(Action::TrimLog(_) | Action::CountErasures) => Outcome::Remaining(0),
            Some(action) => unreachable!("a single node with loaded tenants does not need {action:?}"),
            None => {
                self.deletions.insert(tenant, None);
                self.marks.hit("a tenant was deleted");
                return self.check_deleted_tenants_are_empty();
            }
        };
        self.report_to_deletion(tenant, outcome);
    }

    /// Advances a deletion when a shard responds. The token is the tenant's number.
    pub(super) fn deletion_step_done(&mut self, token: u64, response: AdminResponse) {
        if !matches!(response, AdminResponse::Left { .. } | AdminResponse::Done | AdminResponse::Failed(_)) {
            return self.fail("tenant deletion", &format!("a shard responded with {response:?}"));
        }
        self.report_to_deletion(token as u8, Outcome::Shard(response));
    }

    fn report_to_deletion(&mut self, tenant: u8, outcome: Outcome) {
        let Some(Some(deletion)) = self.deletions.get_mut(&tenant) else { return };
        let pause = deletion.handle(outcome);
        if pause.is_zero() {
            return self.continue_deletion(tenant);
        }
        let life = self.life_of(0);
        self.schedule(self.now + pause.as_micros() as u64, Event::ContinueDeletion { life, tenant });
    }

    /// Checks that the store has nothing left of deleted tenants, so that a new tenant with the same name would start empty.
    pub(super) fn check_deleted_tenants_are_empty(&mut self) {
        for tenant in Vec::from_iter(self.deleted_tenants()) {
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
