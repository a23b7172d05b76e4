//! Looks up plans and their tenants.

use super::{Kind, State};
use crate::objects::plans::{AssignmentObject, PlanObject, SetupObject};

impl State {
    pub fn plans(&self) -> impl Iterator<Item = &PlanObject> {
        PlanObject::table(self).values().map(|stored| &stored.value)
    }

    pub fn assignments(&self) -> impl Iterator<Item = &AssignmentObject> {
        AssignmentObject::table(self).values().map(|stored| &stored.value)
    }

    pub fn plan_name_of(&self, tenant: &str) -> Option<&str> {
        self.get::<AssignmentObject>(&[tenant]).map(|stored| stored.value.plan.as_str())
    }

    /// A tenant's plan. A lagging edge can know its name before it has the plan.
    pub fn plan_of(&self, tenant: &str) -> Option<&PlanObject> {
        self.get::<PlanObject>(&[self.plan_name_of(tenant)?]).map(|stored| &stored.value)
    }

    /// The tenants of a plan, including those that are being deleted. It visits all assignments.
    pub fn tenants_of_plan(&self, plan: &str) -> Vec<String> {
        self.assignments().filter(|one| one.plan == plan).map(|one| one.tenant.clone()).collect()
    }

    /// Whether a new tenant's groups have yet to subscribe.
    pub(crate) fn awaits_groups(&self, tenant: &str) -> bool {
        self.get::<SetupObject>(&[tenant]).is_some_and(|stored| stored.value.holds_clients)
    }
}
