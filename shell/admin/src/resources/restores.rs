//! Closes a tenant on this node while it has the marker of an online restore, and opens it afterwards.

use crate::Admin;
use crate::changes::reconcile::{Cause, Resource};
use crate::objects::connectors::ConnectorObject;
use crate::objects::restores::RestoreObject;
use crate::state::Kind;
use mast_base::model::erasure::ErasureObject;
use mast_base::model::problem::Problem;
use std::sync::Arc;

impl Resource for RestoreObject {
    async fn reconcile(admin: &Arc<Admin>, _: Cause<'_>) -> Result<(), Problem> {
        for name in RestoreObject::table(&admin.state()).keys().flatten() {
            admin.control.close_for_restore(name);
        }
        // An edge takes the restored sessions over now.
        admin.apply_tenant_policies().await?;
        let mut has_opened = false;
        for name in admin.control.closed_for_restore() {
            // The lock keeps another restore's marker from arriving in between.
            let state = admin.state();
            if !state.is_being_restored(&name) {
                admin.control.open_after_restore(&name);
                has_opened = true;
            }
        }
        if has_opened {
            // These kinds skip a closed tenant.
            ErasureObject::reconcile(admin, Cause::Remote(&[])).await?;
            ConnectorObject::reconcile(admin, Cause::Remote(&[])).await?;
        }
        Ok(())
    }
}
