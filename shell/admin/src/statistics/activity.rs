//! Keeps the tables of recent activity up to date, and reads them for requests.

use crate::Admin;
use crate::changes::scheduling::Requester;
use mast_base::model::problem::Problem;
use mast_base::ticks::until_tick;
use mast_core::admin_request::inspect::{Inspected, Inspection};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::ids::{ShardIx, TenantId};
use mast_obs::activity::Tables;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

const INBOX_INTERVAL: Duration = Duration::from_secs(1);
/// Requests reuse the connections' counts for this many times as long as collecting them took.
const REUSE_FACTOR: u32 = 20;

/// When the connections' counts may be collected again.
#[derive(Default)]
pub(crate) struct Collection(Mutex<Option<Instant>>);

/// Empties the inbox for as long as the broker runs.
pub(crate) async fn follow(admin: Weak<Admin>) {
    while let Some(auth) = admin.upgrade().map(|admin| Arc::clone(&admin.control.auth)) {
        tokio::time::timeout(until_tick(INBOX_INTERVAL), auth.activity().filling()).await.unwrap_or_default();
        auth.activity().read(|_| ());
    }
}

/// Makes the shards report their connections' counts. They also do that with each sample of the usage.
async fn collect(admin: &Admin) -> Result<(), Problem> {
    let (mut next_time, started) = (admin.activity.0.lock().await, Instant::now());
    let is_due = next_time.is_none_or(|time| time <= started);
    for shard in (0..admin.shard_rpc().shards()).map(ShardIx) {
        let mut next = Some(0);
        while let Some(from) = next.take() {
            // Any request makes a shard report its events.
            let request = if is_due {
                AdminRequest::Inspect(Inspection::CollectTraffic { from })
            } else {
                AdminRequest::Fence
            };
            if let AdminResponse::Inspected(Inspected::Meters(_, rest)) =
                admin.shard_rpc().request(shard, request).await.map_err(|_| Problem::slow())?.0
            {
                next = rest;
            }
        }
    }
    if is_due {
        *next_time = Some(started + started.elapsed() * REUSE_FACTOR);
    }
    Ok(())
}

/// Reads the current tables, on the requester's time.
pub async fn read<R: Send + 'static>(
    admin: &Admin,
    requester: Requester,
    read: impl FnOnce(&HashMap<TenantId, Tables>) -> R + Send + 'static,
) -> Result<R, Problem> {
    collect(admin).await?;
    let auth = Arc::clone(&admin.control.auth);
    requester.compute(move || Ok(auth.activity().read(read))).await
}
