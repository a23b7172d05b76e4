//! The hazards of a change that keeps fewer messages: in a stream, a group, a service's backlog or a tenant's queues.

use super::Hazard;
use super::counting::{Count, EdgeProbe, GroupNames, HistoryLimit, Owners, Probe, QueueLimit};
use super::demotions::Demotion;
use super::view::View;
use crate::node::limit_layers::enforced;
use crate::objects::kinds::{GroupObject, LimitObject, ServiceObject, StreamObject};
use mast_base::model::consequences::Effect;
use mast_config::WhenFull;
use mast_config::declared::DeclarationSpec;
use mast_config::kind::{show_size, show_time};
use mast_core::declared::service_group;
use mast_core::tenant::limits::Row;
use std::time::Duration;

fn deletion(tenant: &str, object: String, cause: String, probe: Probe) -> Hazard {
    Hazard { effect: Effect::Deletes, tenant: tenant.to_owned(), object, cause, probe, users: Count::ZERO }
}

/// The settings that a stored stream has, or is about to get from its tenant's plan.
fn stream_in(view: View<'_>, stored: &StreamObject) -> Option<StreamObject> {
    let StreamObject { tenant, name, filter, .. } = stored;
    let is_of_file =
        view.config.declared.streams.iter().any(|own| own.tenant == *tenant && own.name == *name);
    if !is_of_file
        && let Some(settings) = view.plan_of(tenant).and_then(|plan| plan.streams.get(name))
        && let Ok(of_plan) = StreamObject::parse(tenant, name, settings)
        && of_plan.filter == *filter
    {
        return Some(of_plan);
    }
    view.get::<StreamObject>(&[tenant, name]).cloned()
}

/// Like [`stream_in`], for a group.
fn group_in(view: View<'_>, stored: &GroupObject) -> Option<GroupObject> {
    let GroupObject { tenant, name, filter, .. } = stored;
    let is_of_file = view.config.declared.groups.iter().any(|own| own.tenant == *tenant && own.name == *name);
    if !is_of_file
        && let Some(settings) = view.plan_of(tenant).and_then(|plan| plan.groups.get(name))
        && let Ok(of_plan) = GroupObject::parse(tenant, name, settings)
        && of_plan.filter == *filter
    {
        return Some(of_plan);
    }
    view.get::<GroupObject>(&[tenant, name]).cloned()
}

fn of_streams(before: View<'_>, after: View<'_>, tenant: &str, hazards: &mut Vec<Hazard>) {
    let changes_plan = before.plan_name_of(tenant) != after.plan_name_of(tenant);
    let keeps_declarations =
        before.plan_of(tenant).map(|plan| &plan.streams) == after.plan_of(tenant).map(|plan| &plan.streams);
    for stored in before.state.of_tenant::<StreamObject>(tenant).map(|stored| &stored.value) {
        let name = &stored.name;
        if keeps_declarations && !after.changes::<StreamObject>(&[tenant, name]) {
            continue;
        }
        let (Some(old), Some(new)) = (stream_in(before, stored), stream_in(after, stored)) else { continue };
        let mut add = |cause, limit| {
            let probe = Probe::History { stream: Box::new(stored.clone()), limit };
            hazards.push(deletion(tenant, format!("stream/{name}"), cause, probe));
        };
        if new.keep_ms < old.keep_ms {
            let [from, to] = [old.keep_ms, new.keep_ms].map(|ms| show_time(Duration::from_millis(ms)));
            let cause = format!("keep of the stream {name} falls from {from} to {to}");
            if changes_plan {
                // The sender has not asked for a shorter time, so the messages that expire later count too.
                add(format!("{cause}, so its history expires early"), HistoryLimit::Age(0));
            } else {
                add(cause, HistoryLimit::Age(new.keep_ms));
            }
        }
        if new.max_bytes < old.max_bytes {
            let [from, to] = [old.max_bytes, new.max_bytes].map(show_size);
            let cause = format!("max_size of the stream {name} falls from {from} to {to}");
            add(cause, HistoryLimit::Bytes(new.max_bytes));
        }
    }
}

/// The limits of a group's backlog.
#[derive(Clone, Copy)]
struct BacklogLimits {
    messages: u64,
    bytes: u64,
}

/// `kind` and `name` are those of the group, or of the service that owns the groups.
fn of_backlog(
    tenant: &str,
    kind: &str,
    name: &str,
    groups: &GroupNames,
    [old, new]: [BacklogLimits; 2],
    hazards: &mut Vec<Hazard>,
) {
    let mut add = |key: &str, [from, to]: [String; 2], limit| {
        let cause = format!("{key} of the {kind} {name} falls from {from} to {to}");
        let probe = EdgeProbe::Groups { tenant: tenant.to_owned(), names: groups.clone(), limit };
        hazards.push(deletion(tenant, format!("{kind}/{name}"), cause, Probe::Edges(probe)));
    };
    if new.messages < old.messages {
        let values = [old.messages, new.messages].map(|count| count.to_string());
        add("max_messages", values, QueueLimit::Messages(new.messages));
    }
    if new.bytes < old.bytes {
        add("max_size", [old.bytes, new.bytes].map(show_size), QueueLimit::Bytes(new.bytes));
    }
}

fn of_groups(before: View<'_>, after: View<'_>, tenant: &str, hazards: &mut Vec<Hazard>) {
    let keeps_declarations =
        before.plan_of(tenant).map(|plan| &plan.groups) == after.plan_of(tenant).map(|plan| &plan.groups);
    for stored in before.state.of_tenant::<GroupObject>(tenant).map(|stored| &stored.value) {
        if keeps_declarations && !after.changes::<GroupObject>(&[tenant, &stored.name]) {
            continue;
        }
        let (Some(old), Some(new)) = (group_in(before, stored), group_in(after, stored)) else { continue };
        let limits =
            [old, new].map(|group| BacklogLimits { messages: group.max_messages, bytes: group.max_bytes });
        of_backlog(tenant, "group", &stored.name, &GroupNames::Exactly(stored.name.clone()), limits, hazards);
    }
}

fn of_services(before: View<'_>, after: View<'_>, tenants: &[String], hazards: &mut Vec<Hazard>) {
    for old in before.state.services().filter(|service| after.changes::<ServiceObject>(&[&service.name])) {
        let Some(new) = after.get::<ServiceObject>(&[&old.name]) else { continue };
        let limits = [old, new].map(|one| BacklogLimits { messages: one.max_messages, bytes: one.max_bytes });
        let groups = GroupNames::StartingWith(service_group(&old.name, ""));
        // A tenant that is no longer selected can still have a backlog.
        for tenant in tenants {
            of_backlog(tenant, "service", &old.name, &groups, limits, hazards);
        }
    }
}

fn limit_in(view: View<'_>, tenant: &str, row: Row) -> u64 {
    enforced(view.config, tenant, row, view.get(&[tenant, row.name()]), view.plan_of(tenant))
}

/// A limit of queues as a probe counts it, and as a message shows it.
fn queue_limit(row: Row, max: u64) -> (QueueLimit, String) {
    match row {
        Row::OfflineMessages => (QueueLimit::Messages(max), max.to_string()),
        _ => (QueueLimit::Bytes(max), show_size(max)),
    }
}

pub(super) fn of_queues(before: View<'_>, after: View<'_>, tenant: &str, hazards: &mut Vec<Hazard>) {
    let drops_oldest = before.config.offline.when_full == WhenFull::DropOldest;
    let queues = |owners, limit| Probe::Edges(EdgeProbe::Queues { tenant: tenant.to_owned(), owners, limit });
    let keeps_plan_limits =
        before.plan_of(tenant).map(|plan| &plan.limits) == after.plan_of(tenant).map(|plan| &plan.limits);
    for row in mast_config::queue_limits::ROWS {
        let name = row.name();
        if keeps_plan_limits && !after.is_reloaded && !after.changes::<LimitObject>(&[tenant, name]) {
            continue;
        }
        let max = limit_in(after, tenant, row);
        if max >= limit_in(before, tenant, row) {
            continue;
        }
        let (limit, value) = queue_limit(row, max);
        let probe = match row {
            Row::LogBytes => Probe::Edges(EdgeProbe::Log { tenant: tenant.to_owned(), max_bytes: max }),
            _ if !drops_oldest => continue,
            Row::ApplicationBytes => queues(Owners::Applications, limit),
            _ => queues(Owners::Devices, limit),
        };
        let cause = format!("the limit {name} falls to {value}");
        hazards.push(deletion(tenant, format!("limit/{name}"), cause, probe));
    }
    if drops_oldest && let Some(demotion) = Demotion::of(before, after, tenant) {
        for row in [Row::OfflineMessages, Row::OfflineBytes] {
            let name = row.name();
            let (limit, value) = queue_limit(row, limit_in(after, tenant, row));
            let cause = format!("applications become devices, whose limit {name} is {value}");
            let probe = queues(Owners::Demoted(demotion.clone()), limit);
            hazards.push(deletion(tenant, format!("limit/{name}"), cause, probe));
        }
    }
}

/// Every waiting message counts, because the next trim may come after it has reached the new age.
pub(super) fn of_max_age(before: View<'_>, after: View<'_>, tenant: &str) -> Option<Hazard> {
    let ages = [before, after].map(|view| view.config.offline.max_age);
    if ages[1] >= ages[0] {
        return None;
    }
    let [from, to] = ages.map(show_time);
    let cause = format!("offline.max_age falls from {from} to {to}, so its queued messages expire early");
    let probe = Probe::Edges(EdgeProbe::Waiting { tenant: tenant.to_owned() });
    Some(deletion(tenant, "offline.max_age".to_owned(), cause, probe))
}

pub(super) fn hazards(before: View<'_>, after: View<'_>, tenants: &[String]) -> Vec<Hazard> {
    let mut hazards = Vec::new();
    for tenant in tenants {
        of_streams(before, after, tenant, &mut hazards);
        of_groups(before, after, tenant, &mut hazards);
        of_queues(before, after, tenant, &mut hazards);
    }
    of_services(before, after, tenants, &mut hazards);
    hazards
}
