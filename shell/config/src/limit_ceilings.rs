//! Finds the tenant limits that allow more than a setting of the node, and so cannot take effect.

use crate::tenant_limits::node_default;
use crate::{Config, Role};
use mast_core::tenant::limits::{Limit, Row, Unit};

/// The key and value of the setting that a limit cannot exceed.
fn ceiling(config: &Config, row: Row) -> Option<(&'static str, u64)> {
    let limits = &config.limits;
    // In a cluster, a tenant's count and rate are spread over the edges.
    let is_single = config.cluster.role == Role::AllInOne;
    match row {
        // These replace the node's value.
        Row::OfflineMessages | Row::OfflineBytes | Row::ApplicationBytes | Row::LogBytes => None,
        Row::Connections if is_single && limits.max_connections > 0 => {
            Some(("limits.max_connections", limits.max_connections as u64))
        }
        Row::ConnectsPerSecond if is_single => Some(("limits.accept_rate", limits.accept_rate.into())),
        Row::ReservedMemory if limits.memory_budget > 0 => {
            Some(("limits.memory_budget", limits.memory_budget))
        }
        _ => row.default_key().zip(node_default(config, row)),
    }
}

/// Names the node's setting that applies in place of `value`, if there is one.
pub fn warning(config: &Config, row: Row, value: u64) -> Option<String> {
    let (key, ceiling) = ceiling(config, row).filter(|(_, ceiling)| value > *ceiling)?;
    let definition = row.definition();
    let shown = match definition.unit {
        Unit::Switch => "false".to_owned(),
        Unit::Seconds | Unit::KeepAlive => format!("{ceiling} seconds"),
        Unit::Bytes | Unit::PacketBytes | Unit::TopicBytes => format!("{ceiling} bytes"),
        _ => ceiling.to_string(),
    };
    // An exemption from a limit that the node already sets to its maximum.
    if ceiling >= definition.range.1 {
        return None;
    }
    Some(format!(
        "the limit {} allows more than the node's setting {key} ({shown}), which still applies; change {key} in the \
         configuration",
        definition.name
    ))
}

/// The warnings for the limits in the configuration itself.
pub fn remarks(config: &Config) -> Vec<String> {
    let mut remarks = Vec::new();
    for row in Row::all() {
        let check = |limit: Option<Limit>| {
            warning(config, row, limit.filter(|limit| limit.value != Limit::NONE)?.value)
        };
        remarks.extend(check(config.tenant_limits.get(row)).map(|text| format!("[tenant_limits]: {text}")));
        for tenant in config.tenant_sections.keys() {
            let own = check(config.own_limit(tenant, row));
            remarks.extend(own.map(|text| format!("[tenant.{tenant}.limits]: {text}")));
        }
    }
    remarks
}
