//! Refuses a declared group's order that a cluster's log cannot keep. The log orders messages only within a partition, so
//! all messages of one key must be in the same partition.

use super::declared::Declaration;
use crate::Admin;
use crate::objects::plans::PlanObject;
use mast_base::model::declared::GroupObject;
use mast_base::model::problem::Problem;
use mast_core::declared::OrderKey;

/// How a cluster's log divides topics.
#[derive(Clone, Copy)]
struct Partitioning {
    count: u16,
    /// The number of topic levels that select a partition.
    levels: u8,
}

impl Partitioning {
    /// `None` on a single node.
    fn of(admin: &Admin) -> Option<Partitioning> {
        let log = admin.control.shared_store()?.log();
        Some(Partitioning { count: log.partitions(), levels: log.key_levels() })
    }

    fn keeps_order_of(self, group: &GroupObject) -> bool {
        let order: OrderKey = group.order.parse().unwrap_or_default();
        self.count <= 1 || order == OrderKey::None || order.determines_levels(&group.filter, self.levels)
    }
}

/// Checks a new or changed order. A group that a restore or a move has brought along can still be edited.
pub(super) fn check_group(
    admin: &Admin,
    group: &GroupObject,
    former: Option<&GroupObject>,
) -> Result<(), Problem> {
    let Some(partitioning) = Partitioning::of(admin) else { return Ok(()) };
    if partitioning.keeps_order_of(group) || former.is_some_and(|former| former.order == group.order) {
        return Ok(());
    }
    let GroupObject { name, order, filter, .. } = group;
    let levels = partitioning.levels;
    let message = format!(
        "the group {name} cannot keep the order {order}: one key's topics in {filter} can be in different log partitions"
    );
    let hint = format!(
        "order by topic, or use a filter whose first {levels} levels have no wildcard except at the level that is the key"
    );
    Err(Problem::invalid(message, hint).at("order"))
}

/// Checks the new or changed orders of a plan's groups.
pub fn check_plan(admin: &Admin, plan: &PlanObject, former: Option<&PlanObject>) -> Result<(), Problem> {
    let former = former.map(GroupObject::templates).unwrap_or_default();
    for group in GroupObject::templates(plan) {
        check_group(admin, &group, former.iter().find(|former| former.name == group.name))?;
    }
    Ok(())
}

/// Refuses a change of the partitions that would end the order of a group. Without `levels`, those stay as they are.
pub fn check_partitions(admin: &Admin, count: u16, levels: Option<u8>) -> Result<(), Problem> {
    let Some(current) = Partitioning::of(admin) else { return Ok(()) };
    let wanted = Partitioning { count, levels: levels.unwrap_or(current.levels) };
    let check = |group: &GroupObject, kind: &str, owner: &str| -> Result<(), Problem> {
        if wanted.keeps_order_of(group) || !current.keeps_order_of(group) {
            return Ok(());
        }
        let GroupObject { name, order, .. } = group;
        let message = format!(
            "the group {name} of the {kind} {owner} would lose the order {order}: one key's topics could be in different partitions"
        );
        Err(Problem::invalid(message, "first order that group by topic, or delete it"))
    };
    let state = admin.state();
    for plan in state.plans() {
        for group in GroupObject::templates(plan) {
            check(&group, "plan", &plan.name)?;
        }
    }
    for stored in state.groups.values() {
        check(&stored.value, "tenant", &stored.value.tenant)?;
    }
    Ok(())
}
