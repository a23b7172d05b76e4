//! Counts the backlogs of a tenant's sessions in the background, so that the API can sort and filter its client list by backlog.
//!
//! A backlog is the messages that wait for a session in the message log. They are counted on demand and the result is cached,
//! because keeping a counter per offline session would slow down every publish.

use crate::Admin;
use futures_util::StreamExt;
use mast_base::model::problem::Problem;
use mast_base::sync::lock;
use mast_base::task;
use mast_core::admin_request::{AdminRequest, AdminResponse, SessionFilter, SessionInfo};
use mast_core::ids::{ShardIx, TenantId};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// How long a request waits for a count.
const COUNT_TIMEOUT: Duration = Duration::from_millis(400);
/// A count is reused for this multiple of the time it took, unless it was quick.
const REUSE_FACTOR: u32 = 30;
const QUICK_COUNT: Duration = Duration::from_millis(20);
const PARALLEL_REQUESTS: usize = 16;

/// The cached backlogs of one tenant.
#[derive(Default)]
struct Count {
    /// The number of messages in the log, for each client that has any.
    logged: HashMap<Box<str>, u64>,
    running: bool,
    valid_until: Option<Instant>,
}

/// The latest count of each tenant, by tenant name.
#[derive(Default)]
pub(crate) struct Backlogs(Mutex<BTreeMap<String, watch::Sender<Count>>>);

impl Backlogs {
    pub fn forget(&self, tenant: &str) {
        lock(&self.0).remove(tenant);
    }
}

/// Visits this node's matching sessions, each with its client's network address.
pub async fn each_session(
    admin: &Admin,
    tenant: TenantId,
    filter: &SessionFilter,
    mut visit: impl FnMut(SessionInfo, &str),
) -> Result<(), Problem> {
    for shard in (0..admin.shard_rpc().shards()).map(ShardIx) {
        let mut slot = Some(0);
        while let Some(from) = slot {
            let Ok((AdminResponse::Sessions { sessions, next }, peers)) = admin
                .shard_rpc()
                .request(
                    shard,
                    AdminRequest::Sessions { tenant, from, max: u32::MAX, filter: filter.clone() },
                )
                .await
            else {
                return Err(Problem::slow());
            };
            sessions.into_iter().zip(&peers).for_each(|(info, peer)| visit(info, peer));
            slot = next;
        }
    }
    Ok(())
}

/// Finds the sessions that are behind the end of the log, and then counts the messages of each.
async fn recount(admin: Arc<Admin>, tenant: TenantId, count: watch::Sender<Count>) {
    let (admin, count, started, mut behind) = (&admin, &count, Instant::now(), BTreeSet::new());
    // Here `lag` is the session's distance from the end of the log, which includes messages that are not for it.
    let lags = |info: SessionInfo, _: &str| {
        behind.extend((info.lag > Some(0) && info.subscriptions > 0).then_some(info.client))
    };
    each_session(admin, tenant, &SessionFilter::default(), lags).await.unwrap_or_default();
    count.send_modify(|count| count.logged.retain(|client, _| behind.contains(client)));
    // `ask_of` sends a request to the client's shard. In this response, `lag` counts only the session's own messages.
    let count_client = |client: Box<str>| async move {
        if let Ok((AdminResponse::Session(info), _)) = admin
            .request_for_client(
                tenant,
                &client,
                AdminRequest::SessionWithBacklog { tenant, client: client.clone() },
            )
            .await
        {
            count.send_modify(|count| {
                match info.lag {
                    Some(lag @ 1..) => count.logged.insert(client, lag),
                    _ => count.logged.remove(&client),
                };
            });
        }
    };
    futures_util::stream::iter(behind).for_each_concurrent(PARALLEL_REQUESTS, count_client).await;
    count.send_modify(|count| {
        (count.running, count.valid_until) =
            (false, Some(Instant::now() + REUSE_FACTOR * started.elapsed().saturating_sub(QUICK_COUNT)))
    });
}

/// Returns the backlogs of the tenant `name`, in messages by client ID, and whether they are still being counted. If the cached
/// count is out of date, it starts a new one and waits up to `COUNT_TIMEOUT` for it.
pub async fn of(admin: &Arc<Admin>, name: &str, tenant: TenantId) -> (HashMap<Box<str>, u64>, bool) {
    let count = lock(&admin.backlogs.0).entry(name.to_owned()).or_default().clone();
    if count.send_if_modified(|count| {
        count.valid_until <= Some(Instant::now()) && !std::mem::replace(&mut count.running, true)
    }) {
        task::spawn(recount(Arc::clone(admin), tenant, count.clone()));
        drop(timeout(COUNT_TIMEOUT, count.subscribe().wait_for(|count| !count.running)).await);
    }
    let count = count.borrow();
    (count.logged.clone(), count.running)
}
