//! Keeps the sessions of banned clients, and of deleted or disabled users, from acting for them later. Each node changes the
//! sessions that it holds.

use super::shard_rpc::TimedOut;
use crate::Admin;
use crate::objects::bans::{REVOCATION_PREFIX, SUSPENSION_PREFIX};
use mast_base::model::records::UserObject;
use mast_config::bans::{Ban, Banned};
use mast_core::admin_request::lockout::{Lockout, LockoutAction, Publishers};
use mast_core::admin_request::{AdminRequest, AdminResponse, SessionFilter, SessionInfo};
use mast_core::identity::{DELAY_QUEUE_PREFIX, is_delay_queue, publisher_of};
use mast_core::ids::ShardIx;
use mast_core::time::Wall;
use mast_net::auth::{BanCandidate, BanSource, Bans};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const SESSIONS_PER_REQUEST: u32 = 1000;
/// How often a session is asked while its record is being written.
const MAX_ATTEMPTS: usize = 250;
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The clients and users of one tenant that are locked out.
#[derive(Default)]
struct Targets {
    clients: BTreeSet<String>,
    users: BTreeSet<String>,
    /// A subset of `users`.
    deleted_users: BTreeSet<String>,
    /// The clients that these apply to lose their delayed wills.
    bans: Option<Arc<Bans>>,
}

impl Targets {
    fn is_banned(&self, tenant: &str, session: &SessionInfo, now: Wall) -> bool {
        let candidate = BanCandidate {
            tenant: Some(tenant),
            client_id: &session.client,
            user: session.user.as_deref(),
            address: session.source.map(|address| address.to_canonical()),
        };
        // Such a session's will is a delayed publish.
        let is_holder = publisher_of(&session.client) != &*session.client;
        !is_holder && self.bans.as_ref().is_some_and(|bans| bans.find(&candidate, now).is_some())
    }
}

/// Discards the delayed wills of the clients that `bans` apply to, and the delayed publishes of the revoked ones. A suspension
/// discards nothing.
///
/// # Errors
/// A shard or the store did not respond in time.
pub async fn follow_bans(admin: &Admin, bans: &[Ban]) -> Result<(), TimedOut> {
    let bans = Vec::from_iter(bans.iter().filter(|ban| !ban.id.starts_with(SUSPENSION_PREFIX)).cloned());
    let index = Arc::new(Bans::default());
    index.replace(BanSource::Administration, bans.clone());
    let mut names = BTreeSet::from_iter(bans.iter().filter_map(|ban| ban.tenant.clone()));
    if bans.iter().any(|ban| ban.tenant.is_none()) {
        names.extend(admin.control.tenant_names());
    }
    let mut tenants = BTreeMap::<String, Targets>::new();
    for name in names {
        tenants.insert(name, Targets { bans: Some(Arc::clone(&index)), ..Targets::default() });
    }
    for ban in &bans {
        if ban.id.starts_with(REVOCATION_PREFIX)
            && let Some(tenant) = &ban.tenant
        {
            let targets = tenants.entry(tenant.clone()).or_default();
            match &ban.who {
                Banned::Client(client) => targets.clients.insert(client.clone()),
                Banned::User(user) => targets.users.insert(user.clone()),
                Banned::Pattern(_) | Banned::Address(_) => continue,
            };
        }
    }
    lock_out(admin, tenants).await
}

/// Discards the delayed wills and publishes of those of the `changed` users that are now deleted or disabled, and marks the
/// sessions of the deleted ones.
pub(crate) async fn follow_users(admin: &Admin, changed: Vec<Vec<String>>) -> Result<(), TimedOut> {
    let mut tenants = BTreeMap::<String, Targets>::new();
    for key in changed {
        let [tenant, name] = &key[..] else { continue };
        let is_enabled =
            admin.state().get::<UserObject>(&[tenant.as_str(), name.as_str()]).map(|user| user.value.enabled);
        if is_enabled != Some(true) {
            let targets = tenants.entry(tenant.clone()).or_default();
            targets.users.insert(name.clone());
            if is_enabled.is_none() {
                targets.deleted_users.insert(name.clone());
            }
        }
    }
    lock_out(admin, tenants).await
}

async fn lock_out(admin: &Admin, tenants: BTreeMap<String, Targets>) -> Result<(), TimedOut> {
    let mut requests = Vec::<(ShardIx, Lockout)>::new();
    for (name, targets) in tenants {
        requests.extend(requests_for(admin, &name, &targets).await?);
    }
    for _ in 0..MAX_ATTEMPTS {
        let mut unfinished = Vec::new();
        for (shard, request) in requests {
            let (response, _) =
                admin.shard_rpc().request(shard, AdminRequest::Lockout(request.clone())).await?;
            if matches!(response, AdminResponse::Busy) {
                unfinished.push((shard, request));
            }
        }
        if unfinished.is_empty() {
            return Ok(());
        }
        requests = unfinished;
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Err(TimedOut)
}

/// The changes that the targets' sessions in the tenant `name` need.
async fn requests_for(
    admin: &Admin,
    name: &str,
    targets: &Targets,
) -> Result<Vec<(ShardIx, Lockout)>, TimedOut> {
    let mut requests = Vec::new();
    let Some(tenant) = admin.control.tenant(name) else { return Ok(requests) };
    let now = Wall(admin.now());
    let has_publishers = !targets.clients.is_empty() || !targets.users.is_empty();
    let filters = if targets.bans.is_none() && targets.users.len() == 1 {
        let user = targets.users.first().map(|user| Box::from(user.as_str()));
        let queues = SessionFilter { client_prefix: DELAY_QUEUE_PREFIX.into(), ..SessionFilter::default() };
        vec![SessionFilter { user, ..SessionFilter::default() }, queues]
    } else {
        vec![SessionFilter::default()]
    };
    let shards = admin.shard_rpc().shards();
    let mut searches = Vec::new();
    for filter in filters {
        searches.extend((0..shards).map(|shard| (ShardIx(shard), filter.clone())));
    }
    for (shard, filter) in searches {
        let mut from = Some(0);
        while let Some(at) = from {
            let ask = AdminRequest::Sessions {
                tenant,
                from: at,
                max: SESSIONS_PER_REQUEST,
                filter: filter.clone(),
            };
            let (AdminResponse::Sessions { sessions, next }, _) =
                admin.shard_rpc().request(shard, ask).await?
            else {
                break;
            };
            for session in sessions {
                let is_target = targets.clients.contains(publisher_of(&session.client))
                    || session.user.as_deref().is_some_and(|user| targets.users.contains(user));
                if session.user.as_deref().is_some_and(|user| targets.deleted_users.contains(user)) {
                    let action = LockoutAction::NoteDeletedUser;
                    requests.push((shard, Lockout { tenant, client: session.client.clone(), action }));
                }
                if has_publishers && is_delay_queue(&session.client) {
                    let publishers =
                        Publishers { clients: targets.clients.clone(), users: targets.users.clone() };
                    let action = LockoutAction::DiscardDelayed(Box::new(publishers));
                    requests.push((shard, Lockout { tenant, client: session.client, action }));
                } else if session.will && (is_target || targets.is_banned(name, &session, now)) {
                    let action = LockoutAction::DiscardWill;
                    requests.push((shard, Lockout { tenant, client: session.client, action }));
                }
            }
            from = next;
        }
    }
    Ok(requests)
}
