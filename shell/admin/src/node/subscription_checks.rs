//! Asks the tenants' authorization services about existing subscriptions, and ends those that they now deny. Each node checks the
//! sessions that it holds.

use super::shard_rpc::TimedOut;
use crate::Admin;
use mast_base::task;
use mast_base::ticks::until_tick;
use mast_core::admin_request::inspect::{Inspected, Inspection, Subscriber};
use mast_core::admin_request::lockout::{DeniedFilters, Lockout, LockoutAction};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::ids::{ShardIx, TenantId};
use mast_core::time::Wall;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// A reload can shorten the interval.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Starts a [`Pass`] for each tenant with a service, once per interval and never two at a time. Never returns.
pub(crate) async fn run(admin: Arc<Admin>) {
    // Each tenant's latest pass, and when it began.
    let mut passes = BTreeMap::<String, (JoinHandle<()>, Wall)>::new();
    let mut last_round = Instant::now();
    let mut last_round_at = Wall(admin.now());
    loop {
        tokio::time::sleep(until_tick(POLL_INTERVAL)).await;
        let interval = admin.control.auth.open_logins().recheck_interval();
        if last_round.elapsed() < interval {
            continue;
        }
        last_round = Instant::now();
        let now = Wall(admin.now());
        let mut former = std::mem::take(&mut passes);
        for name in admin.control.auth.identities().with_authorization() {
            let Some(tenant) = admin.control.tenant(&name) else { continue };
            let since = match former.remove(&name) {
                Some(pass) if !pass.0.is_finished() => {
                    passes.insert(name, pass);
                    continue;
                }
                Some((_, began)) => began,
                None => last_round_at,
            };
            let pass = Pass { admin: Arc::clone(&admin), name: name.clone(), tenant, since };
            let running = task::spawn(async move {
                if pass.run(interval).await.is_err() {
                    let tenant = pass.name.as_str();
                    mast_base::warn!(
                        tenant,
                        "a shard timed out; subscriptions are checked at the next interval"
                    );
                }
            });
            passes.insert(name, (running, now));
        }
        // These tenants no longer have a service.
        former.values().for_each(|(running, _)| running.abort());
        last_round_at = now;
    }
}

/// One check of a tenant's subscriptions, with one request at a time.
struct Pass {
    admin: Arc<Admin>,
    name: String,
    tenant: TenantId,
    /// Sessions that have been offline since before this time are left out.
    since: Wall,
}

impl Pass {
    async fn run(&self, interval: Duration) -> Result<(), TimedOut> {
        let shards = self.admin.shard_rpc();
        // The second half is left for a slow service.
        let span = interval / 2;
        let pause = span / self.subscriptions().await?.max(1);
        let mut due = Instant::now();
        let end = due + span;
        for index in 0..shards.shards() {
            let shard = ShardIx(index);
            let mut from = Some(0);
            while let Some(at) = from {
                let page = Inspection::Subscribers { tenant: self.tenant, since: self.since, from: at };
                let (AdminResponse::Inspected(Inspected::Subscribers(subscribers, next)), _) =
                    shards.request(shard, AdminRequest::Inspect(page)).await?
                else {
                    break;
                };
                for subscriber in subscribers {
                    tokio::time::sleep_until(due).await;
                    due = end.min(due + pause * subscriber.requests.len() as u32);
                    self.check(shard, subscriber).await?;
                }
                from = next;
            }
        }
        Ok(())
    }

    /// The number of the tenant's subscriptions on this node.
    async fn subscriptions(&self) -> Result<u32, TimedOut> {
        let request = AdminRequest::Usage { tenant: self.tenant };
        let mut count = 0;
        for response in self.admin.shard_rpc().request_all(&request).await? {
            if let AdminResponse::Usage(counters) = response {
                count += counters.subscriptions;
            }
        }
        Ok(u32::try_from(count).unwrap_or(u32::MAX))
    }

    /// A service that cannot be asked ends nothing.
    async fn check(&self, shard: ShardIx, subscriber: Subscriber) -> Result<(), TimedOut> {
        let Subscriber { client, uid, requests } = subscriber;
        // The name may belong to a new tenant by now.
        if self.admin.control.tenant(&self.name) != Some(self.tenant) {
            return Ok(());
        }
        let Some(service) = self.admin.control.auth.identities().authorization(&self.name) else {
            return Ok(());
        };
        let mut filters = Vec::new();
        for (filter, request) in requests {
            if service.withdraws(&self.name, &request).await {
                filters.push(filter);
            }
        }
        if !filters.is_empty() {
            let action = LockoutAction::EndSubscriptions(Box::new(DeniedFilters { uid, filters }));
            let request = AdminRequest::Lockout(Lockout { tenant: self.tenant, client, action });
            self.admin.shard_rpc().request(shard, request).await?;
        }
        Ok(())
    }
}
