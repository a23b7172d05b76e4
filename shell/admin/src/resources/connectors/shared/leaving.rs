//! Ends a tenant's part in a shared connector without losing its backlog.

use crate::Admin;
use crate::resources::connectors::backlog;
use mast_connector::Link;
use mast_core::connector::Session;
use mast_core::ids::TenantId;
use std::io;
use std::time::Duration;

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Returns once the session is stored as taking no further message. Its backlog has all that were acknowledged before.
pub(in crate::resources::connectors) async fn stop_collecting(
    admin: &Admin,
    tenant: TenantId,
    link: &Link,
    filters: &[&str],
) -> io::Result<()> {
    let unreadable = || io::Error::other("the end of its backlog cannot be read");
    for filter in filters {
        // Another edge may have stored a message that this one has not heard of.
        if !admin.control.store().catch_up(tenant, filter).await {
            return Err(unreadable());
        }
    }
    admin.settle().await.map_err(|_| unreadable())?;
    link.update(|session| session.stop_collecting(filters));
    link.watch(Session::is_ready).await;
    Ok(())
}

/// Returns when both its queues are empty.
pub(in crate::resources::connectors) async fn wait_for_backlog(
    admin: &Admin,
    tenant: TenantId,
    name: &str,
    link: &Link,
) {
    let has_no_side_queue = || link.update(|session| session.held_slots() == 0);
    let mut interval = MIN_POLL_INTERVAL;
    // The last message can move between the queues while the main one is counted.
    while !(has_no_side_queue() && backlog(admin, tenant, name).await == Some(0) && has_no_side_queue()) {
        tokio::time::sleep(interval).await;
        interval = MAX_POLL_INTERVAL.min(2 * interval);
    }
}
