//! Divides the changes of `mast apply` into requests, so that no state between two of them loses a message or opens a topic.
//!
//! A tenant's rules, limits and readers follow from its own resources, its plan and the broker's. The changes of those are
//! therefore one transaction, or one for some tenants each if they are too many.

use super::change::Change;
use mast_api::manifest::format::{Action, Kind, MAX_TRANSACTION_RESOURCES, RULES};
use mast_base::model::switches::Switch;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Most of the default `limits.max_admin_body`.
const MAX_TRANSACTION_BYTES: usize = 768 << 10;

/// The changes in the order in which they are made.
#[derive(Default)]
pub(super) struct Schedule<'a> {
    /// New plans, the deletions of streams and groups that may be in a plan's way, and new readers that tenants may move to.
    pub first: Vec<&'a Change>,
    /// The transactions that change existing tenants.
    pub transactions: Vec<Vec<&'a Change>>,
    /// A transaction for each new tenant with rules, which must never be without them.
    pub new_tenants: Vec<Vec<&'a Change>>,
    pub rest: Vec<&'a Change>,
}

fn size(changes: &[&Change]) -> usize {
    changes.iter().map(|change| json!(change.resource).to_string().len()).sum()
}

/// The entries that a change adds to a list, and those that it removes.
fn list_edit<'a>(change: &'a Change, key: &str) -> (Vec<&'a Value>, Vec<&'a Value>) {
    let Some(edit) = change.keys.iter().find(|edit| edit.key == key) else { return (Vec::new(), Vec::new()) };
    let [before, after] =
        [&edit.before, &edit.after].map(|list| list.as_array().map_or(&[][..], Vec::as_slice));
    let added = after.iter().filter(|entry| !before.contains(entry)).collect();
    (added, before.iter().filter(|entry| !after.contains(entry)).collect())
}

/// Whether a change can take a tenant from a service or a shared connector, before the end of the run.
fn may_leave_reader(change: &Change) -> bool {
    match change.kind {
        Kind::Assignment => change.action != Action::Create,
        Kind::Service | Kind::SharedConnector => change.action == Action::Update,
        _ => false,
    }
}

/// Whether a tenant could come to harm if a change of the broker were made before its own change.
fn depends_on(own: &Change, of_broker: &Change) -> bool {
    let changes_rules = matches!(own.kind, Kind::Rule | Kind::Assignment);
    match of_broker.kind {
        Kind::Rule => changes_rules,
        Kind::Plan => of_broker.keys.iter().any(|edit| match edit.key.as_str() {
            RULES => changes_rules,
            key if Switch::named(key).is_some() => edit.after.is_null() && own.kind != Kind::Rule,
            _ => false,
        }),
        _ if own.kind == Kind::Assignment => {
            let (added_plans, removed_plans) = list_edit(of_broker, "plans");
            let leaves_added_plan = own.keys.iter().any(|edit| added_plans.contains(&&edit.before));
            leaves_added_plan || !removed_plans.is_empty() || !list_edit(of_broker, "tenants").1.is_empty()
        }
        _ => false,
    }
}

/// Fills transactions with groups of changes, and never divides a group.
fn pack<'a>(groups: impl Iterator<Item = Vec<&'a Change>>) -> Vec<Vec<&'a Change>> {
    let mut transactions: Vec<Vec<&Change>> = Vec::new();
    let mut bytes = 0;
    for group in groups {
        let added = size(&group);
        match transactions.last_mut() {
            Some(last)
                if last.len() + group.len() <= MAX_TRANSACTION_RESOURCES
                    && bytes + added <= MAX_TRANSACTION_BYTES =>
            {
                last.extend(group);
                bytes += added;
            }
            Some(_) | None => {
                transactions.push(group);
                bytes = added;
            }
        }
    }
    transactions
}

/// The changes of the broker come first, and then those of the tenants that depend on them.
fn divide<'a>(
    of_broker: Vec<&'a Change>,
    of_tenants: BTreeMap<&str, Vec<&'a Change>>,
) -> Result<Vec<Vec<&'a Change>>, String> {
    let dependency = |own: &[&Change]| {
        of_broker.iter().copied().find(|shared| own.iter().any(|change| depends_on(change, shared)))
    };
    let (dependent, independent): (Vec<_>, Vec<_>) =
        of_tenants.into_values().partition(|own| dependency(own).is_some());
    let Some(cause) = dependent.first().and_then(|own| dependency(own)) else {
        return Ok(pack(of_broker.iter().map(|change| vec![*change]).chain(independent)));
    };
    let tenants = dependent.len();
    let linked = [of_broker.clone(), dependent.concat()].concat();
    if linked.len() > MAX_TRANSACTION_RESOURCES {
        return Err(format!(
            "{} changes together with {tenants} tenants, but at most {MAX_TRANSACTION_RESOURCES} such changes can take effect at \
             once; change the tenants in a run of their own",
            cause.label()
        ));
    }
    Ok(pack(std::iter::once(linked).chain(independent)))
}

impl<'a> Schedule<'a> {
    /// # Errors
    /// Changes that must take effect at once are too many for that.
    pub fn of(changes: &[&'a Change]) -> Result<Schedule<'a>, String> {
        let created = |kind| {
            let changes =
                changes.iter().filter(move |change| change.kind == kind && change.action == Action::Create);
            BTreeSet::from_iter(changes.filter_map(|change| change.resource.tenant.as_deref()))
        };
        let new_tenants = created(Kind::Tenant);
        let with_new_rules = created(Kind::Rule);
        // Before new rules, a reader could get a topic that those deny.
        let creates_readers_first = changes.iter().any(|change| may_leave_reader(change))
            && !changes.iter().any(|change| change.kind == Kind::Rule && change.resource.tenant.is_none());
        let mut schedule = Schedule::default();
        let mut of_broker = Vec::new();
        let mut of_tenants = BTreeMap::<&str, Vec<&Change>>::new();
        let mut of_new_tenants = BTreeMap::<&str, Vec<&Change>>::new();
        for &change in changes {
            let changes_selector =
                change.keys.iter().any(|edit| edit.key == "tenants" || edit.key == "plans");
            match (change.kind, change.action, change.resource.tenant.as_deref()) {
                (Kind::Plan, Action::Create, _) | (Kind::Stream | Kind::Group, Action::Delete, _) => {
                    schedule.first.push(change)
                }
                (Kind::Service | Kind::SharedConnector, Action::Create, _) if creates_readers_first => {
                    schedule.first.push(change)
                }
                (kind, action, _) if !kind.is_transactional(action) => schedule.rest.push(change),
                (Kind::SharedConnector, ..) if !changes_selector => schedule.rest.push(change),
                (_, _, None) => of_broker.push(change),
                (_, _, Some(tenant)) if !new_tenants.contains(tenant) => {
                    of_tenants.entry(tenant).or_default().push(change)
                }
                (_, _, Some(tenant)) if with_new_rules.contains(tenant) => {
                    of_new_tenants.entry(tenant).or_default().push(change)
                }
                (_, _, Some(_)) => schedule.rest.push(change),
            }
        }
        schedule.transactions = divide(of_broker, of_tenants)?;
        schedule.new_tenants = of_new_tenants.into_values().collect();
        Ok(schedule)
    }

    /// The plans that a transaction's tenants move to, and that are created before it.
    pub fn new_plans_of(&self, transaction: &[&Change]) -> Vec<&'a Change> {
        let assignments = transaction.iter().filter(|change| change.kind == Kind::Assignment);
        let names = BTreeSet::from_iter(
            assignments.filter_map(|one| one.resource.spec.as_ref()?.get("plan")?.as_str()),
        );
        let plans = self.first.iter().copied().filter(|change| change.kind == Kind::Plan);
        plans.filter(|plan| names.contains(plan.resource.name.as_str())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_api::manifest::format::{KeyChange, Outcome, Resource};

    fn update(kind: Kind, tenant: Option<String>, key: &str, before: Value, after: Value) -> Change {
        let resource = Resource { tenant, name: String::new(), spec: None, keep: Vec::new() };
        let changes = vec![KeyChange { key: key.to_owned(), before, after }];
        Change::new(
            kind,
            resource,
            kind.name(),
            Outcome { action: Action::Update, changes, ..Outcome::default() },
        )
    }

    /// The sizes of the transactions that move tenants from `old` to `new`, while a service comes to select `plans`.
    fn sizes(tenants: usize, plans: Value) -> Result<Vec<usize>, String> {
        let moved = |n| update(Kind::Assignment, Some(format!("t{n}")), "plan", json!("old"), json!("new"));
        let mut changes = Vec::from_iter((0..tenants).map(moved));
        changes.push(update(Kind::Service, None, "plans", json!(["old"]), plans));
        let schedule = Schedule::of(&Vec::from_iter(&changes))?;
        assert_eq!(schedule.transactions[0][0].kind, Kind::Service);
        Ok(schedule.transactions.iter().map(Vec::len).collect())
    }

    #[test]
    fn a_large_move_is_divided_only_if_every_tenant_stays_selected_in_between() {
        assert_eq!(sizes(239, json!(["new"])), Ok(vec![240]));
        assert_eq!(sizes(300, json!(["old", "new"])), Ok(vec![240, 61]));
        assert!(sizes(300, json!(["new"])).is_err_and(|message| message.contains("300 tenants")));
    }
}
