//! Ends a tenant's part in a shared connector without losing its backlog or its dead letters.

use crate::Admin;
use crate::resources::connectors::backlog;
use crate::resources::connectors::dead_letters::Collector;
use mast_connector::Link;
use mast_core::ids::TenantId;
use std::time::Duration;

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Returns when both its queues are empty, and it has no dead letters.
pub(in crate::resources::connectors) async fn wait_for_backlog(
    admin: &Admin,
    tenant: TenantId,
    name: &str,
    link: &Link,
) {
    let has_no_side_queue = || link.update(|session| session.held_slots() == 0);
    let mut collector = Collector::new(admin, tenant, name);
    let mut interval = MIN_POLL_INTERVAL;
    // The last message can move between the three while they are counted, so all must be empty twice.
    let mut empty_rounds = 0;
    while empty_rounds < 2 {
        if has_no_side_queue() && backlog(admin, tenant, name).await == Some(0) && collector.is_empty().await
        {
            empty_rounds += 1;
            continue;
        }
        empty_rounds = 0;
        tokio::time::sleep(interval).await;
        interval = MAX_POLL_INTERVAL.min(2 * interval);
    }
}
