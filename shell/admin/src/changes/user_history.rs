//! Records where users have existed, so that deleting the last one does not open anonymous access again.

use super::batch::Batch;
use crate::Admin;
use mast_base::model::problem::Problem;
use mast_base::model::records::{MarkObject, Object, UserObject, parts_of};
use mast_net::auth::anonymous::UserHistory;
use std::collections::BTreeSet;

impl Admin {
    /// The tenants to which a listener can assign anonymous clients. They bound the record.
    fn anonymous_tenants(&self) -> BTreeSet<String> {
        let (config, state) = (self.control.config(), self.state());
        let of_file = config.listeners.iter().filter(|l| l.allow_anonymous).map(|l| &l.tenant);
        let of_api = state.listeners.values().filter(|l| l.value.allow_anonymous).map(|l| &l.value.tenant);
        of_file.chain(of_api).flatten().chain(&config.default_tenant).cloned().collect()
    }

    /// The recorded history, and the present users. Those of earlier releases are not recorded yet.
    pub(crate) fn user_history(&self) -> UserHistory {
        let mut tenants = self.anonymous_tenants();
        let state = self.state();
        tenants.retain(|tenant| state.of_tenant::<UserObject>(tenant).next().is_some());
        let mark = state.mark();
        tenants.extend(mark.tenants_with_users);
        UserHistory { anywhere: mark.had_users || !state.users.is_empty(), tenants }
    }

    /// Adds the tenants of the users that a batch writes or deletes to the record, in the same commit.
    pub(super) fn record_user_history(&self, batch: &mut Batch) -> Result<(), Problem> {
        let objects = batch.entries.iter().filter_map(|entry| parts_of(&entry.key));
        let users = objects.filter(|(kind, _)| *kind == UserObject::KIND);
        let tenants = BTreeSet::from_iter(users.filter_map(|(_, name)| name.into_iter().next()));
        if tenants.is_empty() {
            return Ok(());
        }
        let mark = self.state().get::<MarkObject>(&[]).map(|stored| stored.value.clone());
        let Some(mut mark) = mark else { return Ok(()) };
        let mut is_new = !std::mem::replace(&mut mark.had_users, true);
        for tenant in self.anonymous_tenants().intersection(&tenants) {
            is_new |= mark.tenants_with_users.insert(tenant.clone());
        }
        if is_new { batch.put_unaudited(mark) } else { Ok(()) }
    }
}
