//! Finds the limits under which a target keeps fewer messages than the source of a backup did.

use super::restrictions::list;
use crate::node::limit_layers::enforced;
use crate::objects::kinds::{LimitObject, PlanObject, StreamObject};
use crate::state::State;
use mast_config::Config;
use mast_config::declared::DeclarationSpec;
use mast_config::queue_limits::ROWS;
use mast_runtime::backup::file::{Manifest, Totals};
use std::collections::BTreeMap;

/// A tenant's limits of queued messages, by their names.
pub fn queue_limits(
    config: &Config,
    state: &State,
    tenant: &str,
    plan: Option<&PlanObject>,
) -> BTreeMap<String, u64> {
    let limits = ROWS.map(|row| {
        let stored = state.get::<LimitObject>(&[tenant, row.name()]).map(|stored| &stored.value);
        (row.name().to_owned(), enforced(config, tenant, row, stored, plan))
    });
    limits.into()
}

/// A note that names them. `saved` is the backup's state, and `target` has the plans that a tenant's backup lacks.
pub(super) fn note(
    manifest: &Manifest,
    totals: &Totals,
    saved: &State,
    config: &Config,
    target: &State,
) -> Option<String> {
    let plans = if manifest.tenant.is_some() { target } else { saved };
    let mut lower = Vec::new();
    for (tenant, at_source) in &manifest.queue_limits {
        let plan = saved.plan_name_of(tenant).and_then(|name| Some(&plans.get::<PlanObject>(&[name])?.value));
        for (name, value) in queue_limits(config, saved, tenant, plan) {
            if totals.queued_messages > 0 && at_source.get(&name).is_some_and(|former| value < *former) {
                lower.push(format!("limit/{tenant}/{name}"));
            }
        }
        for stream in saved.of_tenant::<StreamObject>(tenant).map(|stored| &stored.value) {
            if let Some(settings) = plan.and_then(|plan| plan.streams.get(&stream.name))
                && let Ok(of_plan) = StreamObject::parse(tenant, &stream.name, settings)
                && (of_plan.keep_ms < stream.keep_ms || of_plan.max_bytes < stream.max_bytes)
            {
                lower.push(format!("stream/{tenant}/{}", stream.name));
            }
        }
    }
    (!lower.is_empty()).then(|| {
        format!(
            "these limits are lower here than at the backup's source: {}; messages beyond them are dropped, so raise them and \
             restore again to get all",
            list(&lower)
        )
    })
}
