//! Finds out when a tenant that has left a shared connector has no backlog any more.

use super::membership::CLOCK_TOLERANCE;
use crate::Admin;
use crate::resources::connectors::backlog;
use mast_config::connector::Connector;
use mast_connector::Link;
use mast_core::ids::TenantId;
use mast_core::time::Wall;
use std::time::Duration;

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Returns when every message that was received up to `until` is finished. Later ones are skipped, so they do not delay that.
pub(in crate::resources::connectors) async fn wait_for_backlog(
    admin: &Admin,
    tenant: TenantId,
    connector: &Connector,
    link: &Link,
    until: Wall,
) {
    tokio::time::sleep(Duration::from_millis(until.0.saturating_sub(admin.now())).min(CLOCK_TOLERANCE)).await;
    let mut interval = MIN_POLL_INTERVAL;
    while !is_empty(admin, tenant, connector, link).await {
        tokio::time::sleep(interval).await;
        interval = MAX_POLL_INTERVAL.min(2 * interval);
    }
}

async fn is_empty(admin: &Admin, tenant: TenantId, connector: &Connector, link: &Link) -> bool {
    let has_no_side_queue = || link.update(|session| session.held_slots() == 0);
    if !has_no_side_queue() {
        return false;
    }
    for filter in connector.routes.local_filters() {
        // Another edge may have stored a message that this one has not heard of.
        if !admin.control.store().catch_up(tenant, filter).await {
            return false;
        }
    }
    // The last message may have moved to the side queue meanwhile.
    backlog(admin, tenant, &connector.name).await == Some(0) && has_no_side_queue()
}
