//! The hazard of a reload that names a removed tenant again. If the name is meant for a new customer, the former one's credentials
//! reach it.

use super::Hazard;
use super::access::users_of;
use super::counting::Probe;
use super::view::View;
use crate::Admin;
use crate::node::removed_tenants::is_removed;
use crate::objects::kinds::{
    EnrollmentObject, IdentityObject, OperatorObject, TenantObject, TokenObject, UserObject,
};
use mast_base::model::consequences::Effect;
use mast_base::model::records::Object;
use mast_config::Config;

/// The kinds that give access to a tenant. Another edge's file stores none of them, so edges can add a new tenant one by one.
const CREDENTIALS: [&str; 5] =
    [UserObject::KIND, TokenObject::KIND, OperatorObject::KIND, IdentityObject::KIND, EnrollmentObject::KIND];

pub(super) fn hazards(admin: &Admin, config: &Config) -> Vec<Hazard> {
    let mut hazards = Vec::new();
    for tenant in config.tenants.iter().filter(|tenant| is_removed(admin, tenant)) {
        let state = admin.state();
        let catalog = admin.catalog();
        if CREDENTIALS.iter().any(|kind| catalog.count(kind, tenant) > 0) {
            hazards.push(Hazard {
                effect: Effect::Opens,
                tenant: tenant.clone(),
                object: TenantObject::KIND.to_owned(),
                cause: format!(
                    "it returns with its former users and tokens (for a new customer, first run `mast tenant delete {tenant}`)"
                ),
                probe: Probe::sessions(tenant),
                users: users_of(View::current(&state, config), &catalog, tenant),
            });
        }
    }
    hazards
}
