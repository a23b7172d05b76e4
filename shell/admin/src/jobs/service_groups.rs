//! Continues the changes of services' groups that no request is waiting for, after a crash or a failure.

use crate::Admin;
use crate::resources::services::groups::{due, settle};
use mast_base::ticks::until_tick;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a failure doubles up to this.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(30);

fn is_unused(admin: &Admin) -> bool {
    let state = admin.state();
    state.services().next().is_none() && state.service_groups().next().is_none()
}

/// Never returns.
pub(crate) async fn run(admin: Arc<Admin>) {
    let mut changes = admin.control.watch_changes();
    let mut earlier = BTreeSet::new();
    let mut retry_pause = POLL_INTERVAL;
    loop {
        tokio::time::sleep(until_tick(POLL_INTERVAL)).await;
        changes.mark_unchanged();
        let names = if is_unused(&admin) { BTreeSet::new() } else { due(&admin, None) };
        // A request is probably still working on those that were not due at the previous poll.
        let is_overdue = !names.is_disjoint(&earlier);
        earlier = names;
        if !is_overdue || !admin.is_responsible().await.unwrap_or(false) {
            admin.services.set_group_failure(None);
            if earlier.is_empty() {
                changes.changed().await.unwrap_or_default();
            }
            continue;
        }
        let result = settle(&admin, None).await;
        admin.services.set_group_failure(result.as_ref().err().map(|problem| problem.message.clone()));
        match result {
            Ok(()) => retry_pause = POLL_INTERVAL,
            Err(problem) => {
                mast_base::warn!(
                    problem = problem.message,
                    "failed to update a service's groups; will retry"
                );
                tokio::time::sleep(retry_pause).await;
                retry_pause = (retry_pause * 2).min(MAX_RETRY_PAUSE);
            }
        }
    }
}
