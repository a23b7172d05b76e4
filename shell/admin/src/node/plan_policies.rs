//! The compiled limits and rules of plans. All tenants of a plan share one copy.

use crate::objects::plans::PlanObject;
use crate::objects::rules::compile;
use crate::state::{State, Stored};
use mast_core::authz::RuleList;
use mast_core::tenant::limits::TenantLimits;
use std::collections::BTreeMap;
use std::sync::Arc;

struct CompiledPlan {
    revision: u64,
    limits: TenantLimits,
    rules: Option<Arc<RuleList>>,
}

/// A tenant's own rules followed by its plan's, and the lists that it was built from.
struct JoinedRules {
    own: Arc<RuleList>,
    of_plan: Arc<RuleList>,
    joined: Arc<RuleList>,
}

#[derive(Default)]
pub(crate) struct PlanPolicies {
    by_name: BTreeMap<String, Arc<CompiledPlan>>,
    by_tenant: BTreeMap<String, Arc<CompiledPlan>>,
    /// By tenant. They are cached, so that a changed limit compiles no rules.
    joined: BTreeMap<String, JoinedRules>,
}

fn compile_rules(plan: &PlanObject) -> Option<Arc<RuleList>> {
    let list = compile(&plan.rule_owner(), plan.rules.as_ref()?).unwrap_or_else(|problem| {
        mast_base::error!(plan = plan.name, problem = problem.message, "invalid rules; using an empty list");
        Arc::default()
    });
    Some(list)
}

impl PlanPolicies {
    /// Gives a tenant the plan that is stored for it. Until that plan has arrived, the tenant keeps its former one.
    pub fn follow(&mut self, state: &State, tenant: &str) {
        let Some(name) = state.plan_name_of(tenant) else {
            self.by_tenant.remove(tenant);
            self.joined.remove(tenant);
            return;
        };
        if let Some(stored) = state.get::<PlanObject>(&[name]) {
            let plan = self.compiled(stored);
            self.by_tenant.insert(tenant.to_owned(), plan);
        }
    }

    pub fn forget_deleted(&mut self, state: &State) {
        self.by_name.retain(|name, _| state.get::<PlanObject>(&[name.as_str()]).is_some());
    }

    fn compiled(&mut self, stored: &Stored<PlanObject>) -> Arc<CompiledPlan> {
        let plan = &stored.value;
        let former = self.by_name.get(&plan.name);
        if let Some(current) = former.filter(|former| former.revision == stored.revision) {
            return Arc::clone(current);
        }
        let former_rules = former.and_then(|former| former.rules.clone());
        let rules = compile_rules(plan);
        let compiled = Arc::new(CompiledPlan {
            revision: stored.revision,
            limits: TenantLimits::from_fn(|row| plan.limit(row)),
            rules: if rules == former_rules { former_rules } else { rules },
        });
        self.by_name.insert(plan.name.clone(), Arc::clone(&compiled));
        compiled
    }

    pub fn limits_of(&self, tenant: &str) -> Option<&TenantLimits> {
        self.by_tenant.get(tenant).map(|plan| &plan.limits)
    }

    /// A tenant's `own` rules followed by its plan's. `None` if it has no plan with rules.
    pub fn rules_of(&mut self, tenant: &str, own: Option<&Arc<RuleList>>) -> Option<Arc<RuleList>> {
        let cached = self.joined.remove(tenant);
        let of_plan = self.by_tenant.get(tenant)?.rules.clone()?;
        let Some(own) = own else { return Some(of_plan) };
        let joined = match cached {
            Some(cached) if Arc::ptr_eq(&cached.own, own) && Arc::ptr_eq(&cached.of_plan, &of_plan) => {
                cached.joined
            }
            Some(_) | None => Arc::new(own.followed_by(&of_plan)),
        };
        let entry = JoinedRules { own: Arc::clone(own), of_plan, joined: Arc::clone(&joined) };
        self.joined.insert(tenant.to_owned(), entry);
        Some(joined)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::plans::AssignmentObject;
    use crate::objects::rules::RuleSpec;
    use crate::state::Kind;
    use serde_json::json;

    fn put<T: Kind>(state: &mut State, value: T, revision: u64) {
        T::table_mut(state).insert(value.name(), Stored { value, revision });
    }

    fn assign(state: &mut State, tenant: &str, plan: &str) {
        put(state, AssignmentObject { tenant: tenant.to_owned(), plan: plan.to_owned() }, 1);
    }

    fn rule(name: &str) -> Vec<RuleSpec> {
        serde_json::from_value(json!([{ "name": name, "effect": "allow", "topics": [name] }]))
            .expect("a rule")
    }

    fn plan(name: &str) -> PlanObject {
        PlanObject { name: name.to_owned(), rules: Some(rule(name)), ..PlanObject::default() }
    }

    fn names(list: Option<Arc<RuleList>>) -> Vec<String> {
        list.expect("a list").rules().iter().map(|rule| rule.name.to_string()).collect()
    }

    #[test]
    fn tenants_without_their_own_rules_share_one_list_even_across_other_changes() {
        let mut state = State::default();
        let mut policies = PlanPolicies::default();
        put(&mut state, plan("pro"), 1);
        assign(&mut state, "a", "pro");
        policies.follow(&state, "a");
        let first = policies.rules_of("a", None).expect("a list");
        put(&mut state, PlanObject { presence: true, ..plan("pro") }, 2);
        assign(&mut state, "b", "pro");
        policies.follow(&state, "b");
        assert!(Arc::ptr_eq(&first, &policies.rules_of("b", None).expect("a list")));
        let own = compile("b", &rule("own")).expect("valid rules");
        assert_eq!(names(policies.rules_of("b", Some(&own))), ["own", "pro"]);
    }

    #[test]
    fn a_tenant_keeps_its_former_plan_until_the_new_one_has_arrived() {
        let mut state = State::default();
        let mut policies = PlanPolicies::default();
        put(&mut state, plan("pro"), 1);
        assign(&mut state, "a", "pro");
        policies.follow(&state, "a");
        assign(&mut state, "a", "basic");
        policies.follow(&state, "a");
        assert_eq!(names(policies.rules_of("a", None)), ["pro"]);
        put(&mut state, plan("basic"), 2);
        policies.follow(&state, "a");
        assert_eq!(names(policies.rules_of("a", None)), ["basic"]);
    }
}
