//! Follows a starting edge while it loads the offline sessions of stopped edges. A few sessions are loaded before the edge
//! listens. A fleet is loaded afterwards: a CONNECT reads its session from the store, so only lists and limits need the others.

use crate::Admin;
use crate::resources::bans;
use mast_base::task;
use mast_core::admin_request::{AdminRequest, AdminResponse, LoadingProgress};
use mast_core::ids::ShardIx;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Edges exchange their tenants' usage within this time.
const USAGE_EXCHANGE: Duration = Duration::from_millis(500);
/// The listeners do not wait for more sessions than this.
const FEW_SESSIONS: u64 = 1000;
/// The longest that they wait for fewer.
const LISTEN_DELAY: Duration = Duration::from_secs(2);
/// Admin requests wait for the sessions until this long after the start, which is less than the timeout of a forwarded request.
const REQUEST_DELAY: Duration = Duration::from_secs(4);
/// The longest that the listeners wait for the retained messages of tenants with a limit on them.
const RETAINED_TIMEOUT: Duration = Duration::from_secs(20);
/// Nothing waits for the loading any more once no session has arrived for this long. A damaged record would never arrive.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Whether this node is still loading offline sessions after its start.
#[derive(Default)]
pub struct Loading {
    /// `None` once the loading has ended.
    began: watch::Sender<Option<Instant>>,
}

impl Loading {
    pub(super) fn begin(&self) {
        self.began.send_replace(Some(Instant::now()));
    }

    pub(super) fn end(&self) {
        self.began.send_replace(None);
    }

    fn is_active(&self) -> bool {
        self.began.borrow().is_some()
    }

    /// Whether the node's lists and counts of sessions are complete. Right after the start, it waits for that.
    pub async fn is_complete(&self) -> bool {
        let mut changes = self.began.subscribe();
        let began = *changes.borrow_and_update();
        let Some(began) = began else { return true };
        timeout_at(began + REQUEST_DELAY, changes.changed()).await.is_ok()
    }
}

/// The sums over all shards. A shard that does not respond counts as unfinished.
async fn progress(admin: &Admin) -> LoadingProgress {
    let Ok(responses) = admin.shard_rpc().request_all(&AdminRequest::Orphans).await else {
        return LoadingProgress { pending: 1, ..LoadingProgress::default() };
    };
    let mut sum = LoadingProgress::default();
    for response in responses {
        if let AdminResponse::Loading(part) = response {
            sum.pending += part.pending;
            sum.loaded += part.loaded;
            sum.retained_tenants += part.retained_tenants;
        }
    }
    sum
}

/// A shard handles the request in order, even if it responds too late.
async fn notify_shards(admin: &Admin, request: AdminRequest) {
    for shard in (0..admin.shard_rpc().shards()).map(ShardIx) {
        if admin.shard_rpc().request(shard, request.clone()).await.is_err() {
            mast_base::warn!(shard = shard.0, ?request, "a shard did not respond in time");
        }
    }
}

/// Returns when the edge may listen, and follows the rest of the loading in the background.
pub(super) async fn follow(admin: &Arc<Admin>, has_other_edges: bool) {
    if !has_other_edges && progress(admin).await == LoadingProgress::default() {
        return admin.loading.end();
    }
    notify_shards(admin, AdminRequest::BeginLoading).await;
    task::spawn(finish(Arc::clone(admin)));
    let deadline = Instant::now() + LISTEN_DELAY;
    sleep(USAGE_EXCHANGE).await;
    let may_listen = async {
        loop {
            let found = progress(admin).await;
            let is_fleet = found.pending + found.loaded > FEW_SESSIONS;
            let awaits_sessions = admin.loading.is_active() && !is_fleet && Instant::now() < deadline;
            if !awaits_sessions && found.retained_tenants == 0 {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(RETAINED_TIMEOUT, may_listen).await.is_err() {
        mast_base::warn!("still loading retained messages; their limits are inexact until then");
    }
    if admin.loading.is_active() {
        mast_base::info!("still loading offline sessions; session lists are incomplete until then");
    }
}

/// Waits until all offline sessions have an owner, and then releases what has waited for that.
async fn finish(admin: Arc<Admin>) {
    let mut sessions = 0;
    let mut last_arrival = Instant::now();
    loop {
        // A shard applies the release of a lease only after the turn in which it arrives.
        sleep(POLL_INTERVAL).await;
        let found = progress(&admin).await;
        if found.loaded > sessions {
            sessions = found.loaded;
            last_arrival = Instant::now();
        }
        if found.pending == 0 {
            break;
        }
        if last_arrival.elapsed() > STALL_TIMEOUT {
            mast_base::warn!(
                "no progress in loading offline sessions; session lists and limits may be incomplete"
            );
            break;
        }
    }
    sleep(USAGE_EXCHANGE).await;
    notify_shards(&admin, AdminRequest::EndLoading).await;
    admin.loading.end();
    if sessions > 0 {
        mast_base::info!(sessions, "loaded offline sessions");
        bans::follow_configured_bans(&admin).await;
    }
}
