//! Remembers the queue limits that a node last applied. A start runs with those until it has counted what lower ones would
//! delete.

use crate::identity;
use mast_config::Config;
use mast_config::queue_limits::QueueLimits;

const FILE: &str = "queue-limits";

/// `None` at the first start, or if the file is damaged.
fn read(config: &Config) -> Option<QueueLimits> {
    serde_json::from_slice(&std::fs::read(config.data_dir.join(FILE)).ok()?).ok()
}

/// Replaces the limits that may have been lowered with the former ones. Returns whether there are any.
pub(super) fn restore(config: &mut Config) -> bool {
    config.cluster.role.has_clients() && read(config).is_some_and(|former| former.restore_in(config))
}

pub(super) fn save(config: &Config) {
    let limits = QueueLimits::of(config);
    if !config.cluster.role.has_clients() || read(config).as_ref() == Some(&limits) {
        return;
    }
    if let Err(error) = identity::replace(&config.data_dir, FILE, &serde_json::json!(limits).to_string()) {
        mast_base::warn!(%error, "failed to save the queue limits; the next start may apply lower ones without asking");
    }
}
