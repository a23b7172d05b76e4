//! The texts of the alarm for memory pressure.

use mast_admin::Admin;
use mast_core::ids::TenantId;
use mast_core::tenant::memory::Footprint;

/// The alarm names this many tenants.
const LARGEST_TENANTS: usize = 3;

/// For the operator: the pressure, and the tenants that hold the most.
pub(super) fn of_node(admin: &Admin) -> Option<String> {
    let (pressure, registry) = (admin.control.memory(), admin.control.registry());
    let effect = pressure.effect()?;
    let largest = pressure.tenants().largest(LARGEST_TENANTS);
    let largest =
        Vec::from_iter(largest.iter().filter_map(|(id, footprint)| {
            Some(format!("{} ({})", registry.name(*id)?, describe(footprint)))
        }));
    let tenants =
        if largest.is_empty() { String::new() } else { format!("; largest tenants: {}", largest.join(", ")) };
    Some(format!("memory is near limits.memory_budget, so {effect} in tenants above their share{tenants}"))
}

/// For a tenant that is affected. It names no other tenant.
pub(super) fn of_tenant(admin: &Admin, tenant: TenantId) -> Option<String> {
    let pressure = admin.control.memory();
    let effect = pressure.effect().filter(|_| pressure.refuses_tenant(tenant))?;
    let footprint = pressure.tenants().footprints().get(&tenant).copied().unwrap_or_default();
    Some(format!(
        "the tenant is using its share of the memory budget ({}), so {effect}",
        describe(&footprint)
    ))
}

fn describe(footprint: &Footprint) -> String {
    let parts = [
        (footprint.clients, "connections and sessions"),
        (footprint.subscriptions, "subscriptions"),
        (footprint.retained, "retained messages"),
        (footprint.input, "incoming packets"),
        (footprint.output, "undelivered messages"),
    ];
    let largest = parts.into_iter().max().unwrap_or_default().1;
    format!("{} MiB, mostly {largest}", footprint.total().div_ceil(1 << 20))
}
