//! Applies the tenant switches, which reach the shards in the tenants' policies.

use crate::Admin;
use crate::changes::reconcile::{Cause, Resource};
use mast_base::model::problem::Problem;
use mast_base::model::switches::*;
use std::sync::Arc;

macro_rules! reconcile_switches {
    ($($switch:ident { object: $object:ident, $($columns:tt)* })*) => {
        $(impl Resource for $object {
            async fn reconcile(admin: &Arc<Admin>, _: Cause<'_>) -> Result<(), Problem> {
                admin.apply_tenant_policies().await
            }
        })*
    };
}

mast_base::with_switches!(reconcile_switches);
