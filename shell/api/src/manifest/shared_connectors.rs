//! Shared connectors as resources. They are the `[connector.NAME]` tables of the broker's file.

use super::declarable::{Change, Declarable, Mistakes, Wanted};
use super::format::{Resource, Spec};
use super::services::{masked_where_kept, normal, replacing};
use crate::connectors::shared;
use crate::wire::{Caller, Names};
use mast_admin::Admin;
use mast_admin::objects::shared_connectors::SharedConnectorObject;
use mast_base::model::problem::Problem;
use mast_config::given;

impl Declarable for SharedConnectorObject {
    const GLOBAL_ONLY: bool = true;

    fn spec(&self) -> Spec {
        normal(self.settings().expose())
    }

    async fn build(wanted: &Wanted<'_>, former: Option<&Self>) -> Result<Self, Mistakes> {
        let name = wanted.name();
        given::shared_connector(&name, &normal(&wanted.spec))
            .map_err(|errors| Mistakes::of_settings(errors, &format!("connector.{name}.")))?;
        let settings = replacing(masked_where_kept(wanted), former.map(Self::settings));
        let object = shared::prepare(wanted.caller, &name, settings, false)?;
        // The sender of a dry run may be about to create the plans.
        if !wanted.dry_run {
            shared::check_plans(&wanted.caller.admin, &object)?;
        }
        Ok(object)
    }

    fn find(admin: &Admin, resource: &Resource) -> Option<Self> {
        let stored = admin.state().get::<Self>(&[resource.name.as_str()]).map(|stored| stored.value.clone());
        stored.filter(Self::is_of_api)
    }

    fn is_exported(&self, admin: &Admin) -> bool {
        self.is_of_api() && !shared::is_of_file(admin, self.connector_name())
    }

    async fn store(caller: &Caller, changes: Vec<Change<Self>>) -> Result<(), Problem> {
        for Change { former, object } in changes {
            let settings = replacing(object.settings().expose().clone(), former.as_ref().map(Self::settings));
            shared::write(caller.duplicate(), object.connector_name(), settings, false).await?;
        }
        Ok(())
    }

    async fn delete(caller: &Caller, objects: Vec<Self>) -> Result<(), Problem> {
        for object in objects {
            shared::delete_shared_connector(caller.duplicate(), Names(object.connector_name().to_owned()))
                .await?;
        }
        Ok(())
    }
}

/// The warnings about the tenants of shared connectors that have been applied.
pub(super) fn warnings(admin: &Admin, resources: &[Resource]) -> Vec<String> {
    let mut warnings = Vec::new();
    for object in resources.iter().filter_map(|resource| SharedConnectorObject::find(admin, resource)) {
        let name = object.connector_name();
        let own = shared::selector_warnings(admin, name, object.selector());
        warnings.extend(own.into_iter().map(|warning| format!("shared connector {name}: {warning}")));
    }
    warnings
}
