//! The keys that name a tenant without defining it. The API can create and delete that tenant at any time, so only a running
//! node knows whether it exists.

use crate::Config;
use crate::console::parse_mapping;
use std::collections::{BTreeMap, BTreeSet};

/// The most tenants that one message lists.
const MAX_LISTED: usize = 10;

/// Whether an item of a rule's `tenants` is a name, and not a pattern.
pub(crate) fn is_literal(item: &str) -> bool {
    !item.contains(['*', '%', '$'])
}

/// The tenants that the configuration names and does not define, each with the first key that names it.
pub fn undefined(config: &Config) -> BTreeMap<&str, String> {
    let mut named: Vec<(Option<&str>, String)> =
        vec![(config.default_tenant.as_deref(), "tenants.default".to_owned())];
    for (index, rule) in config.certificate_rules.iter().enumerate() {
        named.push((rule.tenant.as_deref(), format!("certificate.{}.tenant", index + 1)));
    }
    for listener in &config.listeners {
        named.push((listener.tenant.as_deref(), format!("listener.{}.tenant", listener.name)));
    }
    for ban in &config.bans {
        named.push((ban.tenant.as_deref(), format!("{}.tenant", ban.id)));
    }
    for (index, rule) in config.rule_keys.get(&None).into_iter().flatten().enumerate() {
        for tenant in rule.tenants.iter().filter(|item| is_literal(item)) {
            named.push((Some(tenant.as_str()), format!("rule.{}.tenants", index + 1)));
        }
    }
    for (name, shared) in &config.shared_connectors {
        for tenant in shared.selector.tenants.iter().filter(|item| is_literal(item)) {
            named.push((Some(tenant.as_str()), format!("connector.{name}.tenants")));
        }
    }
    for (_, tenant, _) in config.oidc.roles.iter().filter_map(|entry| parse_mapping(entry)) {
        named.push((tenant, "oidc.roles".to_owned()));
    }
    let defined = BTreeSet::from_iter(config.tenants.iter().map(String::as_str));
    let mut undefined = BTreeMap::new();
    for (tenant, key) in named {
        if let Some(tenant) = tenant.filter(|tenant| !defined.contains(tenant)) {
            undefined.entry(tenant).or_insert(key);
        }
    }
    undefined
}

fn list(tenants: &BTreeMap<&str, String>) -> Option<String> {
    let first = tenants.iter().take(MAX_LISTED).map(|(tenant, key)| format!("{tenant} (in {key})"));
    let first = Vec::from_iter(first).join(", ");
    match tenants.len() {
        0 => None,
        1..=MAX_LISTED => Some(first),
        count => Some(format!("{first} and {} more", count - MAX_LISTED)),
    }
}

/// The remark of a check that has no running node to ask.
pub fn remark(config: &Config) -> Option<String> {
    let tenants = list(&undefined(config))?;
    Some(format!(
        "the configuration names tenants that it does not define, so those entries work only while the API has them: {tenants}"
    ))
}

/// The warning of a running node.
pub fn warning(config: &Config, is_served: impl Fn(&str) -> bool) -> Option<String> {
    let mut missing = undefined(config);
    missing.retain(|tenant, _| !is_served(tenant));
    let tenants = list(&missing)?;
    Some(format!(
        "the configuration names tenants that do not exist or are being deleted: {tenants}; those entries admit nobody, but \
         will apply to any new tenant of that name, so create the tenant or remove its entries"
    ))
}
