//! Finds the streams and groups in tenants' files that their plans are in the way of. The broker cannot, because a dry run
//! has created neither the plan nor the assignment.

use super::Job;
use super::read::{Declared, Report};
use crate::cli::admin::plans;
use mast_api::manifest::format::{Kind, plan_part};
use mast_core::topic;
use serde_json::Value;
use std::collections::BTreeMap;

/// A stream or group of a plan.
struct Entry {
    kind: Kind,
    name: String,
    filter: String,
}

fn entry(kind: Kind, name: &str, settings: &Value) -> Option<Entry> {
    Some(Entry { kind, name: name.to_owned(), filter: settings["filter"].as_str()?.to_owned() })
}

fn text<'a>(declared: &'a Declared, key: &str) -> Option<&'a str> {
    declared.resource.spec.as_ref()?.get(key)?.as_str()
}

fn entries_in_file(plan: &Declared) -> Vec<Entry> {
    let tables = plan.resource.spec.iter().flatten();
    tables
        .filter_map(|(key, settings)| plan_part(key).and_then(|(kind, name)| entry(kind, name, settings)))
        .collect()
}

/// A tenant's token cannot read the plan. It cannot change it either, so the broker's own check has seen its streams.
fn stored_entries(job: &Job, plan: &str) -> Vec<Entry> {
    let stored = job.client.get(&plans::path_of(plan)).unwrap_or_default();
    let mut entries = Vec::new();
    for (kind, field) in [(Kind::Stream, "streams"), (Kind::Group, "groups")] {
        let all = stored[field].as_object().into_iter().flatten();
        entries.extend(all.filter_map(|(name, settings)| entry(kind, name, settings)));
    }
    entries
}

pub(super) fn check<Id>(job: &Job, declared: &BTreeMap<Id, Declared>, report: &mut Report) {
    let of_kind = |kind: Kind| declared.values().filter(move |one| one.kind == kind);
    let plan_of = BTreeMap::from_iter(
        of_kind(Kind::Assignment).filter_map(|one| Some((&one.resource.tenant, text(one, "plan")?))),
    );
    let mut entries = BTreeMap::from_iter(
        of_kind(Kind::Plan).map(|plan| (plan.resource.name.as_str(), entries_in_file(plan))),
    );
    for own in of_kind(Kind::Stream).chain(of_kind(Kind::Group)) {
        let (Some(plan), Some(filter)) = (plan_of.get(&own.resource.tenant), text(own, "filter")) else {
            continue;
        };
        let of_plan = entries.entry(plan).or_insert_with(|| stored_entries(job, plan));
        let conflict = of_plan.iter().filter(|entry| entry.kind == own.kind).find(|entry| {
            if entry.name == own.resource.name {
                entry.filter != filter
            } else {
                own.kind == Kind::Stream && topic::overlap(&entry.filter, filter)
            }
        });
        if let Some(Entry { kind, name, filter }) = conflict {
            let message = format!(
                "it conflicts with the {} {name} of the plan {plan}, whose filter is {filter}",
                kind.table()
            );
            report.add(own, "filter", &message);
        }
    }
}
