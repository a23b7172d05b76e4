//! Plans, and the `plan` key of a tenant's file, as resources.

use super::declarable::{Change, Declarable, Mistakes, Wanted, spec_of};
use super::format::{Kind, RULES, Resource, Spec, plan_part};
use super::policies::{check_rules, parse_limit};
use super::{schema, switches};
use crate::limits;
use crate::plan_change::{self, PlanChange};
use crate::plans::{self, MAX_PLANS, Mode};
use crate::switches::SwitchSpec;
use crate::tenants::{self, NewTenant, TenantChange};
use crate::wire::{Caller, Names, check_description};
use mast_admin::objects::plans::{AssignmentObject, PlanLimit, PlanObject};
use mast_admin::resources::declared::Declaration;
use mast_admin::resources::group_order;
use mast_admin::resources::plans::{add_assignment, unknown_plan};
use mast_admin::{Admin, Batch};
use mast_base::model::declared::{GroupObject, StreamObject};
use mast_base::model::problem::Problem;
use mast_base::model::records::LimitObject;
use mast_core::tenant::limits::Row;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;
use utoipa::ToSchema;

fn declaration<T: Declaration>(name: &str, spec: &Spec) -> Result<Spec, Mistakes> {
    let prefix = format!("tenant.plan.{}.{name}.", T::KIND);
    let object = T::parse("plan", name, spec).map_err(|errors| Mistakes::of_settings(errors, &prefix))?;
    Ok(object.settings())
}

/// Adds one table of a plan's file.
fn add_table(plan: &mut PlanObject, kind: Kind, name: &str, value: &Value) -> Result<(), Mistakes> {
    let spec = Spec::deserialize(value).map_err(|_| Mistakes::at("", "expected a table"))?;
    for key in spec.keys() {
        schema::check_key(kind, key)?;
    }
    match kind {
        Kind::Limit => {
            let LimitObject { name, value, observe, .. } =
                parse_limit(String::new(), name.to_owned(), &spec)?;
            let id = Row::named(&name).ok_or_else(|| Problem::missing("limit"))?;
            limits::check_value(id, Some(value), observe)?;
            plan.limits.insert(name, PlanLimit { value, observe });
        }
        Kind::Stream => {
            plan.streams.insert(name.to_owned(), declaration::<StreamObject>(name, &spec)?);
        }
        Kind::Group => {
            plan.groups.insert(name.to_owned(), declaration::<GroupObject>(name, &spec)?);
        }
        _ => {
            let switch = kind.switch().ok_or_else(|| Mistakes::at("", "a plan has no such table"))?;
            plan.set_switch(switch, switches::parse(switch, &spec)?);
        }
    }
    Ok(())
}

fn parse_plan(admin: &Admin, name: String, spec: &Spec) -> Result<PlanObject, Mistakes> {
    let mut plan = PlanObject { name, ..PlanObject::default() };
    let mut mistakes = Mistakes::default();
    for (key, value) in spec {
        match plan_part(key) {
            Some((Kind::Tenant, _)) => match value.as_str() {
                Some(text) => {
                    mistakes.check(key, check_description(text));
                    plan.description = text.to_owned();
                }
                None => mistakes.add(key, "description takes a text"),
            },
            Some((Kind::Rule, _)) => match Vec::<Spec>::deserialize(value) {
                Ok(tables) => {
                    plan.rules = mistakes.check(key, check_rules(admin, &plan.rule_owner(), tables))
                }
                Err(_) => mistakes.add(key, "write each rule as a [[rule]] table"),
            },
            Some((kind, name)) => {
                for mistake in add_table(&mut plan, kind, name, value).err().unwrap_or_default().0 {
                    mistakes.add(&format!("{key}.{}", mistake.key), mistake.message);
                }
            }
            None => mistakes.add(key, format!("unknown key {key:.64?}")),
        }
    }
    let plan = mistakes.or(plan)?;
    // This checks the tables against each other.
    let empty = PlanObject { name: plan.name.clone(), ..PlanObject::default() };
    Ok(PlanChange::from(plan).apply(empty)?)
}

/// A whole file is one resource, with the keys of [`plan_part`].
impl Declarable for PlanObject {
    const GLOBAL_ONLY: bool = true;

    fn spec(&self) -> Spec {
        let mut spec = spec_of(&json!({ "description": self.description }));
        for (name, limit) in &self.limits {
            let limit = LimitObject {
                tenant: String::new(),
                name: name.clone(),
                value: limit.value,
                observe: limit.observe,
            };
            spec.insert(format!("limits.{name}"), json!(limit.spec()));
        }
        if let Some(rules) = &self.rules {
            spec.insert(RULES.to_owned(), json!(rules));
        }
        for switch in self.switches() {
            spec.insert(switch.name().to_owned(), json!(SwitchSpec { enabled: true }));
        }
        spec.extend(self.streams.iter().map(|(name, settings)| (format!("stream.{name}"), json!(settings))));
        spec.extend(self.groups.iter().map(|(name, settings)| (format!("group.{name}"), json!(settings))));
        spec
    }

    async fn build(wanted: &Wanted<'_>, former: Option<&Self>) -> Result<Self, Mistakes> {
        let admin = Arc::clone(&wanted.caller.admin);
        let name = wanted.name();
        let spec = wanted.spec.clone();
        plan_change::check_name(&name)?;
        let parsed = wanted.caller.requester().compute(move || Ok(parse_plan(&admin, name, &spec))).await?;
        let plan = parsed?;
        if let Some(former) = former {
            plan_change::check_filters(former, &plan)?;
        }
        group_order::check_plan(&wanted.caller.admin, &plan, former)?;
        Ok(plan)
    }

    fn room(&self, caller: &Caller) -> Option<(String, usize)> {
        let count = caller.admin.state().plans().count();
        Some((format!("the limit of {MAX_PLANS} plans"), MAX_PLANS.saturating_sub(count)))
    }

    fn add_to(self, admin: &Admin, batch: &mut Batch) -> Result<(), Problem> {
        let state = admin.state();
        if let Some(former) = state.get::<Self>(&[&self.name]) {
            plan_change::check_filters(&former.value, &self)?;
        }
        batch.put(&state, self)
    }

    async fn store(caller: &Caller, changes: Vec<Change<Self>>) -> Result<(), Problem> {
        for Change { object, .. } in changes {
            plans::write(caller.duplicate(), object.name.clone(), object.into(), Mode::Replace).await?;
        }
        Ok(())
    }

    async fn delete(caller: &Caller, objects: Vec<Self>) -> Result<(), Problem> {
        for plan in objects {
            plans::delete_plan(caller.duplicate(), Names(plan.name)).await?;
        }
        Ok(())
    }
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(super) struct AssignmentKeys {
    /// The tenant's plan. Only in a tenant's file.
    plan: String,
}

/// It is applied before the tenant, and creates one that is missing. A new tenant therefore never runs without its plan.
impl Declarable for AssignmentObject {
    const GLOBAL_ONLY: bool = true;

    fn spec(&self) -> Spec {
        spec_of(&AssignmentKeys { plan: self.plan.clone() })
    }

    async fn build(wanted: &Wanted<'_>, former: Option<&Self>) -> Result<Self, Mistakes> {
        let AssignmentKeys { plan } = wanted.typed()?;
        let admin = &wanted.caller.admin;
        if former.is_none_or(|former| former.plan != plan) {
            wanted.caller.is_global()?;
            // The sender of a dry run may be about to create the plan.
            if !wanted.dry_run && admin.state().get::<PlanObject>(&[plan.as_str()]).is_none() {
                return Err(unknown_plan(&plan).into());
            }
        }
        Ok(AssignmentObject { tenant: wanted.tenant(), plan })
    }

    /// What a tenant of the configuration file has left behind does not count, because a new tenant would not inherit it.
    fn find(admin: &Admin, resource: &Resource) -> Option<Self> {
        let tenant = resource.tenant.as_deref()?;
        admin.control.id_of(tenant)?;
        admin.state().get::<Self>(&[tenant]).map(|stored| stored.value.clone())
    }

    /// The plan's streams and groups are copied after the commit, which may have no room for them.
    fn add_to(self, admin: &Admin, batch: &mut Batch) -> Result<(), Problem> {
        add_assignment(admin, batch, &self.tenant, &self.plan).map(drop)
    }

    async fn store(caller: &Caller, changes: Vec<Change<Self>>) -> Result<(), Problem> {
        let mut new = Vec::new();
        for Change { object: AssignmentObject { tenant, plan }, .. } in changes {
            if caller.admin.control.id_of(&tenant).is_some() {
                let update = TenantChange { description: None, plan: Some(Some(plan)) };
                tenants::update(caller.duplicate(), tenant, update).await?;
            } else {
                new.push(NewTenant {
                    name: tenant,
                    description: String::new(),
                    plan: Some(plan),
                    adopt: false,
                });
            }
        }
        tenants::add(caller, &new).await
    }

    async fn delete(caller: &Caller, objects: Vec<Self>) -> Result<(), Problem> {
        for assignment in objects {
            let update = TenantChange { description: None, plan: Some(None) };
            tenants::update(caller.duplicate(), assignment.tenant, update).await?;
        }
        Ok(())
    }
}
