//! Tells the store which logged messages a shard's sessions and groups still need.

use crate::context::Context;
use crate::context::survey;
use crate::delivery::discards::Discards;
use crate::effect::Effect;
use crate::group::Groups;
use crate::ids::TenantId;
use crate::store::needs::LogNeeds;

/// Reports each tenant's low-water mark (its *floor*): the log position up to which no session or group on this shard needs
/// any message.
pub(super) fn report_floors(cx: &mut Context, groups: &Groups, discards: &Discards, found: survey::Findings) {
    let survey::Findings { head, mut floors, .. } = found;
    // Drivers start a round of reports at ID 0, even if that tenant was deleted.
    if cx.tenants.is_deleted(TenantId(0)) {
        floors.insert(TenantId(0), head.clone());
    }
    for (tenant, _, own) in groups.floors(&head) {
        if let Some(floor) = floors.get_mut(&tenant) {
            floor.lower_to(&own);
        }
    }
    for backlog in discards.unread() {
        if let Some(floor) = floors.get_mut(&backlog.tenant()) {
            floor.lower_to(backlog.floor());
        }
    }
    for (tenant, floor) in floors {
        cx.effects.push(Effect::Floor { tenant, floor });
    }
}

/// `None` during a restore.
pub(super) fn take(cx: &mut Context, groups: &Groups, discards: &Discards) -> Option<LogNeeds> {
    let (head, mut needs) = survey::take_needs(cx)?;
    groups.add_needs(&head, &mut needs);
    for backlog in discards.unread() {
        backlog.add_needs(cx, &mut needs);
    }
    Some(needs)
}
