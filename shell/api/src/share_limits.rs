//! A tenant's weight and reservations, which the routes of `limits.rs` present like its other limits.

use super::limits::{Hits, LimitView, Source};
use mast_admin::Admin;
use mast_base::model::problem::Problem;
use mast_base::model::records::LimitObject;
use mast_config::share_limits::ShareLimit;
use mast_core::ids::TenantId;
use mast_core::tenant::limits::Limit;
use mast_core::tenant::memory::Footprint;

pub(super) fn view(admin: &Admin, tenant: &str, id: TenantId, limit: ShareLimit) -> LimitView {
    let revision = admin.state().get::<LimitObject>(&[tenant, limit.name()]).map(|stored| stored.revision);
    let source = match (admin.configured_share_limits(tenant).get(limit), revision) {
        (Some(_), _) => Source::File,
        (None, Some(_)) => Source::Api,
        (None, None) => Source::None,
    };
    let memory = || admin.control.memory().tenants().footprints().get(&id).map_or(0, Footprint::total);
    LimitView {
        name: limit.name().to_owned(),
        unit: limit.unit().name(),
        value: admin.share_limits_of(tenant).get(limit).filter(|value| *value != Limit::NONE),
        observe: false,
        used: (limit == ShareLimit::ReservedMemory).then(memory),
        hits: Hits { enforced: 0, observed: 0 },
        source,
        revision: revision.unwrap_or(0),
    }
}

/// Checks that the API may change a limit, which it may not if the configuration sets it.
pub(super) fn check_owner(admin: &Admin, tenant: &str, limit: ShareLimit) -> Result<(), Problem> {
    if admin.configured_share_limits(tenant).get(limit).is_none() {
        return Ok(());
    }
    let key = format!("tenant.{tenant}.limits.{}", limit.name());
    Err(Problem::of_file("this limit", &key, admin.control.config().file.as_deref()))
}
