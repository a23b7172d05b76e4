//! The parsed shared connectors of a node, each with its pool of connections.

use crate::Admin;
use crate::objects::shared_connectors::SharedConnectorObject;
use crate::state::Kind;
use mast_config::Config;
use mast_config::connector::SharedConnector;
use mast_config::selector::Selector;
use mast_connector::{Pool, Reach};
use mast_core::identity::ConnectorOwner;
use std::collections::BTreeMap;
use std::sync::Arc;

pub struct Definition {
    selector: Selector,
    /// `None` if the configuration file defines it.
    revision: Option<u64>,
    pool: Arc<Pool>,
}

impl Definition {
    pub const fn selector(&self) -> &Selector {
        &self.selector
    }

    /// `None` if the configuration file defines it.
    pub const fn revision(&self) -> Option<u64> {
        self.revision
    }

    /// Has the connector's settings, and the state of its connections on this node.
    pub const fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }
}

#[derive(Default)]
pub(super) struct Definitions {
    all: BTreeMap<String, Arc<Definition>>,
    /// What they were built from.
    config: Option<Arc<Config>>,
    revisions: Vec<u64>,
}

impl Definitions {
    pub const fn all(&self) -> &BTreeMap<String, Arc<Definition>> {
        &self.all
    }

    /// Follows the configuration and the stored objects. Returns whether either has changed.
    pub fn refresh(&mut self, admin: &Admin, config: &Arc<Config>) -> bool {
        let state = admin.state();
        let table = SharedConnectorObject::table(&state);
        let revisions = Vec::from_iter(table.values().map(|stored| stored.revision));
        if self.config.as_ref().is_some_and(|own| Arc::ptr_eq(own, config)) && self.revisions == revisions {
            return false;
        }
        let stored = Vec::from_iter(table.values().filter(|stored| stored.value.is_of_api()).cloned());
        let of_file = &config.shared_connectors;
        let mut parsed = Vec::new();
        for (name, shared) in of_file {
            let mut shared = shared.clone();
            if let Some(definition) = state.file_definition(config, name) {
                definition.selection.apply_to(&mut shared);
            }
            parsed.push((name.clone(), shared, None));
        }
        drop(state);
        for stored in stored.iter().filter(|stored| !of_file.contains_key(stored.value.connector_name())) {
            let name = stored.value.connector_name();
            match stored.value.parse() {
                Ok(shared) => parsed.push((name.to_owned(), shared, Some(stored.revision))),
                Err(error) => {
                    mast_base::error!(connector = name, %error, "invalid shared connector; it does not run")
                }
            }
        }
        let mut all = BTreeMap::new();
        for (name, shared, revision) in parsed {
            let former = self.all.get(&name).map(Arc::as_ref);
            all.insert(name, Arc::new(define(admin, config, shared, revision, former)));
        }
        *self = Definitions { all, config: Some(Arc::clone(config)), revisions };
        true
    }
}

/// A change of only the selector keeps the pool, so that the other tenants are not interrupted.
fn define(
    admin: &Admin,
    config: &Config,
    SharedConnector { selector, mut connector }: SharedConnector,
    revision: Option<u64>,
    former: Option<&Definition>,
) -> Definition {
    connector.unify_numbers();
    let owner = if revision.is_some() { ConnectorOwner::Operator } else { ConnectorOwner::File };
    let target = super::super::target(config, connector, Reach::Anywhere, owner);
    let pool = match former {
        Some(former) if **former.pool.target() == target => Arc::clone(&former.pool),
        Some(_) | None => Pool::new(target, admin.connectors.resources(admin), admin.clock),
    };
    Definition { selector, revision, pool }
}
