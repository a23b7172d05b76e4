//! Continues the memberships in shared connectors and services that no request is waiting for: after a crash, a reload or a
//! failover, and when a leaving tenant has delivered its backlog.

use crate::Admin;
use crate::resources::membership::{
    Member, Scope, draining, due, end_drained, finished_deletions, free_names, take_steps,
};
use crate::state::changed::{Follower, Seen};
use mast_base::model::problem::Problem;
use mast_base::ticks::until_tick;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a failure of a service's groups doubles up to this.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(30);

/// What was left to do at the previous poll.
#[derive(Default)]
struct Leftovers {
    steps: BTreeSet<Member>,
    draining: BTreeSet<Member>,
    has_deletion: bool,
    seen: Seen,
    /// The tenants whose tasks have come further since then.
    progressed: BTreeSet<String>,
    service_retry: Option<Retry>,
}

#[derive(Clone, Copy)]
struct Retry {
    at: Instant,
    pause: Duration,
}

/// Takes the steps of the tenants whose tasks have done their work, and the removals that follow from those.
async fn follow_tasks(admin: &Arc<Admin>, leftovers: &mut Leftovers) -> Result<(), Problem> {
    let tenants = admin.memberships.take_done();
    leftovers.progressed.extend(tenants.iter().cloned());
    for _ in 0..2 {
        let members = tenants.iter().flat_map(|tenant| due(admin, Scope::Tenant(tenant)));
        take_steps(admin, members.filter(|member| !member.is_of_service()).collect()).await?;
    }
    Ok(())
}

/// Only one edge does it, because two would take each other's anchors over.
async fn retry_services(admin: &Arc<Admin>, overdue: BTreeSet<Member>, retry: &mut Option<Retry>) {
    if overdue.is_empty() || !admin.is_responsible().await.unwrap_or(false) {
        *retry = None;
        return admin.services.set_group_failure(None);
    }
    if retry.is_some_and(|retry| Instant::now() < retry.at) {
        return;
    }
    let failure = take_steps(admin, overdue).await.err().filter(|problem| !problem.is_write_conflict());
    let pause = retry.take().map_or(POLL_INTERVAL, |retry| MAX_RETRY_PAUSE.min(2 * retry.pause));
    if let Some(problem) = &failure {
        mast_base::warn!(problem = problem.message, "failed to update a service's groups; will retry");
        *retry = Some(Retry { at: Instant::now() + pause, pause });
    }
    admin.services.set_group_failure(failure.map(|problem| problem.message));
}

/// Takes the steps that were already due at the previous poll. A request is probably working on the others.
async fn poll(admin: &Arc<Admin>, earlier: &mut Leftovers) -> Result<(), Problem> {
    let mut tenants = admin.changed_tenants(Follower::Memberships, &mut earlier.seen);
    tenants.append(&mut earlier.progressed);
    tenants.extend(earlier.steps.union(&earlier.draining).map(|member| member.tenant().to_owned()));
    let steps = BTreeSet::from_iter(tenants.iter().flat_map(|tenant| due(admin, Scope::Tenant(tenant))));
    let (of_services, of_connectors) =
        steps.intersection(&earlier.steps).cloned().partition(Member::is_of_service);
    let has_deletion = !finished_deletions(admin).is_empty();
    let is_deletion_overdue = has_deletion && earlier.has_deletion;
    earlier.steps = steps;
    earlier.draining = tenants.iter().flat_map(|tenant| draining(admin, Scope::Tenant(tenant))).collect();
    earlier.has_deletion = has_deletion;
    retry_services(admin, of_services, &mut earlier.service_retry).await;
    take_steps(admin, of_connectors).await?;
    if is_deletion_overdue { admin.change(free_names).await } else { Ok(()) }
}

/// After a reload. It may also have removed the connector that a held tenant was waiting for.
async fn pass(admin: &Arc<Admin>) -> Result<(), Problem> {
    let mut members = due(admin, Scope::All);
    members.retain(|member| !member.is_of_service());
    take_steps(admin, members).await?;
    if admin.control.acceptor().authenticator.held_tenants().is_empty() {
        return Ok(());
    }
    admin.change(|admin| async move { admin.admit_ready_tenants().await }).await
}

/// Never returns.
pub(crate) async fn run(admin: Arc<Admin>) {
    let progress = &admin.memberships;
    let mut leftovers = Leftovers::default();
    let mut next_poll = std::pin::pin!(tokio::time::sleep(POLL_INTERVAL));
    let mut is_failing = false;
    loop {
        let result = tokio::select! {
            () = progress.news() => {
                let passed = if progress.take_request() { pass(&admin).await } else { Ok(()) };
                passed.and(follow_tasks(&admin, &mut leftovers).await)
            }
            () = &mut next_poll => {
                let polled = poll(&admin, &mut leftovers).await;
                let ended = end_drained(&admin, leftovers.draining.clone()).await;
                next_poll.as_mut().reset(Instant::now() + until_tick(POLL_INTERVAL));
                polled.and(ended)
            }
        };
        if let Err(problem) = &result
            && !is_failing
            && !problem.is_write_conflict()
        {
            mast_base::warn!(
                problem = problem.message,
                "failed to update the tenants of a shared connector or service; will retry"
            );
        }
        is_failing = result.is_err();
    }
}
