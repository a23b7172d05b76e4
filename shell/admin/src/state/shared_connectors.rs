//! Looks up shared connectors and their tenants. A connector of the configuration file hides a stored one of its name.

use super::{Kind, State};
use crate::objects::shared_connectors::{FileDefinition, MemberObject, SharedConnectorObject};
use mast_config::selector::Selector;
use mast_config::{Config, Role};
use mast_jobs::membership::{Choice, Membership, Work};

impl State {
    /// What replaces the selection in this node's file. A single node may have one from a cluster's backup, and ignores it.
    pub(crate) fn file_definition(&self, config: &Config, connector: &str) -> Option<&FileDefinition> {
        if config.cluster.role == Role::AllInOne {
            return None;
        }
        self.get::<SharedConnectorObject>(&[connector])?.value.file_definition()
    }

    /// The selector that applies to a connector of the configuration file.
    fn file_selector<'a>(&'a self, config: &Config, connector: &str, own: &'a Selector) -> &'a Selector {
        self.file_definition(config, connector).map_or(own, |stored| &stored.selection.selector)
    }

    /// The name and selector of each shared connector that is not being deleted.
    pub fn connector_selectors<'a>(
        &'a self,
        config: &'a Config,
    ) -> impl Iterator<Item = (&'a str, &'a Selector)> {
        let of_file = &config.shared_connectors;
        let stored = SharedConnectorObject::table(self).values().map(|stored| &stored.value);
        let stored =
            stored.filter(|object| object.is_of_api() && !of_file.contains_key(object.connector_name()));
        let stored = stored.map(|object| (object.connector_name(), object.selector()));
        of_file
            .iter()
            .map(|(name, shared)| (name.as_str(), self.file_selector(config, name, &shared.selector)))
            .chain(stored)
    }

    /// The members of a shared connector. It visits those of all.
    pub fn members_of<'a>(&'a self, connector: &'a str) -> impl Iterator<Item = &'a MemberObject> {
        let all = MemberObject::table(self).values().map(|stored| &stored.value);
        all.filter(move |member| member.connector == connector)
    }

    /// Its `work` is pending, because only the node that runs the connector knows that.
    pub(crate) fn membership(&self, config: &Config, tenant: &str, connector: &str) -> Membership {
        let choose = |selector: &Selector| {
            if selector.selects(tenant, self.plan_name_of(tenant)) {
                Choice::Selected
            } else {
                Choice::Excluded
            }
        };
        let stored = self.get::<SharedConnectorObject>(&[connector]).map(|stored| &stored.value);
        let choice = match (config.shared_connectors.get(connector), stored) {
            // The sessions of a deleted connector end even if the file has since defined one of its name.
            (_, Some(stored)) if stored.is_deleted() => Choice::Deleted,
            (Some(of_file), _) => choose(self.file_selector(config, connector, &of_file.selector)),
            (None, Some(stored)) if stored.is_of_api() => choose(stored.selector()),
            (None, Some(_) | None) => Choice::Unknown,
        };
        let phase = self.get::<MemberObject>(&[tenant, connector]).map(|stored| stored.value.phase);
        Membership { choice, phase, work: Work::Pending }
    }
}
