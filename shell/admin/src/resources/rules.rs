//! Applies the stored access rules.

use crate::Admin;
use crate::changes::reconcile::{Cause, Resource};
use crate::objects::rules::{RuleSpec, RulesObject, build, compile, invalid_rule};
use mast_base::model::problem::Problem;
use mast_base::task;
use mast_config::{mistyped, unfilled};
use mast_core::authz::OrderedRule;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Resource for RulesObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        if cause != Cause::Startup && cause.changed::<RulesObject>().is_empty() {
            return Ok(());
        }
        let staged = stage(admin, cause).await;
        admin.control.update_shards();
        staged.and(admin.settle().await)
    }
}

/// Compiles the lists that have changed. The shards get them with the next update.
pub(super) async fn stage(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
    let names = match cause == Cause::Startup {
        true => admin.state().rules.keys().cloned().collect(),
        false => cause.changed::<RulesObject>(),
    };
    if names.is_empty() {
        return Ok(());
    }
    let shared = Arc::clone(admin);
    let compiled = task::spawn_blocking(move || {
        let compile_stored = |of: String| {
            let stored = shared.state().get::<RulesObject>(&[&of]).cloned();
            let list = stored.map(|stored| compile(&of, &stored.value.rules)).transpose()?;
            Ok((of, list))
        };
        Vec::from_iter(names.into_iter().flatten().map(compile_stored))
    });
    // One invalid list must not keep the others from applying.
    let mut result = Ok(());
    for outcome in compiled.await.map_err(|_| Problem::slow())? {
        result = result.and(outcome.map(|(of, list)| admin.control.set_rules_of(&of, list)));
    }
    result
}

/// The parts of a rule that cannot mean what was typed.
fn mistakes_in(rule: &OrderedRule) -> Vec<String> {
    let mistyped = mistyped::in_rule(rule).into_iter().map(|(key, problem)| format!("{key}: {problem}"));
    unfilled::in_rule(rule).into_iter().chain(mistyped).collect()
}

/// Validates a list that is to replace the stored one. It may keep an unsupported placeholder or a mistyped name, but not
/// introduce one.
pub fn check_replacement(admin: &Admin, of: &str, specs: &[RuleSpec]) -> Result<(), Problem> {
    let list = build(of, specs)?;
    if list.rules().iter().all(|rule| mistakes_in(rule).is_empty()) {
        return Ok(());
    }
    let stored = admin.state().get::<RulesObject>(&[of]).map(|stored| stored.value.rules.clone());
    let former = compile(of, &stored.unwrap_or_default())?;
    let existing: BTreeSet<String> = former.rules().iter().flat_map(mistakes_in).collect();
    for rule in list.rules() {
        if let Some(message) = mistakes_in(rule).into_iter().find(|message| !existing.contains(message)) {
            return Err(invalid_rule(&rule.name, message));
        }
    }
    Ok(())
}
