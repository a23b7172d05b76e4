//! Continues the memberships in shared connectors that no request is waiting for: after a crash, a reload or a failover, and
//! when a leaving tenant has delivered its backlog.

use crate::Admin;
use crate::objects::connector_name::ConnectorName;
use crate::resources::connectors::shared::membership::{
    Scope, due, finished_deletions, free_names, take_steps,
};
use mast_base::model::problem::Problem;
use mast_base::ticks::until_tick;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// What was left to do at the previous poll.
#[derive(Default)]
struct Leftovers {
    steps: BTreeSet<ConnectorName>,
    has_deletion: bool,
    /// The number of the next change, if nothing was left.
    finished_at: Option<u64>,
}

/// Takes the steps of the tenants whose tasks have done their work, and the removals that follow from those.
async fn follow_tasks(admin: &Arc<Admin>) -> Result<(), Problem> {
    let tenants = admin.connectors.shared.progress.take_done();
    for _ in 0..2 {
        take_steps(admin, tenants.iter().flat_map(|tenant| due(admin, Scope::Tenant(tenant))).collect())
            .await?;
    }
    Ok(())
}

/// Takes the steps that were already due at the previous poll. A request is probably working on the others.
async fn poll(admin: &Arc<Admin>, earlier: &mut Leftovers) -> Result<(), Problem> {
    let next_change = admin.state().next_change();
    if earlier.finished_at == Some(next_change) {
        return Ok(());
    }
    let steps = due(admin, Scope::All);
    let overdue = steps.intersection(&earlier.steps).cloned().collect();
    let has_deletion = !finished_deletions(admin).is_empty();
    let is_deletion_overdue = has_deletion && earlier.has_deletion;
    let is_finished = steps.is_empty() && !has_deletion;
    *earlier = Leftovers { steps, has_deletion, finished_at: is_finished.then_some(next_change) };
    take_steps(admin, overdue).await?;
    if is_deletion_overdue { admin.change(free_names).await } else { Ok(()) }
}

/// After a reload. It may also have removed the connector that a held tenant was waiting for.
async fn pass(admin: &Arc<Admin>) -> Result<(), Problem> {
    take_steps(admin, due(admin, Scope::All)).await?;
    if admin.control.acceptor().authenticator.held_tenants().is_empty() {
        return Ok(());
    }
    admin.change(|admin| async move { admin.admit_ready_tenants().await }).await
}

/// Never returns.
pub(crate) async fn run(admin: Arc<Admin>) {
    let progress = &admin.connectors.shared.progress;
    let mut leftovers = Leftovers::default();
    let mut next_poll = std::pin::pin!(tokio::time::sleep(POLL_INTERVAL));
    let mut is_failing = false;
    loop {
        let result = tokio::select! {
            () = progress.news() => {
                leftovers.finished_at = None;
                let passed = if progress.take_request() { pass(&admin).await } else { Ok(()) };
                passed.and(follow_tasks(&admin).await)
            }
            () = &mut next_poll => {
                let polled = poll(&admin, &mut leftovers).await;
                next_poll.as_mut().reset(tokio::time::Instant::now() + until_tick(POLL_INTERVAL));
                polled
            }
        };
        if let Err(problem) = &result
            && !is_failing
            && !problem.is_write_conflict()
        {
            mast_base::warn!(
                problem = problem.message,
                "failed to update a shared connector's tenants; will retry"
            );
        }
        is_failing = result.is_err();
    }
}
