//! Divides the memory budget among caches and queues. Each share only lowers a configured size. See docs/overload.md.

use crate::core_settings::settings_of;
use crate::{Config, Limits};
use mast_core::settings::Settings;
use mast_obs::process;

const MIB: u64 = 1 << 20;
/// A smaller budget gets the shares of this one.
const SMALLEST: u64 = 32 * MIB;

/// The configured budget, or else the control group's limit or the machine's memory.
pub fn bytes(limits: &Limits) -> Option<u64> {
    Some(limits.memory_budget).filter(|bytes| *bytes > 0).or_else(process::memory_budget)
}

#[derive(Clone, Copy, Debug)]
pub struct Budget(u64);

impl Budget {
    pub fn of(config: &Config) -> Budget {
        Budget(bytes(&config.limits).unwrap_or(u64::MAX).max(SMALLEST))
    }

    /// One of `parts` equal parts, in bytes.
    pub fn share(self, parts: u64) -> usize {
        usize::try_from(self.0 / parts).unwrap_or(usize::MAX)
    }

    /// The share for the payloads of retained messages.
    pub fn retained(self) -> usize {
        self.share(64).min(64 * MIB as usize)
    }
}

/// The shards' settings, lowered to fit the budget. An edge keeps all retained payloads in memory, because it cannot read
/// single ones from its store.
pub fn settings(config: &Config) -> Settings {
    let (budget, settings) = (Budget::of(config), settings_of(config));
    let single_node = config.cluster.role == crate::Role::AllInOne;
    Settings {
        queue_messages: settings.queue_messages.min(budget.share(256 << 10)),
        queue_bytes: settings.queue_bytes.min(budget.share(256)),
        retained_memory: if single_node { budget.retained() as u64 } else { u64::MAX },
        ..settings
    }
}
