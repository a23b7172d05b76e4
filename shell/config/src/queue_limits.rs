//! The limits of a configuration whose lowering can delete queued messages.

use super::Config;
use mast_core::tenant::limits::{Limit, Row, TenantLimits};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

pub const ROWS: [Row; 4] = [Row::OfflineMessages, Row::OfflineBytes, Row::ApplicationBytes, Row::LogBytes];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Setting {
    value: u64,
    observe: bool,
}

/// What one section sets, by the limit's name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Section(BTreeMap<String, Setting>);

impl Section {
    fn of(limits: &TenantLimits) -> Section {
        let mut section = Section::default();
        for row in ROWS {
            if let Some(Limit { value, observe }) = limits.value(row) {
                section.0.insert(row.name().to_owned(), Setting { value, observe });
            }
        }
        section
    }

    /// Puts its settings back, except where `limits` has a value that is at least as high.
    fn restore_in(&self, limits: &mut TenantLimits) {
        let enforced = |limit: Limit| if limit.observe { Limit::NONE } else { limit.value };
        for row in ROWS {
            let former = self.0.get(row.name()).map(|own| Limit { value: own.value, observe: own.observe });
            let current = &mut limits.rows[row as usize];
            if former.zip(*current).is_none_or(|(former, current)| enforced(current) < enforced(former)) {
                *current = former;
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueLimits {
    max_messages: u64,
    max_bytes: u64,
    #[serde(default)]
    max_age: Duration,
    application_max_bytes: u64,
    application_clients: Vec<String>,
    /// 0 means no limit.
    max_offline_bytes_per_tenant: u64,
    all_tenants: Section,
    tenants: BTreeMap<String, Section>,
}

impl QueueLimits {
    pub fn of(config: &Config) -> QueueLimits {
        let tenants = config.own_limits.iter().map(|(name, limits)| (name.clone(), Section::of(limits)));
        QueueLimits {
            max_messages: config.offline.max_messages,
            max_bytes: config.offline.max_bytes,
            max_age: config.offline.max_age,
            application_max_bytes: config.offline.application_max_bytes,
            application_clients: config.offline.application_clients.clone(),
            max_offline_bytes_per_tenant: config.limits.max_offline_bytes_per_tenant,
            all_tenants: Section::of(&config.tenant_limits),
            tenants: tenants.filter(|(_, section)| !section.0.is_empty()).collect(),
        }
    }

    /// Undoes each change of `config` that may lower one of these limits. Returns whether there was any.
    pub fn restore_in(&self, config: &mut Config) -> bool {
        let wanted = QueueLimits::of(config);
        let offline = &mut config.offline;
        offline.max_messages = offline.max_messages.max(self.max_messages);
        offline.max_bytes = offline.max_bytes.max(self.max_bytes);
        offline.max_age = offline.max_age.max(self.max_age);
        offline.application_max_bytes = offline.application_max_bytes.max(self.application_max_bytes);
        let is_unlisted = |pattern: &&String| !wanted.application_clients.contains(pattern);
        offline.application_clients.extend(self.application_clients.iter().filter(is_unlisted).cloned());
        let per_tenant = &mut config.limits.max_offline_bytes_per_tenant;
        *per_tenant = match (*per_tenant, self.max_offline_bytes_per_tenant) {
            (0, _) | (_, 0) => 0,
            (current, former) => current.max(former),
        };
        self.all_tenants.restore_in(&mut config.tenant_limits);
        for name in config.tenant_sections.keys() {
            let mut own = config.own_limits.remove(name).unwrap_or_default();
            self.tenants.get(name).unwrap_or(&Section::default()).restore_in(&mut own);
            if own != TenantLimits::default() {
                config.own_limits.insert(name.clone(), own);
            }
        }
        QueueLimits::of(config) != wanted
    }
}
