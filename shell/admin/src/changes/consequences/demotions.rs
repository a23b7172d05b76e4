//! The applications that a change turns into devices, whose queues have lower limits.

use super::view::View;
use crate::objects::kinds::UserObject;
use mast_base::model::client_type::ClientType;
use mast_core::admin_request::SessionInfo;
use mast_core::authz::glob_matches;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Demotion {
    /// The new types of users. Without one, `listed` decides.
    users: BTreeMap<String, Option<ClientType>>,
    /// The patterns of `offline.application_clients` after the change.
    listed: Vec<String>,
    /// Those that the change removes.
    unlisted: Vec<String>,
}

impl Demotion {
    /// `None` if no client of the tenant can become a device.
    pub fn of(before: View<'_>, after: View<'_>, tenant: &str) -> Option<Demotion> {
        let mut users = BTreeMap::new();
        for new in after.written::<UserObject>(tenant) {
            let old = before.get::<UserObject>(&[tenant, &new.name]);
            if new.client_type != Some(ClientType::Application)
                && old.is_some_and(|old| old.client_type != new.client_type)
            {
                users.insert(new.name.clone(), new.client_type);
            }
        }
        let listed = &after.config.offline.application_clients;
        let mut unlisted = before.config.offline.application_clients.clone();
        unlisted.retain(|pattern| !listed.contains(pattern));
        (!users.is_empty() || !unlisted.is_empty()).then(|| Demotion {
            users,
            listed: listed.clone(),
            unlisted,
        })
    }

    /// Whether this application becomes a device.
    pub fn covers(&self, session: &SessionInfo) -> bool {
        let is_in =
            |patterns: &[String]| patterns.iter().any(|pattern| glob_matches(pattern, &session.client));
        match session.user.as_deref().and_then(|user| self.users.get(user)) {
            Some(Some(client_type)) => *client_type == ClientType::Device,
            Some(None) => !is_in(&self.listed),
            None => is_in(&self.unlisted) && !is_in(&self.listed),
        }
    }
}
