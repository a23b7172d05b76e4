//! The stored form of plans, and of a tenant's membership in one. See docs/plans.md.

use super::rules::RuleSpec;
use mast_base::model::records::Object;
use mast_base::model::switches::Switch;
use mast_config::given::Settings;
use mast_core::tenant::limits::{Limit, Row};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A limit of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PlanLimit {
    pub value: u64,
    /// Violations are counted, but the limit is not enforced.
    pub observe: bool,
}

/// Settings that many tenants share. They are one record, so every change of a plan is atomic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PlanObject {
    pub name: String,
    pub description: String,
    pub limits: BTreeMap<String, PlanLimit>,
    /// Unlike `None`, an empty list denies by default.
    pub rules: Option<Vec<RuleSpec>>,
    pub presence: bool,
    #[serde(default)]
    pub receipts: bool,
    /// By name, each with all its keys in normal form.
    pub streams: BTreeMap<String, Settings>,
    pub groups: BTreeMap<String, Settings>,
}

impl PlanObject {
    pub fn limit(&self, id: Row) -> Option<Limit> {
        self.limits.get(id.name()).map(|limit| Limit { value: limit.value, observe: limit.observe })
    }

    pub fn has_share_limits(&self) -> bool {
        self.limits.keys().any(|name| Row::named(name).is_some_and(Row::is_share))
    }

    /// Whether it turns a switch on for its tenants.
    pub fn has_switch(&self, switch: Switch) -> bool {
        match switch {
            Switch::Presence => self.presence,
            Switch::Receipts => self.receipts,
            _ => false,
        }
    }

    /// It ignores a switch that no plan can have.
    pub fn set_switch(&mut self, switch: Switch, enabled: bool) {
        match switch {
            Switch::Presence => self.presence = enabled,
            Switch::Receipts => self.receipts = enabled,
            _ => {}
        }
    }

    /// The switches that it turns on.
    pub fn switches(&self) -> impl Iterator<Item = Switch> {
        Switch::ALL.into_iter().filter(move |switch| self.has_switch(*switch))
    }

    /// Whether it has streams or groups, of which each tenant stores a copy.
    pub fn has_declarations(&self) -> bool {
        !self.streams.is_empty() || !self.groups.is_empty()
    }

    /// Names its rule list in explanations. No tenant can have this name.
    pub fn rule_owner(&self) -> String {
        format!("plan {}", self.name)
    }
}

impl Object for PlanObject {
    const KIND: &'static str = "plan";

    fn name(&self) -> Vec<String> {
        vec![self.name.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        None
    }
}

/// Gives a tenant its plan.
///
/// A commit that writes it also writes the tenant's record, after it. The store keeps only the last write of a key, so a
/// lagging edge could otherwise learn of the tenant without its plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignmentObject {
    pub tenant: String,
    pub plan: String,
}

impl Object for AssignmentObject {
    const KIND: &'static str = "assignment";

    fn name(&self) -> Vec<String> {
        vec![self.tenant.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        Some(&self.tenant)
    }
}

/// Marks a tenant that has got groups from its plan, until they have subscribed. That cannot be part of the commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetupObject {
    pub tenant: String,
    /// The tenant is new, and admits no client meanwhile.
    pub holds_clients: bool,
}

impl Object for SetupObject {
    const KIND: &'static str = "setup";

    fn name(&self) -> Vec<String> {
        vec![self.tenant.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        Some(&self.tenant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_plan_stores_exactly_the_switches_that_the_table_offers_to_plans() {
        for switch in Switch::ALL {
            let mut plan = PlanObject::default();
            plan.set_switch(switch, true);
            let expected = Vec::from_iter(switch.is_in_plans().then_some(switch));
            assert_eq!(Vec::from_iter(plan.switches()), expected);
            let stored = json!(plan);
            assert_eq!(stored[switch.name()].as_bool(), switch.is_in_plans().then_some(true), "{switch:?}");
        }
    }
}
