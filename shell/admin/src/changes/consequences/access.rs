//! The hazards of a change of rules. What a rule says is its evident purpose. What happens to the topics that no rule names is not:
//! the first list closes them, and the loss of the last one opens them.

use super::Hazard;
use super::counting::{Count, Probe};
use super::view::View;
use crate::objects::kinds::{IdentityObject, PlanObject, RulesObject, UserObject};
use crate::objects::rules::{NODE, RuleEffect, RuleSpec, compile};
use crate::state::catalog::Catalog;
use mast_base::model::consequences::Effect;
use mast_base::model::records::Object;
use mast_config::DefaultAccess;
use mast_core::authz::{self, Layer, Policy, Request, RuleList, Who};
use mast_core::identity::Claims;
use mast_core::message::QoS;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A client and a topic that only a rule for all clients or topics matches.
const ANY_CLIENT: &str = "\u{1}";
const ANY_TOPIC: &str = "\u{1}/\u{1}/\u{1}";

/// What matters here of a rule list.
#[derive(Clone)]
struct Outline {
    allows: bool,
    denies: bool,
    /// At least its rules for all topics.
    catch_alls: Arc<RuleList>,
}

impl Outline {
    fn of_specs(owner: &str, specs: &[RuleSpec]) -> Outline {
        let mut catch_alls = Vec::new();
        for spec in specs {
            if spec.topics.is_empty() || spec.topics.iter().any(|topic| topic == "#") {
                catch_alls.push(RuleSpec { topics: Vec::new(), ..spec.clone() });
            }
        }
        Outline {
            allows: specs.iter().any(|spec| spec.effect == RuleEffect::Allow),
            denies: specs.iter().any(|spec| spec.effect == RuleEffect::Deny),
            catch_alls: compile(owner, &catch_alls).unwrap_or_default(),
        }
    }

    fn of_file(list: &Arc<RuleList>) -> Outline {
        let has = |effect| list.rules().iter().any(|rule| rule.effect == effect);
        Outline {
            allows: has(authz::Effect::Allow),
            denies: has(authz::Effect::Deny),
            catch_alls: Arc::clone(list),
        }
    }

    /// Whether it allows a request of any client, if it decides that.
    fn decide(&self, tenant: &str, request: &Request<'_>) -> Option<bool> {
        let claims = Claims::default();
        let who = Who { tenant, user: Some(ANY_CLIENT), client_id: ANY_CLIENT, claims: &claims };
        let policy = Policy { node: Some(&self.catch_alls), ..Policy::default() };
        let verdict = policy.resolve(&who).check(request);
        (verdict.layer == Layer::Node).then_some(verdict.allowed)
    }
}

/// What becomes of the topics that no rule names.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OtherTopics {
    /// There are no rules, or an ACL file or `auth.default_access` may allow them.
    Unrestricted,
    AllowedByRule,
    DeniedByRule,
    DeniedByDefault,
}

/// The rule lists of one tenant.
struct Lists {
    of_node: Option<Outline>,
    own: Option<Outline>,
    of_plan: Option<Outline>,
    other_topics: OtherTopics,
}

impl Lists {
    fn allow_something(&self) -> bool {
        matches!(self.other_topics, OtherTopics::Unrestricted | OtherTopics::AllowedByRule)
            || self.own.iter().chain(&self.of_plan).any(|list| list.allows)
    }
}

/// Outlines the lists of a view. Those of the node and the plans are outlined once.
struct Outliner<'a> {
    view: View<'a>,
    node: Option<Outline>,
    plans: BTreeMap<&'a str, Outline>,
}

impl<'a> Outliner<'a> {
    fn new(view: View<'a>) -> Outliner<'a> {
        let node = Outliner::list(view, NODE, view.config.rules.node.as_ref());
        Outliner { view, node, plans: BTreeMap::new() }
    }

    /// A list of the configuration file hides the stored one.
    fn list(view: View<'_>, owner: &str, of_file: Option<&Arc<RuleList>>) -> Option<Outline> {
        match of_file {
            Some(list) => Some(Outline::of_file(list)),
            None => view.get::<RulesObject>(&[owner]).map(|stored| Outline::of_specs(owner, &stored.rules)),
        }
    }

    fn plan_list(&mut self, tenant: &str) -> Option<Outline> {
        let plan = self.view.plan_of(tenant)?;
        let rules = plan.rules.as_ref()?;
        let outline =
            self.plans.entry(&plan.name).or_insert_with(|| Outline::of_specs(&plan.rule_owner(), rules));
        Some(outline.clone())
    }

    fn lists_of(&mut self, tenant: &str) -> Lists {
        let config = self.view.config;
        let own = Outliner::list(self.view, tenant, config.rules.tenants.get(tenant));
        let of_plan = self.plan_list(tenant);
        let lists = Vec::from_iter([&self.node, &own, &of_plan].into_iter().flatten());
        let decisions = [Request::publish(ANY_TOPIC, QoS::AtLeastOnce, false), Request::receive(ANY_TOPIC)]
            .map(|request| lists.iter().find_map(|list| list.decide(tenant, &request)));
        let has_acl_file = config.auth.acl_file.is_some()
            || config.tenant_sections.get(tenant).is_some_and(|section| section.acl_file.is_some());
        let other_topics = if !decisions.contains(&None) {
            if decisions.contains(&Some(true)) {
                OtherTopics::AllowedByRule
            } else {
                OtherTopics::DeniedByRule
            }
        } else if lists.is_empty() || has_acl_file || config.auth.default_access == DefaultAccess::Allow {
            OtherTopics::Unrestricted
        } else {
            OtherTopics::DeniedByDefault
        };
        Lists { of_node: self.node.clone(), own, of_plan, other_topics }
    }
}

/// Why a tenant's clients lose all topics, if they do so without a rule that says it.
fn lockout(before: &Lists, after: &Lists) -> Option<&'static str> {
    if after.other_topics != OtherTopics::DeniedByDefault
        || after.allow_something()
        || !before.allow_something()
    {
        return None;
    }
    Some(if after.own.is_none() && after.of_plan.is_none() {
        "it has no rules of its own, so its clients lose every topic that no node rule allows"
    } else {
        "none of its rules allows anything, so its clients lose every topic that no node rule allows"
    })
}

/// Whether the loss of one of its lists lets a tenant's clients use topics that the list kept from them.
fn opens(before: &Lists, after: &Lists, list: fn(&Lists) -> Option<&Outline>) -> bool {
    let Some(lost) = list(before) else { return false };
    let was_restricted = lost.denies || before.other_topics == OtherTopics::DeniedByDefault;
    was_restricted && list(after).is_none() && after.other_topics == OtherTopics::Unrestricted
}

/// Whether a command only deletes the rules of a tenant's plan, or gives the tenant others in their place.
fn is_meant_to_remove_rules(before: View<'_>, after: View<'_>, tenant: &str) -> bool {
    let gets_own_rules =
        after.changes::<RulesObject>(&[tenant]) && after.get::<RulesObject>(&[tenant]).is_some();
    let without_rules = before.plan_of(tenant).map(|plan| PlanObject { rules: None, ..plan.clone() });
    let deletes_only_rules = !after.is_declarative() && without_rules.as_ref() == after.plan_of(tenant);
    gets_own_rules || deletes_only_rules
}

/// Names the rules whose loss opens a tenant's topics, unless the sender has asked to delete them.
fn lost_rules(before: View<'_>, after: View<'_>, old: &Lists, new: &Lists, tenant: &str) -> Option<String> {
    if opens(old, new, |lists| lists.of_plan.as_ref()) && !is_meant_to_remove_rules(before, after, tenant) {
        Some(format!("the rules of the plan {}", before.plan_name_of(tenant).unwrap_or_default()))
    } else if !after.is_declarative() {
        None
    } else if opens(old, new, |lists| lists.own.as_ref()) {
        Some("its own rules".to_owned())
    } else if opens(old, new, |lists| lists.of_node.as_ref()) {
        Some("the node rules".to_owned())
    } else {
        None
    }
}

pub(super) fn users_of(view: View<'_>, catalog: &Catalog, tenant: &str) -> Count {
    let has_password_file =
        view.config.tenant_sections.get(tenant).is_some_and(|section| section.password_file.is_some());
    Count {
        known: catalog.count(UserObject::KIND, tenant) as u64,
        is_lower_bound: has_password_file || catalog.count(IdentityObject::KIND, tenant) > 0,
    }
}

/// Whether a tenant's clients are denied the topics that no rule names.
pub(super) fn denies_other_topics(view: View<'_>, tenant: &str) -> bool {
    let other_topics = Outliner::new(view).lists_of(tenant).other_topics;
    matches!(other_topics, OtherTopics::DeniedByRule | OtherTopics::DeniedByDefault)
}

pub(super) fn may_affect(before: View<'_>, after: View<'_>, tenant: &str) -> bool {
    after.changes::<RulesObject>(&[tenant])
        || before.plan_of(tenant).and_then(|plan| plan.rules.as_ref())
            != after.plan_of(tenant).and_then(|plan| plan.rules.as_ref())
}

pub(super) fn hazards(
    before: View<'_>,
    after: View<'_>,
    catalog: &Catalog,
    tenants: &[String],
) -> Vec<Hazard> {
    let changes_node = after.is_reloaded || after.changes::<RulesObject>(&[NODE]);
    let tenants =
        Vec::from_iter(tenants.iter().filter(|tenant| changes_node || may_affect(before, after, tenant)));
    let mut hazards = Vec::new();
    if tenants.is_empty() {
        return hazards;
    }
    let mut old_outliner = Outliner::new(before);
    let mut new_outliner = Outliner::new(after);
    // Nobody may be there to confirm a reload, and its refusal would leave open what such a list is meant to close.
    if after.is_reloaded && new_outliner.node.as_ref().is_some_and(|list| list.allows) {
        return hazards;
    }
    for tenant in tenants {
        let old = old_outliner.lists_of(tenant);
        let new = new_outliner.lists_of(tenant);
        let hazard = |effect, cause| Hazard {
            effect,
            tenant: tenant.clone(),
            object: RulesObject::KIND.to_owned(),
            cause,
            probe: Probe::sessions(tenant),
            users: users_of(before, catalog, tenant),
        };
        if let Some(cause) = lockout(&old, &new) {
            hazards.push(hazard(Effect::LocksOut, cause.to_owned()));
        } else if let Some(rules) = lost_rules(before, after, &old, &new, tenant) {
            let cause = format!("it loses {rules}, which opens the topics that they denied");
            hazards.push(hazard(Effect::Opens, cause));
        }
    }
    hazards
}
