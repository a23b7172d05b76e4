//! The connectors of the configuration file and of the API.

mod activation;
pub mod dead_letters;
mod identity;
mod metrics;
mod own_tenant;
mod owner;
pub mod rewind;
pub mod shared;
mod side_queue;
mod task;

pub use activation::{ActivationError, activate};
pub use identity::naming_of_stopped_node;
pub(crate) use identity::portable_naming;
pub use owner::{Connectors, supervise};
pub use task::{backlog, client_id, discard_session, oldest_in_backlog, session_backlog};

use crate::Admin;
use crate::changes::reconcile::{Cause, Resource};
use crate::node::control::Control;
use crate::node::internal_client::connector_identity;
use crate::node::shard_config::ConnectorNeeds;
use crate::objects::connector_name::ConnectorName;
use crate::objects::connectors::ConnectorObject;
use mast_base::model::problem::Problem;
use mast_config::connector::Connector;
use mast_config::connector::shared::unmarked_name;
use mast_config::destinations::Destination;
use mast_config::given::{self};
use mast_config::{Config, ConfigErrors};
use mast_connector::{Reach, Target};
use mast_core::authz::Principal;
use mast_core::identity::{ClientType, ConnectorOwner, Identity, SERVICE_CONNECTOR_PREFIX};
use mast_core::ids::TenantId;
use mast_runtime::backup::file::ConnectorNaming;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl ConnectorObject {
    /// Whose permissions it has. An approved connector without a stored lock counts as the operator's, because an earlier
    /// release could store none. A tenant's change stores that it is unlocked.
    pub fn owner(&self) -> ConnectorOwner {
        if self.locked.unwrap_or(self.trusted) { ConnectorOwner::Operator } else { ConnectorOwner::Tenant }
    }

    pub fn target(&self, control: &Control) -> Result<Target, ConfigErrors> {
        let config = control.config();
        let mut connector = given::connector(&self.tenant, &self.name, self.settings.expose())?;
        if self.unifies_numbers {
            connector.unify_numbers();
        }
        let allowed = config.connector_limits.allow.iter().filter_map(|text| Destination::parse(text));
        Ok(named_target(
            &config,
            identity::naming(control),
            connector,
            if self.trusted { Reach::Anywhere } else { Reach::Only(allowed.collect()) },
            self.owner(),
        ))
    }
}

/// The target of a shared connector. It keeps no session there, so its identity need not follow the data into a cluster.
fn target(config: &Config, connector: Connector, reach: Reach, owner: ConnectorOwner) -> Target {
    named_target(config, identity::own_naming(config), connector, reach, owner)
}

fn named_target(
    config: &Config,
    naming: ConnectorNaming,
    connector: Connector,
    reach: Reach,
    owner: ConnectorOwner,
) -> Target {
    let Connector { tenant, name, .. } = &connector;
    let ConnectorNaming { origin, default_tenant } = naming;
    let identity = if connector.is_shared || default_tenant.as_ref() == Some(tenant) {
        format!("{origin}.{name}")
    } else {
        format!("{origin}.{tenant}.{name}")
    };
    Target {
        tenant: tenant.clone(),
        connector: Arc::new(connector),
        reach,
        owner,
        identity,
        cluster: config.cluster.name.clone(),
        member: None,
    }
}

/// Begins the default identity of every connector at its target.
pub fn identity_prefix(control: &Control) -> String {
    format!("{}.", identity::naming(control).origin)
}

/// The tenants' own connectors. The file's take precedence over stored ones of the same name.
fn wanted(admin: &Admin) -> BTreeMap<ConnectorName, Target> {
    let (config, mut all) = (admin.control.config(), BTreeMap::new());
    for object in admin.state().connectors.values().map(|stored| &stored.value) {
        match object.target(&admin.control) {
            Ok(target) => drop(all.insert(ConnectorName::new(&object.tenant, &object.name), target)),
            Err(error) => {
                mast_base::error!(tenant = object.tenant, connector = object.name, %error, "invalid stored connector; it does not run")
            }
        }
    }
    for connector in &config.connectors {
        all.insert(
            ConnectorName::new(&connector.tenant, &connector.name),
            named_target(
                &config,
                identity::naming(&admin.control),
                connector.clone(),
                Reach::Anywhere,
                ConnectorOwner::File,
            ),
        );
    }
    all
}

fn needs_of(admin: &Admin, tenant: &str) -> ConnectorNeeds {
    let mut needs = ConnectorNeeds::default();
    for target in admin.connectors.targets_of(tenant) {
        let connector = &target.connector;
        needs.client_events |= connector.events;
        if connector.keys.keep_qos0 && !task::is_leaving(&target) {
            // The default must not fill the queues of devices.
            let filters = if connector.is_set("keep_qos0") {
                &mut needs.queued_qos0_filters
            } else {
                &mut needs.qos0_filters
            };
            filters.extend(connector.routes.local_filters().map(|filter| filter.to_owned()));
        }
    }
    needs
}

/// Tells the shards which client events and QoS 0 messages the connectors of these tenants need stored.
async fn apply_shard_inputs(admin: &Admin, tenants: BTreeSet<String>) -> Result<(), Problem> {
    let mut has_changed = false;
    for tenant in &tenants {
        has_changed |= admin.shard_config.set_connector_needs(tenant, || needs_of(admin, tenant));
    }
    if has_changed { admin.apply_tenant_policies().await } else { Ok(()) }
}

impl Resource for ConnectorObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        let is_own = |name: &ConnectorName| unmarked_name(&name.name).is_none();
        // The edge that took the request starts a new connector, so that the request can wait for its subscriptions.
        let claim = !matches!(cause, Cause::Remote(_));
        let changed = admin.connectors.apply(admin, None, is_own, wanted(admin), claim);
        apply_shard_inputs(admin, changed).await?;
        // A reload can change the other options, and give a connector's tenant its ID.
        admin.apply_tenant_policies().await
    }
}

/// The identity of a session of the connector with this name.
fn session_identity(admin: &Admin, tenant: TenantId, name: &str, client_type: ClientType) -> Identity {
    if name.starts_with(SERVICE_CONNECTOR_PREFIX) {
        return connector_identity(tenant, client_type, ConnectorOwner::Operator);
    }
    let registry = admin.control.registry();
    let tenant_name = registry.name(tenant).unwrap_or_default();
    let found = admin.connectors.target(&ConnectorName::new(tenant_name, name));
    connector_identity(tenant, client_type, found.map_or(ConnectorOwner::Tenant, |target| target.owner))
}

/// The permissions of a connector's session.
pub fn permissions(admin: &Admin, tenant: TenantId, name: &str) -> Option<Principal> {
    admin
        .control
        .permissions_of(&session_identity(admin, tenant, name, ClientType::Application), &client_id(name))
}
