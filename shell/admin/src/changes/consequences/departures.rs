//! Names the tenants that a change takes out of a service or a shared connector. Their backlog is still delivered, so that needs
//! no confirmation.

use super::view::View;
use crate::objects::kinds::{AssignmentObject, ServiceObject, SharedConnectorObject};
use mast_config::selector::Selector;

/// The most tenants that a warning names.
const MAX_NAMED_TENANTS: usize = 10;

/// A service or a shared connector that exists before and after a change.
struct Reader<'a> {
    label: String,
    old: &'a Selector,
    new: &'a Selector,
}

fn readers<'a>(before: View<'a>, after: View<'a>) -> Vec<Reader<'a>> {
    let mut readers = Vec::new();
    for service in before.state.services() {
        if let Some(new) = after.get::<ServiceObject>(&[&service.name]) {
            let label = format!("service {}", service.name);
            readers.push(Reader { label, old: &service.selector, new: &new.selector });
        }
    }
    for (name, old) in before.state.connector_selectors(before.config) {
        let new = match after.get::<SharedConnectorObject>(&[name]) {
            _ if before.config.shared_connectors.contains_key(name) => old,
            _ if !after.changes::<SharedConnectorObject>(&[name]) => old,
            Some(stored) if !stored.is_deleted() => stored.selector(),
            Some(_) | None => continue,
        };
        readers.push(Reader { label: format!("shared connector {name}"), old, new });
    }
    readers
}

pub(super) fn warnings(before: View<'_>, after: View<'_>, tenants: &[String]) -> Vec<String> {
    let moves_tenants = tenants.iter().any(|tenant| after.changes::<AssignmentObject>(&[tenant]));
    let mut warnings = Vec::new();
    for Reader { label, old, new } in readers(before, after) {
        if old == new && !moves_tenants {
            continue;
        }
        let leaving = Vec::from_iter(tenants.iter().map(String::as_str).filter(|tenant| {
            old.selects(tenant, before.plan_name_of(tenant))
                && !new.selects(tenant, after.plan_name_of(tenant))
        }));
        let named = leaving[..leaving.len().min(MAX_NAMED_TENANTS)].join(", ");
        let subject = match leaving.len() {
            0 => continue,
            1 => format!("the tenant {named} leaves"),
            2..=MAX_NAMED_TENANTS => format!("the tenants {named} leave"),
            count => format!("{count} tenants, including {named}, leave"),
        };
        warnings.push(format!(
            "{subject} the {label}, which delivers what it has accepted and gets no new messages"
        ));
    }
    warnings
}
