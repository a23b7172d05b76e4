//! Finishes giving tenants the streams and groups of their plans, after a request was interrupted or a group was refused.

use crate::Admin;
use crate::resources::plans::copies::{is_unfinished, roll_out};
use crate::state::changed::{Follower, Seen};
use mast_base::sync::lock;
use mast_base::ticks::until_tick;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a failure doubles up to this.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(30);

/// Why this node's latest attempt failed, while tenants are still unfinished.
#[derive(Default)]
pub(crate) struct Failure(Mutex<Option<String>>);

impl Admin {
    /// The message of the alarm for tenants that lack a part of their plan.
    pub fn plan_failure(&self) -> Option<String> {
        lock(&self.plan_failure.0).clone()
    }
}

/// Never returns.
pub(crate) async fn run(admin: Arc<Admin>) {
    let mut seen = Seen::default();
    let mut earlier = BTreeSet::<String>::new();
    let mut retry_pause = POLL_INTERVAL;
    loop {
        tokio::time::sleep(until_tick(POLL_INTERVAL)).await;
        let mut unfinished = admin.changed_tenants(Follower::Plans, &mut seen);
        unfinished.extend(earlier.iter().cloned());
        unfinished.retain(|tenant| is_unfinished(&admin, tenant));
        // A request is probably still working on the others.
        let overdue = Vec::from_iter(unfinished.intersection(&earlier).cloned());
        earlier = unfinished;
        if overdue.is_empty() || !admin.is_responsible().await.unwrap_or(false) {
            *lock(&admin.plan_failure.0) = None;
            continue;
        }
        let result = roll_out(&admin, &overdue).await;
        *lock(&admin.plan_failure.0) = result.as_ref().err().map(|problem| {
            format!(
                "a tenant lacks a stream or group of its plan, and stays closed if it is new: {}",
                problem.message
            )
        });
        match result {
            Ok(()) => retry_pause = POLL_INTERVAL,
            Err(problem) => {
                mast_base::warn!(
                    problem = problem.message,
                    "failed to give a tenant its plan's streams and groups; will retry"
                );
                tokio::time::sleep(retry_pause).await;
                retry_pause = (retry_pause * 2).min(MAX_RETRY_PAUSE);
            }
        }
    }
}
