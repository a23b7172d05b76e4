//! Runs a shared connector as one ordinary connector in each of its tenants. Only their connections are shared.
//!
//! [`membership`](crate::resources::membership) stores which tenants those are, and this module starts and stops what is stored.

mod definitions;
pub(super) mod leaving;

pub use definitions::Definition;

use super::apply_shard_inputs;
use crate::Admin;
use crate::changes::reconcile::{Cause, Resource};
use crate::objects::connector_name::ConnectorName;
use crate::objects::shared_connectors::{MemberObject, Selection, SharedConnectorObject};
use crate::resources::membership::definitions::checksum;
use crate::state::{Kind, State};
use mast_base::model::problem::Problem;
use mast_base::sync::lock;
use mast_config::Config;
use mast_config::connector::shared::{marked_name, unmarked_name};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

/// A node's state for shared connectors.
#[derive(Default)]
pub struct Shared {
    /// It is held from reading the stored objects until they are applied, because a reload does not take the change lock.
    definitions: Mutex<definitions::Definitions>,
}

/// Whether this edge has yet to store a changed connector of its file that selects the tenant.
fn is_about_to_be_selected(state: &State, config: &Config, tenant: &str) -> bool {
    config.shared_connectors.iter().any(|(name, own)| {
        state.file_definition(config, name).is_some_and(|stored| {
            stored.selection.selector != own.selector
                && own.selector.selects(tenant, state.plan_name_of(tenant))
                && !stored.versions.has(&config.node_name, checksum(&Selection::of(own)))
        })
    })
}

impl Admin {
    /// The shared connectors that this node runs, by name without its mark.
    pub fn shared_connectors(&self) -> BTreeMap<String, Arc<Definition>> {
        lock(&self.connectors.shared.definitions).all().clone()
    }

    /// Whether a shared connector that selects the tenant could miss its messages.
    pub(crate) fn lacks_shared_connector(&self, state: &State, config: &Config, tenant: &str) -> bool {
        let mut connectors = state.connector_selectors(config);
        connectors.any(|(name, _)| state.membership(config, tenant, name).is_missing())
            || is_about_to_be_selected(state, config, tenant)
    }

    /// Refuses the clients of the tenants that a new configuration adds, until its shared connectors have subscribed.
    pub fn hold_added_tenants(&self, config: &Config) {
        for tenant in &config.tenants {
            let state = self.state();
            let must_wait =
                self.lacks_shared_connector(&state, config, tenant) || state.lacks_service_group(tenant);
            drop(state);
            if must_wait {
                self.control.hold_unless_open(tenant);
            }
        }
    }
}

/// Starts and stops the shared connectors of these tenants, or of all.
pub(crate) async fn apply(
    admin: &Arc<Admin>,
    tenants: Option<&BTreeSet<String>>,
    claim: bool,
) -> Result<(), Problem> {
    let changed = {
        let mut definitions = lock(&admin.connectors.shared.definitions);
        let config = admin.control.config();
        // A changed definition concerns all its tenants.
        let tenants = if definitions.refresh(admin, &config) { None } else { tenants };
        let state = admin.state();
        let members: Vec<_> = match tenants {
            Some(tenants) => {
                tenants.iter().flat_map(|tenant| state.of_tenant::<MemberObject>(tenant)).collect()
            }
            None => MemberObject::table(&state).values().collect(),
        };
        let mut wanted = BTreeMap::new();
        for member in members.into_iter().map(|stored| &stored.value) {
            if let Some(definition) = definitions.all().get(&member.connector)
                && state.membership(&config, &member.tenant, &member.connector).runs()
            {
                let name = ConnectorName::new(&member.tenant, &marked_name(&member.connector));
                let target =
                    definition.pool().target_of(&member.tenant, member.joined, member.phase.is_leaving());
                wanted.insert(name, target);
            }
        }
        drop(state);
        let is_shared = |name: &ConnectorName| unmarked_name(&name.name).is_some();
        admin.connectors.apply(admin, tenants, is_shared, wanted, claim)
    };
    apply_shard_inputs(admin, changed).await
}

impl Resource for SharedConnectorObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        match cause {
            Cause::TenantDeleted(_) => return Ok(()),
            Cause::Startup => {
                let config = admin.control.config();
                for tenant in admin.control.tenant_names() {
                    let must_wait = admin.lacks_shared_connector(&admin.state(), &config, &tenant);
                    if must_wait {
                        admin.control.acceptor().authenticator.hold_tenant(&tenant);
                    }
                }
            }
            Cause::Ready | Cause::Reload | Cause::Local(_) | Cause::Remote(_) => {}
        }
        apply(admin, None, !matches!(cause, Cause::Remote(_))).await?;
        let is_of_file = |name: &Vec<String>| {
            name.iter().any(|name| admin.control.config().shared_connectors.contains_key(name))
        };
        // No request takes the steps that follow from a file.
        let has_stored_file =
            matches!(cause, Cause::Local(_)) && cause.changed::<Self>().iter().any(is_of_file);
        if cause == Cause::Reload || has_stored_file {
            admin.memberships.request_pass();
        }
        Ok(())
    }
}

impl Resource for MemberObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        let tenants = cause.changed::<Self>().into_iter().filter_map(|name| name.into_iter().next());
        let tenants = BTreeSet::from_iter(tenants);
        if tenants.is_empty() {
            return Ok(());
        }
        let has_gaps = |tenant: &String| {
            admin.state().of_tenant::<Self>(tenant).any(|stored| !stored.value.gaps.is_empty())
        };
        if tenants.iter().any(has_gaps) {
            admin.apply_tenant_policies().await?;
        }
        // The edge that stores a membership starts it, so that its request can wait for the subscriptions.
        apply(admin, Some(&tenants), matches!(cause, Cause::Local(_))).await
    }
}
