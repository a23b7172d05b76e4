//! Validates a change of a plan, and merges it into the stored one.

use super::wire::{check_description, present};
use super::{declared, limits};
use mast_admin::Admin;
use mast_admin::objects::plans::{PlanLimit, PlanObject};
use mast_admin::objects::rules::RuleSpec;
use mast_admin::resources::declared::{ANY_TENANT, Declaration};
use mast_admin::resources::rules::check_replacement;
use mast_base::model::declared::{GroupObject, StreamObject};
use mast_base::model::problem::Problem;
use mast_config::given::Settings;
use mast_core::tenant::limits::Row;
use mast_core::tenant::registry;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A change of a plan's limit. With PATCH, omitted fields stay.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields, expecting = "an object with value and observe")]
pub(super) struct PlanLimitChange {
    pub value: Option<u64>,
    /// Count violations without enforcing the limit.
    pub observe: Option<bool>,
}

/// A change of a plan's limit, or null to remove it.
#[derive(ToSchema)]
#[expect(dead_code, reason = "utoipa needs a named type for a map's optional values")]
struct PlanLimitOrNull(Option<PlanLimitChange>);

/// The settings of a plan. With PATCH, omitted fields and entries stay.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PlanChange {
    pub description: Option<String>,
    /// By name. Null removes a limit.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, PlanLimitOrNull>)]
    pub limits: BTreeMap<String, Option<PlanLimitChange>>,
    /// The whole list. Null removes it.
    #[serde(default, deserialize_with = "present")]
    #[schema(value_type = Option<Vec<RuleSpec>>)]
    pub rules: Option<Option<Vec<RuleSpec>>>,
    pub presence: Option<bool>,
    pub receipts: Option<bool>,
    /// The settings of each stream, by its name. Null removes one from the plan; the tenants keep theirs.
    #[serde(default)]
    pub streams: BTreeMap<String, Option<BTreeMap<String, Value>>>,
    /// The same for groups.
    #[serde(default)]
    pub groups: BTreeMap<String, Option<BTreeMap<String, Value>>>,
}

pub(super) fn check_name(name: &str) -> Result<(), Problem> {
    registry::check_name(name).map_err(|_| {
        let message =
            "a plan's name must be 1 to 64 characters from A-Z, a-z, 0-9, _ and -, and not reserved";
        Problem::invalid(message, "choose another name").at("name")
    })
}

fn change_limit(plan: &mut PlanObject, name: String, change: Option<PlanLimitChange>) -> Result<(), Problem> {
    let unknown =
        || Problem::invalid(format!("there is no limit {name:.64?}"), "docs/limits.md lists the names");
    let id = Row::named(&name).ok_or_else(unknown)?;
    let former = plan.limits.remove(&name);
    let Some(change) = change else { return Ok(()) };
    let Some(value) = change.value.or(former.map(|former| former.value)) else {
        return Err(Problem::invalid(format!("the plan has no value for {name}"), "send a value"));
    };
    let observe = change.observe.or(former.map(|former| former.observe)).unwrap_or(false);
    limits::check_value(id, Some(value), observe)?;
    plan.limits.insert(name, PlanLimit { value, observe });
    Ok(())
}

fn change_declarations<T: Declaration>(
    all: &mut BTreeMap<String, Settings>,
    changes: BTreeMap<String, Option<Settings>>,
) -> Result<(), Problem> {
    for (name, change) in changes {
        let mut settings = all.remove(&name).unwrap_or_default();
        let Some(change) = change else { continue };
        settings.extend(change);
        settings.retain(|_, value| !value.is_null());
        all.insert(name, settings);
    }
    let mut earlier: Vec<T> = Vec::new();
    for (name, settings) in all {
        let named = |problem: Problem| Problem {
            message: format!("{} {name:.64}: {}", T::KIND, problem.message),
            ..problem
        };
        let object = declared::parse::<T>(ANY_TENANT, name, settings).map_err(named)?;
        object.check_among(&Vec::from_iter(&earlier)).map_err(named)?;
        *settings = object.settings();
        earlier.push(object);
    }
    Ok(())
}

fn check_filters_of<T: Declaration>(former: &PlanObject, plan: &PlanObject) -> Result<(), Problem> {
    let former = T::templates(former);
    for object in T::templates(plan) {
        if let Some(former) = former.iter().find(|former| former.own_name() == object.own_name()) {
            object.check_update(former)?;
        }
    }
    Ok(())
}

/// The tenants' copies hold messages of their filters, so those cannot change.
pub(super) fn check_filters(former: &PlanObject, plan: &PlanObject) -> Result<(), Problem> {
    check_filters_of::<StreamObject>(former, plan)?;
    check_filters_of::<GroupObject>(former, plan)
}

impl PlanChange {
    /// Numbers and validates the rules. That can take long, so it is not part of [`PlanChange::apply`].
    pub fn with_checked_rules(mut self, admin: &Admin, name: &str) -> Result<PlanChange, Problem> {
        if let Some(Some(rules)) = &mut self.rules {
            *rules = rules.drain(..).enumerate().map(|(index, rule)| rule.numbered(index)).collect();
            let plan = PlanObject { name: name.to_owned(), ..PlanObject::default() };
            check_replacement(admin, &plan.rule_owner(), rules)?;
        }
        Ok(self)
    }

    pub fn apply(self, mut plan: PlanObject) -> Result<PlanObject, Problem> {
        if let Some(description) = self.description {
            check_description(&description)?;
            plan.description = description;
        }
        for (name, change) in self.limits {
            change_limit(&mut plan, name, change)?;
        }
        if let Some(rules) = self.rules {
            plan.rules = rules;
        }
        plan.presence = self.presence.unwrap_or(plan.presence);
        plan.receipts = self.receipts.unwrap_or(plan.receipts);
        change_declarations::<StreamObject>(&mut plan.streams, self.streams)?;
        change_declarations::<GroupObject>(&mut plan.groups, self.groups)?;
        Ok(plan)
    }
}

/// The change that turns an empty plan into this one.
impl From<PlanObject> for PlanChange {
    fn from(plan: PlanObject) -> PlanChange {
        let whole =
            |limit: PlanLimit| PlanLimitChange { value: Some(limit.value), observe: Some(limit.observe) };
        PlanChange {
            description: Some(plan.description),
            limits: plan.limits.into_iter().map(|(name, limit)| (name, Some(whole(limit)))).collect(),
            rules: Some(plan.rules),
            presence: Some(plan.presence),
            receipts: Some(plan.receipts),
            streams: plan.streams.into_iter().map(|(name, settings)| (name, Some(settings))).collect(),
            groups: plan.groups.into_iter().map(|(name, settings)| (name, Some(settings))).collect(),
        }
    }
}
