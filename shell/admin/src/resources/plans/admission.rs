//! Refuses the clients of a new tenant until its plan is in place on this node, and its shared connectors have subscribed.
//!
//! Each node decides for itself, from the stored objects. A running node never holds a tenant again once it has admitted it, so
//! a later change of its plan refuses no client.

use super::copies::Missing;
use crate::Admin;
use crate::objects::plans::PlanObject;
use crate::resources::connectors::shared;
use crate::resources::declared::apply_streams_of;
use crate::state::State;
use mast_base::model::problem::Problem;
use mast_base::model::records::TenantObject;
use mast_core::ids::TenantId;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Admin {
    /// Whether this node still refuses a new tenant's clients.
    pub fn is_starting(&self, tenant: &str) -> bool {
        self.control.acceptor().authenticator.is_held(tenant)
    }

    /// Starts serving stored tenants. Those with a plan, a shared connector or a service admit no client before [`Admin::admit_ready_tenants`].
    pub fn open_new_tenants(&self, names: &[&str]) {
        for name in names {
            let must_wait = {
                let state = self.state();
                state.plan_name_of(name).is_some()
                    || state.lacks_service_group(name)
                    || self.lacks_shared_connector(&state, &self.control.config(), name)
            };
            if must_wait {
                self.control.hold_unless_open(name);
            }
        }
        self.control.open_tenants(names);
    }

    /// Whether this node has all that a tenant's plan declares.
    pub(super) fn is_complete(&self, state: &State, tenant: &str) -> bool {
        if state.plan_name_of(tenant).is_none() {
            return true;
        }
        let Some(plan) = state.plan_of(tenant) else { return false };
        !state.awaits_groups(tenant) && Missing::find(state, &self.control.config(), plan, tenant).is_empty()
    }

    /// The held tenants that can be admitted. One that has no ID was deleted.
    fn ready_tenants(&self) -> Vec<(String, Option<TenantId>)> {
        let mut ready = Vec::new();
        for tenant in self.control.acceptor().authenticator.held_tenants() {
            let state = self.state();
            let id = self.control.tenant(&tenant);
            let is_ready = if id.is_some() {
                self.is_complete(&state, &tenant)
                    && !state.lacks_service_group(&tenant)
                    && !self.lacks_shared_connector(&state, &self.control.config(), &tenant)
            } else {
                let stored = state.get::<TenantObject>(&[&tenant]);
                state.plan_name_of(&tenant).is_none() && stored.is_none_or(|stored| stored.value.ending)
            };
            if is_ready {
                ready.push((tenant, id));
            }
        }
        ready
    }

    /// Applies the plans of the held tenants that are complete, and then admits their clients. It applies them itself, because
    /// the state can be ahead of the changes that have been reconciled. Call it only with the change lock.
    pub async fn admit_ready_tenants(self: &Arc<Admin>) -> Result<(), Problem> {
        let ready = self.ready_tenants();
        if ready.is_empty() {
            return Ok(());
        }
        let tenants = Vec::from_iter(ready.iter().map(|(tenant, _)| tenant.clone()));
        if self.apply_plans_of(&tenants) {
            self.apply_tenant_policies().await?;
        }
        shared::apply(self, Some(&BTreeSet::from_iter(tenants)), false).await?;
        self.settle().await?;
        for (tenant, id) in ready {
            if self.control.tenant(&tenant) == id {
                self.control.acceptor().authenticator.admit_tenant(&tenant);
            }
        }
        Ok(())
    }

    /// Skips the steps that visit other tenants, unless a plan needs them. Returns whether the shard options are affected.
    fn apply_plans_of(&self, tenants: &[String]) -> bool {
        let state = self.state();
        self.control.follow_plans(&state, tenants);
        let plans = Vec::from_iter(tenants.iter().filter_map(|tenant| state.plan_of(tenant)));
        let has_shares = plans.iter().copied().any(PlanObject::has_share_limits);
        let has_options =
            plans.iter().any(|plan| plan.switches().next().is_some() || plan.has_declarations());
        let has_streams = plans.iter().any(|plan| !plan.streams.is_empty());
        drop(state);
        if has_shares {
            self.apply_share_limits();
        }
        if has_streams {
            tenants.iter().for_each(|tenant| apply_streams_of(self, tenant));
        }
        self.control.update_shards();
        has_options
    }
}
