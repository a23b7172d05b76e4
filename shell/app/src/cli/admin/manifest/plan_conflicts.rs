//! Finds the streams and groups in tenants' files that their plans are in the way of. The broker cannot, because a dry run
//! has created neither the plan nor the assignment.

use super::Job;
use super::read::{Declared, Report};
use crate::cli::admin::plans;
use mast_api::manifest::format::{Kind, Resource, plan_part};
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

/// The streams and groups of each tenant's plan, as the files would leave them.
pub(super) struct Plans<'a> {
    job: &'a Job,
    name_by_tenant: BTreeMap<&'a Option<String>, &'a str>,
    entries: BTreeMap<&'a str, Vec<Entry>>,
}

impl<'a> Plans<'a> {
    pub fn new<Id>(job: &'a Job, declared: &'a BTreeMap<Id, Declared>) -> Plans<'a> {
        let of_kind = |kind: Kind| declared.values().filter(move |one| one.kind == kind);
        Plans {
            job,
            name_by_tenant: of_kind(Kind::Assignment)
                .filter_map(|one| Some((&one.resource.tenant, text(one, "plan")?)))
                .collect(),
            entries: of_kind(Kind::Plan)
                .map(|plan| (plan.resource.name.as_str(), entries_in_file(plan)))
                .collect(),
        }
    }

    /// The name and entries of the plan of a resource's tenant.
    fn of(&mut self, resource: &Resource) -> Option<(&'a str, &[Entry])> {
        let plan = *self.name_by_tenant.get(&resource.tenant)?;
        Some((plan, self.entries.entry(plan).or_insert_with(|| stored_entries(self.job, plan))))
    }

    /// Whether a resource is a stream or group that its tenant's plan declares too.
    pub fn takes_over(&mut self, kind: Kind, own: &Resource) -> bool {
        let Some(filter) = own.spec.as_ref().and_then(|spec| spec.get("filter")?.as_str()) else {
            return false;
        };
        self.of(own).is_some_and(|(_, entries)| {
            entries.iter().any(|entry| entry.kind == kind && entry.name == own.name && entry.filter == filter)
        })
    }
}

pub(super) fn check<Id>(job: &Job, declared: &BTreeMap<Id, Declared>, report: &mut Report) {
    let mut plans = Plans::new(job, declared);
    for own in declared.values().filter(|one| matches!(one.kind, Kind::Stream | Kind::Group)) {
        let (Some((plan, of_plan)), Some(filter)) = (plans.of(&own.resource), text(own, "filter")) else {
            continue;
        };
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
